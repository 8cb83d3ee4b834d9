//! How long a gateway has to wait before it repeats items that the store has not accepted.
//!
//! The wait grows with the duration of a failure, not with the number of failed items. After a
//! leader change, all items in flight fail within milliseconds. If each failure doubled the wait,
//! the last senders would wait for seconds.

use std::time::Duration;

use switchboard_transport::Backoff;
use tokio::time::Instant;

use crate::limits::{RETRY_AFTER_BASE, RETRY_AFTER_MAX};

/// For each failed item, the wait is multiplied by a random factor from 1 to this value, so that
/// the items are not all sent again at the same time.
pub(super) const SPREAD_MAX: u32 = 2;

/// Computes the `retry_after` for the failed items of one Route stream.
#[derive(Debug)]
pub(super) struct RetryAfter {
    backoff: Backoff,
    /// The current delay, and when it expires. Until then, every failed item gets this same delay.
    /// The delay expires once the gateway has had time to retry the first item that got it.
    current: Option<(Duration, Instant)>,
}

impl RetryAfter {
    pub(super) fn new() -> Self {
        Self { backoff: Backoff::new(RETRY_AFTER_BASE, RETRY_AFTER_MAX), current: None }
    }

    /// Returns the retry delay for an item that fails at `now`.
    pub(super) fn wait(&mut self, now: Instant) -> Duration {
        if let Some((wait, until)) = self.current
            && now < until
        {
            return wait;
        }
        let wait = self.backoff.next();
        self.current = Some((wait, now + wait * SPREAD_MAX));
        wait
    }

    /// Starts over with the shortest wait, after the store has accepted an item.
    pub(super) fn reset(&mut self) {
        self.backoff.reset();
        self.current = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_that_pauses_for_a_move_delays_no_item_for_a_second() {
        // The shortest waits grow fastest. The last failure then gets the longest wait of its step.
        let mut backoff = Backoff::new(RETRY_AFTER_BASE, RETRY_AFTER_MAX);
        let pause = Duration::from_millis(400);
        let mut elapsed = Duration::ZERO;
        let mut longest = Duration::ZERO;
        while elapsed <= pause {
            longest = backoff.next_with_jitter(1.0) * SPREAD_MAX;
            elapsed += longest / 2;
        }
        assert!(pause + longest < Duration::from_secs(1), "{longest:?}");
    }

    #[test]
    fn many_failures_at_once_do_not_make_the_wait_longer() {
        let mut retry_after = RetryAfter::new();
        let now = Instant::now();
        for _ in 0..1_000 {
            assert!(retry_after.wait(now) <= RETRY_AFTER_BASE);
        }
    }

    #[test]
    fn the_wait_grows_up_to_a_bound_while_failures_continue() {
        let mut retry_after = RetryAfter::new();
        let mut now = Instant::now();
        let mut last = Duration::ZERO;
        for _ in 0..20 {
            last = retry_after.wait(now);
            now += last * SPREAD_MAX;
        }
        assert!(last >= RETRY_AFTER_MAX / 2 && last <= RETRY_AFTER_MAX, "{last:?}");
        retry_after.reset();
        assert!(retry_after.wait(now) <= RETRY_AFTER_BASE);
    }
}
