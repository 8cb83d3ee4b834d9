//! Follows each message between devices, and checks guarantees 1 and 7 to 9, and the receipts.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use switchboard_device::ReceiptState;
use switchboard_harness::checker::{ExpectedMessage, MessageChecker, MessageFault};

use crate::limits::DELIVERY_TIMEOUT;
use crate::results::{Guarantee, SeedJournal};

/// A message that is not yet both accepted and shown.
struct OpenMessage {
    expected: ExpectedMessage,
    written: Instant,
    accepted: Option<Instant>,
    is_shown: bool,
    is_overdue: bool,
    /// An encrypting device acknowledges a message before the campaign has seen its event. So
    /// receipts wait here for that event, each as the user who got it, its sender and its state.
    early_receipts: Vec<(usize, Option<usize>, ReceiptState)>,
}

/// What the ledger knows of a user's connection.
#[derive(Clone, Copy, Default)]
pub(super) struct UserConnection {
    pub(super) connected_since: Option<Instant>,
    /// Since when the user has not gone offline on purpose.
    pub(super) online_since: Option<Instant>,
}

pub(super) struct MessageLedger {
    checker: MessageChecker,
    open: HashMap<[u8; 16], OpenMessage>,
    pub(super) connections: Vec<UserConnection>,
    journal: Arc<SeedJournal>,
}

impl MessageLedger {
    pub(super) fn new(users: usize, journal: Arc<SeedJournal>) -> Self {
        let connections = vec![UserConnection::default(); users];
        Self { checker: MessageChecker::default(), open: HashMap::new(), connections, journal }
    }

    fn was_online(&self, user: usize, since: Instant) -> bool {
        self.connections[user].online_since.is_some_and(|online| online <= since)
    }

    pub(super) fn on_written(&mut self, id: [u8; 16], expected: ExpectedMessage, written: Instant) {
        // The ledger measures latencies itself, so the checker gets no times.
        self.checker.submit(expected, id, 0);
        let message = OpenMessage {
            expected,
            written,
            accepted: None,
            is_shown: false,
            is_overdue: false,
            early_receipts: Vec::new(),
        };
        self.open.insert(id, message);
    }

    pub(super) fn on_accepted(&mut self, id: &[u8; 16]) {
        let Some(index) = self.checker.index_of(id) else { return };
        self.checker.on_accepted(index, 0);
        let Some(message) = self.open.get_mut(id).filter(|it| it.accepted.is_none()) else {
            return;
        };
        message.accepted = Some(Instant::now());
        let from = message.expected.from;
        let written = message.written;
        if message.is_shown {
            self.open.remove(id);
        }
        if self.was_online(from, written) {
            self.journal.add_sent_latency(written);
        }
    }

    pub(super) fn on_refused(&mut self, id: &[u8; 16], reason: &str) {
        self.open.remove(id);
        if let Some(index) = self.checker.index_of(id) {
            self.checker.on_refused(index, reason);
        }
    }

    /// Returns whether the recipient has to report the message as read.
    pub(super) fn on_shown(
        &mut self,
        user: usize,
        id: &[u8; 16],
        from: Option<usize>,
        body: &[u8],
    ) -> bool {
        let Some(delivery) = self.checker.on_delivered(user, id, from, body, 0) else {
            return false;
        };
        if let Some(message) = self.open.get_mut(id).filter(|message| !message.is_shown) {
            message.is_shown = true;
            let sender = message.expected.from;
            let written = message.written;
            for (user, by, state) in std::mem::take(&mut message.early_receipts) {
                self.checker.on_receipt(user, id, by, state, 0);
            }
            if message.accepted.is_some() {
                self.open.remove(id);
            }
            if self.was_online(user, written) && self.was_online(sender, written) {
                self.journal.add_shown_latency(written);
            }
        }
        delivery.is_marked_as_read
    }

    pub(super) fn on_receipt(
        &mut self,
        user: usize,
        id: &[u8; 16],
        by: Option<usize>,
        state: ReceiptState,
    ) {
        match self.open.get_mut(id).filter(|message| !message.is_shown) {
            Some(message) => message.early_receipts.push((user, by, state)),
            None => drop(self.checker.on_receipt(user, id, by, state, 0)),
        }
    }

    /// Reports the messages that a connected device has awaited for too long at the time `now`.
    pub(super) fn report_overdue(&mut self, now: Instant) {
        let Some(calm_since) = self.journal.calm_since() else { return };
        for message in self.open.values_mut().filter(|it| !it.is_shown && !it.is_overdue) {
            let ExpectedMessage { from, to, .. } = message.expected;
            let due = message.accepted.zip(self.connections[to].connected_since);
            let Some((accepted, connected)) = due else { continue };
            if now > accepted.max(connected).max(calm_since) + DELIVERY_TIMEOUT {
                message.is_overdue = true;
                let text = format!("user {to} is connected but lacks a message of user {from}");
                self.journal.add_violation(Guarantee::NothingMissed, &text);
            }
        }
    }

