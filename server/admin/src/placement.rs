//! Which nodes have a replica of which shard, and how replicas move. The leader of the meta group
//! records the changes that operators request, one at a time.
//!
//! ```text
//!  an operator's change ─▶ Placement ─┬─ this file   nodes are added, drained and removed
//!                                     ├─ splits.rs   splits begin and are aborted
//!                                     └─ moves.rs    moves are planned, begun, listed and aborted
//!  host.rs   serves `switchboard-controller`, which carries the changes out
//! ```

pub(crate) mod host;
pub(crate) mod moves;
pub(crate) mod splits;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use switchboard_api::{
    reasons,
    v1::{self, change_placement_request::Change},
};
use switchboard_controller::{Controller, checks};
use switchboard_engine::{
    CommandStatus,
    internal::{
        Command, NodeInfo, NodeState, ReadmitNode, ReplicaMove, Reply, SetNode, SetNodeState,
    },
};
use switchboard_node::{
    Forwarder, Membership, NodeValues, Replicas, StoreNode, check_formats, reported_formats,
};
use switchboard_raft::NodeId;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::{
    cluster::{
        call_marks::{compute_mark_id, run_once},
        members::{Members, identified_member},
        read_points::ReadPoints,
    },
    errors,
    inspection::status::NodeStatuses,
    limits,
    zones::check_zone,
};

pub(crate) use switchboard_controller::PlacementLock;

/// How long one attempt of `node add` waits for the new member's first answer.
const NEW_MEMBER_WAIT_MAX: Duration = Duration::from_secs(3);

/// Checks and records the changes of placement that operators request.
pub struct Placement {
    values: Arc<NodeValues>,
    replicas: Arc<Replicas>,
    forwarder: Arc<Forwarder>,
    read_points: Arc<ReadPoints>,
    members: Arc<Members>,
    statuses: Arc<NodeStatuses>,
    controller: Arc<Controller>,
    lock: PlacementLock,
}

