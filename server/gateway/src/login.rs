//! How a device logs in.
//!
//! ```text
//!   accept ─▶ addresses ─────▶ transport's handshake ─▶ handshake: Hello
//!                                                          ├─ tokens: is it valid for the device?
//!                                                          ├─ queue: wait for a turn within the budget
//!                                                          ├─ arrival: has a newer login overtaken it?
//!                                                          └─ claim the session ─▶ Welcome
//! ```
//! `addresses` finds the device's address behind proxies, and limits the connections from it. After
//! the Welcome, `connection_task` serves the device.

mod accept;
mod addresses;
mod arrival;
mod handshake;
mod queue;

pub use self::accept::WebSocketPort;
pub(crate) use self::accept::{accept_quic, accept_tcp};

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use switchboard_sdk::internal::ClientInternals as _;
use tokio::time::{Instant, sleep, timeout};

use self::{
    addresses::AddressLimiter,
    queue::{LoginAdmission, LoginQueue},
};
use crate::{
    clock::now,
    gateway::Gateway,
    limits::{LOGIN_QUEUE_TIME, LOGIN_RELEASE_INTERVAL, LOGIN_WAIT_MAX},
};

/// The checks that a device has to pass.
pub(crate) struct LoginService {
    gateway: Arc<Gateway>,
    address_limiter: Arc<AddressLimiter>,
    /// Each login holds the lock for only a few instructions.
    queue: Mutex<LoginQueue>,
}

impl LoginService {
    pub(crate) fn new(gateway: Arc<Gateway>) -> Arc<Self> {
        let config = &gateway.config;
        let address_limiter = AddressLimiter::new(
            config.connections_per_address_max,
            config.limit_loopback,
            gateway.metrics.connections.clone(),
        );
        Arc::new(Self { gateway, address_limiter, queue: Mutex::new(LoginQueue::new(now())) })
    }

    fn budget_per_s(&self) -> u32 {
        self.gateway.lease.borrow().reconnect_budget_per_s
    }

    /// Waits for a login's turn or for the shutdown, or returns when the device should come back.
    async fn wait_for_turn(self: &Arc<Self>) -> Result<(), Duration> {
        let jitter = rand::random_range(0.0..=1.0);
        let (is_first, admission) = {
            let mut queue = self.queue.lock();
            (queue.is_empty(), queue.admit(self.budget_per_s(), now(), jitter))
        };
        let turn = match admission {
            LoginAdmission::Now => return Ok(()),
            LoginAdmission::RetryAfter(pause) => return Err(pause),
            LoginAdmission::Waiting(turn) => turn,
        };
        if is_first {
            let tasks = self.gateway.store.client().background_tasks();
            tasks.start("login_queue", self.clone(), Self::release_waiting);
        }
        tokio::select! {
            biased;
            turn = timeout(LOGIN_WAIT_MAX, turn) => {
                turn.map(drop).map_err(|_| LOGIN_QUEUE_TIME.mul_f64(jitter))
            }
            () = self.gateway.drain.wait_for_shutdown() => Ok(()),
        }
    }

    /// Admits waiting logins at the rate of the budget, until the queue is empty.
    async fn release_waiting(self: Arc<Self>) {
        loop {
            sleep(LOGIN_RELEASE_INTERVAL).await;
            let mut queue = self.queue.lock();
            queue.release(self.budget_per_s(), now());
            if queue.is_empty() {
                return;
            }
        }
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
