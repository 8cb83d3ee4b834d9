//! Divides `ack_delay_ms` between gateway and store, so that removals cost almost nothing.
//!
//! The connections of a gateway submit their acks in *rounds*, so that they share one wake-up and
//! one request. At the store, the acks then wait for the next entry of their shard.

use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug)]
pub(crate) struct AckSchedule {
    first_round: Instant,
    delay: Duration,
}

impl AckSchedule {
    pub(crate) fn new(delay: Duration, now: Instant) -> Self {
        Self { first_round: now, delay }
    }

    /// The store's part of the delay. It is also the time between two rounds.
    pub(crate) fn store_wait(self) -> Duration {
        self.delay * 2 / 5
    }

    /// How long an ack waits in the gateway: until the last round that still leaves
    /// [`Self::store_wait`] within the total delay.
    pub(crate) fn gateway_wait(self, now: Instant) -> Duration {
        let wait_max = self.delay - self.store_wait();
        let latest = now.saturating_duration_since(self.first_round) + wait_max;
        let after_round =
            (latest.as_nanos() as u64).checked_rem(self.store_wait().as_nanos() as u64);
        wait_max - Duration::from_nanos(after_round.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acks_are_due_in_common_rounds_and_never_later_than_configured() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let schedule = AckSchedule::new(ms(250), start);
        for at in (0..1_000).map(ms) {
            let wait = schedule.gateway_wait(start + at);
            assert_eq!((at + wait).as_millis() % 100, 0);
            assert!(!wait.is_zero() && wait + schedule.store_wait() <= ms(250));
        }
        assert_eq!(AckSchedule::new(ms(0), start).gateway_wait(start + ms(7)), ms(0));
    }
}
