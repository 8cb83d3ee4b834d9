//! Computes when a process must stop using its lease, and when to renew it at another node.

use std::{collections::VecDeque, ops::Add, time::Duration};

use switchboard_engine::internal::suspended_time;
use tokio::time::{Instant, sleep_until};

/// Renewals sent during one lease.
const RENEWALS_PER_LEASE: u32 = 5;
/// Tokio's timers stand still during a suspend. So a wait reads the clock again after this time.
const SUSPEND_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A time of Tokio's clock, plus the time for which the machine had been suspended by then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LeaseTime(Instant);

impl LeaseTime {
    pub(super) fn now() -> Self {
        let now = Instant::now();
        Self(now + suspended_time(now.into_std()))
    }

    /// When this time comes on Tokio's clock, unless the machine is suspended again.
    pub(super) fn to_instant(self) -> Instant {
        let now = Instant::now();
        self.0.checked_sub(suspended_time(now.into_std())).unwrap_or(now)
    }

    /// Waits until this time has come.
    pub(super) async fn wait(self) {
        while Self::now() < self {
            sleep_until(self.to_instant().min(Instant::now() + SUSPEND_CHECK_INTERVAL)).await;
        }
    }
}

impl Add<Duration> for LeaseTime {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

/// Records when each renewal was sent. The store may have granted a renewal at any time between
/// request and response, so the lease is measured from the send time.
///
/// Invariant: `fence_at` never moves back.
pub(super) struct LeaseClock {
    lease: Duration,
    fence_at: LeaseTime,
    /// The sending times of unanswered renewals. Answers arrive in the same order.
    sent: VecDeque<LeaseTime>,
}

impl LeaseClock {
    /// A clock for an incarnation whose registration was sent at `sent`.
    pub(super) fn new(sent: LeaseTime, lease: Duration) -> Self {
        Self { lease, fence_at: sent + fence_after(lease), sent: VecDeque::new() }
    }

    /// The time at which the last granted renewal was sent, plus two thirds of the lease.
    pub(super) fn fence_at(&self) -> LeaseTime {
        self.fence_at
    }

    /// The time between two renewals.
    pub(super) fn interval(&self) -> Duration {
        (self.lease / RENEWALS_PER_LEASE).max(Duration::from_millis(1))
    }

    /// When to try another node: one renewal interval after the oldest unanswered renewal was sent,
    /// but not later than `fence_at`.
    pub(super) fn give_up_at(&self) -> LeaseTime {
        let overdue_at = self.sent.front().map(|sent| *sent + self.interval());
        overdue_at.map_or(self.fence_at, |at| at.min(self.fence_at))
    }

    pub(super) fn record_sent(&mut self, at: LeaseTime) {
        self.sent.push_back(at);
    }

    /// Records the answer to the oldest unanswered renewal.
    pub(super) fn record_answer(&mut self, lease_left: Duration) {
        if let Some(sent) = self.sent.pop_front() {
            self.fence_at = self.fence_at.max(sent + fence_after(lease_left.min(self.lease)));
        }
    }

    /// Forgets unanswered renewals. Called when their stream has ended, so no answers can follow.
    pub(super) fn forget_sent(&mut self) {
        self.sent.clear();
    }
}

fn fence_after(lease: Duration) -> Duration {
    lease * 2 / 3
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(9);
    const FENCE: Duration = Duration::from_secs(6);

    #[tokio::test(start_paused = true)]
    async fn the_fence_counts_from_the_sending() {
        let start = LeaseTime::now();
        let second = Duration::from_secs(1);
        let mut clock = LeaseClock::new(start, LEASE);
        assert_eq!(clock.fence_at(), start + FENCE);
        clock.record_sent(start + second);
        clock.record_sent(start + 2 * second);
        // The lease is measured from the send time, however late the answer arrives.
        clock.record_answer(LEASE);
        assert_eq!(clock.fence_at(), start + second + FENCE);
        clock.record_answer(LEASE);
        assert_eq!(clock.fence_at(), start + 2 * second + FENCE);
    }

    #[tokio::test(start_paused = true)]
    async fn a_shorter_grant_never_moves_the_fence_back_and_a_longer_one_counts_as_the_lease() {
        let start = LeaseTime::now();
        let mut clock = LeaseClock::new(start, LEASE);
        clock.record_sent(start);
        clock.record_answer(Duration::from_secs(1));
        assert_eq!(clock.fence_at(), start + FENCE);
        clock.record_sent(start);
        clock.record_answer(LEASE * 10);
        assert_eq!(clock.fence_at(), start + FENCE);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_does_not_answer_is_given_up_after_an_interval_or_at_the_fence() {
        let start = LeaseTime::now();
        let second = Duration::from_secs(1);
        let mut clock = LeaseClock::new(start, LEASE);
        assert_eq!(clock.give_up_at(), start + FENCE, "no answer is missing");
        clock.record_sent(start + second);
        clock.record_sent(start + 2 * second);
        assert_eq!(clock.give_up_at(), start + second + clock.interval());
        clock.record_answer(LEASE);
        assert_eq!(clock.give_up_at(), start + 2 * second + clock.interval());
        clock.forget_sent();
        clock.record_sent(start + 6 * second);
        assert_eq!(clock.give_up_at(), clock.fence_at());
    }

    #[tokio::test(start_paused = true)]
    async fn answers_of_a_broken_stream_grant_nothing() {
        let start = LeaseTime::now();
        let mut clock = LeaseClock::new(start, LEASE);
        clock.record_sent(start + Duration::from_secs(1));
        clock.forget_sent();
        clock.record_answer(LEASE);
        assert_eq!(clock.fence_at(), start + FENCE);
    }
}
