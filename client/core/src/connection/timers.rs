//! The timers of an open connection. Pings detect a connection that has died without a sign, and
//! the login token is renewed before it expires.

use std::time::Duration;

use switchboard_api::device::v1::Welcome;

use super::{ConnectorOptions, LoginToken, Now, shorten};
use crate::limits::{KEEPALIVE_DEFAULT, TOKEN_RETRY_MIN};

/// A device closes its connection after this number of keepalive intervals without a frame.
const SILENT_KEEPALIVES_MAX: u32 = 2;

/// A ping that is this late shows that the device has slept. Hidden pages run their timers once a
/// minute.
const SLEEP_MIN_MS: u64 = 180_000;

#[derive(Debug)]
pub(super) struct Keepalive {
    interval: Duration,
    last_ping: Now,
    last_frame_at: Duration,
    /// The time of the first ping since the last frame.
    unanswered_ping_at: Option<Duration>,
}

impl Keepalive {
    pub(super) fn new(keepalive_ms: u32, now: Now) -> Self {
        let interval = match keepalive_ms {
            0 => KEEPALIVE_DEFAULT,
            ms => Duration::from_millis(ms.into()),
        };
        Self { interval, last_ping: now, last_frame_at: now.elapsed, unanswered_ping_at: None }
    }

    pub(super) fn interval(&self) -> Duration {
        self.interval
    }

    pub(super) fn receive(&mut self, now: Duration) {
        self.last_frame_at = now;
        self.unanswered_ping_at = None;
    }

    /// Browsers delay the timers of hidden pages, so silence counts only after a ping.
    fn gives_up_at(&self) -> Duration {
        let silence_end = self.last_frame_at + self.interval * SILENT_KEEPALIVES_MAX;
        self.unanswered_ping_at.map_or(Duration::MAX, |at| silence_end.max(at + self.interval))
    }

    pub(super) fn wake_at(&self) -> Duration {
        self.gives_up_at().min(self.last_ping.elapsed + self.interval / 2)
    }

    /// Returns whether to send a ping now, or why the connection counts as dead.
    pub(super) fn take_due_ping(&mut self, now: Now) -> Result<bool, String> {
        // After a sleep, the socket may look open although the gateway has closed it long ago.
        let due_at_ms = self.last_ping.unix_ms.saturating_add(self.interval.as_millis() as u64 / 2);
        let late_ms = now.unix_ms.saturating_sub(due_at_ms);
        if late_ms >= SLEEP_MIN_MS {
            return Err(format!("this device has slept for {} minutes", late_ms / 60_000));
        }
        if now.elapsed >= self.gives_up_at() {
            return Err("the gateway does not respond".to_owned());
        }
        let is_due = now.elapsed >= self.wake_at();
        if is_due {
            self.last_ping = now;
            self.unanswered_ping_at.get_or_insert(now.elapsed);
        }
        Ok(is_due)
    }
}

#[derive(Clone, Copy, Debug)]
enum RenewalState {
    /// No new token is needed, or the gateway has not yet answered the last token.
    Idle,
    DueAt(Duration),
    RequestedUntil(Duration),
}

#[derive(Debug)]
pub(super) struct TokenRenewal {
    /// The gateway's clock according to `Welcome`, in Unix milliseconds, and when that frame
    /// arrived. The clock of this device may be wrong by any amount.
    server_clock: (u64, Duration),
    /// 0: never.
    expires_at_ms: u64,
    state: RenewalState,
    random: fn() -> f64,
}

impl TokenRenewal {
    pub(super) fn new(options: &ConnectorOptions, welcome: &Welcome, now: Duration) -> Self {
        let mut renewal = Self {
            server_clock: (welcome.server_time_ms, now),
            expires_at_ms: welcome.token_expires_at_ms,
            state: RenewalState::Idle,
            random: options.random,
        };
        if matches!(options.token, LoginToken::Requested { .. }) {
            renewal.schedule(now, Duration::ZERO);
        }
        renewal
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        match self.state {
            RenewalState::Idle => None,
            RenewalState::DueAt(at) | RenewalState::RequestedUntil(at) => Some(at),
        }
    }

    /// Returns whether to ask the application for a token now.
    pub(super) fn take_due_request(&mut self, now: Duration, timeout: Duration) -> bool {
        let is_due = matches!(self.state, RenewalState::DueAt(at) if at <= now);
        if is_due {
            self.state = RenewalState::RequestedUntil(now.saturating_add(timeout));
        }
        is_due
    }

    pub(super) fn is_request_overdue(&self, now: Duration) -> bool {
        matches!(self.state, RenewalState::RequestedUntil(at) if at <= now)
    }

    pub(super) fn await_answer(&mut self) {
        self.state = RenewalState::Idle;
    }

    /// If the gateway has refused the new token, `expires_at_ms` is that of the previous one.
    pub(super) fn receive_answer(&mut self, expires_at_ms: u64, now: Duration) {
        self.expires_at_ms = expires_at_ms;
        self.retry(now);
    }

    pub(super) fn retry(&mut self, now: Duration) {
        self.schedule(now, TOKEN_RETRY_MIN);
    }

    /// Schedules the next renewal after half to three quarters of the remaining time. The time is
    /// random, so that devices that logged in at the same time renew at different times.
    fn schedule(&mut self, now: Duration, pause_min: Duration) {
        let (server_ms, received_at) = self.server_clock;
        let life = Duration::from_millis(self.expires_at_ms.saturating_sub(server_ms));
        let remaining = life.saturating_sub(now.saturating_sub(received_at));
        let pause = (remaining - shorten(remaining / 2, (self.random)())).max(pause_min);
        self.state = match self.expires_at_ms {
            0 => RenewalState::Idle,
            _ => RenewalState::DueAt(now + pause),
        };
    }
}
