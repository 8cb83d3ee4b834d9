//! When to try again: after a connection has ended, and while a user is unreachable.

use std::time::Duration;

use switchboard_api::device::v1::{Error, Redirect, error::Code, redirect};

use crate::limits::RETRY_AFTER_MAX;

/// Each refusal makes the pause before the next probe this much longer.
const PROBE_PAUSE_STEP_MS: u64 = 200;

/// The mean time between any two probes of one kind. It leaves most of the device's rate unused.
const PROBE_SPACING_MS: u64 = 60;

/// The longest pause between the probes for one user, unless a gateway asks for more.
const PROBE_PAUSE_MAX_MS: u64 = 60_000;

/// Why a connection has ended, and how the device should continue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Disconnect {
    /// The reason as text.
    pub reason: String,
    /// The error of the gateway, if it sent one.
    pub code: Option<Code>,
    /// Whether a newer connection of the same device has replaced this one.
    pub is_replaced: bool,
    /// Whether another attempt would fail too.
    pub is_fatal: bool,
    /// The shortest pause before the next attempt to connect.
    pub retry_after: Duration,
    /// The gateway to connect to next; empty for any.
    pub next_gateway: String,
}

impl Disconnect {
    /// Creates a `Disconnect` for a temporary failure, such as a broken connection.
    pub fn temporary(reason: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            code: None,
            is_replaced: false,
            is_fatal: false,
            retry_after: Duration::ZERO,
            next_gateway: String::new(),
        }
    }

    /// Converts a gateway error that concerns the connection, not a message.
    pub fn from_error(error: &Error) -> Self {
        let code = error.code();
        let permanent = [Code::Unauthenticated, Code::ExpiredToken, Code::Invalid];
        Self {
            code: Some(code),
            is_fatal: permanent.contains(&code),
            retry_after: retry_after(error.retry_after_ms),
            ..Self::temporary(format!("{}: {}", code.as_str_name(), error.message))
        }
    }

    /// Converts the gateway's request to connect elsewhere.
    pub fn from_redirect(redirect: Redirect) -> Self {
        let reason = redirect.reason();
        Self {
            is_replaced: reason == redirect::Reason::Replaced,
            retry_after: retry_after(redirect.retry_after_ms),
            next_gateway: redirect.address,
            ..Self::temporary(format!("redirected: {}", reason.as_str_name()))
        }
    }
}

/// Returns the pause that a gateway requests, at most [`RETRY_AFTER_MAX`].
pub(super) fn retry_after(ms: u64) -> Duration {
    Duration::from_millis(ms).min(RETRY_AFTER_MAX)
}

/// Growing pauses between the repeats of a frame that gateways refuse as `UNAVAILABLE`.
#[derive(Debug, Default)]
pub(super) struct ProbeBackoff {
    refusals: u64,
}

impl ProbeBackoff {
    pub(super) fn was_refused(&self) -> bool {
        self.refusals > 0
    }

    /// `probes` is the number of such frames that share the rate of the device.
    pub(super) fn next_pause(&mut self, retry_after: Duration, probes: usize) -> Duration {
        self.refusals += 1;
        let ms = (self.refusals * PROBE_PAUSE_STEP_MS).max(probes as u64 * PROBE_SPACING_MS);
        Duration::from_millis(ms.min(PROBE_PAUSE_MAX_MS)).max(retry_after)
    }
}
