//! Connects the controller to the other nodes, to the events and to the alarms.

use std::sync::Arc;

use futures::future::BoxFuture;
use switchboard_api::v1;
use switchboard_controller::{
    ControllerHost, MoveStepReport, MoveStepRequest, NodeFault, NodeReport, ReplacementForecast,
    ResourceBytes,
};
use switchboard_engine::{FormatFeature, MoveStep};
use switchboard_node::{ClusterHistory, EventKind, Forwarder, Leaders, StoreNode};
use switchboard_raft::NodeId;

use super::move_steps::{MoveSteps, step_report, step_request_message};
use crate::{inspection::status::NodeStatuses, view::summary::find_sickness};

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
            // An earlier release would remove the new voter even after the old one has left.
            if request.is_undo && request.allowed >= MoveStep::Changing {
                match self.statuses.poll_status(leader).await {
                    Some(status) if FormatFeature::Intent.is_in(status.format_newest) => {}
                    Some(_) => {
                        return Err(format!(
                            "node {leader}, the leader, cannot undo this move: upgrade it"
                        ));
                    }
                    None => return Err(format!("node {leader}, the leader, does not answer")),
                }
            }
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

/// A release before 0.6.0 reports no limits.
fn node_report(status: &v1::StatusResponse) -> NodeReport {
    let measure = |replica: &v1::ShardStatus| ResourceBytes {
        values: replica.value_memory_bytes,
        memory: replica.memory_bytes.max(replica.value_memory_bytes),
        disk: replica.data_bytes,
    };
    let data_bytes: u64 = status.shards.iter().map(|replica| replica.data_bytes).sum();
    let usable_bytes =
        status.disk_free_bytes.map(|it| it.saturating_sub(status.disk_reserve_bytes));
    let sickness = find_sickness(status).map(NodeFault::Sick);
    let fault = if status.alarm_names.iter().any(|name| name == "disk_stalled") {
        Some(NodeFault::DiskStalled)
    } else {
        status.disk_almost_full.then_some(NodeFault::DiskFull).or(sickness)
    };
    NodeReport {
        fault,
        limits: ResourceBytes {
            values: status.node_value_bytes_max,
            memory: status.memory_total_bytes,
            disk: usable_bytes.map_or(0, |usable| usable.saturating_add(data_bytes)),
        },
        replicas: status.shards.iter().map(|replica| (replica.shard, measure(replica))).collect(),
    }
}
