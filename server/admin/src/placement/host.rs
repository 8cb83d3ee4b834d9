//! Connects the controller to the other nodes, to the events and to the alarms. [`MoveSteps`]
//! answers the controller at the leader of a shard.

use std::sync::Arc;

use futures::future::BoxFuture;
use switchboard_api::alarm;
use switchboard_api::v1;
use switchboard_controller::{
    ControllerHost, MoveStepReport, MoveStepRequest, NodeFault, NodeReport, ReplacementForecast,
    ResourceBytes, take_move_step,
};
use switchboard_engine::{
    CommandStatus,
    internal::{MoveStep, ReplicaMove},
};
use switchboard_node::{
    ClusterHistory, EventKind, Forwarder, Leaders, PeerNodes, Replicas, StoreNode,
};
use switchboard_raft::{NodeId, SplitMemory};
use tonic::Status;

use crate::{
    cluster::call_marks::{compute_mark_id, leave_mark},
    errors,
    inspection::status::NodeStatuses,
    view::{
        memory::{read_memory, read_memory_limit, read_size},
        summary::find_sickness,
    },
};

pub(crate) struct ServerHost {
    leaders: Arc<Leaders>,
    forwarder: Arc<Forwarder>,
    history: Arc<ClusterHistory>,
    statuses: Arc<NodeStatuses>,
    move_steps: Arc<MoveSteps>,
}

impl ServerHost {
    pub(crate) fn new(
        node: &StoreNode,
        statuses: &Arc<NodeStatuses>,
        move_steps: &Arc<MoveSteps>,
    ) -> Arc<Self> {
        Arc::new(Self {
            leaders: node.leaders.clone(),
            forwarder: node.forwarder.clone(),
            history: node.history.clone(),
            statuses: statuses.clone(),
            move_steps: move_steps.clone(),
        })
    }
}

impl ControllerHost for ServerHost {
    fn poll_node(&self, node: NodeId) -> BoxFuture<'_, Option<NodeReport>> {
        Box::pin(async move { self.statuses.poll_status(node).await.as_ref().map(node_report) })
    }

    fn ask_shard_leader(
        &self,
        request: MoveStepRequest,
    ) -> BoxFuture<'_, Result<MoveStepReport, String>> {
        Box::pin(async move {
            let shard = request.replica.shard;
            let Some(leader) = self.leaders.leader_of(shard) else {
                return Err(format!("no majority of the replicas of shard {shard} answers"));
            };
            let answer_here = |it| self.move_steps.advance_move(it);
            let asked = self.forwarder.ask_node(leader, step_request_message(request), answer_here);
            asked.await.map(step_report).map_err(|status| {
                self.leaders.invalidate();
                format!("node {leader}, the leader: {}", status.message())
            })
        })
    }

    fn record_event(&self, text: String) {
        self.history.record(EventKind::Move.event(text).warning());
    }

    fn report_obstacles(&self, obstacles: Vec<String>) {
        self.statuses.set_placement_obstacles(obstacles);
    }

    fn report_replacements(&self, forecasts: Vec<ReplacementForecast>) {
        let describe = |forecast: ReplacementForecast| v1::ReplacementStatus {
            node_id: forecast.node,
            due_in_ms: u64::try_from(forecast.due_in.as_millis()).unwrap_or(u64::MAX),
            obstacle: forecast.obstacle.unwrap_or_default(),
        };
        self.statuses.set_replacements(forecasts.into_iter().map(describe).collect());
    }
}

fn node_report(status: &v1::StatusResponse) -> NodeReport {
    let data_bytes: u64 = status.shards.iter().map(|replica| replica.data_bytes).sum();
    let usable_bytes =
        status.disk_free_bytes.map(|it| it.saturating_sub(status.disk_reserve_bytes));
    let sickness = find_sickness(status).map(NodeFault::Sick);
    let fault = if status.alarm_names.iter().any(|name| name == alarm::DISK_STALLED) {
        Some(NodeFault::DiskStalled)
    } else {
        status.disk_almost_full.then_some(NodeFault::DiskFull).or(sickness)
    };
    let memory_limit = read_memory_limit(status);
    let mut limits = memory_limit.map(ResourceBytes::limits_of).unwrap_or_default();
    if status.memory_total_bytes > 0 {
        // A setting can exceed the machine.
        limits.memory = limits.memory.min(status.memory_total_bytes);
    }
    limits.disk = usable_bytes.map_or(0, |usable| usable.saturating_add(data_bytes));
    let replicas = status.shards.iter().map(|replica| (replica.shard, read_size(replica)));
    let count_undivided = |replica| SplitMemory::count_undivided(read_memory(replica));
    let undivided = status.shards.iter().map(|replica| (replica.shard, count_undivided(replica)));
    NodeReport {
        fault,
        limits,
        memory_limit,
        machine_bytes: status.memory_total_bytes,
        replicas: replicas.collect(),
        undivided_bytes: undivided.collect(),
    }
}

