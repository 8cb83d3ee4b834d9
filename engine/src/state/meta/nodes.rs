//! Commands that add a store node, change its state, or readmit it with a new disk.

use super::{MetaState, NodeRole};
use crate::{
    FORMAT_INTENT,
    command::{
        BeginMoves, NodeState, PlacementIntent, ReadmitNode, SetNode, SetNodeState, SetPlacement,
    },
    limits::NODES_MAX,
    reply::CommandStatus,
};

/// A store node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct NodeInfo {
    /// Chosen by the operator.
    pub node_id: u64,
    /// Address of the node's gRPC service, `host:port`.
    pub address: String,
    /// Id of the disk that the node last joined with.
    pub disk_id: [u8; 16],
}

impl MetaState {
    pub(super) fn set_node(&mut self, command: &SetNode) -> CommandStatus {
        if self.placement.role(command.node_id).state == NodeState::Removed {
            return CommandStatus::Fenced;
        }
        let known = self.nodes.get(&command.node_id);
        // A node that returns with another disk has lost its votes and entries. It must be
        // readmitted with `ReadmitNode`.
        if known.is_some_and(|known| known.disk_id != command.disk_id) {
            return CommandStatus::Fenced;
        }
        if command.address.is_empty() || (known.is_none() && self.nodes.len() >= NODES_MAX) {
            return CommandStatus::Invalid;
        }
        let SetNode { node_id, address, disk_id } = command.clone();
        self.nodes.insert(node_id, NodeInfo { node_id, address, disk_id });
        CommandStatus::Ok
    }

    /// Sets a node's state and zone. A node can become `Removed` only when it has no replica. Its
    /// `NodeRole` is kept, so that its id is never reused.
    pub(super) fn set_node_state(&mut self, command: &SetNodeState) -> CommandStatus {
        let SetNodeState { node_id, state, zone } = command.clone();
        if !self.nodes.contains_key(&node_id) {
            return CommandStatus::Invalid;
        }
        if state == NodeState::Removed {
            if !self.placement.shards_on(node_id).is_empty() {
                return CommandStatus::Invalid;
            }
            self.nodes.remove(&node_id);
            self.placement.returning.remove(&node_id);
        }
        self.placement.roles.insert(node_id, NodeRole { state, zone });
        CommandStatus::Ok
    }

    /// Readmits a node that returns with another disk, in two steps.
    ///
    /// 1. With `is_forgotten` unset, the node is marked as returning.
    /// 2. `is_forgotten` is set after every group has removed the node. The new disk is then
    ///    recorded, and moves begin that give the node its replicas back.
    ///
    /// The node may come back with its old disk between the two steps. Some groups may already have
    /// removed it by then, and the meta state does not record which. So a restoring move begins for
    /// each of the node's shards, as in step 2. In a group that still has the node, the move finds
    /// nothing to do.
    pub(super) fn readmit_node(
        &mut self,
        command: &ReadmitNode,
        position: u64,
        now_ms: u64,
    ) -> CommandStatus {
        let ReadmitNode { node_id, disk_id, is_forgotten } = *command;
        let is_pinned = self.split.is_some()
            || self.placement.shards_on(node_id).iter().any(|it| self.is_pinned(*it));
        let Some(node) = self.nodes.get_mut(&node_id) else { return CommandStatus::Invalid };
        let returning_disk = self.placement.returning.get(&node_id).copied();
        if is_forgotten && returning_disk != Some(disk_id) {
            return CommandStatus::Fenced;
        }
        let has_old_disk_again = returning_disk.is_some() && node.disk_id == disk_id;
        let gets_replicas_back = is_forgotten || has_old_disk_again;
        if gets_replicas_back
            && (is_pinned || !self.placement.begin_readmission(node_id, position, now_ms))
        {
            return CommandStatus::Fenced;
        }
        if is_forgotten {
            node.disk_id = disk_id;
        }
        if node.disk_id == disk_id {
            self.placement.returning.remove(&node_id);
        } else {
            self.placement.mark_returning(node_id, disk_id);
        }
        CommandStatus::Ok
    }

    pub(super) fn set_placement(&mut self, command: &SetPlacement) -> CommandStatus {
        let are_nodes_known = command.replicas.iter().all(|node| self.nodes.contains_key(node));
        if command.shard >= self.shards() || !are_nodes_known {
            return CommandStatus::Invalid;
        }
        self.placement.set_placement(command.shard, &command.replicas)
    }

    pub(super) fn set_intent(&mut self, intent: &PlacementIntent) -> CommandStatus {
        if self.format < FORMAT_INTENT {
            return CommandStatus::Invalid;
        }
        self.placement.intent.clone_from(intent);
        CommandStatus::Ok
    }

    pub(super) fn begin_moves(
        &mut self,
        command: &BeginMoves,
        position: u64,
        now_ms: u64,
    ) -> CommandStatus {
        if command.moves.iter().any(|it| self.is_pinned(it.shard)) {
            return CommandStatus::Fenced;
        }
        let BeginMoves { placement_version, moves } = command;
        let nodes = &self.nodes;
        let returning = self.placement.returning.clone();
        let can_receive = |node: u64| nodes.contains_key(&node) && !returning.contains_key(&node);
        self.placement.begin_moves(*placement_version, moves, position, now_ms, can_receive)
    }
}
