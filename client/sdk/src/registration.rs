//! The registration of a gateway or chat process at the store.
//!
//! ```text
//!              Register answered            two thirds of the lease since sending
//! (Lost) ───────────────────────────▶ Held ───────────────────────────────────────▶ Lost
//!    ▲                                 │ ▲ KeepAlive answered: `fence_at` moves on     │
//!    │                                 └─┘                                             │
//!    └──── register again: an incarnation that ended or was fenced is never reused ────┘
//! ```
//!
//! If a node does not answer a renewal before the next one is due, the lease is renewed at another
//! node. So the failure of a single node does not fence the process.
//!
//! Invariants:
//! - `fence_at` is earlier than the end of the lease at the store, however slow the network is,
//!   because it is counted from a time before the renewal was sent.
//! - If two processes have the same name, the process that was replaced registers under [another
//!   name](ProcessName). So they do not end each other's incarnations again and again.
//! - After each brief incarnation, the process waits longer before it registers again.
//! - A fenced incarnation is never used again, because its sessions may belong to connections that
//!   were closed.

mod lease_clock;
mod task;

use std::time::Duration;

use futures::future::join_all;
use switchboard_api::{
    alarm,
    limits::NAME_BYTES_MAX,
    v1::{
        DeregisterRequest, RegisterRequest, ShardMapResponse, methods::GatewayService,
        register_request::Kind,
    },
    validate,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tracing::info;

use self::task::RegistrationTask;
use crate::{
    client::Client,
    core::{ClientCore, lists_address},
    error::Error,
    nodes::NodeClient,
    retries::RetryPolicy,
};

/// A deregistration delays the shutdown of the process, so it may take at most this long. If it
/// fails, the lease expires later.
const DEREGISTER_MAX: Duration = Duration::from_secs(3);
/// Interval between checks of the configured store addresses. The first check comes one interval
/// after the start.
const SEED_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The load of the process. It is reported to the store with each renewal.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Load {
    /// Open connections of devices.
    pub connections: u64,
    /// Share of the capacity in use, from 0.0 to 1.0.
    pub load: f64,
}

/// Whether the lease is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LeaseState {
    /// The process may serve devices until `fence_at`. Each renewal postpones that time.
    Held {
        /// The time at which the last successful renewal was *sent*, plus two thirds of the lease.
        /// An `Instant` does not count a suspend of the machine, so the lease can be lost earlier.
        fence_at: Instant,
    },
    /// The process must close the connections of its devices. It is registering again.
    Lost,
}

/// The current incarnation and its lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lease {
    /// The id that the store has assigned to the process's name. It changes only when the cluster
    /// joins other cells. 0 before the first registration.
    pub gateway_id: u32,
    /// The incarnation. It is higher after each registration, and 0 before the first one.
    pub incarnation: u64,
    /// Whether the lease is valid.
    pub state: LeaseState,
    /// Logins per second that the store accepts from this process. 0 means unknown.
    pub reconnect_budget_per_s: u32,
}

impl Lease {
    const NONE: Self =
        Self { gateway_id: 0, incarnation: 0, state: LeaseState::Lost, reconnect_budget_per_s: 0 };

    /// Whether the process may serve devices under this incarnation.
    #[must_use]
    pub fn is_held(&self) -> bool {
        matches!(self.state, LeaseState::Held { .. })
    }
}

/// A registration that is renewed in the background until it is dropped or deregistered.
///
/// ```no_run
/// use switchboard_api::v1::register_request::Kind;
/// use switchboard_sdk::{Client, ClientOptions, Load, Registration};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), switchboard_sdk::Error> {
/// let client = Client::connect(&["127.0.0.1:7400".to_owned()], ClientOptions::default())?;
/// let registration =
///     Registration::start(client, "gateway-1", "127.0.0.1:7415", Kind::Gateway, Load::default)?;
/// let mut lease = registration.lease();
/// if let Ok(held) = lease.wait_for(switchboard_sdk::Lease::is_held).await {
///     println!("gateway {} in incarnation {}", held.gateway_id, held.incarnation);
/// }
/// registration.deregister().await;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Registration {
    lease: watch::Receiver<Lease>,
    failure: watch::Receiver<Option<Error>>,
    client: Client,
    stop: CancellationToken,
}

impl Registration {
    /// Starts to register in the background, and retries until it succeeds. `load` is called for
    /// each renewal.
    ///
    /// # Errors
    /// `Rejected` for an invalid name or address.
    pub fn start(
        client: Client,
        name: &str,
        address: &str,
        kind: Kind,
        load: impl Fn() -> Load + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        let request = RegisterRequest {
            name: name.into(),
            address: address.into(),
            kind: kind.into(),
            ..Default::default()
        };
        Self::start_task(client, request, Box::new(load))
    }

    /// Not generic, so that the task is compiled once.
    fn start_task(
        client: Client,
        request: RegisterRequest,
        load: Box<dyn Fn() -> Load + Send + Sync>,
    ) -> Result<Self, Error> {
        validate::register(&request)?;
        let (sender, lease) = watch::channel(Lease::NONE);
        let stop = client.core().stop.child_token();
        let (last_failure, failure) = watch::channel(None);
        let core = client.core().clone();
        let registration = RegistrationTask { core, request, load, lease: sender, last_failure };
        client.core().options.tasks.until(&stop).start_recovering(
            "registration",
            std::mem::DropGuard::new(registration, |it| it.publish_lost_lease()),
            |registration| {
                Box::pin(async move {
                    tokio::join!(registration.run(), check_seeds(&registration.core));
                })
            },
            // During the pause, nothing would fence the lease in time.
            |registration| registration.publish_lost_lease(),
        );
        Ok(Self { lease, failure, client, stop })
    }

