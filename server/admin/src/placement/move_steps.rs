//! What the leader of a shard does for the controller and for operators, in terms of the protocol.

use std::sync::Arc;

use switchboard_api::v1;
use switchboard_controller::{MoveStepReport, MoveStepRequest, take_move_step};
use switchboard_engine::{MoveStep, ReplicaMove};
use switchboard_node::Replicas;
use tonic::Status;

use crate::errors;

/// Changes the voters and the leader of a shard that this node leads.
pub struct MoveSteps {
    replicas: Arc<Replicas>,
}

impl MoveSteps {
    pub(crate) fn new(replicas: &Arc<Replicas>) -> Arc<Self> {
        Arc::new(Self { replicas: replicas.clone() })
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
        let group = group.ok_or_else(|| errors::unknown_shard(request.shard))?;
        if self.replicas.raft().is_too_sick_to_lead(request.to_node_id, group.id()) {
            return Err(errors::too_sick_to_lead(request.to_node_id));
        }
        let transferred = group.transfer_leader(request.to_node_id).await;
        transferred.map_err(|error| errors::from_transfer_error(&error))?;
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

pub(super) fn step_request_message(request: MoveStepRequest) -> v1::AdvanceMoveRequest {
    v1::AdvanceMoveRequest {
        shard: request.replica.shard,
        from_node_id: request.replica.from,
        to_node_id: request.replica.to,
        allowed: move_step_message(request.allowed).into(),
        abort: request.is_undo,
    }
}

pub(super) fn step_report(message: v1::AdvanceMoveResponse) -> MoveStepReport {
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
