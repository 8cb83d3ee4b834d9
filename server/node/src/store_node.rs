//! Builds the parts of a node, and starts their tasks.

use std::{
    future::ready,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use switchboard_api::v1::forwarded_call::Call;
use switchboard_engine::AccessPolicy;
use switchboard_process::Shutdown;
use switchboard_raft::Node;
use switchboard_transport::InProcessNetwork;

use crate::{
    cluster::{
        chats::ChatProcesses,
        client_news::ClientNews,
        forwarding::{Forwarder, PendingAnswer},
        leaders::Leaders,
        leases::{Leases, login_budget::LoginLimit},
        peers::PeerNodes,
        replicas::Replicas,
        rules,
        shard_map::ShardMap,
        watches::Watches,
    },
    data::{
        access::AccessLists,
        keys::KeyDirectory,
        mailboxes::Mailboxes,
        sessions::{
            claims::Sessions, events::SessionEvents, gateway_events::GatewayEvents,
            locate::Locator, notices::GatewayNotices, revocations::Revocations,
        },
        values::Values,
    },
    errors,
};

/// The settings of a node that the replication layer does not have.
#[derive(Clone, Copy, Debug)]
pub struct StoreNodeOptions {
    /// How long a gateway or chat process counts as alive without a renewal.
    pub lease: Duration,
    /// How many devices may log in each second.
    pub login_limit: LoginLimit,
    /// Who may write to users who have no policy of their own.
    pub default_policy: AccessPolicy,
    /// The memory that the values of all shards together may take.
    pub value_memory_bytes_max: u64,
}

/// Answers the forwarded requests of operators, which this crate does not know.
pub type AdminHandler = Box<dyn Fn(Call) -> PendingAnswer<'static> + Send + Sync>;

/// The parts of one node. The API passes each request to one of them; no part knows this type.
pub struct StoreNode {
    /// The connections to the other nodes.
    pub peers: Arc<PeerNodes>,
    /// The replicas on this node.
    pub replicas: Arc<Replicas>,
    /// Which node leads each shard.
    pub leaders: Arc<Leaders>,
    /// Sends requests to the nodes that answer them.
    pub forwarder: Arc<Forwarder>,
    /// The gateway and chat processes.
    pub leases: Arc<Leases>,
    /// The open watch streams.
    pub watches: Arc<Watches>,
    /// The key-value store.
    pub values: Arc<Values>,
    pub(crate) chats: Arc<ChatProcesses>,
    pub(crate) client_news: ClientNews,
    pub(crate) shard_map: Arc<ShardMap>,
    pub(crate) mailboxes: Arc<Mailboxes>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) locator: Arc<Locator>,
    pub(crate) revocations: Arc<Revocations>,
    pub(crate) session_events: Arc<SessionEvents>,
    pub(crate) gateway_events: Arc<GatewayEvents>,
    pub(crate) access: Arc<AccessLists>,
    pub(crate) keys: Arc<KeyDirectory>,
    /// Ends the tasks and calls of all parts.
    pub shutdown: Shutdown,
    /// When the node started.
    pub started_at: Instant,
    admin_handler: OnceLock<AdminHandler>,
}

impl StoreNode {
    /// Builds the parts and starts their tasks. A chat in the same process finds the node in
    /// `local`.
    pub fn start(
        raft: Node,
        peers: Arc<PeerNodes>,
        options: StoreNodeOptions,
        local: &InProcessNetwork,
    ) -> Arc<Self> {
        let shutdown = Shutdown::new();
        let replicas = Replicas::new(&peers, raft);
        let leaders = Leaders::new(&replicas, &peers);
        let forwarder = Forwarder::new(&replicas, &peers, &leaders);
        let shard_map = ShardMap::new(&replicas, &leaders, &shutdown);
        let leases = Leases::new(&replicas, &shutdown, options.lease, options.login_limit);
        let watches = Watches::new(&replicas, &peers, &leaders, &shutdown);
        let values = Values::new(&replicas, &leaders, &forwarder, options.value_memory_bytes_max);
        let mailboxes =
            Mailboxes::new(&replicas, &peers, &leaders, &shutdown, options.default_policy);
        let notices = GatewayNotices::new(&replicas, peers.credentials(), &shutdown);
        let sessions = Sessions::new(&replicas, &notices);
        let locator = Locator::new(&replicas, &peers, &leaders, &shutdown);
        let revocations = Revocations::new(&replicas, &notices);
        let session_events = SessionEvents::new(&replicas, &peers, &leaders, &locator, &shutdown);
        let gateway_events = GatewayEvents::new(&replicas, &watches, &shutdown);
        let access = AccessLists::new(&replicas, &notices, options.default_policy);
        let keys = KeyDirectory::new(&replicas, &notices, &revocations, &access);

        shutdown.spawn_until_triggered(leases.clone().expire_leases());
        shutdown.spawn_until_triggered(leases.clone().sweep_ended_sessions());
        shutdown.spawn_until_triggered(rules::keep_up_to_date(
            replicas.clone(),
            options.default_policy,
        ));
        shutdown.spawn_until_triggered(revocations.clone().close_revoked_sessions());
        shutdown.spawn_until_triggered(leaders.clone().poll_leaders());
        shutdown.spawn_until_triggered(shard_map.clone().publish_shard_map());
        let watched = peers.clone();
        shutdown.spawn_until_triggered(async move { watched.watch_reachability().await });
        mailboxes.offer_enqueue_streams_in(local);

        Arc::new(Self {
            chats: ChatProcesses::start(&replicas, peers.credentials(), &shutdown),
            client_news: ClientNews::new(&replicas, &peers),
            peers,
            replicas,
            leaders,
            forwarder,
            leases,
            watches,
            values,
            shard_map,
            mailboxes,
            sessions,
            locator,
            revocations,
            session_events,
            gateway_events,
            access,
            keys,
            shutdown,
            started_at: Instant::now(),
            admin_handler: OnceLock::new(),
        })
    }

    /// Sets the handler of operators' forwarded requests. Only the first call has an effect.
    pub fn set_admin_handler(&self, handler: AdminHandler) {
        self.admin_handler.get_or_init(|| handler);
    }

    pub(crate) fn answer_admin_call(&self, call: Call) -> PendingAnswer<'static> {
        match self.admin_handler.get() {
            Some(handler) => handler(call),
            None => Box::pin(ready(Err(errors::not_yet("this node is starting")))),
        }
    }
}
