//! Checks the service of messages and presence.
//!
//! ```text
//!  devices ─┬─▶ our gateways ─▶ chats ────────────┐          ┌─▶ directory ─────────┐
//!           └─▶ gateway of one's own ─▶ balancer ─┴─▶ stores ┼─▶ balancer ─▶ watch ─┼─▶ presence
//!                                                            └─▶ chats ─▶ webhook ──┘
//! ```
//! *Senders* stay connected and write to each other. *Visitors* come and go while an episode lasts.

mod device_link;
mod devices;
mod observations;
mod presence;
mod session_watch;
mod webhook;

use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use tokio::task::JoinSet;

use self::device_link::DeviceGateway;
use self::devices::ObservedDevice;
use self::observations::DeviceObservations;
use self::presence::PresenceViews;
use self::session_watch::WatchedSessions;
use super::logins::DeviceLogins;
use super::values::create_password;
use crate::limits::VISITORS_PER_GATEWAY;
use crate::plan::SeedPlan;
use crate::results::SeedJournal;
use crate::testbed::{
    ClusterOperator, GrpcBalancer, OWN_GATEWAY_NAME, ServerSet, TestHost, supervise_own_gateway,
};

pub(crate) use observations::ServiceFigures;
pub(crate) use webhook::EventWebhook;

/// The gateway of one's own and the watch have a connection each.
const BALANCED_CONNECTIONS: u32 = 2;

/// The balancer, the gateway of one's own, and the clients. Dropping this value ends them all.
pub(crate) struct ServiceClients {
    balancer: GrpcBalancer,
    views: PresenceViews,
    journal: Arc<SeedJournal>,
    _tasks: JoinSet<()>,
}

impl ServiceClients {
    /// The clients run on the runtime of `webhook`.
    pub(crate) fn start(
        plan: &SeedPlan,
        servers: &ServerSet,
        operator: &ClusterOperator,
        webhook: &EventWebhook,
        journal: &Arc<SeedJournal>,
    ) -> Result<Self> {
        let api_key = operator.repeat("create an API key", async |client| {
            create_password(client, rand::random()).await.context("no answer")
        })?;
        let balancer = GrpcBalancer::start(&api_key, &servers.logs)?;
        webhook.events.lock().clear();
        let _runtime = webhook.runtime.enter();
        let mut tasks = JoinSet::new();
        let log = servers.logs.open(OWN_GATEWAY_NAME)?;
        tasks.spawn(supervise_own_gateway(plan.python_gateway.clone(), log));

        let devices = Arc::new(DeviceObservations::default());
        let logins = DeviceLogins::load()?;
        let add_device = |user: String, gateway| {
            ObservedDevice::new(user, gateway, logins.clone(), devices.clone(), journal.clone())
        };
        let [first, second] = TestHost::GATEWAYS.map(DeviceGateway::Ours);
        let own = DeviceGateway::Own;
        for (number, gateway) in [first, second, own, own].into_iter().enumerate() {
            let partner = format!("sender-{}", number ^ 1);
            tasks.spawn(add_device(format!("sender-{number}"), gateway).send_to(partner));
        }
        let gateways = [first, second, own].repeat(VISITORS_PER_GATEWAY);
        for (number, gateway) in gateways.into_iter().enumerate() {
            let seed = plan.seed.wrapping_mul(1_000).wrapping_add(number as u64);
            tasks.spawn(add_device(format!("visitor-{number}"), gateway).come_and_go(seed));
        }

        let watch = Arc::new(WatchedSessions::default());
        let users = devices.list_connections().into_keys().collect();
        tasks.spawn(watch.clone().follow(GrpcBalancer::open_channel()?, users));
        let views = PresenceViews { devices, watch, webhook: webhook.events.clone() };
        Ok(Self { balancer, views, journal: journal.clone(), _tasks: tasks })
    }

    /// Makes the checks that are due after an episode. The system has to be healthy.
    pub(crate) fn check(&self, operator: &ClusterOperator, may_lose_events: bool) -> Result<()> {
        self.views.check(operator, &self.journal, may_lose_events)?;
        // The next episode may suspend the check of the sends that still wait.
        operator.repeat("see the messages of all senders accepted", async |_| {
            ensure!(!self.views.devices.has_late_send(), "a message still waits");
            Ok(())
        })
    }

    /// Moves the connections of the balancer to a store, and lets the senders write more often.
    pub(crate) fn begin_measuring(
        &self,
        operator: &ClusterOperator,
        store: TestHost,
    ) -> Result<()> {
        self.views.devices.set_measuring(true);
        operator.repeat("see a store pass its check", async |_| self.balancer.use_only(store))?;
        let moved = Instant::now();
        operator.repeat("see the clients of the balancer at one store", async |_| {
            let connections = self.balancer.count_connections(store)?;
            ensure!(connections >= BALANCED_CONNECTIONS, "{store} has {connections} connections");
            self.views.devices.ensure_delivery_since(moved)
        })?;
        self.balancer.use_all_stores()
    }

    /// Returns what the devices have noticed since `began`. Waits for the messages in flight,
    /// because these may be the slowest.
    pub(crate) fn end_measuring(
        &self,
        operator: &ClusterOperator,
        began: Instant,
    ) -> Result<ServiceFigures> {
        let devices = &self.views.devices;
        let ended = Instant::now();
        devices.set_measuring(false);
        operator.repeat("see all messages arrive", async |_| devices.sum_up(began, ended))
    }
}
