//! Builds the messenger's parts of a node, and starts their tasks.

use std::{sync::Arc, time::Duration};

use switchboard_api::limits::LEASE_MS;
use switchboard_engine::internal::AccessPolicy;
use switchboard_node::{
    Forwarder, Leaders, LoadMonitor, NodeHealth, PeerNodes, Replicas, StoreNode, Watches,
};
use switchboard_service::Shutdown;

use crate::{
    access::AccessLists,
    chats::ChatProcesses,
    keys::KeyDirectory,
    leases::{Leases, login_budget::LoginLimit},
    limits::LOGINS_PER_CORE_PER_S,
    mailboxes::Mailboxes,
    sessions::{
        claims::Sessions, connection_events::ConnectionEventReports, events::SessionEvents,
        gateway_events::GatewayEvents, locate::Locator, notices::GatewayNotices,
        report_feed::ReportFeed, revocations::Revocations, sweep::SessionSweep,
        wake_ups::WakeUpReports,
    },
};

#[derive(Clone, Copy, Debug)]
pub struct MessagingOptions {
    /// How long a gateway or chat process counts as alive without a renewal.
    pub lease: Duration,
    /// For all gateways together. With 0, the limit follows this machine's cores and its load.
    pub logins_per_second: u32,
    /// Who may write to users who have no policy of their own.
    pub default_policy: AccessPolicy,
}

impl Default for MessagingOptions {
    fn default() -> Self {
        Self {
            lease: Duration::from_millis(LEASE_MS),
            logins_per_second: 0,
            default_policy: AccessPolicy::Everybody,
        }
    }
}

impl MessagingOptions {
    fn login_limit(&self) -> LoginLimit {
        if self.logins_per_second > 0 {
            return LoginLimit { per_s: self.logins_per_second, is_adaptive: false };
        }
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let per_s = LOGINS_PER_CORE_PER_S.saturating_mul(u32::try_from(cores).unwrap_or(1));
        LoginLimit { per_s, is_adaptive: true }
    }
}

/// The messenger's parts of one node. The API passes each request to one of them; no part knows this
/// type.
pub struct Messaging {
    pub(crate) peers: Arc<PeerNodes>,
    pub replicas: Arc<Replicas>,
    pub leaders: Arc<Leaders>,
    pub forwarder: Arc<Forwarder>,
    pub(crate) watches: Arc<Watches>,
    pub shutdown: Shutdown,
    pub health: Arc<NodeHealth>,
    pub load: Arc<LoadMonitor>,
    pub leases: Arc<Leases>,
    pub chats: Arc<ChatProcesses>,
    pub mailboxes: Arc<Mailboxes>,
    pub(crate) sessions: Arc<Sessions>,
    pub locator: Arc<Locator>,
    pub revocations: Arc<Revocations>,
    pub(crate) session_events: Arc<SessionEvents>,
    pub(crate) gateway_events: Arc<GatewayEvents>,
    pub(crate) connection_events: Arc<ReportFeed<ConnectionEventReports>>,
    pub(crate) wake_ups: Arc<ReportFeed<WakeUpReports>>,
    pub(crate) access: Arc<AccessLists>,
    pub(crate) keys: Arc<KeyDirectory>,
}

impl Messaging {
    /// The tasks end with the node's shutdown.
    pub fn start(node: &StoreNode, options: MessagingOptions) -> Arc<Self> {
        let StoreNode { peers, replicas, leaders, forwarder, watches, shutdown, .. } = node;
        let leases = Leases::new(replicas, shutdown, options.lease, options.login_limit());
        let notices = GatewayNotices::new(replicas, peers.credentials(), shutdown);
        let locator = Locator::new(replicas, peers, forwarder, &node.load, shutdown);
        let revocations = Revocations::new(replicas, &notices);
        let access = AccessLists::new(replicas, &notices, options.default_policy);
        let chats = ChatProcesses::start(replicas, peers.credentials(), shutdown);
        let reports = ConnectionEventReports::new(&chats);
        let connection_events = ReportFeed::start(reports, replicas, peers, &chats, shutdown);
        let reports = WakeUpReports::new(replicas, &chats);
        let wake_ups = ReportFeed::start(reports, replicas, peers, &chats, shutdown);

        let tasks = shutdown.background();
        tasks.essential().start("leases", leases.clone(), Leases::expire_leases);
        let sweep = SessionSweep {
            replicas: replicas.clone(),
            connection_events: connection_events.clone(),
            wake_ups: wake_ups.clone(),
        };
        tasks.start("session_sweep", sweep, SessionSweep::run);
        let close_sessions = Revocations::close_revoked_sessions;
        tasks.essential().start("revocations", revocations.clone(), close_sessions);

        Arc::new(Self {
            peers: peers.clone(),
            replicas: replicas.clone(),
            leaders: leaders.clone(),
            forwarder: forwarder.clone(),
            watches: watches.clone(),
            shutdown: shutdown.clone(),
            health: node.health.clone(),
            load: node.load.clone(),
            mailboxes: Mailboxes::new(replicas, options.default_policy),
            sessions: Sessions::new(replicas, &notices),
            session_events: SessionEvents::new(replicas, peers, leaders, &locator, shutdown),
            gateway_events: GatewayEvents::new(replicas, watches, shutdown),
            keys: KeyDirectory::new(replicas, &notices, &revocations, &access),
            chats,
            connection_events,
            wake_ups,
            leases,
            locator,
            revocations,
            access,
        })
    }
}
