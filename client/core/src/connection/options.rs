//! What a platform tells a connector.

use std::time::Duration;

use bytes::Bytes;

/// The time of a call.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// By a clock that never goes back, since any fixed moment. It may stop during a sleep.
    pub elapsed: Duration,
    /// By the wall clock. It is used only to detect a sleep.
    pub unix_ms: u64,
}

/// Where login tokens come from.
#[derive(Clone, Debug)]
pub enum LoginToken {
    /// The same token for each login. It may be empty.
    Fixed(String),
    /// The application is asked before each login, and before its token expires.
    Requested {
        /// The device stops after this many refused logins in a row. `None`: it stops at the first
        /// invalid token, and never for one that has expired or is not valid yet.
        refusals_max: Option<u32>,
    },
}

impl LoginToken {
    /// Whether to try again after the last of `refusals` refused logins.
    pub(super) fn may_retry(&self, is_temporary: bool, refusals: u32) -> bool {
        match self {
            Self::Fixed(_) => false,
            Self::Requested { refusals_max: None } => is_temporary,
            Self::Requested { refusals_max: Some(max) } => refusals < *max,
        }
    }
}

/// See the module documentation.
#[derive(Clone, Debug)]
pub struct ConnectorOptions {
    /// Addresses, in the form that the platform can open.
    pub gateways: Vec<String>,
    /// Whether the platform connects to an address that a gateway has named. It may be empty.
    pub follows_redirect: fn(&str) -> bool,
    /// The id of the user.
    pub user: Bytes,
    /// The number of the device; 0 if the gateway has to assign one.
    pub device: u16,
    /// The maximum number of unacknowledged messages; 0 for the default of the gateway.
    pub window: u32,
    /// Authenticates the device.
    pub token: LoginToken,
    /// The first and the longest pause between attempts.
    pub backoff: (Duration, Duration),
    /// The timeout for each step of a login, and for each request for a token.
    pub connect_timeout: Duration,
    /// Returns a random number that is at least 0 and below 1.
    pub random: fn() -> f64,
}

/// Subtracts up to half of a pause. `Duration::mul_f64` would make the web package larger.
pub(super) fn shorten(pause: Duration, random: f64) -> Duration {
    pause.saturating_sub(Duration::from_micros((pause.as_secs_f64() * random * 500_000.0) as u64))
}
