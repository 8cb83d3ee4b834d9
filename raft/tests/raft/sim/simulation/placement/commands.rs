//! The commands of an operator, as the leader of the meta group carries them out.

use switchboard_controller::{Controller, PlacementError, checks};
use switchboard_engine::internal::{
    BeginMoves, Command, NodeInfo, NodeState, ReadmitNode, ReplicaMove, SetNode, SetNodeState,
};
use switchboard_raft::{Group, NodeId};

#[derive(Clone, Debug)]
pub(super) enum OperatorCommand {
    Add(NodeInfo),
    SetZone(NodeId, &'static str),
    ReportLostDisk(NodeInfo),
    Drain(NodeId),
    EndDrain(NodeId),
    Remove(NodeId),
    Rebalance,
    Move(ReplicaMove),
    Abort(u32),
}

impl OperatorCommand {
    pub(super) async fn run(
        self,
        controller: &Controller,
        meta: &Group,
    ) -> Result<(), PlacementError> {
        let is_empty = |node| meta.shard().meta(|meta| meta.placement().shards_on(node).is_empty());
        let command = match self {
            Self::Drain(node) => return controller.begin_drain(&[node].into(), false).await,
            Self::EndDrain(node) => return controller.end_drain(&[node].into()).await,
            Self::Remove(node) if is_empty(node) => return controller.remove_node(node).await,
            Self::Remove(_) => return Ok(()),
            Self::Rebalance => return controller.begin_rebalance(false).await,
            Self::Abort(shard) => return controller.abort_move(shard).await,
            Self::Add(NodeInfo { node_id, address, disk_id }) => {
                Command::SetNode(SetNode { node_id, address, disk_id })
            }
            Self::SetZone(node_id, zone) => {
                let zone = zone.to_owned();
                Command::SetNodeState(SetNodeState { node_id, state: NodeState::Active, zone })
            }
            Self::ReportLostDisk(NodeInfo { node_id, disk_id, .. }) => {
                Command::ReadmitNode(ReadmitNode { node_id, disk_id, is_forgotten: false })
            }
            Self::Move(moved) => {
                let view = controller.observe().await;
                checks::check_majorities(&view, &[moved])?;
                checks::check_room(&view, &[moved])?;
                Command::BeginMoves(BeginMoves { placement_version: 0, moves: vec![moved] })
            }
        };
        if let Ok(replies) = meta.propose(vec![command]) {
            drop(replies.await);
        }
        Ok(())
    }
}
