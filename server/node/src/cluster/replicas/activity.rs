//! The rates and commit latencies of this node in each of the last seconds.
//!
//! The node keeps them, and not the browser, so that a console that is opened after a fault still
//! shows the fault.

use std::{collections::VecDeque, time::Instant};

use parking_lot::Mutex;
use switchboard_api::v1;
use switchboard_engine::{CommandStatus, internal::Reply};

use crate::{latencies::LatencyCounts, limits::ACTIVITY_SECONDS};

/// What this node has committed as a leader.
pub struct ActivityHistory {
    started_at: Instant,
    /// The lock is held to add one batch, or to copy the totals.
    seconds: Mutex<RecentSeconds>,
}

#[derive(Clone, Copy, Default)]
struct SecondTotals {
    stored: u32,
    acknowledged: u32,
    logins: u32,
    commit_p50_us: u32,
    commit_p99_us: u32,
}

struct RecentSeconds {
    /// The seconds before `current`, without gaps, the oldest first.
    ended: VecDeque<SecondTotals>,
    /// The number of the current second, counted from the start of the node.
    number: u64,
    current: SecondTotals,
    /// Of the batches of the current second.
    latencies: LatencyCounts,
}

impl ActivityHistory {
    pub(crate) fn new(started_at: Instant) -> Self {
        let ended = VecDeque::new();
        let current = SecondTotals::default();
        let seconds =
            RecentSeconds { ended, number: 0, current, latencies: LatencyCounts::default() };
        Self { started_at, seconds: Mutex::new(seconds) }
    }

    /// Counts the committed commands of a batch.
    pub(crate) fn record<'a>(
        &self,
        replies: impl Iterator<Item = &'a Reply>,
        proposed_at: impl Into<Option<Instant>>,
        now: Instant,
    ) {
        let mut replies = replies.peekable();
        if replies.peek().is_none() {
            return;
        }
        let mut stored = 0;
        let mut acknowledged = 0;
        let mut logins = 0;
        for reply in replies {
            let (reply, _) = reply.split_ended_tabs();
            match reply {
                Reply::Enqueued(enqueued) => {
                    let devices = enqueued.stored.iter();
                    stored +=
                        devices.map(|d| u32::from(d.status == CommandStatus::Ok)).sum::<u32>();
                }
                Reply::Acked(acked) => acknowledged = acked.removed.saturating_add(acknowledged),
                Reply::Claimed(claimed) => logins += u32::from(claimed.status == CommandStatus::Ok),
                _ => {}
            }
        }
        let mut seconds = self.seconds.lock();
        seconds.advance_to(self.second_of(now));
        if let Some(proposed_at) = proposed_at.into() {
            seconds.latencies.add(now.saturating_duration_since(proposed_at), 1);
        }
        let current = &mut seconds.current;
        current.stored = current.stored.saturating_add(stored);
        current.acknowledged = current.acknowledged.saturating_add(acknowledged);
        current.logins = current.logins.saturating_add(logins);
    }

    /// The totals of the seconds that have ended.
    pub fn report(&self, now: Instant) -> v1::ActivityResponse {
        let mut seconds = self.seconds.lock();
        seconds.advance_to(self.second_of(now));
        let series = |value: fn(&SecondTotals) -> u32| seconds.ended.iter().map(value).collect();
        v1::ActivityResponse {
            stored: series(|totals| totals.stored),
            acknowledged: series(|totals| totals.acknowledged),
            logins: series(|totals| totals.logins),
            commit_p50_us: series(|totals| totals.commit_p50_us),
            commit_p99_us: series(|totals| totals.commit_p99_us),
            ..Default::default()
        }
    }

    fn second_of(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.started_at).as_secs()
    }
}

impl RecentSeconds {
    /// Ends all seconds before `number`.
    fn advance_to(&mut self, number: u64) {
        if number <= self.number {
            return;
        }
        let commit_p50_us = self.latencies.quantile_us(50);
        let commit_p99_us = self.latencies.quantile_us(99);
        let totals = std::mem::take(&mut self.current);
        self.ended.push_back(SecondTotals { commit_p50_us, commit_p99_us, ..totals });
        let idle = (self.number + 1..number).take(ACTIVITY_SECONDS);
        self.ended.extend(idle.map(|_| SecondTotals::default()));
        self.ended.drain(..self.ended.len().saturating_sub(ACTIVITY_SECONDS));
        self.number = number;
        self.latencies = LatencyCounts::default();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use switchboard_engine::internal::AckReply;

    use super::*;

    fn acknowledge(history: &ActivityHistory, removed: u32, at_ms: u64, latency_ms: u64) {
        let reply = Reply::Acked(AckReply { status: CommandStatus::Ok, ack_floor: 0, removed });
        let at = |ms| history.started_at + Duration::from_millis(ms);
        history.record([reply].iter(), at(at_ms - latency_ms), at(at_ms));
    }

    fn report_at(history: &ActivityHistory, seconds: u64) -> v1::ActivityResponse {
        history.report(history.started_at + Duration::from_secs(seconds))
    }

    #[test]
    fn each_second_that_has_ended_has_its_totals_and_quantiles() {
        let history = ActivityHistory::new(Instant::now());
        (0..9).for_each(|_| acknowledge(&history, 2, 500, 1));
        acknowledge(&history, 2, 900, 400);
        acknowledge(&history, 5, 2_100, 1);
        acknowledge(&history, 7, 3_000, 1);
        let report = report_at(&history, 3);
        assert_eq!(report.acknowledged, [20, 0, 5]);
        assert_eq!(report.commit_p50_us, [960, 0, 960]);
        assert_eq!(report.commit_p99_us, [393_216, 0, 960]);
    }

    #[test]
    fn old_seconds_are_forgotten() {
        let history = ActivityHistory::new(Instant::now());
        acknowledge(&history, 1, 10, 1);
        assert_eq!(report_at(&history, ACTIVITY_SECONDS as u64).acknowledged[0], 1);
        assert_eq!(report_at(&history, 1 << 30).acknowledged, [0; ACTIVITY_SECONDS]);
    }
}
