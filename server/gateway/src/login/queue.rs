//! Limits the login rate to the *budget*: the logins per second that the store grants with the
//! lease.
//!
//! When a gateway dies, all its devices log in elsewhere at once. Each login is a durable write. If
//! there are more logins than the store can take, they fill the queues that messages use too. So a
//! device beyond the budget waits for its turn on its connection: a refusal would cost another
//! connection and handshake. Only a device that would wait too long is told when to return.
//!
//! Invariants:
//! - In any second, the number of admitted logins is at most the budget plus one burst.
//! - Logins are admitted in the order of their arrival, at the budget of that moment.
//!
//! The leader of the meta group sets the budget (`server/messaging/src/leases/login_budget.rs`).

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use tokio::sync::oneshot;

use crate::{
    limits::{LOGIN_QUEUE_TIME, LOGINS_PER_SECOND_DEFAULT},
    rate_limiter::RateLimiter,
};

/// Burst size of the login rate limit. As many logins are accepted at once as the rate allows in
/// this time.
const LOGIN_BURST: Duration = Duration::from_millis(50);

/// Maximum number of logins that wait for their turn.
const LOGINS_WAITING_MAX: usize = 32_768;

/// The longest retry delay for a device that the login rate limit refuses.
const LOGIN_RETRY_AFTER_MAX: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) enum LoginAdmission {
    Now,
    /// The login's turn comes in a call of [`LoginQueue::release`].
    Waiting(oneshot::Receiver<()>),
    RetryAfter(Duration),
}

#[derive(Debug)]
pub(super) struct LoginQueue {
    limiter: RateLimiter,
    waiting: VecDeque<oneshot::Sender<()>>,
    /// The last retry time given to a refused device.
    last_retry_at: Instant,
}

/// `budget_per_s` is 0 until the store has sent a budget.
fn login_interval(budget_per_s: u32) -> Duration {
    Duration::from_secs(1)
        / if budget_per_s == 0 { LOGINS_PER_SECOND_DEFAULT } else { budget_per_s }
}

impl LoginQueue {
    pub(super) fn new(now: Instant) -> Self {
        Self { limiter: RateLimiter::new(now), waiting: VecDeque::new(), last_retry_at: now }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// `jitter` is a random number from 0 to 1.
    pub(super) fn admit(&mut self, budget_per_s: u32, now: Instant, jitter: f64) -> LoginAdmission {
        let interval = login_interval(budget_per_s);
        if self.waiting.is_empty() && self.limiter.check(interval, LOGIN_BURST, now).is_ok() {
            return LoginAdmission::Now;
        }
        let count = self.waiting.len();
        if count < LOGINS_WAITING_MAX && interval * (count as u32) < LOGIN_QUEUE_TIME {
            let (turn, receiver) = oneshot::channel();
            self.waiting.push_back(turn);
            return LoginAdmission::Waiting(receiver);
        }
        // The device returns when the queue has room for it, and is half empty if the budget stays.
        let retry_at = self.last_retry_at.max(now + LOGIN_QUEUE_TIME / 2) + interval;
        let retry_after = retry_at.saturating_duration_since(now);
        if retry_after > LOGIN_RETRY_AFTER_MAX {
            let part = 0.5 + jitter.clamp(0.0, 1.0) / 2.0;
            return LoginAdmission::RetryAfter(LOGIN_RETRY_AFTER_MAX.mul_f64(part));
        }
        self.last_retry_at = retry_at;
        LoginAdmission::RetryAfter(retry_after)
    }

    /// Admits the logins whose turn has come. Those that have stopped waiting take no turn.
    pub(super) fn release(&mut self, budget_per_s: u32, now: Instant) {
        let limiter = &mut self.limiter;
        let interval = login_interval(budget_per_s);
        while let Some(turn) = self.waiting.pop_front_if(|turn| {
            turn.is_closed() || limiter.check(interval, LOGIN_BURST, now).is_ok()
        }) {
            let _ = turn.send(());
        }
        if self.waiting.is_empty() {
            self.waiting = VecDeque::new();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::LOGIN_RELEASE_INTERVAL;

    /// Lets all devices arrive at once, and return at their retry times. Returns the time of each
    /// login, and the number of refusals.
    fn run_storm(devices: usize, budget_at: impl Fn(Duration) -> u32) -> (Vec<Duration>, usize) {
        let start = Instant::now();
        let mut queue = LoginQueue::new(start);
        let mut arrivals = VecDeque::from(vec![Duration::ZERO; devices]);
        let mut waiting = VecDeque::new();
        let mut logins = Vec::new();
        let mut refusals = 0;
        for time in (0..).map(|step| LOGIN_RELEASE_INTERVAL * step) {
            while arrivals.pop_front_if(|at| *at <= time).is_some() {
                match queue.admit(budget_at(time), start + time, 0.5) {
                    LoginAdmission::Now => logins.push(time),
                    LoginAdmission::Waiting(turn) => waiting.push_back(turn),
                    LoginAdmission::RetryAfter(pause) => {
                        refusals += 1;
                        let position = arrivals.partition_point(|at| *at <= time + pause);
                        arrivals.insert(position, time + pause);
                    }
                }
            }
            queue.release(budget_at(time), start + time);
            while waiting.pop_front_if(|turn| turn.try_recv().is_ok()).is_some() {
                logins.push(time);
            }
            if logins.len() == devices {
                break;
            }
        }
        (logins, refusals)
    }

    #[test]
    fn many_devices_log_in_at_the_budget_and_are_refused_at_most_once() {
        let (logins, refusals) = run_storm(30_000, |_| 2_000);
        let burst = (2_000.0 * LOGIN_BURST.as_secs_f64()) as usize + 1;
        for (index, first) in logins.iter().enumerate() {
            let count = logins[index..].partition_point(|at| *at < *first + Duration::from_secs(1));
            assert!(count <= 2_000 + burst, "{count} in one second");
        }
        assert!(logins[29_999] <= Duration::from_secs(15), "{:?}", logins[29_999]);
        assert!(refusals < 20_000, "{refusals} refusals");
    }

    #[test]
    fn waiting_devices_log_in_sooner_when_the_budget_grows() {
        let (logins, refusals) = run_storm(500, |at| if at.as_secs() < 1 { 100 } else { 1_000 });
        assert!(logins[499] < Duration::from_millis(1_500) && refusals == 0, "{:?}", logins[499]);
    }

    #[test]
    fn a_device_that_has_stopped_waiting_takes_no_turn() {
        let start = Instant::now();
        let mut queue = LoginQueue::new(start);
        (0..3).for_each(|_| drop(queue.admit(1, start, 0.0)));
        let LoginAdmission::Waiting(mut turn) = queue.admit(1, start, 0.0) else { panic!() };
        queue.release(1, start + Duration::from_secs(1));
        assert!(turn.try_recv().is_ok() && queue.is_empty());
    }
}
