//! Beginning and aborting moves of replicas, on the leader of the meta group.

use std::collections::BTreeSet;

use switchboard_api::v1;
use switchboard_engine::{
    BeginMoves, Command, CommandStatus, EndMove, MoveEnd, ReplicaMove, Reply,
};
use switchboard_raft::NodeId;
use tonic::Status;

use super::Placement;
use crate::errors;

impl Placement {
    pub(super) async fn begin_moves(&self, request: v1::ApplyPlanRequest) -> Result<(), Status> {
        let v1::ApplyPlanRequest { placement_version, moves, .. } = request;
        let moves: Vec<ReplicaMove> = moves.into_iter().map(replica_move).collect();
        let current = self.replicas.read_meta(|meta| meta.placement().version());
        if placement_version != 0 && placement_version != current {
            return Err(errors::outdated_plan(placement_version));
        }
        self.check_moves(&moves).await?;
        let begin = Command::BeginMoves(BeginMoves { placement_version, moves });
        match self.replicas.propose_meta(begin).await? {
            Reply::Done(CommandStatus::Ok) => Ok(()),
            Reply::Done(CommandStatus::Fenced) => Err(errors::outdated_plan(placement_version)),
            Reply::Done(CommandStatus::Duplicate) => {
                let message = "one of the shards is already moving: see `switchboard shard list`";
                Err(errors::placement_refused("MOVE_UNDER_WAY", message.to_owned()))
            }
            _ => Err(errors::placement_refused("INVALID", "the moves are not possible".to_owned())),
        }
    }

    /// Refuses moves that are impossible, or that would stop a shard.
    pub async fn check_moves(&self, moves: &[ReplicaMove]) -> Result<(), Status> {
        let is_pinned = |it: &ReplicaMove| self.replicas.read_meta(|meta| meta.is_pinned(it.shard));
        if self.replicas.active_split().is_some() || moves.iter().any(is_pinned) {
            self.replicas.check_no_hand_over()?;
        }
        for replica_move in moves {
            self.replicas.check_own_shard(replica_move.shard)?;
            self.check_move(*replica_move)?;
        }
        self.check_majorities(moves).await
    }

    /// Makes the same checks as the engine, but returns an error that names the reason.
    fn check_move(&self, replica_move: ReplicaMove) -> Result<(), Status> {
        let ReplicaMove { shard, from, to } = replica_move;
        self.replicas.read_meta(|meta| {
            let replicas = meta.placement().replicas(shard);
            let replicas = replicas.ok_or_else(|| errors::unknown_shard(shard))?;
            if from != 0 && !replicas.contains(&from) {
                let message = format!(
                    "node {from} has no replica of shard {shard}: its replicas are on nodes \
                     {replicas:?}"
                );
                return Err(errors::placement_refused("NO_REPLICA", message));
            }
            if to != 0 && replicas.contains(&to) {
                let message = format!("node {to} already has a replica of shard {shard}");
                return Err(errors::placement_refused("HAS_REPLICA", message));
            }
            if to != 0 && !meta.nodes().any(|node| node.node_id == to) {
                return Err(errors::unknown_node(to));
            }
            if from != 0 && to == 0 && replicas.len() <= 1 {
                let message = format!(
                    "the replica on node {from} is the last one of shard {shard}: its data would \
                     be lost"
                );
                return Err(errors::placement_refused("LAST_REPLICA", message));
            }
            Ok(())
        })
    }

    /// Refuses moves that would leave a shard without a majority of responsive replicas.
    async fn check_majorities(&self, moves: &[ReplicaMove]) -> Result<(), Status> {
        let replicas_after = |replica_move: &ReplicaMove| {
            self.replicas.read_meta(|meta| {
                let replicas = meta.placement().replicas(replica_move.shard).unwrap_or_default();
                let staying = replicas.iter().copied().filter(|node| *node != replica_move.from);
                let to = (replica_move.to != 0).then_some(replica_move.to);
                staying.chain(to).collect::<Vec<NodeId>>()
            })
        };
        let after: Vec<_> = moves.iter().map(|moving| (moving, replicas_after(moving))).collect();
        let nodes: BTreeSet<NodeId> = after.iter().flat_map(|(_, nodes)| nodes).copied().collect();
        let unresponsive = self.statuses.find_unresponsive(nodes).await;
        for (ReplicaMove { shard, .. }, nodes) in after {
            let down: Vec<_> = nodes.iter().filter(|node| unresponsive.contains(node)).collect();
            if nodes.len() - down.len() <= nodes.len() / 2 {
                let message = format!(
                    "shard {shard} would have replicas on nodes {nodes:?}, of which {down:?} do \
                     not answer, so it would have no majority and accept no writes: restart those \
                     nodes first"
                );
                return Err(errors::placement_refused("NO_MAJORITY", message));
            }
        }
        Ok(())
    }

    pub(super) async fn abort_move(&self, shard: u32) -> Result<(), Status> {
        let id =
            self.replicas.read_meta(|meta| meta.placement().move_of(shard).map(|moving| moving.id));
        let id = id.ok_or_else(|| errors::no_move(shard))?;
        let abort = Command::EndMove(EndMove { shard, id, end: MoveEnd::Abort });
        match self.replicas.propose_meta(abort).await? {
            Reply::Done(CommandStatus::Ok) => Ok(()),
            _ => Err(errors::too_late_to_abort(shard)),
        }
    }
}

pub fn replica_move(message: v1::ReplicaMove) -> ReplicaMove {
    let v1::ReplicaMove { shard, from_node_id: from, to_node_id: to } = message;
    ReplicaMove { shard, from, to }
}

pub(crate) fn replica_move_message(replica: ReplicaMove) -> v1::ReplicaMove {
    let ReplicaMove { shard, from, to } = replica;
    v1::ReplicaMove { shard, from_node_id: from, to_node_id: to }
}