impl Placement {
    pub(crate) fn new(
        node: &StoreNode,
        read_points: &Arc<ReadPoints>,
        members: &Arc<Members>,
        statuses: &Arc<NodeStatuses>,
        controller: &Arc<Controller>,
        lock: &PlacementLock,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: node.replicas.clone(),
            values: node.values.clone(),
            forwarder: node.forwarder.clone(),
            read_points: read_points.clone(),
            members: members.clone(),
            statuses: statuses.clone(),
            controller: controller.clone(),
            lock: lock.clone(),
        })
    }

    /// Asks the leader of the meta group to carry out a change. Returns the new placement version.
    pub async fn request_change(&self, change: Change) -> Result<u64, Status> {
        let request = v1::ChangePlacementRequest { change: Some(change) };
        let changed = self.forwarder.ask_meta_leader(request, |it| self.change_placement(it));
        Ok(changed.await?.placement_version)
    }

    /// Carries out a change. Called on the leader of the meta group.
    pub(crate) async fn change_placement(
        &self,
        request: v1::ChangePlacementRequest,
    ) -> Result<v1::ChangePlacementResponse, Status> {
        // A change is checked against the current placement. The lock prevents other changes until
        // this one is committed. The barrier makes sure that this node has applied every earlier
        // change.
        let _placement = self.lock.lock().await;
        let is_leader = self.replicas.confirm_meta_leadership().await;
        let why = "the meta group has no leader with a majority (see `switchboard cluster status`)";
        is_leader.map_err(|_| errors::not_yet(why))?;
        let request_id = request.change.as_ref().map_or(0, request_id_of);
        let mark_id = compute_mark_id(request_id, &request);
        let change = request.change.ok_or_else(errors::no_change)?;
        run_once(self.replicas.meta(), mark_id, Box::pin(self.carry_out(change))).await?;
        let placement_version = self.replicas.read_meta(|meta| meta.placement().version());
        Ok(v1::ChangePlacementResponse { placement_version })
    }

    async fn carry_out(&self, change: Change) -> Result<(), Status> {
        match change {
            Change::AddNode(request) => self.add_node(request).await,
            Change::RemoveNode(request) => self.remove_node(request.node_id).await,
            Change::DrainNode(v1::DrainNodeRequest { node_id, undo, force, .. }) => {
                self.drain_nodes(&[node_id].into(), undo, force).await
            }
            Change::DrainNodes(v1::DrainNodesRequest { node_ids, undo, force, .. }) => {
                self.drain_nodes(&BTreeSet::from_iter(node_ids), undo, force).await
            }
            Change::BeginMoves(request) => self.begin_moves(request).await,
            Change::AbortMove(request) => self.abort_move(request).await,
            Change::BeginSplit(request) => self.begin_split(request).await,
            Change::AbortSplit(_) => self.abort_split().await,
        }
    }

    async fn add_node(&self, request: v1::AddNodeRequest) -> Result<(), Status> {
        let v1::NodeInfo { node_id, address } = request.node.unwrap_or_default();
        if node_id == 0 || address.is_empty() {
            let message = "the node needs an id above 0 and an address".to_owned();
            return Err(errors::placement_refused(reasons::INVALID, message));
        }
        let (cluster, is_placed, role) = self.replicas.read_meta(|meta| {
            let is_placed = |shard: u32| meta.placement().replicas(shard).is_some();
            let all_placed = (0..meta.shards()).all(is_placed);
            (meta.cluster(), all_placed, meta.placement().role(node_id))
        });
        let cluster = cluster.ok_or_else(errors::not_initialized)?;
        if !is_placed {
            return Err(errors::not_yet("the placement of the shards is being recorded"));
        }
        if role.state == NodeState::Removed {
            let message = format!(
                "node {node_id} was removed, and its id cannot be used again: start it with \
                 another --node-id and a new directory as --data"
            );
            return Err(errors::placement_refused(reasons::NODE_REMOVED, message));
        }
        if request.zone != role.zone {
            check_zone(&request.zone, &self.list_other_zones(node_id))
                .map_err(|error| errors::placement_refused(reasons::INVALID, error.to_string()))?;
        }
        let member = self.identify_new_member(node_id, &address, cluster.cluster_id).await?;
        let known =
            self.replicas.raft().known_nodes().into_iter().find(|known| known.node_id == node_id);
        if let Some(known) = known
            && (known.disk_id != member.disk_id || self.is_returning(node_id))
        {
            return self.readmit_node(&known, &member, request.lost_disk, cluster.cluster_id).await;
        }
        let set = SetNode { node_id, address, disk_id: member.disk_id };
        self.replicas.change_meta(Command::SetNode(set)).await?;
        // If the command is repeated without a zone, the node keeps its zone.
        let zone = if request.zone.is_empty() { role.zone } else { request.zone };
        let role = SetNodeState { node_id, state: role.state, zone };
        self.replicas.change_meta(Command::SetNodeState(role)).await?;
        // The only node of a cluster has no list of members, and would refuse its own invitation.
        if self.replicas.raft().known_nodes().len() > 1 {
            self.invite_member(&member, cluster.cluster_id).await?;
        }
        self.wait_for_answer(node_id).await
    }

    /// The zones of all members but `node_id`.
    fn list_other_zones(&self, node_id: NodeId) -> Vec<String> {
        self.replicas.read_meta(|meta| {
            let others = meta.nodes().filter(|node| node.node_id != node_id);
            let roles = others.map(|node| meta.placement().role(node.node_id));
            roles.filter(|role| role.state != NodeState::Removed).map(|role| role.zone).collect()
        })
    }

    /// The link to a new member opens a moment after its invitation. Until then, a plan takes the
    /// member for a silent one, and gives it no replica.
    async fn wait_for_answer(&self, node_id: NodeId) -> Result<(), Status> {
        let answered = async {
            while self.statuses.poll_status(node_id).await.is_none() {
                sleep(limits::READY_CHECK_INTERVAL).await;
            }
        };
        let message = format!("node {node_id} is added, but does not answer");
        timeout(NEW_MEMBER_WAIT_MAX, answered).await.map_err(|_| errors::not_yet(&message))
    }

    /// Whether a node is being readmitted after it lost its disk.
    fn is_returning(&self, node_id: NodeId) -> bool {
        self.replicas.read_meta(|meta| meta.placement().is_returning(node_id))
    }

    /// Readmits a member with a new disk. An operator may repeat the command until the readmission
    /// is complete. On such a retry, `known` already has the new disk id.
    async fn readmit_node(
        &self,
        known: &NodeInfo,
        member: &NodeInfo,
        lost_disk: bool,
        cluster_id: [u8; 16],
    ) -> Result<(), Status> {
        let node_id = known.node_id;
        let has_new_disk = known.disk_id != member.disk_id;
        if has_new_disk && !lost_disk {
            let message = format!(
                "node {node_id} is already a member, with a different disk. If that disk is only \
                 not mounted, start the node on it. If it is permanently lost, run `switchboard \
                 node add {node_id} {} --lost-disk`",
                member.address
            );
            return Err(errors::placement_refused(reasons::OTHER_DISK, message));
        }
        if has_new_disk && self.statuses.poll_status(node_id).await.is_some() {
            let message = format!(
                "node {node_id} runs at {} with the disk with which it joined, so that disk is \
                 not lost. If the node at {} is a new one, start it with another --node-id",
                known.address, member.address
            );
            return Err(errors::placement_refused(reasons::NOT_LOST, message));
        }
        // The old disk stays recorded until `ReadmitNode` replaces it.
        let address = member.address.clone();
        let disk_id = known.disk_id;
        self.replicas.change_meta(Command::SetNode(SetNode { node_id, address, disk_id })).await?;
        let readmit = ReadmitNode { node_id, disk_id: member.disk_id, is_forgotten: false };
        match self.replicas.propose_meta(Command::ReadmitNode(readmit)).await? {
            Reply::Done(CommandStatus::Fenced) if self.replicas.active_split().is_some() => {
                return Err(errors::split_under_way());
            }
            Reply::Done(CommandStatus::Fenced) => {
                let message = format!(
                    "shards of node {node_id} are moving: repeat the command when `switchboard \
                     shard list` shows no moves of them"
                );
                return Err(errors::placement_refused(reasons::MOVE_UNDER_WAY, message));
            }
            Reply::Done(status) => errors::check_applied(status)?,
            other => return Err(errors::internal(format!("unexpected reply: {other:?}"))),
        }
        self.invite_member(member, cluster_id).await
    }

    /// Removes a node that has no replicas.
    async fn remove_node(&self, node_id: NodeId) -> Result<(), Status> {
        let state = self.replicas.read_meta(|meta| meta.placement().role(node_id).state);
        // Removing a node again succeeds, because a client repeats the request if the response was
        // lost.
        if state == NodeState::Removed {
            return Ok(());
        }
        self.check_member(node_id)?;
        if self.replicas.read_meta(|meta| meta.nodes().count()) == 1 {
            let message = format!("node {node_id} is the last one: all data would be lost");
            return Err(errors::placement_refused(reasons::LAST_NODE, message));
        }
        let shards = self.replicas.read_meta(|meta| meta.placement().shards_on(node_id));
        if !shards.is_empty() {
            let message = format!(
                "node {node_id} has replicas of {} shards ({shards:?}), and each shard would lose \
                 one: run `switchboard node drain {node_id}` first to move them to other nodes",
                shards.len()
            );
            return Err(errors::placement_refused(reasons::HAS_REPLICAS, message));
        }
        self.controller.remove_node(node_id).await.map_err(errors::from_placement_error)
    }

    /// Marks nodes as draining, or as active again. The controller empties draining nodes.
    async fn drain_nodes(
        &self,
        nodes: &BTreeSet<NodeId>,
        undo: bool,
        is_forced: bool,
    ) -> Result<(), Status> {
        if nodes.is_empty() {
            let message = "`node_ids` is empty: name at least one node".to_owned();
            return Err(errors::placement_refused(reasons::INVALID, message));
        }
        nodes.iter().try_for_each(|node| self.check_member(*node))?;
        let changed = if undo {
            self.controller.end_drain(nodes).await
        } else {
            self.controller.begin_drain(nodes, is_forced).await
        };
        changed.map_err(errors::from_placement_error)
    }

    /// Refuses a node that does not belong to the cluster.
    pub fn check_member(&self, node_id: NodeId) -> Result<(), Status> {
        let is_member =
            self.replicas.raft().known_nodes().iter().any(|node| node.node_id == node_id);
        if is_member { Ok(()) } else { Err(errors::unknown_node(node_id)) }
    }

    /// Plans the moves that empty a member. Fails if some of its replicas have nowhere to go.
    pub async fn plan_drain(&self, node_id: NodeId) -> Result<Vec<ReplicaMove>, Status> {
        let view = self.controller.observe().await;
        checks::plan_drain(view, &[node_id].into(), false).map_err(errors::from_placement_error)
    }

    /// Identifies a node that is to be added, and checks that it can join this cluster.
    async fn identify_new_member(
        &self,
        node_id: NodeId,
        address: &str,
        cluster_id: [u8; 16],
    ) -> Result<NodeInfo, Status> {
        let response = self.members.identify_node(node_id, address).await?;
        let member = identified_member(node_id, address, &response)?;
        if !response.cluster_id.is_empty() && response.cluster_id != cluster_id.as_slice() {
            return Err(errors::already_in_cluster(node_id));
        }
        if !response.import_id.is_empty() {
            return Err(errors::has_import(node_id));
        }
        let formats = reported_formats(response.format_oldest, response.format_newest);
        let checked = check_formats(node_id, formats, self.replicas.active_format());
        checked.map_err(|error| errors::from_handshake_error(error.reason(), &error))?;
        Ok(member)
    }

    /// Sends the membership of this cluster to a new or readmitted member.
    async fn invite_member(&self, member: &NodeInfo, cluster_id: [u8; 16]) -> Result<(), Status> {
        let mut members = self.replicas.raft().known_nodes();
        members.retain(|known| known.node_id != member.node_id);
        members.push(member.clone());
        members.sort_by_key(|member| member.node_id);
        // `as_of` is 0, so that this membership does not spread to other nodes. They must not learn
        // of a new disk before every group has removed the replicas on the old disk.
        self.members.invite_node(member, &Membership { cluster_id, as_of: 0, members }).await
    }
}

fn request_id_of(change: &Change) -> u64 {
    match change {
        Change::AddNode(request) => request.request_id,
        Change::RemoveNode(request) => request.request_id,
        Change::DrainNode(request) => request.request_id,
        Change::DrainNodes(request) => request.request_id,
        Change::BeginMoves(request) => request.request_id,
        Change::AbortMove(request) => request.request_id,
        Change::BeginSplit(request) => request.request_id,
        Change::AbortSplit(request) => request.request_id,
    }
}
