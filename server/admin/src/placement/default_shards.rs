//! The shards of a cluster whose operator has named no number.
//!
//! Such a cluster starts with one. Releases up to 0.3.0 gave it 16, so scripts may name any of those.

use switchboard_api::{
    limits::SHARDS_DEFAULT,
    v1::{self, change_placement_request::Change},
};
use switchboard_engine::{Command, FORMAT_DEFAULT_SHARDS, MetaState, SplitCommand};
use switchboard_raft::Node;
use tonic::Status;

use super::Placement;
use crate::{errors, limits::FIRST_SPLIT_WAIT_MAX};

/// Records that the new cluster of `node`, which leads its meta group, has the default number of
/// shards.
pub(crate) async fn note_default_shards(node: &Node) {
    if node.meta().shard().meta(MetaState::format) < FORMAT_DEFAULT_SHARDS {
        return;
    }
    let proposed = node.meta().propose(vec![Command::Split(SplitCommand::NoteDefaultCount)]);
    let is_noted = async { proposed.ok()?.await.ok() };
    if is_noted.await.is_none() {
        tracing::warn!("default number of shards not recorded: only `shard split` adds shards");
    }
}

impl Placement {
    /// Splits a cluster with the default number of shards into 16, if `shard` is one of those and
    /// does not exist yet. Fails with an error that allows a retry if the split takes long.
    pub(crate) async fn split_for_shard(&self, shard: Option<u32>) -> Result<(), Status> {
        let Some(shard) = shard.filter(|it| *it < SHARDS_DEFAULT) else { return Ok(()) };
        let is_splitting = |meta: &MetaState| {
            meta.has_default_shards() && meta.split().is_some_and(|it| it.to == SHARDS_DEFAULT)
        };
        // After a split of the operator's own, the number is no longer a default.
        let is_missing = |meta: &MetaState| {
            meta.has_default_shards()
                && shard >= meta.shards()
                && meta.shards() == meta.original_shards()
                && meta.split().is_none()
        };
        if self.replicas.read_meta(is_missing) {
            tracing::info!("splitting into {SHARDS_DEFAULT} shards for a command that needs them");
            let request = v1::BeginSplitRequest { to: SHARDS_DEFAULT, ..Default::default() };
            self.request_split_change(Change::BeginSplit(request)).await?;
            self.read_points.catch_up_with_leader(self.replicas.meta()).await?;
        }
        let mut applied = self.replicas.meta().watch_applied();
        let ended = async {
            while self.replicas.read_meta(is_splitting) && applied.changed().await.is_ok() {}
        };
        let timed_out = |_| errors::splitting_first();
        tokio::time::timeout(FIRST_SPLIT_WAIT_MAX, ended).await.map_err(timed_out)
    }

    /// Also splits for a shard that exists, because a script expects it to have a sixteenth of the users.
    pub(crate) async fn split_for_cell_move(&self, shard: u32) -> Result<(), Status> {
        self.split_for_shard(Some(shard.max(SHARDS_DEFAULT - 1))).await
    }

    /// Removes the moves that are in effect already, if the cluster has split by itself: its shards
    /// have inherited the earlier moves of a script. Returns whether that has removed all.
    pub(crate) fn remove_inherited_moves(&self, moves: &mut Vec<v1::ReplicaMove>) -> bool {
        let count = moves.len();
        self.replicas.read_meta(|meta| {
            let is_in_effect = |it: &v1::ReplicaMove| {
                let nodes = meta.placement().replicas(it.shard).unwrap_or_default();
                nodes.contains(&it.to_node_id) && !nodes.contains(&it.from_node_id)
            };
            if meta.has_default_shards() && meta.shards() == SHARDS_DEFAULT {
                moves.retain(|it| !is_in_effect(it));
            }
        });
        count > 0 && moves.is_empty()
    }
}
