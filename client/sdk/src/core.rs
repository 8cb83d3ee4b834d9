//! The state that all clones of a client share.

mod attempt;
mod calls;
mod outgoing_call;
mod shard_map;

use std::{
    collections::HashMap,
    sync::{Arc, Weak, atomic::AtomicBool},
    time::Duration,
};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use switchboard_api::v1::ShardMapResponse;
use switchboard_engine::internal::directory_backend::DirectoryBackend;
use switchboard_transport::{Backoff, RequestIdPool};
use tokio::{
    runtime::Handle,
    sync::{Notify, watch},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use self::shard_map::ShardMapWatcher;
pub(crate) use self::{
    attempt::CallTarget,
    outgoing_call::{AnyResponse, OutgoingCall, UnaryMethod},
    shard_map::lists_address,
};
use crate::{
    alarms::Alarms,
    cluster_guard::ClusterGuard,
    error::{self, Error},
    lane::{Lane, PerLane},
    limits::{ATTEMPT_MIN, ATTEMPTS_PER_DEADLINE},
    nodes::{NodeClient, ShardRoutes},
    observed_health::ObservedHealth,
    options::ClientOptions,
    retries::RetryBudget,
};

pub(crate) struct ClientCore {
    pub(crate) options: ClientOptions,
    pub(crate) stop: CancellationToken,
    /// Cancelled when the runtime drops the tasks of the client, and with them its connections.
    runtime_end: CancellationToken,
    pub(crate) runtime: Handle,
    /// The directory that all clones of the client share, while it is in use. The lock is held to
    /// start it.
    pub(crate) directory: Mutex<Option<Weak<dyn DirectoryBackend>>>,
    /// One task for each gateway of the directory. It ends when the gateway has deregistered.
    pub(crate) gateway_tasks: TaskTracker,
    pub(crate) retry_budgets: PerLane<RetryBudget>,
    /// A copy of `routes.has_other_cells()`, which is cheaper to read.
    pub(crate) has_other_cells: AtomicBool,
    pub(crate) alarms: Alarms,
    pub(crate) guard: Arc<ClusterGuard>,
    pub(crate) request_ids: RequestIdPool,
    /// The nodes whose addresses the client was given.
    seeds: Vec<Arc<NodeClient>>,
    routes: ArcSwap<ShardRoutes>,
    /// Notified when leaders may have changed. The client then requests a new shard map.
    refresh: Arc<Notify>,
    shard_map: watch::Sender<Option<ShardMapResponse>>,
}

impl ClientCore {
    /// Creates the clients of the seed nodes, and starts to watch the shard map.
    pub(crate) fn start(addresses: &[String], options: ClientOptions) -> Result<Arc<Self>, Error> {
        let options = options.limit_durations();
        let node_stop = options.own_node.as_ref().map(|node| node.stop.child_token());
        let stop = node_stop.unwrap_or_default();
        let alarms = Alarms::of_tasks(options.tasks.clone());
        let guard = ClusterGuard::new(addresses, &options, &alarms);
        let core = Self::start_with_guard(addresses, options, guard.clone(), alarms, &stop)?;
        let tasks = core.options.tasks.until(&stop);
        tasks.start_borrowing("cluster_surveys", guard, |it| Box::pin(it.keep_surveying()));
        Ok(core)
    }

    /// Starts a core that shares the cluster and the alarms of this one, and stops with it.
    pub(crate) fn start_sibling(&self) -> Result<Arc<Self>, Error> {
        let addresses = Vec::from_iter(self.seeds.iter().map(|it| it.health.address().to_owned()));
        let options = self.options.clone();
        let stop = self.stop.child_token();
        Self::start_with_guard(&addresses, options, self.guard.clone(), self.alarms.clone(), &stop)
    }

    fn start_with_guard(
        addresses: &[String],
        options: ClientOptions,
        guard: Arc<ClusterGuard>,
        alarms: Alarms,
        stop: &CancellationToken,
    ) -> Result<Arc<Self>, Error> {
        let refresh = Arc::new(Notify::new());
        let mut nodes = HashMap::new();
        let mut seeds: Vec<Arc<NodeClient>> = Vec::new();
        for address in addresses {
            if !nodes.contains_key(address) {
                let health = ObservedHealth::new(address.clone(), refresh.clone());
                let node = Arc::new(NodeClient::new(health, Lane::HOME, &options, &guard, stop)?);
                nodes.insert(address.clone(), node.clone());
                seeds.push(node);
            }
        }
        if seeds.is_empty() {
            return Err(Error::rejected("ADDRESS", "no store address given: name at least one"));
        }
        let tasks = options.tasks.clone();
        let core = Arc::new(Self {
            options,
            stop: stop.clone(),
            runtime_end: CancellationToken::new(),
            runtime: Handle::current(),
            directory: Mutex::default(),
            gateway_tasks: TaskTracker::new(),
            retry_budgets: PerLane::new(|_| RetryBudget::new()),
            has_other_cells: AtomicBool::new(false),
            alarms,
            guard,
            request_ids: RequestIdPool::default(),
            routes: ArcSwap::from_pointee(ShardRoutes::without_shard_map(seeds.clone())),
            seeds,
            refresh,
            shard_map: watch::Sender::new(None),
        });
        let watcher = ShardMapWatcher::new(core.clone(), nodes);
        let reports_runtime_end = std::mem::DropGuard::new(core.clone(), |core| {
            if !core.stop.is_cancelled() {
                core.runtime_end.cancel();
            }
        });
        let state = (watcher, reports_runtime_end);
        tasks.until(stop).start_borrowing("shard_map", state, |(it, _)| Box::pin(it.run()));
        Ok(core)
    }

    pub(crate) fn check_runtime(&self) -> Result<(), Error> {
        if self.runtime_end.is_cancelled() { Err(error::runtime_ended()) } else { Ok(()) }
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.stop.is_cancelled() || self.runtime_end.is_cancelled()
    }

    /// Returns when the client, its node or its runtime has ended.
    pub(crate) async fn stopped(&self) {
        self.stop.run_until_cancelled(self.runtime_end.cancelled()).await;
    }

    pub(crate) fn seeds(&self) -> &[Arc<NodeClient>] {
        &self.seeds
    }

    pub(crate) fn routes(&self) -> Arc<ShardRoutes> {
        self.routes.load_full()
    }

    /// Calls `access` with the node that gets a user's requests.
    pub(crate) fn with_node_for<T>(&self, user: &[u8], access: impl FnOnce(&NodeClient) -> T) -> T {
        access(self.routes.load().for_user(user, 0))
    }

    pub(crate) fn shard_map(&self) -> watch::Receiver<Option<ShardMapResponse>> {
        self.shard_map.subscribe()
    }

    pub(crate) fn backoff(&self) -> Backoff {
        Backoff::new(self.options.backoff_base, self.options.backoff_max)
    }

    /// How long a node may take to answer before the client asks another node, if there is one.
    pub(crate) fn attempt_timeout(&self) -> Duration {
        let deadline = self.options.deadline;
        if self.routes().is_single() {
            return deadline;
        }
        (deadline / ATTEMPTS_PER_DEADLINE).max(ATTEMPT_MIN)
    }
}
