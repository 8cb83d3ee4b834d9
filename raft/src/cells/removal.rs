//! Takes cells out. The *heir* does it, which is the first cell that remains.
//!
//! 1. A running cell marks itself as removed if it is empty. No shard can arrive afterwards. The heir
//!    marks a lost cell, if the operator forces that.
//! 2. Every remaining cell records the mark, and ignores the removed cell from then on.
//! 3. So their maps have the last owners that will ever count. The heir takes the shards that these
//!    leave with a removed cell, and starts them empty.

use switchboard_engine::internal::{CellId, CellInfo, CellMap, CellPhase};
use tokio::time::{Instant, sleep};

use super::changes::{check_serving, find_cell, list_shards_at};
use super::lost_shards::{LostShards, end_orphaned_arrival};
use super::map::ReplicatedMap;
use super::reports::CellReporter;
use super::rules::speaks_for_its_cell;
use crate::cell_client::CellClient;
use crate::cell_protocol::CellError::{self, Busy, Refused};
use crate::cell_protocol::{CellReport, CellRequest};
use crate::limits::{CELL_CONFIRMATION_PAUSE, CELL_REPORT_WAIT_MAX};
use crate::planted_bugs;
use crate::tasks::join_all;

const ALL_MUST_ANSWER: &str = "every cell that remains must answer";

/// Removes cells, on the leader of the meta group.
pub(super) struct CellRemoval<'a> {
    map: &'a ReplicatedMap,
    client: &'a CellClient,
    reporter: &'a CellReporter,
    lost_shards: LostShards<'a>,
}

impl<'a> CellRemoval<'a> {
    pub(super) fn new(
        map: &'a ReplicatedMap,
        client: &'a CellClient,
        reporter: &'a CellReporter,
        lost_shards: LostShards<'a>,
    ) -> Self {
        Self { map, client, reporter, lost_shards }
    }

    /// Returns the shards that start empty. A repeat goes on where the last call has stopped.
    pub(super) async fn run(&self, names: &[String], force: bool) -> Result<Vec<u32>, CellError> {
        let (running, lost) = self.examine_cells(names, force).await?;
        for cell in running {
            let leave = CellRequest::Leave(cell.cluster_id);
            self.client.call(&cell, &leave, CELL_REPORT_WAIT_MAX).await?;
            self.reporter.exchange_reports(&cell).await?;
        }
        self.map
            .change(|draft| {
                check_serving(&draft.map)?;
                for (id, cluster_id) in lost {
                    if draft.map.cell(id).cluster_id != cluster_id {
                        return Err(CellError::unavailable("the map has changed meanwhile"));
                    }
                    draft.mark_removed(id);
                }
                draft.abort_departure_to_removed_cell();
                Ok(())
            })
            .await?;
        self.reporter.exchange_with_all().await.map_err(|it| it.with_context(ALL_MUST_ANSWER))?;
        self.inherit_shards(names).await
    }

    /// Checks all that can be checked before a change. Returns the named cells that run, and those
    /// that are lost, with their clusters.
    async fn examine_cells(
        &self,
        names: &[String],
        force: bool,
    ) -> Result<(Vec<CellInfo>, Vec<(CellId, [u8; 16])>), CellError> {
        let before = self.map.get()?;
        check_serving(&before)?;
        let answers = join_all(before.others().map(|(_, cell)| self.insist_on_report(cell))).await;
        let map = self.map.get()?;
        check_serving(&map)?;
        let mut running = Vec::new();
        let mut lost = Vec::new();
        for ((id, cell), answer) in before.others().zip(answers) {
            let name = &cell.name;
            let is_named = names.contains(&cell.name);
            let answer = answer.and_then(|it| {
                if speaks_for_its_cell(&it.map, &map) {
                    Ok(it)
                } else {
                    check_serving(&it.map)
                        .and(Err(CellError::Unavailable(format!("cell {name} has changed"))))
                }
            });
            match answer {
                _ if map.cell(id).is_removed => {}
                Ok(report) if !report.knows_removal => {
                    return Err(Refused(format!(
                        "cell {name} cannot record a removed cell in its old storage format: upgrade it first"
                    )));
                }
                Ok(report) if is_named => {
                    check_empty(&report.map)?;
                    running.push(map.cell(id).clone());
                }
                Ok(_) => {}
                Err(error) if !is_named => return Err(error.with_context(ALL_MUST_ANSWER)),
                Err(_) if force => lost.push((id, cell.cluster_id)),
                Err(error) => {
                    let risk = match &list_shards_at(&map, id)[..] {
                        [] => "have got a shard since its last answer".to_owned(),
                        shards => format!("have the only data of the shards {shards:?}"),
                    };
                    return Err(Refused(format!(
                        "{error}; only a running cell can leave without a loss, and {name} may \
                         {risk}. Start it or restore it, or see `switchboard cell remove --help`"
                    )));
                }
            }
        }
        Ok((running, lost))
    }

