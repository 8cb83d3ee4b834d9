//! The record of a replay: the checker, the connections of devices, and latencies.
//!
//! The caller passes in all times, as microseconds since the start of the replay. A latency is
//! recorded only if the devices involved have stayed connected since the message was submitted.
//! Otherwise the latency would measure how long users were offline.

use hdrhistogram::Histogram;
use switchboard_device::ReceiptState;

use super::report::ReplayReport;
use crate::checker::{CheckedDelivery, ExpectedMessage, MessageChecker};
use crate::load::device::MessageId;
use crate::load::{LatencySummary, new_latency_histogram};

/// The connections of one user's device.
#[derive(Debug, Clone, Copy, Default)]
struct ConnectionHistory {
    /// Connections so far.
    connects: u32,
    /// The end of the last connection; `None` while connected.
    offline_since_us: Option<u64>,
    /// Measured time offline, without the current offline period.
    offline_us: u64,
}

impl ConnectionHistory {
    /// The number of the current connection, from 1; 0 while offline.
    fn current(&self) -> u32 {
        if self.offline_since_us.is_none() { self.connects } else { 0 }
    }
}

/// The connection numbers of a message's sender and recipient, from [`ConnectionHistory::current`].
#[derive(Debug, Clone, Copy, Default)]
struct ConnectionPair {
    sender: u32,
    recipient: u32,
}

/// What has happened in a replay.
#[derive(Debug)]
pub(super) struct ReplayRecord {
    checker: MessageChecker,
    /// Sender and recipient of each message.
    users_of: Vec<(usize, usize)>,
    connections: Vec<ConnectionHistory>,
    connections_at_submission: Vec<ConnectionPair>,
    enqueued_offline: u64,
    measured_from_us: u64,
    measured_to_us: Option<u64>,
    accepted_us: Histogram<u64>,
    delivered_us: Histogram<u64>,
    receipt_us: Histogram<u64>,
}

impl ReplayRecord {
    /// Creates a record in which all users start offline.
    pub(super) fn new(users: usize, expected: Vec<ExpectedMessage>) -> ReplayRecord {
        let users_of: Vec<_> = expected.iter().map(|message| (message.from, message.to)).collect();
        let offline = ConnectionHistory { offline_since_us: Some(0), ..Default::default() };
        ReplayRecord {
            connections: vec![offline; users],
            connections_at_submission: vec![ConnectionPair::default(); users_of.len()],
            users_of,
            checker: MessageChecker::new(expected),
            enqueued_offline: 0,
            measured_from_us: 0,
            measured_to_us: None,
            accepted_us: new_latency_histogram(),
            delivered_us: new_latency_histogram(),
            receipt_us: new_latency_histogram(),
        }
    }

    pub(super) fn checker(&self) -> &MessageChecker {
        &self.checker
    }

    /// Records that the device of `user` has connected.
    pub(super) fn on_connected(&mut self, user: usize, now_us: u64) {
        let from_us = self.measured_from_us;
        let to_us = self.measured_to_us;
        let Some(connection) = self.connections.get_mut(user) else { return };
        connection.connects += 1;
        if let Some(since_us) = connection.offline_since_us.take() {
            connection.offline_us += overlap_us(since_us, now_us, from_us, to_us);
        }
    }

    /// Records that the device of `user` is disconnected.
    pub(super) fn on_disconnected(&mut self, user: usize, now_us: u64) {
        if let Some(connection) = self.connections.get_mut(user) {
            connection.offline_since_us.get_or_insert(now_us);
        }
    }

    /// The number of users who are connected.
    pub(super) fn users_online(&self) -> usize {
        self.connections.iter().filter(|connection| connection.offline_since_us.is_none()).count()
    }

    /// Starts to measure the share of time offline.
    pub(super) fn measure_offline_from(&mut self, now_us: u64) {
        self.measured_from_us = now_us;
        self.connections.iter_mut().for_each(|connection| connection.offline_us = 0);
    }

    /// Stops measuring the share of time offline.
    pub(super) fn measure_offline_to(&mut self, now_us: u64) {
        self.measured_to_us.get_or_insert(now_us);
    }

    /// See [`MessageChecker::on_submitted`].
    pub(super) fn on_submitted(&mut self, message: usize, id: MessageId, now_us: u64) {
        let current = self.current_connections(message);
        if let Some(at_submission) = self.connections_at_submission.get_mut(message) {
            *at_submission = current;
        }
        self.checker.on_submitted(message, id, now_us);
    }

    /// See [`MessageChecker::on_accepted`].
    pub(super) fn on_accepted(&mut self, message: usize, now_us: u64) {
        if let Some(latency_us) = self.checker.on_accepted(message, now_us) {
            self.accepted_us.saturating_record(latency_us);
        }
        // The recipient may have been briefly online between submission and acceptance. Ignoring
        // that is fine: it is rare, and `enqueued_offline` is only informative.
        let before = self.connections_at_submission.get(message).map_or(0, |at| at.recipient);
        let was_offline = before == 0 && self.current_connections(message).recipient == 0;
        self.enqueued_offline += u64::from(was_offline);
    }

    /// See [`MessageChecker::on_refused`].
    pub(super) fn on_refused(&mut self, message: usize, reason: &str) {
        self.checker.on_refused(message, reason);
    }

