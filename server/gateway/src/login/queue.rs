//! Limits the login rate to the *budget*: the logins per second that the store grants with the
//! lease.
//!
//! When a gateway dies, all its devices log in elsewhere at once. Each login is a durable write. If
//! there are more logins than the store can take, they fill the queues that messages use too. So a
//! device beyond the budget is refused at once with a retry time of its own. The retry times are
//! spaced to match the budget, so the devices return as a steady stream.
//!
//! Invariants:
//! - In any second, the number of accepted logins is at most the budget plus one burst.
//! - Devices that are refused one after another get retry times that are at least one login
//!   interval apart. Once the longest retry time is reached, further retry times are random.

use std::time::{Duration, Instant};

use crate::{
    limits::{LOGIN_BURST, LOGIN_RETRY_AFTER_MAX, LOGINS_PER_SECOND_DEFAULT},
    rate_limiter::RateLimiter,
};

#[derive(Debug)]
pub(crate) struct LoginRateLimiter {
    limiter: RateLimiter,
    /// The last retry time given to a refused device.
    last_retry_at: Instant,
}

impl LoginRateLimiter {
    pub(crate) fn new(now: Instant) -> Self {
        Self { limiter: RateLimiter::new(now), last_retry_at: now }
    }

    /// Accepts a login, or returns how long its device should wait. `budget_per_s` is 0 until the
    /// store has sent a budget. `jitter` is a random number from 0 to 1.
    pub(crate) fn check(
        &mut self,
        budget_per_s: u32,
        now: Instant,
        jitter: f64,
    ) -> Result<(), Duration> {
        let budget = if budget_per_s == 0 { LOGINS_PER_SECOND_DEFAULT } else { budget_per_s };
        let interval = Duration::from_secs(1) / budget;
        let Err(distance) = self.limiter.check(interval, LOGIN_BURST, now) else { return Ok(()) };
        // The retry will use up budget too, so schedule it at least one `interval` after
        // `last_retry_at`.
        let retry_at = self.last_retry_at.max(now + distance) + interval;
        let retry_after = retry_at.saturating_duration_since(now);
        if retry_after <= LOGIN_RETRY_AFTER_MAX {
            self.last_retry_at = retry_at;
            return Err(retry_after);
        }
        Err(LOGIN_RETRY_AFTER_MAX.mul_f64(0.5 + jitter.clamp(0.0, 1.0) / 2.0))
    }
}

#[cfg(test)]
mod tests {
    use std::{cmp::Reverse, collections::BinaryHeap};

    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    #[test]
    fn many_devices_log_in_at_the_budget_and_in_the_shortest_possible_time() {
        const BUDGET: u32 = 2_000;
        const DEVICES: u32 = 30_000;
        let start = Instant::now();
        let mut random = StdRng::seed_from_u64(24);
        let mut limiter = LoginRateLimiter::new(start);
        // All devices arrive within 200 ms, and return at their retry times.
        let mut arrivals: BinaryHeap<Reverse<Instant>> = (0..DEVICES)
            .map(|_| Reverse(start + Duration::from_micros(random.random_range(0..200_000))))
            .collect();
        let mut accepted = Vec::new();
        let mut refusals = 0;
        while let Some(Reverse(now)) = arrivals.pop() {
            match limiter.check(BUDGET, now, random.random_range(0.0..=1.0)) {
                Ok(()) => accepted.push(now),
                Err(retry_after) => {
                    refusals += 1;
                    arrivals.push(Reverse(now + retry_after));
                }
            }
        }
        assert_eq!(accepted.len(), DEVICES as usize);
        let burst = (f64::from(BUDGET) * LOGIN_BURST.as_secs_f64()) as usize + 1;
        for (index, first) in accepted.iter().enumerate() {
            let end = *first + Duration::from_secs(1);
            let in_one_second = accepted[index..].partition_point(|at| *at < end);
            assert!(in_one_second <= BUDGET as usize + burst + 1, "{in_one_second} in one second");
        }
        let elapsed = accepted[accepted.len() - 1] - start;
        let min = Duration::from_secs(u64::from(DEVICES / BUDGET));
        assert!(elapsed < min + min / 2, "{elapsed:?} instead of {min:?}");
        assert!(refusals < 3 * DEVICES, "{refusals} refusals");
    }

    #[test]
    fn each_refused_device_gets_its_own_retry_time() {
        let start = Instant::now();
        let mut limiter = LoginRateLimiter::new(start);
        let waits: Vec<Duration> =
            (0..10_000).filter_map(|_| limiter.check(100, start, 0.5).err()).collect();
        let distinct = waits.iter().take_while(|wait| **wait < LOGIN_RETRY_AFTER_MAX).count();
        assert!(waits[..distinct].windows(2).all(|w| w[1] >= w[0] + Duration::from_millis(10)));
        assert!(waits.iter().all(|wait| *wait <= LOGIN_RETRY_AFTER_MAX));
        let random = LOGIN_RETRY_AFTER_MAX.mul_f64(0.75);
        assert!(waits[distinct + 1..].iter().all(|wait| *wait == random));
    }

    #[test]
    fn a_second_without_logins_restores_the_burst() {
        let start = Instant::now();
        let mut limiter = LoginRateLimiter::new(start);
        let burst = |limiter: &mut LoginRateLimiter, now| {
            (0..1_000).take_while(|_| limiter.check(1_000, now, 0.0).is_ok()).count()
        };
        let first = burst(&mut limiter, start);
        assert!(first > 100);
        assert_eq!(burst(&mut limiter, start + Duration::from_secs(2)), first);
    }
}