/// Changes the voters and the leader of a shard that this node leads.
pub struct MoveSteps {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
}

impl MoveSteps {
    pub(crate) fn new(replicas: &Arc<Replicas>, peers: &Arc<PeerNodes>) -> Arc<Self> {
        Arc::new(Self { replicas: replicas.clone(), peers: peers.clone() })
    }

    /// Takes the next step of a move. If `request.allowed` does not cover that step yet, reports
    /// the step without taking it.
    pub(crate) async fn advance_move(
        &self,
        request: v1::AdvanceMoveRequest,
    ) -> Result<v1::AdvanceMoveResponse, Status> {
        let group = self.replicas.shard_replica(request.shard);
        let group = group.filter(|group| group.is_leader());
        let group = group.ok_or_else(|| errors::no_leader(request.shard))?;
        let report = take_move_step(&group, self.replicas.node_id(), step_request(request)).await;
        Ok(step_report_message(report))
    }

    /// Transfers the leadership of a shard that this node leads.
    pub async fn transfer_leader(
        &self,
        request: v1::TransferLeaderRequest,
    ) -> Result<v1::TransferLeaderResponse, Status> {
        let group = self.replicas.shard_replica(request.shard);
        // The caller has checked that the shard exists.
        let group = group.ok_or_else(|| errors::no_leader(request.shard))?;
        let mark_id = compute_mark_id(request.request_id, &request);
        if mark_id.is_some_and(|id| group.shard().marked_status(id).is_some()) {
            return Ok(v1::TransferLeaderResponse {});
        }
        if self.replicas.raft().is_too_sick_to_lead(request.to_node_id, group.id()) {
            return Err(errors::too_sick_to_lead(request.to_node_id));
        }
        let transferred = group.transfer_leader(request.to_node_id).await;
        transferred.map_err(|error| errors::from_transfer_error(&error))?;
        let Some(mark_id) = mark_id else { return Ok(v1::TransferLeaderResponse {}) };
        // Only the new leader can leave the mark.
        if request.to_node_id != self.replicas.node_id() {
            return self.peers.forward(request.to_node_id, request).await;
        }
        leave_mark(&group, mark_id, CommandStatus::Ok).await?;
        Ok(v1::TransferLeaderResponse {})
    }
}

fn step_request(message: v1::AdvanceMoveRequest) -> MoveStepRequest {
    let v1::AdvanceMoveRequest { shard, from_node_id: from, to_node_id: to, .. } = message;
    MoveStepRequest {
        replica: ReplicaMove { shard, from, to },
        allowed: move_step(message.allowed()),
        is_undo: message.abort,
    }
}

fn step_request_message(request: MoveStepRequest) -> v1::AdvanceMoveRequest {
    v1::AdvanceMoveRequest {
        shard: request.replica.shard,
        from_node_id: request.replica.from,
        to_node_id: request.replica.to,
        allowed: move_step_message(request.allowed).into(),
        abort: request.is_undo,
    }
}

fn step_report(message: v1::AdvanceMoveResponse) -> MoveStepReport {
    MoveStepReport {
        step: move_step(message.step()),
        has_ended: message.done,
        matched_index: message.matched_index,
        last_index: message.last_index,
        snapshot_bytes: message.snapshot_bytes,
        blocked: message.blocked,
    }
}

fn step_report_message(report: MoveStepReport) -> v1::AdvanceMoveResponse {
    v1::AdvanceMoveResponse {
        step: move_step_message(report.step).into(),
        done: report.has_ended,
        matched_index: report.matched_index,
        last_index: report.last_index,
        snapshot_bytes: report.snapshot_bytes,
        blocked: report.blocked,
    }
}

fn move_step(step: v1::MoveStep) -> MoveStep {
    match step {
        v1::MoveStep::MoveWaiting => MoveStep::Waiting,
        v1::MoveStep::MoveCatchingUp => MoveStep::CatchingUp,
        v1::MoveStep::MoveChanging => MoveStep::Changing,
        v1::MoveStep::MoveHandingOver => MoveStep::HandingOver,
        v1::MoveStep::MoveRemoving => MoveStep::Removing,
    }
}

pub(super) fn move_step_message(step: MoveStep) -> v1::MoveStep {
    match step {
        MoveStep::Waiting => v1::MoveStep::MoveWaiting,
        MoveStep::CatchingUp => v1::MoveStep::MoveCatchingUp,
        MoveStep::Changing => v1::MoveStep::MoveChanging,
        MoveStep::HandingOver => v1::MoveStep::MoveHandingOver,
        MoveStep::Removing => v1::MoveStep::MoveRemoving,
    }
}
