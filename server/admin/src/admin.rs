//! Builds the parts that serve operators, and starts their tasks.

use std::{future::ready, net::SocketAddr, sync::Arc, time::Duration};

use futures::{
    TryFutureExt as _,
    future::{BoxFuture, join_all, try_join},
};
use switchboard_api::v1::{self, register_request::Kind};
use switchboard_controller::Controller;
use switchboard_messaging::Leases;
use switchboard_node::{
    ClusterHistory, Forwarder, Leaders, LoadMonitor, NodeExpiries, NodeValues, Replicas, StoreNode,
    Watches,
};
use switchboard_service::Shutdown;
use tokio::time::timeout;
use tonic::Status;

use crate::{
    backup::Backups,
    bootstrap::{Bootstrap, InitCaller},
    cluster::{
        api_keys::ApiKeys, cells::CellCommands, founding::PeerAnswer, members::Members,
        read_points::ReadPoints, upgrade::Upgrades,
    },
    format_rise::FormatRise,
    history::HistoryKeeper,
    inspection::{
        backup_schedule::backup_event, comparison::ReplicaComparison,
        mailbox_search::MailboxSearch, probe::Probes, rebalance_advice::watch_memory_alarm,
        shard_load::watch_shard_load, status::NodeStatuses,
    },
    limits::STATUS_TIMEOUT,
    placement::{
        Placement, PlacementLock,
        host::{MoveSteps, ServerHost},
    },
    view::{ClusterReports, ClusterView},
};

/// The parts that serve the operators of one node. The API passes each request to one of them; no
/// part knows this type.
pub struct Admin {
    pub replicas: Arc<Replicas>,
    pub values: Arc<NodeValues>,
    pub expiries: Arc<NodeExpiries>,
    pub(crate) leaders: Arc<Leaders>,
    pub forwarder: Arc<Forwarder>,
    pub leases: Arc<Leases>,
    pub(crate) watches: Arc<Watches>,
    pub read_points: Arc<ReadPoints>,
    pub(crate) members: Arc<Members>,
    /// The status of this node and of the others.
    pub statuses: Arc<NodeStatuses>,
    pub history: Arc<ClusterHistory>,
    pub load: Arc<LoadMonitor>,
    pub history_keeper: Arc<HistoryKeeper>,
    pub(crate) probes: Arc<Probes>,
    pub(crate) comparison: Arc<ReplicaComparison>,
    pub mailbox_search: Arc<MailboxSearch>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) cells: Arc<CellCommands>,
    pub(crate) upgrades: Arc<Upgrades>,
    format_rise: Arc<FormatRise>,
    /// The keys of back ends.
    pub api_keys: Arc<ApiKeys>,
    pub move_steps: Arc<MoveSteps>,
    pub placement: Arc<Placement>,
    pub(crate) bootstrap: Arc<Bootstrap>,
    pub shutdown: Shutdown,
}

impl Admin {
    /// Builds the parts and starts their tasks, which end with the node's shutdown.
    ///
    /// `http_address` is where the node serves its console and its metrics.
    /// A new cluster gets `shards_default` shards unless the operator names
    /// a number; 0 stands for a number that suits this machine. `founders` are the nodes with which
    /// this one expects to found a cluster, if any.
    pub(crate) fn start(
        node: &StoreNode,
        leases: &Arc<Leases>,
        http_address: Option<SocketAddr>,
        shards_default: u32,
        founders: Vec<v1::NodeInfo>,
        replace_after: Duration,
    ) -> Arc<Self> {
        let StoreNode { peers, replicas, leaders, forwarder, watches, shutdown, .. } = node;
        let lock = PlacementLock::default();
        let read_points = ReadPoints::new(replicas, leaders, forwarder);
        let members = Members::new(replicas, peers, shutdown, founders, shards_default);
        let statuses = NodeStatuses::new(node, http_address);
        let history_keeper = HistoryKeeper::start(node, &statuses);
        let probes = Probes::new(replicas, peers);
        let comparison = ReplicaComparison::new(replicas, leaders, forwarder);
        let mailbox_search = MailboxSearch::new(replicas);
        let backups = Backups::new(replicas, &node.values, &read_points, shutdown);
        let cells = CellCommands::new(replicas, forwarder, &read_points);
        let upgrades = Upgrades::new(replicas, forwarder, &read_points, &statuses);
        let format_rise = FormatRise::new(replicas, &read_points, &upgrades);
        let api_keys = ApiKeys::new(replicas, forwarder);
        let move_steps = MoveSteps::new(replicas, peers);
        let host = ServerHost::new(node, &statuses, &move_steps);
        let controller =
            Controller::new(replicas.raft().clone(), host, replace_after, lock.clone());
        let placement = Placement::new(node, &read_points, &members, &statuses, &controller, &lock);
        let bootstrap = Bootstrap::new(replicas, peers, &members, &upgrades, &lock, shards_default);

        let tasks = shutdown.background();
        tasks.graceful().start("membership", members.clone(), Members::follow_membership);
        tasks.start("membership_refresh", members.clone(), Members::refresh_membership);
        tasks.start("cell_links", members.clone(), Members::keep_cells_connected);
        tasks.start("controller", controller.clone(), Controller::run);
        let state = (node.values.clone(), statuses.clone(), controller);
        tasks.start("rebalance_advice", state, |(values, statuses, controller)| {
            watch_memory_alarm(values, statuses, controller)
        });
        let state = (replicas.clone(), node.load.clone(), statuses.clone());
        tasks.start("split_advice", state, |(replicas, load, statuses)| {
            watch_shard_load(replicas, load, statuses)
        });

        Arc::new(Self {
            replicas: replicas.clone(),
            values: node.values.clone(),
            expiries: node.expiries.clone(),
            leaders: leaders.clone(),
            forwarder: forwarder.clone(),
            leases: leases.clone(),
            watches: watches.clone(),
            read_points,
            members,
            statuses,
            history: node.history.clone(),
            load: node.load.clone(),
            history_keeper,
            probes,
            comparison,
            mailbox_search,
            backups,
            cells,
            upgrades,
            format_rise,
            api_keys,
            move_steps,
            placement,
            bootstrap,
            shutdown: shutdown.clone(),
        })
    }

