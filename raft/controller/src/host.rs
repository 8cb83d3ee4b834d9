//! What the controller needs from the server or the simulation in which it runs.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use switchboard_raft::{NodeId, NodeMemoryLimit};

use crate::{
    forecast::ReplacementForecast,
    move_steps::{MoveStepReport, MoveStepRequest},
    view::{NodeFault, ResourceBytes},
};

/// What a node says of itself.
#[derive(Clone, Debug, Default)]
pub struct NodeReport {
    pub fault: Option<NodeFault>,
    pub limits: ResourceBytes,
    /// How the limits of memory depend on the number of replicas. `None` if it is unknown.
    pub memory_limit: Option<NodeMemoryLimit>,
    /// The memory of its machine or container. 0 if it is unknown.
    pub machine_bytes: u64,
    /// The size of each replica on the node, by shard.
    pub replicas: BTreeMap<u32, ResourceBytes>,
    /// The memory of each replica that a split does not divide, by shard.
    pub undivided_bytes: BTreeMap<u32, u64>,
}

/// Each call must end within seconds, also if a node never answers.
pub trait ControllerHost: Send + Sync {
    /// Returns `None` if the node does not answer.
    fn poll_node(&self, node: NodeId) -> BoxFuture<'_, Option<NodeReport>>;

    /// Has the leader of the shard call [`take_move_step`](crate::take_move_step). The error says why
    /// it was not reached.
    fn ask_shard_leader(
        &self,
        request: MoveStepRequest,
    ) -> BoxFuture<'_, Result<MoveStepReport, String>>;

    /// Tells operators what the controller has done without being asked.
    fn record_event(&self, text: String);

    /// Replaces the list of what the controller cannot do, one sentence each.
    fn report_obstacles(&self, obstacles: Vec<String>);

    /// Replaces the list of the silent nodes that have replicas.
    fn report_replacements(&self, forecasts: Vec<ReplacementForecast>);
}
