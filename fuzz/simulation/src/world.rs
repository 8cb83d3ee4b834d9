//! What the faults and the stories of a run share.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;
use switchboard_api::v1::compare_replicas_response::Outcome;
use switchboard_api::v1::register_request::Kind;
use switchboard_campaign::checks::{Guarantee, RECOVERY_TIMEOUT, SeedJournal, SeedRecord};
use switchboard_engine::directory::Gateway;
use switchboard_engine::{Directory, internal::Formats};
use switchboard_sdk::Client;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, connect_client, start_runtime};
use crate::host::Host;
use crate::timeline::Timeline;
use crate::webhook::WakeUpWebhook;

/// The seeds take turns with these. With one shard, each fault of its leader hits every call.
const FIRST_SHARDS: [u32; 2] = [1, 2];
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) struct World {
    pub(crate) seed: u64,
    pub(crate) journal: Arc<SeedJournal>,
    pub(crate) timeline: Timeline,
    pub(crate) cluster: Cluster,
    pub(crate) webhook: WakeUpWebhook,
    /// A client on [`Host::Outside`].
    pub(crate) operator: Client,
    pub(crate) apps: Vec<App>,
    /// The runtimes of [`Host::Outside`] and [`Host::Recorder`].
    pub(crate) outside: Handle,
    pub(crate) recorder: Handle,
    /// When a clock last began to be wrong.
    pub(crate) last_clock_step: Mutex<Option<Instant>>,
}

/// A customer's program, which is a back end and a gateway. Use its parts only on its own runtime.
pub(crate) struct App {
    pub(crate) runtime: Handle,
    pub(crate) client: Client,
    pub(crate) directory: Directory,
    pub(crate) gateway: Gateway,
}

impl App {
    async fn start(host: Host) -> Result<Self> {
        let open = async move {
            let client = connect_client();
            let directory = client.directory();
            let gateway = directory.gateway(&host.to_string()).await?;
            Ok(Self { runtime: Handle::current(), client, directory, gateway })
        };
        start_runtime(host).spawn(open).await?
    }
}

impl World {
    /// Returns once the system is healthy. The world lives until the process ends.
    pub(crate) async fn start(seed: u64) -> Result<&'static Self> {
        let journal = Arc::new(SeedJournal::new(SeedRecord::of_seed(seed)));
        let shards = FIRST_SHARDS[(seed % FIRST_SHARDS.len() as u64) as usize];
        let cluster = Cluster::start(shards, journal.clone());
        let operator = connect_client();
        let healthy = repeat_until_ok(async || check_health(&operator).await);
        timeout(RECOVERY_TIMEOUT, healthy).await.context("the cluster does not become healthy")?;
        let mut apps = Vec::new();
        for host in Host::APPS {
            apps.push(App::start(host).await?);
        }
        Ok(Box::leak(Box::new(Self {
            seed,
            journal,
            timeline: Timeline::new(),
            cluster,
            webhook: WakeUpWebhook::start().await?,
            operator,
            apps,
            outside: Handle::current(),
            recorder: start_runtime(Host::Recorder),
            last_clock_step: Mutex::default(),
        })))
    }

    /// Waits until the system is healthy, and checks that the replicas agree.
    pub(crate) async fn check_recovery(&self) {
        let compare = async || {
            check_health(&self.operator).await?;
            let shards = self.operator.compare_replicas(Vec::new()).await?;
            let unknown = shards.iter().find(|shard| shard.outcome() == Outcome::Unknown);
            ensure!(unknown.is_none(), "a comparison has no result: {unknown:?}");
            Ok(shards)
        };
        for shard in repeat_until_ok(compare).await {
            let is_equal = shard.outcome() == Outcome::Equal;
            self.journal.check(Guarantee::ReplicasAgree, is_equal, || format!("{shard:?}"));
        }
    }
}

async fn repeat_until_ok<T>(step: impl AsyncFn() -> Result<T>) -> T {
    loop {
        match step().await {
            Ok(result) => return result,
            Err(error) => tracing::info!("not healthy yet: {error:#}"),
        }
        sleep(HEALTH_CHECK_INTERVAL).await;
    }
}

async fn check_health(operator: &Client) -> Result<()> {
    for node in operator.list_nodes().await? {
        let status = node.status.with_context(|| format!("{:?} does not answer", node.node))?;
        let format = status.format_active;
        ensure!(format == Formats::OF_THIS_BUILD.newest, "a node has the format {format}");
    }
    ensure!(operator.list_moves().await?.is_empty(), "replicas are being moved");
    ensure!(operator.split_progress().await?.hand_overs_left == 0, "shards are being split");
    for shard in operator.list_shards().await? {
        ensure!(shard.leader_node_id != 0, "shard {} has no leader", shard.shard);
    }
    for (kind, hosts) in [(Kind::Chat, Host::CHATS), (Kind::Gateway, Host::GATEWAYS)] {
        let live = operator.list_gateways(kind, false).await?;
        for name in hosts.map(|host| host.to_string()) {
            ensure!(live.iter().any(|it| it.name == name), "{name} is not registered");
        }
    }
    Ok(())
}
