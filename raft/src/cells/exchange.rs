//! The task of the meta group's leader: it exchanges reports with every other cell, and takes the
//! steps that depend on this cell's own nodes. An unreachable cell delays nothing else.

use std::{sync::Arc, time::Duration};

use switchboard_engine::internal::{CellId, CellMap, CellPhase, Command, SplitCommand};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::map::ReplicatedMap;
use super::reports::CellReporter;
use crate::cell_protocol::{ArrivalStage, CellError};
use crate::hand_over::HandOverMonitor;
use crate::limits::{CELL_REPORT_INTERVAL, CELL_STEP_PAUSE};
use crate::local_node::GroupTable;
use crate::tasks::{self, join_all};

/// A move that makes no copies for this long is aborted, because its shard's log cannot be purged.
const CELL_MOVE_STALL_MAX: Duration = Duration::from_secs(60);

/// The task that exchanges reports while this node leads the meta group.
pub(crate) struct ReportExchange {
    groups: Arc<GroupTable>,
    map: Arc<ReplicatedMap>,
    reporter: Arc<CellReporter>,
    monitor: Arc<HandOverMonitor>,
}

impl ReportExchange {
    pub(crate) fn new(
        groups: Arc<GroupTable>,
        map: Arc<ReplicatedMap>,
        reporter: Arc<CellReporter>,
        monitor: Arc<HandOverMonitor>,
    ) -> Self {
        Self { groups, map, reporter, monitor }
    }

    pub(crate) async fn run(
        self: Arc<Self>,
        mut roles: watch::Receiver<()>,
        stop: CancellationToken,
    ) {
        let mut entries = self.groups.meta().watch_applied();
        roles.mark_unchanged();
        let lead = async {
            loop {
                while let Some(map) = self.map_if_leader() {
                    let exchanges = join_all(map.others().map(|(id, _)| self.exchange_with(id)));
                    tokio::select! {
                        biased;
                        () = self.lead_own_cell(&map) => {}
                        _ = exchanges, if map.others().next().is_some() => {}
                    }
                }
                tokio::select! {
                    biased;
                    Ok(()) = tasks::changed(&mut entries) => {}
                    Ok(()) = tasks::changed(&mut roles) => {}
                    else => return,
                }
            }
        };
        stop.run_until_cancelled(lead).await;
    }

    /// The map, if this node leads the meta group of an active cell.
    fn map_if_leader(&self) -> Option<CellMap> {
        let map = self.groups.read_meta(|meta| meta.cells().cloned())?;
        (map.is_active() && self.groups.meta().is_leader()).then_some(map)
    }

    /// Call this before a step, and await the result after it. A change of the meta state ends the
    /// pause, even if it happened during the step.
    fn prepare_pause(&self, is_busy: bool) -> impl Future<Output = ()> + use<> {
        let mut entries = self.groups.meta().watch_applied();
        entries.mark_unchanged();
        async move {
            let pause = if is_busy { CELL_STEP_PAUSE } else { CELL_REPORT_INTERVAL };
            if let Ok(Err(_)) = timeout(pause, tasks::changed(&mut entries)).await {
                sleep(pause).await;
            }
        }
    }

    async fn exchange_with(&self, id: CellId) {
        let mut progress_at = Instant::now();
        let mut was_reached = true;
        loop {
            let Some(map) = self.map_if_leader() else {
                sleep(CELL_STEP_PAUSE).await;
                continue;
            };
            let cell = map.cell(id);
            let departure = map.departure.as_ref().filter(|it| it.partner == id);
            let pause = self.prepare_pause(departure.is_some());
            let report = self.reporter.exchange_reports(cell).await;
            match (&report, std::mem::replace(&mut was_reached, report.is_ok())) {
                (Err(error), true) => {
                    tracing::warn!(cell = cell.name, %error, "cell is not reached")
                }
                (Ok(_), false) => tracing::info!(cell = cell.name, "cell is reached again"),
                _ => {}
            }
            let is_open = departure.is_some_and(|it| !map.is_decided(it.successor));
            if !is_open || report.is_ok_and(|it| it.arrival != ArrivalStage::Stalled) {
                progress_at = Instant::now();
            } else if progress_at.elapsed() > CELL_MOVE_STALL_MAX {
                tracing::warn!(cell = cell.name, "aborting a move: the cell makes no copies");
                let _ = self
                    .map
                    .change(|draft| {
                        if draft.map.departure == map.departure {
                            draft.abort_departure();
                        }
                        Ok(())
                    })
                    .await;
                progress_at = Instant::now();
            }
            pause.await;
        }
    }

    /// Returns when the leadership ends or a cell is added or removed.
    async fn lead_own_cell(&self, before: &CellMap) {
        let has_same_cells =
            |map: &CellMap| map.others().map(|(id, _)| id).eq(before.others().map(|(id, _)| id));
        while let Some(map) = self.map_if_leader().filter(has_same_cells) {
            let pause =
                self.prepare_pause(map.arrival.is_some() || map.phase == CellPhase::Joining);
            if let Err(error) = self.take_own_steps(&map).await {
                tracing::debug!(%error, "step of this cell will be repeated");
            }
            pause.await;
        }
    }

    async fn take_own_steps(&self, map: &CellMap) -> Result<(), CellError> {
        // A later split would use the ids of the cluster's first groups again.
        let has_joined =
            map.phase == CellPhase::Joining && !self.reporter.take_inventory().await?.has_replicas;
        let has_arrived = match map.arrival.as_ref().filter(|it| map.is_decided(it.successor)) {
            Some(arrival) => {
                let replicas = self.monitor.poll_nodes(arrival.successor).await;
                // A node that has not reached the seal would need a snapshot.
                replicas.iter().all(|(_, it)| it.is_done || !it.failure.is_empty())
                    && replicas.iter().any(|(_, it)| it.has_taken_over)
            }
            None => false,
        };
        let mut can_split = false;
        self.map
            .change(|draft| {
                draft.map.arrival.take_if(|it| has_arrived && Some(&*it) == map.arrival.as_ref());
                if has_joined && draft.map.phase == CellPhase::Joining {
                    draft.map.phase = CellPhase::Serving;
                }
                can_split = !draft.meta.has_hand_over() && draft.meta.is_placement_settled();
                Ok(())
            })
            .await?;
        let most = map.remaining().map(|(_, it)| it.shards).max().unwrap_or(0);
        if can_split && Some(most) > self.groups.shard_count() {
            self.map.commit(Command::Split(SplitCommand::Begin(most))).await?;
        }
        Ok(())
    }
}