    /// Outlasts an election, so that a running cell is not taken for a lost one.
    async fn insist_on_report(&self, cell: &CellInfo) -> Result<CellReport, CellError> {
        let deadline = Instant::now() + CELL_REPORT_WAIT_MAX;
        loop {
            match self.reporter.exchange_reports(cell).await {
                Err(CellError::Unavailable(_)) if Instant::now() < deadline => {}
                answer => return answer,
            }
            sleep(CELL_CONFIRMATION_PAUSE).await;
        }
    }

    async fn inherit_shards(&self, names: &[String]) -> Result<Vec<u32>, CellError> {
        let map = self.map.get()?;
        let asked = map.others().map(|(_, cell)| self.reporter.request_report(cell, None));
        let reports: Result<Vec<_>, _> = join_all(asked).await.into_iter().collect();
        let reports = reports.map_err(|it| it.with_context(ALL_MUST_ANSWER))?;
        let own = self.reporter.build_report(&|_| true).await?;
        self.map
            .change(|draft| {
                let is_agreed = |it: &CellReport| {
                    speaks_for_its_cell(&it.map, &draft.map)
                        && it.map.removed() == draft.map.removed()
                        && it.map.cells.len() == draft.map.cells.len()
                };
                let is_settled = draft.map.others().count() == reports.len()
                    && reports.iter().all(is_agreed)
                    && names.iter().all(|it| find_cell(&draft.map, it).is_err())
                    && find_heir(&draft.map, &[])? == draft.map.own;
                if !is_settled {
                    return Err(CellError::unavailable("the cells have changed meanwhile"));
                }
                for report in reports.iter().chain([&own]) {
                    draft.merge_owners(&report.map);
                }
                for report in reports.iter().chain([&own]) {
                    let arrival = report.map.arrival.as_ref();
                    if arrival.is_some_and(|it| draft.map.cell(it.partner).is_removed) {
                        end_orphaned_arrival(draft, report)?;
                    }
                }
                // This cell must split like the others before it inherits, and a split waits for
                // all moves. A removed cell will never confirm its move.
                let map = &mut draft.map;
                if reports.iter().any(|it| it.map.shards.len() > map.shards.len()) {
                    let removed = map.removed();
                    map.departure.take_if(|it| removed.contains(&it.partner));
                }
                draft.release_groups();
                Ok(())
            })
            .await?;
        self.lost_shards.recreate(&reports, |it| it.is_removed).await
    }

    /// Answers [`CellRequest::Leave`].
    pub(super) async fn leave(&self) -> Result<(), CellError> {
        self.map.get()?;
        self.map
            .change(|draft| {
                if draft.map.is_active() {
                    check_empty(&draft.map)?;
                    draft.mark_removed(draft.map.own);
                    draft.map.phase = CellPhase::Removed;
                }
                Ok(())
            })
            .await
    }
}

/// The first cell that remains if `names` are removed.
pub(super) fn find_heir(map: &CellMap, names: &[String]) -> Result<CellId, CellError> {
    for name in names.iter().filter(|name| map.cells.iter().all(|it| it.name != **name)) {
        find_cell(map, name)?;
    }
    let heir = map.remaining().find(|(_, it)| !names.contains(&it.name)).map(|(id, _)| id);
    heir.ok_or_else(|| Refused("no cell would be left: one has to own the shards".to_owned()))
}

fn check_empty(map: &CellMap) -> Result<(), CellError> {
    let name = &map.cell(map.own).name;
    let shards = list_shards_at(map, map.own);
    if shards.is_empty() || planted_bugs::LEAVE_WITH_SHARDS.is_planted() {
        return Ok(());
    }
    if let Some(moving) = map.moves().next() {
        return Err(Busy(format!("cell {name} is moving shard {}", moving.range().shard())));
    }
    Err(Refused(format!(
        "cell {name} is running, and has the shards {shards:?}: move them to other cells first"
    )))
}