    /// Asks all nodes at the same time, and waits at most [`STATUS_TIMEOUT`].
    ///
    /// It never fails, because it is needed most when parts of the cluster are down. What the leader of
    /// the meta group cannot tell comes from this node's replica of that group.
    pub async fn collect_view(&self) -> ClusterView {
        let members = self.replicas.raft().known_nodes().into_iter().map(|member| async move {
            let status = self.statuses.poll_status(member.node_id).await;
            self.statuses.describe_member(member, status)
        });
        let list = |kind: Kind| v1::ListRequest { kind: kind.into(), ..Default::default() };
        let ask = |kind: Kind| {
            self.forwarder
                .ask_meta_leader(list(kind), |it| ready(Ok(self.leases.list_processes(it))))
        };
        let (nodes, split, moves, current) = tokio::join!(
            join_all(members),
            self.placement.split_progress(),
            timeout(STATUS_TIMEOUT, self.placement.ask_for_moves()),
            timeout(STATUS_TIMEOUT, try_join(ask(Kind::Gateway), ask(Kind::Chat))),
        );
        let current = current.ok().and_then(Result::ok);
        let are_processes_current = current.is_some();
        let list_here = |kind: Kind| self.leases.list_processes(list(kind));
        let (gateways, chats) =
            current.unwrap_or_else(|| (list_here(Kind::Gateway), list_here(Kind::Chat)));
        let place = |shard| v1::ShardInfo {
            shard,
            replica_node_ids: self.leaders.replicas_of(shard),
            ..Default::default()
        };
        ClusterView::new(&ClusterReports {
            nodes,
            placement: self.replicas.own_shards().into_iter().map(place).collect(),
            moves: moves
                .ok()
                .and_then(Result::ok)
                .unwrap_or_else(|| self.placement.list_moves())
                .moves,
            split,
            processes: [gateways.gateways, chats.gateways].concat(),
            are_processes_current,
        })
    }

    /// Records that `caller` has written a complete backup.
    pub fn record_backup(&self, caller: &str, is_scheduled: bool) {
        self.history.record(backup_event(is_scheduled).by(caller));
    }

    /// What this node tells others about itself and its cluster.
    pub fn identity(&self) -> v1::IdentifyResponse {
        self.members.identity()
    }

    /// Lets a node with `founders` answer its peers. With `needs_import`, it tells them that a new
    /// cluster must begin with the data of an embedded store.
    pub fn begin_founding(&self, needs_import: bool) {
        self.members.begin_founding(needs_import);
    }

    /// Lets the node raise a format that is no longer served. That ends the way back to older releases,
    /// so call it when the start can no longer be refused.
    pub fn allow_format_rise(&self) {
        self.shutdown.background().start("format_rise", self.format_rise.clone(), FormatRise::run);
    }

    /// Asks another node for its identity. It need not be a member.
    pub async fn identify(&self, node: &v1::NodeInfo) -> Result<v1::IdentifyResponse, Status> {
        self.members.identify_node(node.node_id, &node.address).await
    }

    /// Asks all of `nodes` but this one at the same time.
    pub fn identify_others(&self, mut nodes: Vec<v1::NodeInfo>) -> BoxFuture<'_, Vec<PeerAnswer>> {
        nodes.retain(|node| node.node_id != self.replicas.node_id());
        Box::pin(join_all(nodes.into_iter().map(move |node| async move {
            let answer = self.identify(&node).await;
            (node, answer)
        })))
    }

    /// Does what `switchboard cluster init` does, for a node that founds its cluster or has moved.
    pub fn init_cluster(&self, peers: Vec<v1::NodeInfo>) -> BoxFuture<'_, Result<(), Status>> {
        let request = v1::InitClusterRequest { peers, ..Default::default() };
        let init = self.bootstrap.init_cluster(request, &self.placement, InitCaller::FoundingNode);
        Box::pin(init.map_ok(drop))
    }
}