    /// See [`MessageChecker::on_delivered`].
    pub(super) fn on_delivered(
        &mut self,
        user: usize,
        id: &MessageId,
        from: Option<usize>,
        body: &[u8],
        now_us: u64,
    ) -> Option<CheckedDelivery> {
        let delivery = self.checker.on_delivered(user, id, from, body, now_us)?;
        let recipient = self.current_connections(delivery.message).recipient;
        let at_submission = self.connections_at_submission.get(delivery.message);
        if recipient != 0 && at_submission.is_some_and(|at| at.recipient == recipient) {
            self.delivered_us.saturating_record(delivery.latency_us);
        }
        Some(delivery)
    }

    /// See [`MessageChecker::on_receipt`].
    pub(super) fn on_receipt(
        &mut self,
        user: usize,
        id: &MessageId,
        by: Option<usize>,
        state: ReceiptState,
        now_us: u64,
    ) {
        let Some((message, latency_us)) = self.checker.on_receipt(user, id, by, state, now_us)
        else {
            return;
        };
        let ConnectionPair { sender, recipient } = self.current_connections(message);
        let at_submission = self.connections_at_submission.get(message);
        let have_lasted = sender != 0
            && recipient != 0
            && at_submission.is_some_and(|at| at.sender == sender && at.recipient == recipient);
        if state == ReceiptState::Delivered && have_lasted {
            self.receipt_us.saturating_record(latency_us);
        }
    }

    /// Adds the figures of this record to `report`.
    pub(super) fn finish(
        mut self,
        mut report: ReplayReport,
        now_us: u64,
        repeats_required: bool,
    ) -> ReplayReport {
        self.measure_offline_to(now_us);
        report.messages = self.checker.messages();
        report.offline_fraction = self.offline_fraction(now_us);
        report.enqueued_offline = self.enqueued_offline;
        report.sent_ms = LatencySummary::new(&self.accepted_us);
        report.delivered_ms = LatencySummary::new(&self.delivered_us);
        report.receipt_ms = LatencySummary::new(&self.receipt_us);
        let counts = self.checker.counts();
        report.add_results(counts, &self.checker.finish(), repeats_required)
    }

    fn offline_fraction(&self, now_us: u64) -> f64 {
        let from_us = self.measured_from_us;
        let to_us = self.measured_to_us.unwrap_or(now_us);
        let offline_us = |connection: &ConnectionHistory| {
            let current_us = connection
                .offline_since_us
                .map_or(0, |since_us| overlap_us(since_us, now_us, from_us, Some(to_us)));
            connection.offline_us + current_us
        };
        let offline_us: u64 = self.connections.iter().map(offline_us).sum();
        let total_us = to_us.saturating_sub(from_us) as f64 * self.connections.len() as f64;
        if total_us > 0.0 { offline_us as f64 / total_us } else { 0.0 }
    }

    /// The current connections of a message's sender and recipient.
    fn current_connections(&self, message: usize) -> ConnectionPair {
        let current =
            |user: usize| self.connections.get(user).map_or(0, ConnectionHistory::current);
        self.users_of.get(message).map_or_else(ConnectionPair::default, |(from, to)| {
            ConnectionPair { sender: current(*from), recipient: current(*to) }
        })
    }
}

/// Returns how much of `since_us..until_us` lies within the measured window `from_us..to_us`.
fn overlap_us(since_us: u64, until_us: u64, from_us: u64, to_us: Option<u64>) -> u64 {
    until_us.min(to_us.unwrap_or(u64::MAX)).saturating_sub(since_us.max(from_us))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::body_hash;

    const ALICE: usize = 0;
    const BOB: usize = 1;

    fn new_record() -> ReplayRecord {
        let message = ExpectedMessage {
            from: ALICE,
            to: BOB,
            body_hash: body_hash(b"x"),
            is_marked_as_read: false,
        };
        let mut record = ReplayRecord::new(2, vec![message; 2]);
        record.on_connected(ALICE, 50);
        record.on_connected(BOB, 60);
        record
    }

    #[test]
    fn time_offline_counts_within_the_measured_time_only() {
        let mut record = new_record();
        record.measure_offline_from(100);
        record.on_disconnected(BOB, 150);
        record.on_disconnected(BOB, 160); // a failed attempt to connect changes nothing
        record.on_connected(BOB, 200);
        record.on_disconnected(ALICE, 290);
        record.measure_offline_to(300);
        record.on_connected(ALICE, 500);
        // Two users were measured for 200 µs each. They were offline for 50 µs and 10 µs.
        assert!((record.offline_fraction(600) - 0.15).abs() < 1e-9);
        assert_eq!(record.users_online(), 2);
    }

    #[test]
    fn a_message_to_an_offline_user_is_counted_and_has_no_delivery_latency() {
        let mut record = new_record();
        record.on_disconnected(BOB, 100);
        record.on_submitted(0, [1; 16], 110);
        record.on_accepted(0, 120);
        record.on_connected(BOB, 900_000);
        record.on_delivered(BOB, &[1; 16], Some(ALICE), b"x", 900_001);
        record.on_submitted(1, [2; 16], 900_010);
        record.on_accepted(1, 900_020);
        record.on_delivered(BOB, &[2; 16], Some(ALICE), b"x", 900_030);
        let drained = ReplayReport { drained: true, ..ReplayReport::default() };
        let report = record.finish(drained, 1_000_000, false);
        assert_eq!(report.enqueued_offline, 1);
        assert!(report.delivered_ms.max < 1.0, "{:?}", report.delivered_ms);
        assert_eq!(report.lost, 0);
        assert_eq!(report.receipts_delivered_missing, 2);
        assert!(!report.passed);
    }
}