    /// Subscribes to the lease. Receivers also see each new incarnation.
    #[must_use]
    pub fn lease(&self) -> watch::Receiver<Lease> {
        self.lease.clone()
    }

    /// Why the last failed attempt to register has failed.
    pub(crate) fn watch_failure(&self) -> watch::Receiver<Option<Error>> {
        self.failure.clone()
    }

    /// Stops renewing and ends the incarnation at the store. If the store does not answer within
    /// three seconds, the lease expires later.
    pub async fn deregister(self) {
        let last = *self.lease.borrow();
        self.stop.cancel();
        if last.incarnation == 0 {
            return;
        }
        let request =
            DeregisterRequest { gateway_id: last.gateway_id, incarnation: last.incarnation };
        let core = self.client.core();
        let ending = core.call_any_node(GatewayService::Deregister, RetryPolicy::WhenSlow, request);
        match timeout(DEREGISTER_MAX, ending).await {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => info!(%error, "deregistration failed; the lease will expire"),
            Err(_) => info!("no answer to the deregistration; the lease will expire"),
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Raises an alarm while the configuration has useless store addresses, such as the address of a
/// removed node. Does not return.
async fn check_seeds(core: &ClientCore) {
    loop {
        sleep(SEED_CHECK_INTERVAL).await;
        let Some(map) = core.shard_map().borrow().clone() else { continue };
        let faults = core.seeds().iter().map(|seed| find_seed_fault(core, seed, &map));
        let faults: Vec<String> = join_all(faults).await.into_iter().flatten().collect();
        let alarm = || format!("`store` names {}: correct the setting", faults.join(", and "));
        core.alarms.set(alarm::STORE_SETTING, (!faults.is_empty()).then(alarm));
    }
}

/// Describes what is wrong with the address of `seed`. Returns `None` if the address is valid.
///
/// An address that is not in the shard map may still be right: it may be a DNS name or a load
/// balancer. So the node at such an address is asked for its own shard map.
async fn find_seed_fault(
    core: &ClientCore,
    seed: &NodeClient,
    map: &ShardMapResponse,
) -> Option<String> {
    let address = seed.health.address();
    if lists_address(map, address) {
        return None;
    }
    match timeout(core.options.connect_timeout, core.guard.ask_for_map(address)).await {
        Ok(Ok(answer)) => {
            core.guard.record_map(address, &answer);
            (answer.is_removed && !core.guard.is_foreign(address))
                .then(|| format!("{address}, a node that was removed from the cluster"))
        }
        Ok(Err(_)) | Err(_) => {
            Some(format!("{address}, which does not answer and is not a node of the cluster"))
        }
    }
}

/// The name under which a process registers. It changes after each conflict.
///
/// A registration ends the previous incarnation of its name. If two processes are configured with
/// one name by mistake, each would end the other's incarnation again and again, and disconnect its
/// devices. So the process that was replaced adds its address to its name.
#[derive(Debug)]
struct ProcessName {
    configured: String,
    address: String,
    conflicts: u32,
}

impl ProcessName {
    fn new(configured: &str, address: &str) -> Self {
        Self { configured: configured.to_owned(), address: address.to_owned(), conflicts: 0 }
    }

    /// The name to register. A name that is too long is truncated at the front, because the suffix
    /// makes it unique.
    fn current(&self) -> String {
        let name = match self.conflicts {
            0 => return self.configured.clone(),
            1 => format!("{}@{}", self.configured, self.address),
            n => format!("{}@{}#{n}", self.configured, self.address),
        };
        let start = (name.len().saturating_sub(NAME_BYTES_MAX)..)
            .find(|start| name.is_char_boundary(*start))
            .unwrap_or_default();
        name[start..].to_owned()
    }

    /// Records that the process at `other` has the current name too, and changes the name. Returns
    /// the text of the alarm.
    fn resolve_conflict(&mut self, other: &str) -> String {
        let taken = self.current();
        self.conflicts += 1;
        format!(
            "two processes have the name `{taken}`: this one, now registered as `{}`, and the one \
             at {other}. Give each its own `name` and restart it",
            self.current()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_conflict_gives_another_valid_name() {
        let mut name = ProcessName::new("gateway-1", "10.0.0.2:7415");
        assert_eq!(name.current(), "gateway-1");
        let alarm = name.resolve_conflict("10.0.0.1:7415");
        assert!(alarm.contains("`gateway-1`") && alarm.contains("10.0.0.1:7415"), "{alarm}");
        assert_eq!(name.current(), "gateway-1@10.0.0.2:7415");
        name.resolve_conflict("10.0.0.1:7415");
        assert_eq!(name.current(), "gateway-1@10.0.0.2:7415#2");

        let mut long = ProcessName::new(&"é".repeat(32), "10.0.0.2:7415");
        long.resolve_conflict("10.0.0.1:7415");
        assert!(
            long.current().len() <= NAME_BYTES_MAX && long.current().ends_with("é@10.0.0.2:7415")
        );
    }
}
