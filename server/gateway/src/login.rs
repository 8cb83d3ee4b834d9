//! How a device logs in.
//!
//! ```text
//!   accept ─▶ address_limit ─▶ transport's handshake ─▶ handshake: Hello
//!     └─ trusted_proxies: the device's address             ├─ tokens: is it valid for the device?
//!                                                          ├─ rate_limit: is it within the budget?
//!                                                          └─ claim the session ─▶ Welcome
//! ```
//! Then `connection_task` serves the device.

mod accept;
mod address_limit;
mod handshake;
mod rate_limit;
mod trusted_proxies;

pub(crate) use self::accept::{accept_quic, accept_tcp};

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

use self::{address_limit::AddressLimiter, rate_limit::LoginRateLimiter};
use crate::{clock::now, gateway::Gateway};

/// The checks that a device has to pass.
pub(crate) struct LoginService {
    gateway: Arc<Gateway>,
    address_limiter: Arc<AddressLimiter>,
    /// Each login holds the lock for only a few instructions.
    rate_limiter: Mutex<LoginRateLimiter>,
}

impl LoginService {
    pub(crate) fn new(gateway: Arc<Gateway>) -> Arc<Self> {
        let config = &gateway.config;
        let address_limiter = AddressLimiter::new(
            config.connections_per_address_max,
            config.limit_loopback,
            gateway.metrics.connections.clone(),
        );
        let rate_limiter = Mutex::new(LoginRateLimiter::new(now()));
        Arc::new(Self { gateway, address_limiter, rate_limiter })
    }

    /// Accepts a login within the store's budget, or returns how long the device should wait.
    fn check_rate(&self, budget_per_s: u32) -> Result<(), Duration> {
        self.rate_limiter.lock().check(budget_per_s, now(), rand::random_range(0.0..=1.0))
    }

    /// How long a device may take from the start of its connection to its Hello.
    fn hello_timeout(&self) -> Duration {
        Duration::from_millis(self.gateway.config.hello_timeout_ms)
    }

    /// Returns the deadline for the Hello of a connection that is accepted now. All steps before
    /// the Hello share this deadline.
    fn hello_deadline(&self) -> Instant {
        Instant::now() + self.hello_timeout()
    }
}
