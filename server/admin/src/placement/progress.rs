//! Tells how far moves and rebalances have come.

use std::collections::BTreeSet;

use switchboard_api::v1;
use switchboard_controller::MoveStepReport;
use switchboard_engine::ActiveMove;
use switchboard_node::{StreamSender, end_with_shutdown_error};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::{Placement, move_steps::move_step_message, moves::replica_move_message};
use crate::limits;

impl Placement {
    /// Asks the leader of the meta group for the moves and their progress. Fails without a leader,
    /// because a replica that has not applied the start of a move would report it as ended.
    pub async fn ask_for_moves(&self) -> Result<v1::MovesResponse, Status> {
        self.forwarder.ask_meta_leader(v1::MovesRequest {}, |_| self.list_confirmed_moves()).await
    }

    /// Like [`Self::list_moves`], but fails unless this node leads and has applied all earlier entries.
    pub(crate) async fn list_confirmed_moves(&self) -> Result<v1::MovesResponse, Status> {
        self.replicas.check_initialized()?;
        self.replicas.confirm_meta_leadership().await?;
        Ok(self.list_moves())
    }

    /// The recorded moves. Their progress is known only on the leader of the meta group.
    pub fn list_moves(&self) -> v1::MovesResponse {
        let moves: Vec<ActiveMove> =
            self.replicas.read_meta(|meta| meta.placement().moves().cloned().collect());
        let info = |moving: ActiveMove| {
            let progress = self.controller.progress_of(&moving);
            let progress = progress.unwrap_or_else(|| MoveStepReport::at(moving.step));
            v1::MoveInfo {
                id: moving.id,
                replica: Some(replica_move_message(moving.replica)),
                step: move_step_message(moving.step).into(),
                aborting: moving.aborting,
                begun_at_ms: moving.begun_at_ms,
                stalled: moving.stalled,
                matched_index: progress.matched_index,
                last_index: progress.last_index,
                snapshot_bytes: progress.snapshot_bytes,
            }
        };
        v1::MovesResponse {
            moves: moves.into_iter().map(info).collect(),
            is_rebalancing: self.controller.intent().is_rebalancing,
            obstacles: self.controller.list_obstacles(),
        }
    }

    /// Streams the progress of the given shards' moves until all of these moves have ended.
    pub(crate) async fn serve_move_progress(
        &self,
        shards: BTreeSet<u32>,
        progress: StreamSender<v1::MoveProgress>,
        token: CancellationToken,
    ) {
        let moves_total = u32::try_from(shards.len()).unwrap_or(u32::MAX);
        loop {
            // An error means that the meta group has no leader at the moment. The moves continue.
            if let Ok(v1::MovesResponse { mut moves, .. }) = self.ask_for_moves().await {
                moves.retain(|moving| {
                    moving.replica.is_some_and(|replica| shards.contains(&replica.shard))
                });
                let moves_left = u32::try_from(moves.len()).unwrap_or(u32::MAX);
                let moves_ended = moves_total.saturating_sub(moves_left);
                let message = v1::MoveProgress { moves, moves_total, moves_ended };
                if progress.send(Ok(message)).await.is_err() || moves_left == 0 {
                    return;
                }
            }
            tokio::select! {
                () = token.cancelled() => return end_with_shutdown_error(&progress).await,
                () = progress.closed() => return,
                () = tokio::time::sleep(limits::MOVE_CHECK_INTERVAL) => {}
            }
        }
    }
}
