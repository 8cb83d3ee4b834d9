//! Begins and aborts splits, and tells their progress. The replication layer carries them out.

use std::collections::BTreeSet;

use switchboard_api::{
    limits::SHARDS_DEFAULT,
    reasons,
    v1::{self, change_placement_request::Change},
};
use switchboard_controller::checks;
use switchboard_engine::internal::{
    Command, MetaState, ReplicaMove, ShardRange, SplitCommand, limits::SHARDS_MAX,
};
use switchboard_raft::{HandOverProgress, Node};
use tonic::Status;

use super::{Placement, moves::replica_move};
use crate::{errors, limits::FIRST_SPLIT_WAIT_MAX};

impl Placement {
    /// Begins or aborts a split. This node checks the format, because a leader of an older release
    /// does not know the request.
    pub async fn request_split_change(&self, change: Change) -> Result<(), Status> {
        self.replicas.check_initialized()?;
        self.read_points.catch_up_with_leader(self.replicas.meta()).await?;
        self.replicas.check_serving()?;
        self.request_change(change).await.map(drop)
    }

    pub(super) async fn begin_split(&self, request: v1::BeginSplitRequest) -> Result<(), Status> {
        let to = request.to;
        let shards = self.replicas.shard_count().unwrap_or(0);
        if to < shards || ShardRange::new(0, to).is_none() {
            let message = format!(
                "invalid shard count {to}: must be a power of two from {shards} to {SHARDS_MAX}"
            );
            return Err(errors::placement_refused(reasons::SHARD_COUNT, message));
        }
        if self.replicas.active_split().is_none()
            && !self.replicas.read_meta(MetaState::is_placement_settled)
        {
            let message = "replicas are being moved or rebuilt: wait until `switchboard shard list` \
                           shows no move";
            return Err(errors::placement_refused(reasons::MOVE_UNDER_WAY, message.to_owned()));
        }
        if self.replicas.active_split().is_none() {
            self.replicas.check_no_hand_over()?;
        }
        let active = self.replicas.active_split();
        if to > active.map_or(shards, |split| split.to) && !request.force {
            // A running split may still have to divide some shards of the last doubling.
            let whole_shards = if active.is_some() { shards / 2 } else { shards };
            let view = self.controller.observe().await;
            checks::check_split(&view, to / whole_shards.max(1))
                .map_err(errors::from_placement_error)?;
        }
        if request.dry_run {
            return Ok(());
        }
        if let Some(v1::SplitLoss { divided_count, refused_count: refused_count @ 1.., .. }) =
            self.find_split_loss().await
            && to > 1
            && !request.force
        {
            let message = format!(
                "{refused_count} recent steps of Redis clients would be refused after a split, and \
                 {divided_count} would no longer be atomic: give their keys a common {{tag}}, or use \
                 `switchboard shard split --force`"
            );
            return Err(errors::placement_refused(reasons::STEPS_NEED_ONE_SHARD, message));
        }
        self.replicas.change_meta(Command::Split(SplitCommand::Begin(to))).await
    }

    /// What the first split would change for Redis clients. `None` once that split has begun.
    pub async fn find_split_loss(&self) -> Option<v1::SplitLoss> {
        if self.replicas.shard_count() != Some(1) || self.replicas.active_split().is_some() {
            return None;
        }
        Some(self.values.collect_split_loss().await)
    }

    /// [`Self::find_split_loss`] as a sentence.
    pub async fn explain_split_loss(&self) -> Option<String> {
        let v1::SplitLoss { divided_count, refused_count, .. } = self.find_split_loss().await?;
        Some(format!(
            "With several shards, Redis transactions on keys without a common {{tag}} will run in \
             parts, and scripts on such keys will be refused. Of the recent steps, {divided_count} \
             would no longer be atomic, and {refused_count} would be refused"
        ))
    }

    /// Aborts the split. Succeeds also if no split is running.
    pub(super) async fn abort_split(&self) -> Result<(), Status> {
        self.replicas.propose_meta(Command::Split(SplitCommand::Abort)).await.map(drop)
    }

    /// The progress of the split, including every acknowledged change.
    pub(crate) async fn read_split_progress(&self) -> Result<v1::SplitProgress, Status> {
        self.read_points.catch_up_with_leader(self.replicas.meta()).await?;
        Ok(self.split_progress().await)
    }

    /// The progress of the split according to this node's replica of the meta group.
    pub async fn split_progress(&self) -> v1::SplitProgress {
        let (shards, split) = self.replicas.read_meta(|meta| (meta.shards(), meta.split()));
        let Some(split) = split else {
            return v1::SplitProgress { shards, to: shards, ..Default::default() };
        };
        let replicas =
            self.replicas.raft().poll_hand_over(split.range.successor_group()).await.into_iter();
        let failed = replicas.filter(|(_, it)| !it.failure.is_empty());
        let failures =
            failed.map(|(node, it)| format!("node {node} makes no copy: {}", it.failure)).collect();
        v1::SplitProgress {
            shards,
            to: split.to,
            hand_overs_left: split.hand_overs_left(),
            failures,
            loss: None,
        }
    }

    pub(crate) fn describe_hand_over(&self, request: v1::HandOverRequest) -> v1::HandOverResponse {
        let HandOverProgress { copied_for, has_taken_over, is_done, failure, .. } =
            self.replicas.raft().hand_over_progress(request.successor);
        v1::HandOverResponse { copied_for, has_taken_over, is_done, failure }
    }
}

