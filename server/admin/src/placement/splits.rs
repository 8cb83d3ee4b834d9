//! Begins and aborts splits, and tells their progress. The replication layer carries them out.

use switchboard_api::v1::{self, change_placement_request::Change};
use switchboard_controller::checks;
use switchboard_engine::{
    Command, FormatFeature, MetaState, ShardRange, SplitCommand, limits::SHARDS_MAX,
};
use switchboard_raft::HandOverProgress;
use tonic::Status;

use super::Placement;
use crate::errors;

impl Placement {
    /// Begins or aborts a split. This node checks the format, because a leader of an older release
    /// does not know the request.
    pub async fn request_split_change(&self, change: Change) -> Result<(), Status> {
        self.replicas.check_initialized()?;
        self.read_points.catch_up_with_leader(self.replicas.meta()).await?;
        self.replicas.require(FormatFeature::Splits, "splitting shards")?;
        self.request_change(change).await.map(drop)
    }

    pub(super) async fn begin_split(&self, request: v1::BeginSplitRequest) -> Result<(), Status> {
        let to = request.to;
        let shards = self.replicas.shard_count().unwrap_or(0);
        if to < shards || ShardRange::new(0, to).is_none() {
            let message = format!(
                "invalid shard count {to}: must be a power of two from {shards} to {SHARDS_MAX}"
            );
            return Err(errors::placement_refused("SHARD_COUNT", message));
        }
        if self.replicas.active_split().is_none()
            && !self.replicas.read_meta(MetaState::is_placement_settled)
        {
            let message = "replicas are being moved or rebuilt: wait until `switchboard shard list` \
                           shows no move";
            return Err(errors::placement_refused("MOVE_UNDER_WAY", message.to_owned()));
        }
        if self.replicas.active_split().is_none() {
            self.replicas.check_no_hand_over()?;
        }
        if to > shards && self.replicas.active_split().is_none() && !request.force {
            let view = self.controller.observe().await;
            checks::check_split(&view).map_err(errors::from_placement_error)?;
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
            return Err(errors::placement_refused("STEPS_NEED_ONE_SHARD", message));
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
            "With several shards, a script or transaction of a Redis client is atomic only on keys \
             with a common {{tag}}: {divided_count} recent ones would run key by key, and \
             {refused_count} would be refused"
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
