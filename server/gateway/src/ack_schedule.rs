//! Divides `ack_delay_ms` between gateway and store, so that removals cost almost nothing.
//!
//! The connections of a gateway submit their acks in *rounds*, so that they share one wake-up and
//! one request. At the store, the acks then wait for the next entry of their shard. Messages wait
//! while a round runs, so a busy gateway has more rounds, and not larger ones.

use std::{
    sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

/// A round of acks occupies its event loop for about 15 µs an ack. Beyond this size, rounds become shorter.
const ACKS_PER_ROUND: u32 = 16;

/// The shortest round is this many times shorter than the longest.
const ACK_ROUND_SPLITS_MAX: u32 = 32;

#[derive(Debug)]
pub(crate) struct AckSchedule {
    first_round: Instant,
    delay: Duration,
    /// The number of the current *period*, which lasts [`Self::store_wait`], and its acks so far.
    period: AtomicU64,
    acks: AtomicU32,
    /// The rounds in a period. It is a power of two, so that longer rounds coincide with shorter ones.
    rounds: AtomicU32,
}

impl AckSchedule {
    pub(crate) fn new(delay: Duration, now: Instant) -> Self {
        Self { first_round: now, delay, period: 0.into(), acks: 0.into(), rounds: 1.into() }
    }

    /// The store's part of the delay.
    pub(crate) fn store_wait(&self) -> Duration {
        self.delay * 2 / 5
    }

    /// How long an ack waits in the gateway: until the last round that still leaves
    /// [`Self::store_wait`] within the total delay.
    pub(crate) fn gateway_wait(&self, now: Instant) -> Duration {
        let wait_max = self.delay - self.store_wait();
        let latest = now.saturating_duration_since(self.first_round) + wait_max;
        let round = self.store_wait() / self.rounds.load(Relaxed);
        let after_round = (latest.as_nanos() as u64).checked_rem(round.as_nanos() as u64);
        wait_max - Duration::from_nanos(after_round.unwrap_or(0))
    }

    /// Counts an ack that has waited for its round. The acks of one period set the rounds of the next.
    pub(crate) fn count_ack(&self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.first_round).as_nanos() as u64;
        let period = elapsed.checked_div(self.store_wait().as_nanos() as u64).unwrap_or(0);
        if self.period.fetch_max(period, Relaxed) < period {
            let rounds = (self.acks.swap(0, Relaxed) / ACKS_PER_ROUND).min(ACK_ROUND_SPLITS_MAX);
            self.rounds.store(rounds.next_power_of_two(), Relaxed);
        }
        self.acks.fetch_add(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn acks_are_due_in_common_rounds_and_never_later_than_configured() {
        let start = Instant::now();
        let ms = Duration::from_millis;
        let schedule = AckSchedule::new(ms(250), start);
        for at in (0..1_000).map(ms) {
            let wait = schedule.gateway_wait(start + at);
            assert_eq!((at + wait).as_millis() % 100, 0);
            assert!(!wait.is_zero() && wait + schedule.store_wait() <= ms(250));
        }
        assert_eq!(AckSchedule::new(ms(0), start).gateway_wait(start + ms(7)), ms(0));
    }

    #[test]
    fn a_busy_gateway_has_more_rounds_and_not_larger_ones() {
        let start = Instant::now();
        let schedule = AckSchedule::new(Duration::from_millis(250), start);
        let mut rounds = BTreeMap::<Instant, u32>::new();
        for (number, now) in (0..2_000).map(|it| (it, start + Duration::from_micros(500) * it)) {
            schedule.count_ack(now);
            if number > 200 {
                *rounds.entry(now + schedule.gateway_wait(now)).or_default() += 1;
            }
        }
        let largest = rounds.into_values().max().unwrap();
        assert!((ACKS_PER_ROUND / 2..=ACKS_PER_ROUND).contains(&largest), "{largest}");
    }
}