/// The shards of a cluster whose operator has named no number.
///
/// Such a cluster starts with one. Releases up to 0.3.0 gave it 16, so scripts may name any of
/// those. The shard that contains a named one answers for it. Only a valid move splits the cluster.
impl Placement {
    /// The shard that answers for `shard`.
    pub(crate) fn containing_shard(&self, shard: u32) -> u32 {
        self.replicas.read_meta(|meta| find_containing(meta, shard))
    }

    /// Removes the moves that are in effect already, because their shards have inherited the
    /// earlier moves of a script. Returns whether that has removed all.
    pub(crate) fn remove_inherited_moves(&self, moves: &mut Vec<v1::ReplicaMove>) -> bool {
        let count = moves.len();
        self.replicas.read_meta(|meta| {
            let has_split = meta.has_default_shards() && meta.shards() == SHARDS_DEFAULT;
            moves.retain(|it| {
                let shard = find_containing(meta, it.shard);
                let nodes = meta.placement().replicas(shard).unwrap_or_default();
                let is_in_effect =
                    nodes.contains(&it.to_node_id) && !nodes.contains(&it.from_node_id);
                !(is_in_effect && (has_split || is_missing(meta, it.shard)))
            });
        });
        count > 0 && moves.is_empty()
    }

    /// Splits if a move names a missing shard, unless the moves would be refused afterwards.
    pub(crate) async fn split_for_moves(
        &self,
        request: &v1::ApplyPlanRequest,
    ) -> Result<(), Status> {
        let shards = BTreeSet::from_iter(request.moves.iter().map(|it| it.shard));
        // A plan for one placement cannot survive a split, and a shard has one move at a time.
        let is_possible = request.placement_version == 0 && shards.len() == request.moves.len();
        if is_possible
            && self.replicas.read_meta(|meta| shards.iter().any(|it| is_missing(meta, *it)))
        {
            let whole = request.moves.iter().map(|it| ReplicaMove {
                shard: self.containing_shard(it.shard),
                ..replica_move(*it)
            });
            self.check_moves(&Vec::from_iter(whole), request.force).await?;
            self.begin_default_split(request.refuse_split).await?;
        }
        self.wait_for_default_split().await
    }

    /// Also splits for a shard that exists, because a script expects it to have a sixteenth of the
    /// users. Does not split for a move that names no other cell.
    pub(crate) async fn split_for_cell_move(
        &self,
        request: &v1::change_cells_request::Move,
    ) -> Result<(), Status> {
        let is_unsplit = self.replicas.read_meta(|meta| is_missing(meta, SHARDS_DEFAULT - 1));
        if is_unsplit && self.changes_owner(request) {
            self.begin_default_split(request.refuse_split).await?;
        }
        self.wait_for_default_split().await
    }

    fn changes_owner(&self, request: &v1::change_cells_request::Move) -> bool {
        let Ok(map) = self.replicas.raft().cell_map() else { return false };
        let Some(range) = ShardRange::new(request.shard, SHARDS_DEFAULT) else { return false };
        map.remaining().any(|(id, cell)| cell.name == request.to && id != map.owner(range).cell)
    }

    async fn begin_default_split(&self, is_refused: bool) -> Result<(), Status> {
        let request = v1::BeginSplitRequest {
            to: SHARDS_DEFAULT,
            dry_run: is_refused,
            force: false,
            ..Default::default()
        };
        self.request_split_change(Change::BeginSplit(request)).await?;
        if is_refused {
            return Err(errors::needs_split());
        }
        tracing::warn!("splitting into {SHARDS_DEFAULT} shards for a move that needs them");
        self.read_points.catch_up_with_leader(self.replicas.meta()).await.map(drop)
    }

    /// Fails with an error that allows a retry if the split takes long.
    async fn wait_for_default_split(&self) -> Result<(), Status> {
        let is_splitting = |meta: &MetaState| {
            meta.has_default_shards() && meta.split().is_some_and(|it| it.to == SHARDS_DEFAULT)
        };
        let mut applied = self.replicas.meta().watch_applied();
        let ended = async {
            while self.replicas.read_meta(is_splitting) && applied.changed().await.is_ok() {}
        };
        let timed_out = |_| errors::splitting_first();
        tokio::time::timeout(FIRST_SPLIT_WAIT_MAX, ended).await.map_err(timed_out)
    }
}

/// Records that the new cluster of `node`, which leads its meta group, has the default number of
/// shards.
pub(crate) async fn note_default_shards(node: &Node) {
    let proposed = node.meta().propose(vec![Command::Split(SplitCommand::NoteDefaultCount)]);
    let is_noted = async { proposed.ok()?.await.ok() };
    if is_noted.await.is_none() {
        tracing::warn!("default number of shards not recorded: only `shard split` adds shards");
    }
}

/// True if `shard` is one of the 16, and the cluster does not have it yet. After a split of the
/// operator's own, the number is no longer a default.
fn is_missing(meta: &MetaState, shard: u32) -> bool {
    meta.has_default_shards()
        && (meta.shards()..SHARDS_DEFAULT).contains(&shard)
        && meta.shards() == meta.original_shards()
        && meta.split().is_none()
}

fn find_containing(meta: &MetaState, shard: u32) -> u32 {
    if is_missing(meta, shard) { shard * meta.shards() / SHARDS_DEFAULT } else { shard }
}
