//! The task of the meta group's leader: it exchanges reports with each other cell, and takes the steps that
//! depend on its own nodes. An unreachable cell delays nothing else.

use futures::future::join_all;
use switchboard_engine::{CellId, CellMap, CellPhase, Command, SplitCommand};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::cell_protocol::{ArrivalStage, CellError};
use crate::limits::{CELL_MOVE_STALL_MAX, CELL_REPORT_INTERVAL, CELL_STEP_PAUSE};
use crate::node::{Node, WeakNode};
use crate::shared_watch;

pub(crate) async fn run(weak: WeakNode, stop: CancellationToken) {
    let Some(node) = weak.upgrade() else { return };
    let (mut entries, mut roles) = (node.meta().watch_applied(), node.watch_roles());
    drop(node);
    let lead = async {
        loop {
            while let Some(map) = upgrade_leader(&weak).map(|(_, map)| map) {
                let exchanges = join_all(map.others().map(|(id, _)| exchange_with(&weak, id)));
                tokio::select! {
                    biased;
                    () = lead_own_cell(&weak, map.cells.len()) => {}
                    _ = exchanges, if map.cells.len() > 1 => {}
                }
            }
            tokio::select! {
                biased;
                Ok(()) = shared_watch::changed(&mut entries) => {}
                Ok(()) = shared_watch::changed(&mut roles) => {}
                else => return,
            }
        }
    };
    stop.run_until_cancelled(lead).await;
}

fn upgrade_leader(weak: &WeakNode) -> Option<(Node, CellMap)> {
    let node = weak.upgrade()?;
    let map = node.meta().shard().meta(|meta| meta.cells().cloned())?;
    (map.is_active() && node.meta().is_leader()).then_some((node, map))
}

/// Returns what to await after a step. A change of the meta state during the step counts.
fn prepare_pause(node: &Node, is_busy: bool) -> impl Future<Output = ()> + use<> {
    let mut entries = node.meta().watch_applied();
    entries.mark_unchanged();
    async move {
        let pause = if is_busy { CELL_STEP_PAUSE } else { CELL_REPORT_INTERVAL };
        if let Ok(Err(_)) = timeout(pause, shared_watch::changed(&mut entries)).await {
            sleep(pause).await;
        }
    }
}

async fn exchange_with(weak: &WeakNode, id: CellId) {
    let (mut progress_at, mut was_reached) = (Instant::now(), true);
    loop {
        let Some((node, map)) = upgrade_leader(weak) else {
            sleep(CELL_STEP_PAUSE).await;
            continue;
        };
        let (cell, departure) =
            (map.cell(id), map.departure.as_ref().filter(|it| it.partner == id));
        let pause = prepare_pause(&node, departure.is_some());
        let report = node.exchange_reports(cell).await;
        match (&report, std::mem::replace(&mut was_reached, report.is_ok())) {
            (Err(error), true) => tracing::warn!(cell = cell.name, %error, "cell is not reached"),
            (Ok(_), false) => tracing::info!(cell = cell.name, "cell is reached again"),
            _ => {}
        }
        let is_open = departure.is_some_and(|it| !map.is_decided(it.successor));
        if !is_open || report.is_ok_and(|it| it.arrival != ArrivalStage::Stalled) {
            progress_at = Instant::now();
        } else if progress_at.elapsed() > CELL_MOVE_STALL_MAX {
            tracing::warn!(cell = cell.name, "aborting a move: the cell makes no copies");
            let _ = node
                .change_map(|it| Ok(it.map.departure == map.departure && it.abort_departure()))
                .await;
            progress_at = Instant::now();
        }
        drop(node);
        pause.await;
    }
}

/// Returns when the leadership ends or a cell is added.
async fn lead_own_cell(weak: &WeakNode, cells: usize) {
    while let Some((node, map)) = upgrade_leader(weak).filter(|(_, map)| map.cells.len() == cells) {
        let pause = prepare_pause(&node, map.arrival.is_some() || map.phase == CellPhase::Joining);
        if let Err(error) = take_own_steps(&node, &map).await {
            tracing::debug!(%error, "step of this cell will be repeated");
        }
        drop(node);
        pause.await;
    }
}

async fn take_own_steps(node: &Node, map: &CellMap) -> Result<(), CellError> {
    // A later split would use the ids of the cluster's first groups again.
    let has_joined = map.phase == CellPhase::Joining && !node.take_inventory().await?.0;
    let has_arrived = match map.arrival.as_ref().filter(|it| map.is_decided(it.successor)) {
        Some(arrival) => {
            let replicas = node.poll_hand_over(arrival.successor).await;
            // A node that has not reached the seal would need a snapshot.
            replicas.iter().all(|(_, it)| it.is_done || !it.failure.is_empty())
                && replicas.iter().any(|(_, it)| it.has_taken_over)
        }
        None => false,
    };
    let can_split = node.change_map(|draft| {
        draft.map.arrival.take_if(|it| has_arrived && Some(&*it) == map.arrival.as_ref());
        if has_joined && draft.map.phase == CellPhase::Joining {
            draft.map.phase = CellPhase::Serving;
        }
        Ok(!draft.meta.has_hand_over() && draft.meta.is_placement_settled())
    });
    let most = map.cells.iter().map(|it| it.shards).max().unwrap_or(0);
    if can_split.await? && Some(most) > node.shard_count() {
        node.commit_in_meta(Command::Split(SplitCommand::Begin(most))).await?;
    }
    Ok(())
}
