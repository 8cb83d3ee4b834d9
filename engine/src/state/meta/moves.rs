//! Moves of replicas between nodes.
//!
//! ```text
//!  BeginMoves ─▶ Waiting ─▶ CatchingUp ─▶ Changing ─▶ HandingOver ─▶ Removing ─▶ EndMove: Done
//!                   └────────────┴── Abort ─▶ undone ─▶ EndMove: Aborted
//! ```

use super::placement::{ActiveMove, Placement};
use crate::{
    command::{MoveEnd, MoveStep, NoteMove, ReplicaMove},
    reply::CommandStatus,
};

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
