//! When the login token of a connection is renewed.

use std::time::Duration;

use switchboard_api::device::v1::Welcome;

use super::options::{ConnectorOptions, LoginToken, shorten};
use crate::limits::TOKEN_RETRY_MIN;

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