    /// Whether every message has been shown and has its receipts.
    pub(super) fn is_complete(&self) -> bool {
        self.checker.is_complete()
    }

    /// Writes the results to the journal. Unless `has_drained` is set, messages may still be on
    /// their way, so those that are missing are neither checks nor violations.
    pub(super) fn finish(&mut self, has_drained: bool) {
        if !has_drained {
            self.open.clear();
        }
        for (id, message) in self.open.drain() {
            for (user, by, state) in message.early_receipts {
                self.checker.on_receipt(user, &id, by, state, 0);
            }
        }
        let counts = self.checker.counts();
        let journal = &self.journal;
        journal.count("messages written", counts.submitted);
        journal.count("messages sent", counts.accepted);
        journal.count("messages shown", counts.delivered);
        journal.count("messages with a receipt: delivered", counts.receipts_delivered);
        journal.count("messages with a receipt: read", counts.receipts_read);
        journal.add_checks(Guarantee::ShownOnce, counts.delivered);
        journal.add_checks(Guarantee::InOrder, counts.delivered);
        if has_drained {
            journal.add_checks(Guarantee::SentIsSafe, counts.accepted);
            journal.add_checks(Guarantee::NothingMissed, counts.accepted);
            journal.add_checks(Guarantee::Receipts, counts.delivered);
        }
        if counts.unknown > 0 {
            let text = "devices got messages or receipts for messages that nobody has written";
            journal.add_violations(Guarantee::ShownOnce, counts.unknown, text);
        }
        for (fault, found) in std::mem::take(&mut self.checker).finish() {
            let (guarantee, is_absence) = classify(fault);
            if has_drained || !is_absence {
                let text = format!("{} {fault}: {}", found.count, found.examples.join("; "));
                journal.add_violations(guarantee, found.count, &text);
            }
        }
    }
}

/// Returns the guarantee that a fault breaks, and whether the fault is the absence of an event.
fn classify(fault: MessageFault) -> (Guarantee, bool) {
    use MessageFault::*;
    match fault {
        Lost => (Guarantee::SentIsSafe, true),
        DeliveredTwice | Altered | Misdelivered => (Guarantee::ShownOnce, false),
        OutOfOrder => (Guarantee::InOrder, false),
        DeliveredReceiptMissing | ReadReceiptMissing => (Guarantee::Receipts, true),
        ReceiptWrong => (Guarantee::Receipts, false),
        Unaccepted => (Guarantee::Recovery, true),
        Refused => (Guarantee::Recovery, false),
    }
}

#[cfg(test)]
mod tests {
    use switchboard_harness::checker::body_hash;

    use super::*;
    use crate::results::SeedRecord;

    /// A ledger in which user 0 has sent two messages to user 1.
    fn ledger() -> MessageLedger {
        let mut ledger = MessageLedger::new(2, Arc::new(SeedJournal::new(SeedRecord::default())));
        let body_hash = body_hash(b"hi");
        for id in [[1; 16], [2; 16]] {
            let expected = ExpectedMessage { from: 0, to: 1, body_hash, is_marked_as_read: false };
            ledger.on_written(id, expected, Instant::now());
            ledger.on_accepted(&id);
        }
        ledger
    }

    fn deliver(ledger: &mut MessageLedger, ids: &[u8]) {
        for id in ids {
            ledger.on_receipt(0, &[*id; 16], Some(1), ReceiptState::Delivered);
            ledger.on_shown(1, &[*id; 16], Some(0), b"hi");
        }
    }

    fn broken_guarantees(mut ledger: MessageLedger, has_drained: bool) -> Vec<Guarantee> {
        ledger.finish(has_drained);
        ledger.journal.finish(None).findings.iter().map(|finding| finding.guarantee).collect()
    }

    #[test]
    fn each_mistake_in_a_delivery_breaks_its_guarantee() {
        for (ids, has_drained, broken) in [
            (&[1, 2][..], true, &[][..]),
            (&[1], false, &[]),
            (&[1], true, &[Guarantee::SentIsSafe]),
            (&[2, 1], false, &[Guarantee::InOrder]),
            (&[1, 2, 2], true, &[Guarantee::ShownOnce]),
            (&[1, 2, 3], true, &[Guarantee::ShownOnce]),
        ] {
            let mut ledger = ledger();
            deliver(&mut ledger, ids);
            assert_eq!(broken_guarantees(ledger, has_drained), broken, "{ids:?}");
        }
    }

    #[test]
    fn a_message_is_overdue_only_while_its_recipient_is_connected_and_no_fault_is_active() {
        for (is_connected, is_calm) in [(true, true), (true, false), (false, true)] {
            let mut ledger = ledger();
            deliver(&mut ledger, &[1]);
            ledger.connections[1].connected_since = is_connected.then(Instant::now);
            if !is_calm {
                ledger.journal.begin_episode();
            }
            ledger.report_overdue(Instant::now() + DELIVERY_TIMEOUT * 2);
            let is_missed = broken_guarantees(ledger, false) == [Guarantee::NothingMissed];
            assert_eq!(is_missed, is_connected && is_calm);
        }
    }
}
