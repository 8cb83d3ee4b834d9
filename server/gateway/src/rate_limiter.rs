//! A rate limit for logins and sends, by the generic cell rate algorithm (GCRA).

use std::time::{Duration, Instant};

/// Reserves a slot for each accepted event. Slots are `interval` apart. An event is accepted if the
/// next free slot is at most `burst` in the future.
///
/// Rate and burst are passed to each `check` instead of being stored, because the budget for logins
/// changes while the gateway runs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RateLimiter {
    next_slot: Instant,
}

impl RateLimiter {
    pub(crate) fn new(now: Instant) -> Self {
        Self { next_slot: now }
    }

    /// Whether the whole burst is available.
    pub(crate) fn is_unused(&self, now: Instant) -> bool {
        self.next_slot <= now
    }

    /// Accepts an event if its slot is at most `burst` in the future. Otherwise returns how far in
    /// the future the slot is, and reserves nothing.
    pub(crate) fn check(
        &mut self,
        interval: Duration,
        burst: Duration,
        now: Instant,
    ) -> Result<(), Duration> {
        let slot = self.next_slot.max(now);
        let distance = slot.saturating_duration_since(now);
        if distance > burst {
            return Err(distance);
        }
        self.next_slot = slot + interval;
        Ok(())
    }
}

/// The rate at which one device may send.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SendRate {
    interval: Duration,
    burst: Duration,
}

impl SendRate {
    /// `burst` is the number of sends that are accepted at once.
    pub(crate) fn new(per_second: u32, burst: u32) -> Self {
        let interval = Duration::from_secs(1) / per_second.max(1);
        Self { interval, burst: interval * burst.saturating_sub(1) }
    }

    /// Returns how long the device has to wait, or `None` if it may send now.
    pub(crate) fn pause(self, limiter: &mut RateLimiter, now: Instant) -> Option<Duration> {
        let distance = limiter.check(self.interval, self.burst, now).err()?;
        Some(distance - self.burst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_accepted_and_then_one_send_in_each_interval() {
        let rate = SendRate::new(100, 5);
        let start = Instant::now();
        let mut limiter = RateLimiter::new(start);
        for _ in 0..5 {
            assert_eq!(rate.pause(&mut limiter, start), None);
        }
        let interval = Duration::from_millis(10);
        assert_eq!(rate.pause(&mut limiter, start), Some(interval));
        assert_eq!(rate.pause(&mut limiter, start + interval), None);
        assert_eq!(rate.pause(&mut limiter, start + interval), Some(interval));
        let accepted = |limiter: &mut RateLimiter, now| {
            (0..100).take_while(|_| rate.pause(limiter, now).is_none()).count()
        };
        assert_eq!(accepted(&mut limiter, start + Duration::from_secs(1)), 5);
    }
}
