//! Which nodes have a replica of which shard, and the roles of the nodes.
//!
//! Until a shard's replicas are recorded, each of the cluster's original nodes has a replica. The
//! replicas are recorded before another node is added.
//!
//! A replica moves between nodes in these steps:
//!
//! ```text
//!  BeginMoves ─▶ Waiting ─▶ CatchingUp ─▶ Changing ─▶ HandingOver ─▶ Removing ─▶ EndMove: Done
//!                   └────────────┴── Abort ─▶ undone ─▶ EndMove: Aborted
//! ```
//!
//! Invariants:
//! - A shard has at least one replica, unless it is in another cell, and at most one active move.
//! - A node has at most one replica of a shard.
//! - The target of a move has no replica of the shard. The source has one.

use std::collections::BTreeMap;

use crate::command::{
    CommandStatus, MoveEnd, MoveStep, NodeState, NoteMove, PlacementIntent, ReplicaMove,
};

/// A node's state and failure zone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeRole {
    /// Whether replicas may be placed on the node.
    pub state: NodeState,
    /// Nodes in the same zone may fail together. Empty if unknown.
    pub zone: String,
}

/// A move of a replica that has begun and not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActiveMove {
    /// Position of the command that began the move. The id and the shard together identify the
    /// move.
    pub id: u64,
    /// The shard, the source and the target.
    pub replica: ReplicaMove,
    /// The current step.
    pub step: MoveStep,
    /// Whether the move is being undone.
    pub aborting: bool,
    /// Log time at which the move began, Unix milliseconds.
    pub begun_at_ms: u64,
    /// Log time at which the move reached the current step, Unix milliseconds.
    pub stepped_at_ms: u64,
    /// Why the move is stalled. Empty if it is not.
    pub stalled: String,
}

/// Placement of the replicas of all shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    pub(super) version: u64,
    pub(super) roles: BTreeMap<u64, NodeRole>,
    pub(super) replicas: BTreeMap<u32, Vec<u64>>,
    pub(super) moves: BTreeMap<u32, ActiveMove>,
    /// Nodes that lost their disk, with the id of the disk that they return with.
    pub(super) returning: BTreeMap<u64, [u8; 16]>,
    pub(super) intent: PlacementIntent,
}

impl Placement {
    /// Position of the last command that changed replicas, moves or roles; 0 if there was none.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// What the controller has been asked to do.
    #[must_use]
    pub fn intent(&self) -> &PlacementIntent {
        &self.intent
    }

    /// The role of a node. A node without a recorded role is active.
    #[must_use]
    pub fn role(&self, node_id: u64) -> NodeRole {
        self.roles.get(&node_id).cloned().unwrap_or_default()
    }

    /// Nodes with a voting replica, ascending; `None` if the shard's replicas are not recorded.
    #[must_use]
    pub fn replicas(&self, shard: u32) -> Option<&[u64]> {
        self.replicas.get(&shard).map(Vec::as_slice)
    }

    /// The active move of a shard.
    #[must_use]
    pub fn move_of(&self, shard: u32) -> Option<&ActiveMove> {
        self.moves.get(&shard)
    }

    /// All active moves, by shard.
    pub fn moves(&self) -> impl Iterator<Item = &ActiveMove> {
        self.moves.values()
    }

    /// Nodes that are being readmitted after they lost their disk, with the id of their new disk.
    pub fn returning(&self) -> impl Iterator<Item = (u64, [u8; 16])> {
        self.returning.iter().map(|(node, disk)| (*node, *disk))
    }

    /// Whether a node is being readmitted. The node must not take part in any group until the
    /// readmission is complete.
    #[must_use]
    pub fn is_returning(&self, node_id: u64) -> bool {
        self.returning.contains_key(&node_id)
    }

    /// Whether a node has a replica of the shard or is about to receive one. Also true if the
    /// shard's replicas are not recorded.
    #[must_use]
    pub fn may_have_replica(&self, shard: u32, node_id: u64) -> bool {
        let has = self.replicas.get(&shard).is_none_or(|nodes| nodes.contains(&node_id));
        has || self.moves.get(&shard).is_some_and(|active| active.replica.to == node_id)
    }

    /// The shards that a node holds or is about to receive. Shards without recorded replicas are
    /// left out.
    #[must_use]
    pub fn shards_on(&self, node_id: u64) -> Vec<u32> {
        let recorded = self.replicas.keys().copied();
        recorded.filter(|shard| self.may_have_replica(*shard, node_id)).collect()
    }

    /// Records the replicas of a shard for the first time. Later changes are made by moves only, so
    /// a different placement is refused.
    pub(super) fn set_placement(&mut self, shard: u32, replicas: &[u64]) -> CommandStatus {
        let mut nodes = replicas.to_vec();
        nodes.sort_unstable();
        nodes.dedup();
        if nodes.is_empty() || nodes.len() != replicas.len() {
            return CommandStatus::Invalid;
        }
        if *self.replicas.entry(shard).or_insert_with(|| nodes.clone()) == nodes {
            CommandStatus::Ok
        } else {
            CommandStatus::Fenced
        }
    }

