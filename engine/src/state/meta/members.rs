//! The members of a cluster: store nodes, and gateway and chat processes.
//!
//! A node is added, changes its state, or is readmitted with a new disk.
//!
//! A gateway or chat process has at most one live incarnation, the latest. When this incarnation ends,
//! `live` becomes false in the process's [`GatewayInfo`]. Look-ups then hide all its sessions, so no
//! session has to be changed.

use super::{MetaState, NodeRole};
use crate::{
    command::{
        BeginMoves, CommandStatus, EndIncarnation, GatewayKind, NodeState, PlacementIntent,
        ReadmitNode, RegisterGateway, RegisterReply, SetNode, SetNodeState, SetPlacement,
    },
    format::replayed::{FORMAT_INTENT, FORMAT_REMOVED_GATEWAYS},
    limits::{EMBEDDED_GATEWAY_ID, GATEWAYS_MAX, NODES_MAX},
};

/// A store node.
#[derive(Clone, Debug, PartialEq, Eq)]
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

/// A gateway or chat process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GatewayInfo {
    /// The id of the process. All incarnations with the same kind and name have the same id.
    pub gateway_id: u32,
    /// The latest incarnation: the position of its `RegisterGateway` command. So incarnations keep
    /// rising even after a restore.
    pub incarnation: u64,
    /// Unique among the processes of the same kind.
    pub name: String,
    /// Address of the process's own gRPC service, `host:port`.
    pub address: String,
    /// Gateway or chat.
    pub kind: GatewayKind,
    /// False once the latest incarnation has ended.
    pub live: bool,
    /// Log time of the latest registration, Unix milliseconds.
    pub registered_at_ms: u64,
}

impl MetaState {
    /// Whether an incarnation is known to have ended. An incarnation that is newer than the latest
    /// known one has not ended.
    pub fn has_ended(&self, gateway_id: u32, incarnation: u64) -> bool {
        // The program that held these connections ended before its store grew into a cluster.
        if gateway_id == EMBEDDED_GATEWAY_ID {
            return true;
        }
        if let Some(cell) = self.other_cell_of(gateway_id) {
            return self.other_gateways.get(&cell).is_some_and(|it| incarnation <= it.version)
                && self.gateway_address(gateway_id, incarnation).is_none();
        }
        match self.gateways.get(&gateway_id) {
            Some(known) => {
                incarnation < known.incarnation || (incarnation == known.incarnation && !known.live)
            }
            // Ids are never reused. So an id that was assigned and is now unknown belonged to a
            // process that has ended and been removed.
            None => (1..=self.gateway_id_last).contains(&gateway_id),
        }
    }

    /// Whether this is the live incarnation of a known process.
    pub fn is_live(&self, gateway_id: u32, incarnation: u64) -> bool {
        let known = self.gateways.get(&gateway_id);
        known.is_some_and(|known| known.live && known.incarnation == incarnation)
    }

    pub(super) fn register_gateway(
        &mut self,
        command: &RegisterGateway,
        position: u64,
        now_ms: u64,
    ) -> RegisterReply {
        let refused =
            RegisterReply { status: CommandStatus::Invalid, gateway_id: 0, incarnation: 0 };
        if command.name.is_empty() || command.address.is_empty() {
            return refused;
        }
        let Some(gateway_id) = self.find_or_assign_id(command) else { return refused };
        let RegisterGateway { name, address, kind } = command.clone();
        let info = GatewayInfo {
            gateway_id,
            incarnation: position,
            name,
            address,
            kind,
            live: true,
            registered_at_ms: now_ms,
        };
        self.gateways.insert(gateway_id, info);
        RegisterReply { status: CommandStatus::Ok, gateway_id, incarnation: position }
    }

    /// Returns the id of the process with this kind and name, or a new id. With `GATEWAYS_MAX`
    /// processes registered, a new process evicts the ended process that registered longest ago. In
    /// format 1 only chat processes are evicted, because a build that knows only format 1 would
    /// show the sessions of a removed gateway as live.
    fn find_or_assign_id(&mut self, command: &RegisterGateway) -> Option<u32> {
        let is_same = |g: &&GatewayInfo| g.kind == command.kind && g.name == command.name;
        if let Some(known) = self.gateways.values().find(is_same) {
            return Some(known.gateway_id);
        }
        if self.gateways.len() >= GATEWAYS_MAX {
            let is_removable = |g: &&GatewayInfo| {
                !g.live && (g.kind == GatewayKind::Chat || self.format >= FORMAT_REMOVED_GATEWAYS)
            };
            let ended = self.gateways.values().filter(is_removable);
            let oldest = ended.min_by_key(|g| g.incarnation)?.gateway_id;
            self.gateways.remove(&oldest);
        }
        self.gateway_id_last =
            self.gateway_id_last.checked_add(1).filter(|id| self.other_cell_of(*id).is_none())?;
        Some(self.gateway_id_last)
    }

    /// Marks an incarnation as ended. Ending it twice is not an error: the process may report its
    /// shutdown after its lease has expired.
    pub(super) fn end_incarnation(&mut self, command: &EndIncarnation) -> CommandStatus {
        let Some(known) = self.gateways.get_mut(&command.gateway_id) else {
            return CommandStatus::UnknownGateway;
        };
        if command.incarnation > known.incarnation {
            return CommandStatus::UnknownGateway;
        }
        if command.incarnation == known.incarnation {
            known.live = false;
        }
        CommandStatus::Ok
    }
}