    /// Whether moves that were planned for the placement `before` are now out of date. Mere
    /// progress of active moves does not count.
    pub(super) fn invalidates_plans_for(&self, before: &Self) -> bool {
        let moves = |placement: &Self| {
            placement.moves().map(|m| (m.id, m.replica, m.aborting)).collect::<Vec<_>>()
        };
        self.roles != before.roles
            || self.replicas != before.replicas
            || self.returning != before.returning
            || moves(self) != moves(before)
    }
}

impl ActiveMove {
    fn new(replica: ReplicaMove, position: u64, now_ms: u64) -> Self {
        Self {
            id: position,
            replica,
            step: MoveStep::Waiting,
            aborting: false,
            begun_at_ms: now_ms,
            stepped_at_ms: now_ms,
            stalled: String::new(),
        }
    }
}

impl Placement {
    /// Begins all of `moves` or none. `can_receive` says whether a node may receive replicas.
    pub(super) fn begin_moves(
        &mut self,
        planned_for: u64,
        moves: &[ReplicaMove],
        position: u64,
        now_ms: u64,
        can_receive: impl Fn(u64) -> bool,
    ) -> CommandStatus {
        if planned_for != 0 && planned_for != self.version {
            return CommandStatus::Fenced;
        }
        let mut next = self.moves.clone();
        for replica in moves {
            let Some(nodes) = self.replicas.get(&replica.shard).filter(|it| !it.is_empty()) else {
                return CommandStatus::Invalid;
            };
            let ReplicaMove { shard, from, to } = *replica;
            let is_source_valid = from == 0 || nodes.contains(&from);
            let is_target_valid = to == 0 || (can_receive(to) && !nodes.contains(&to));
            let leaves_a_replica = to != 0 || (from != 0 && nodes.len() > 1);
            if !is_source_valid || !is_target_valid || !leaves_a_replica {
                return CommandStatus::Invalid;
            }
            if next.insert(shard, ActiveMove::new(*replica, position, now_ms)).is_some() {
                return CommandStatus::Duplicate;
            }
        }
        self.moves = next;
        CommandStatus::Ok
    }

    pub(super) fn note_move(&mut self, note: &NoteMove, now_ms: u64) -> CommandStatus {
        let Some(active) = self.moves.get_mut(&note.shard).filter(|one| one.id == note.id) else {
            return CommandStatus::Fenced;
        };
        // A move cannot be undone once it has reached `Changing`. So a move that is being aborted
        // must not reach it.
        if note.step < active.step || (active.aborting && note.step >= MoveStep::Changing) {
            return CommandStatus::Fenced;
        }
        if note.step > active.step {
            active.stepped_at_ms = now_ms;
        }
        active.step = note.step;
        active.stalled.clone_from(&note.stalled);
        CommandStatus::Ok
    }

    pub(super) fn end_move(&mut self, shard: u32, id: u64, end: MoveEnd) -> CommandStatus {
        let Some(active) = self.moves.get_mut(&shard).filter(|one| one.id == id) else {
            return CommandStatus::Fenced;
        };
        match end {
            MoveEnd::Abort if active.step >= MoveStep::Changing => return CommandStatus::Invalid,
            MoveEnd::Abort => active.aborting = true,
            MoveEnd::Aborted if !active.aborting => return CommandStatus::Invalid,
            MoveEnd::Aborted => drop(self.moves.remove(&shard)),
            MoveEnd::Done => {
                let ReplicaMove { from, to, .. } = active.replica;
                self.moves.remove(&shard);
                let nodes = self.replicas.entry(shard).or_default();
                nodes.retain(|node| *node != from);
                if to != 0 {
                    nodes.push(to);
                }
                nodes.sort_unstable();
            }
        }
        CommandStatus::Ok
    }

    /// Marks a node as returning with another disk, and aborts the moves to that node that have not
    /// reached `Changing`.
    ///
    /// Moves without a source are not aborted. Such a move gives the node a lost replica back, and
    /// nothing else records that the node should have this replica.
    pub(super) fn mark_returning(&mut self, node_id: u64, disk_id: [u8; 16]) {
        self.returning.insert(node_id, disk_id);
        let moves = self.moves.values_mut();
        let can_abort = |active: &&mut ActiveMove| {
            let ReplicaMove { from, to, .. } = active.replica;
            to == node_id && from != 0 && active.step < MoveStep::Changing
        };
        moves.filter(can_abort).for_each(|active| active.aborting = true);
    }

    /// Begins a move to restore each replica that the node had, unless it was the shard's only
    /// replica. Returns false, and changes nothing, if one of these shards has an active move.
    pub(super) fn begin_readmission(&mut self, node_id: u64, position: u64, now_ms: u64) -> bool {
        let had_replica = |nodes: &[u64]| nodes.contains(&node_id) && nodes.len() > 1;
        let recorded = self.replicas.iter().filter(|(_, nodes)| had_replica(nodes));
        let shards: Vec<u32> = recorded.map(|(shard, _)| *shard).collect();
        if shards.iter().any(|shard| self.moves.contains_key(shard)) {
            return false;
        }
        for shard in shards {
            self.replicas.entry(shard).or_default().retain(|node| *node != node_id);
            let replica = ReplicaMove { shard, from: 0, to: node_id };
            self.moves.insert(shard, ActiveMove::new(replica, position, now_ms));
        }
        true
    }
}
