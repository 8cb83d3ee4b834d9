//! Lets a cluster serve as its cell: one that was restored from a backup, or one that has been down
//! and waits for a cell that does not answer.
//!
//! Shards may have moved since the backup, so the other cells are asked first. A shard that has
//! left is dropped. One that has arrived is not in the backup, and starts empty.

use std::collections::BTreeMap;

use switchboard_engine::internal::{
    CellId, CellInfo, CellMap, CellPhase, Command, ShardRange, SplitCommand,
};

use super::changes::check_serving;
use super::generations;
use super::lost_shards::{LostShards, end_orphaned_arrival};
use super::map::ReplicatedMap;
use super::reports::CellReporter;
use super::rules::{MapDraft, first_version_of, merge_cells, speaks_for_its_cell};
use crate::cell_client::cluster_at;
use crate::cell_protocol::CellError::{self, Busy, Refused};
use crate::cell_protocol::CellReport;
use crate::local_node::{GroupTable, LocalNode};
use crate::planted_bugs;
use crate::tasks::join_all;

const ADDRESS_HELP: &str = "`--cell-store` names nodes of other cells at their present addresses";
const RESUME_HELP: &str = "See `switchboard cell resume --help`";

/// Brings the map of a cell up to date, on the leader of the meta group.
pub(super) struct CellResumption<'a> {
    local: &'a LocalNode,
    groups: &'a GroupTable,
    map: &'a ReplicatedMap,
    reporter: &'a CellReporter,
    lost_shards: LostShards<'a>,
}

/// What the other cells have answered.
struct CellSurvey {
    /// At most one for each remaining cell, which serves or is restored.
    reports: Vec<CellReport>,
    /// Why each of the other cells has no report.
    failures: Vec<CellError>,
}

impl<'a> CellResumption<'a> {
    pub(super) fn new(
        local: &'a LocalNode,
        groups: &'a GroupTable,
        map: &'a ReplicatedMap,
        reporter: &'a CellReporter,
        lost_shards: LostShards<'a>,
    ) -> Self {
        Self { local, groups, map, reporter, lost_shards }
    }

    /// Returns the shards that start empty.
    pub(super) async fn run(
        &self,
        name: &str,
        addresses: &str,
        force: bool,
    ) -> Result<Vec<u32>, CellError> {
        let before = self.map.get().map_err(|error| {
            Refused(format!("{error}: only a backup from after cell {name} had joined can resume"))
        })?;
        let own = &before.cell(before.own).name;
        if own != name {
            return Err(Refused(format!(
                "this cluster is cell {own}: give a node of {name} as `--store`"
            )));
        }
        let CellSurvey { reports, failures } = self.survey(before.clone(), addresses).await?;
        if !force && let Some(error) = failures.first() {
            return Err(Refused(format!(
                "{error}; that cell may know other owners of the shards of {name}. Repeat the \
                 command when it is back; {ADDRESS_HELP}. {RESUME_HELP}"
            )));
        }
        let mut generation = 0;
        if before.phase == CellPhase::Restored {
            if reports.is_empty() && !force {
                return Err(Refused(format!(
                    "the backup of {name} knows no other cell, but one may have been added since; \
                     {ADDRESS_HELP}. {RESUME_HELP}"
                )));
            }
            self.check_original_is_down(&before, &reports).await?;
            generation = self.raise_generation(&before, &reports).await?;
            self.follow_splits(&before, &reports).await?;
        }
        self.map.change(|draft| catch_up(draft, &before, &reports, generation)).await?;
        // This cluster serves only after the others have recorded it. From then on, they turn the
        // lost cluster away.
        let cells = reports.iter().map(|it| it.map.cell(it.map.own));
        let told = join_all(cells.map(|cell| self.reporter.exchange_reports(cell))).await;
        check_serving(&self.map.get()?)?;
        told.into_iter().try_for_each(|answer| answer.map(drop))?;
        self.groups.set_confirmed(true);
        // A cell that has not answered may have the data of a shard that seems lost.
        if !failures.is_empty() {
            return Ok(Vec::new());
        }
        self.lost_shards.recreate(&reports, |_| false).await
    }

    /// Asks the other cells, also those that were added or restored after `map` was written.
    async fn survey(&self, mut map: CellMap, addresses: &str) -> Result<CellSurvey, CellError> {
        check_can_resume(&map)?;
        let clusters: Vec<_> =
            addresses.split(',').filter(|it| !it.is_empty()).map(cluster_at).collect();
        let given =
            join_all(clusters.iter().map(|it| self.reporter.request_report(it, None))).await;
        // One of several nodes may be down. A refusal shows a wrong address.
        let is_any_up = given.iter().any(Result::is_ok);
        let mut errors = given.iter().filter_map(|it| it.as_ref().err());
        if let Some(error) = errors.find(|it| !is_any_up || matches!(it, Refused(_))) {
            return Err(error.clone());
        }
        let mut heard: Vec<_> = given.into_iter().flatten().collect();
        // The addresses at which each cell was asked, and why it did not answer.
        let mut asked = BTreeMap::new();
        loop {
            for report in &heard {
                merge_cells(&mut map, &report.map);
            }
            check_can_resume(&map)?;
            let is_due = |(id, cell): &(CellId, &CellInfo)| {
                asked.get(id).is_none_or(|(addresses, _)| *addresses != cell.addresses)
            };
            let due: Vec<_> = map.others().filter(is_due).collect();
            if due.is_empty() {
                break;
            }
            let answers = due.iter().map(|(_, cell)| self.reporter.request_report(cell, None));
            for ((id, cell), answer) in due.iter().zip(join_all(answers).await) {
                asked.insert(*id, (cell.addresses.clone(), answer.as_ref().err().cloned()));
                heard.extend(answer);
            }
        }
        let mut survey = CellSurvey { reports: Vec::new(), failures: Vec::new() };
        for (id, cell) in map.others() {
            let of_cell = || heard.iter().rev().filter(|it| it.map.own == id);
            let serving = of_cell().find(|it| speaks_for_its_cell(&it.map, &map));
            match serving.or_else(|| of_cell().find(|it| it.map.phase == CellPhase::Restored)) {
                Some(report) => survey.reports.push(report.clone()),
                None => survey.failures.push(asked.remove(&id).and_then(|it| it.1).unwrap_or_else(
                    || Refused(format!("cell {}: only a replaced cluster answers", cell.name)),
                )),
            }
        }
        Ok(survey)
    }

    /// Asks at every address that the backup or another cell has for this cell.
    async fn check_original_is_down(
        &self,
        map: &CellMap,
        reports: &[CellReport],
    ) -> Result<(), CellError> {
        let maps = reports.iter().map(|it| &it.map).chain([map]);
        let entries = maps.filter_map(|it| it.cells.get(usize::from(map.own)));
        let mut addresses: Vec<_> = entries.flat_map(|it| &it.addresses).collect();
        addresses.sort_unstable();
        addresses.dedup();
        let clusters: Vec<_> = addresses.iter().map(|it| cluster_at(it)).collect();
        let answers = join_all(clusters.iter().map(|it| self.reporter.request_report(it, None)));
        let is_original = |it: &CellReport| it.map.own == map.own && it.map.is_active();
        match answers.await.iter().position(|it| it.as_ref().is_ok_and(is_original)) {
            Some(index) => Err(Refused(format!(
                "cell {} is still running at {}, so this copy cannot take its place",
                map.cell(map.own).name,
                addresses[index]
            ))),
            None => Ok(()),
        }
    }

    /// Gives all groups a generation that none of their shards has had, and returns it.
    async fn raise_generation(
        &self,
        map: &CellMap,
        reports: &[CellReport],
    ) -> Result<u8, CellError> {
        let generation = self.lost_shards.raise_generation(&list_hosts(map, reports)).await?;
        let ids = Vec::from_iter(map.shards.iter().filter_map(|it| it.group));
        generations::raise_on_all_nodes(self.local, self.groups, &ids, generation).await?;
        Ok(generation)
    }

    async fn follow_splits(&self, map: &CellMap, reports: &[CellReport]) -> Result<(), CellError> {
        // A shard that waits for this cell can arrive only with the numbers of its old owner.
        let maps = || reports.iter().map(|it| &it.map);
        let waiting =
            maps().find(|it| it.departure.as_ref().is_some_and(|it| it.partner == map.own));
        let shards =
            waiting.or(maps().max_by_key(|it| it.shards.len())).map_or(0, |it| it.shards.len());
        if shards > map.shards.len() {
            self.map.commit(Command::Split(SplitCommand::Begin(shards as u32))).await?;
        }
        Ok(())
    }
}

/// The clusters that may have served the shards of a restored cell, whose backup has `map`.
///
/// Other cells count with their present clusters only if a shard has moved. So cells that are restored
/// together get the same generation in any order, and the date puts a later attempt above this one.
fn list_hosts(map: &CellMap, reports: &[CellReport]) -> Vec<CellInfo> {
    let has_moved = |theirs: &CellMap| {
        let ranges = (0..).map_while(|shard| ShardRange::new(shard, theirs.shards.len() as u32));
        let mut saved = ranges.filter(|it| map.owner(*it).group.is_some());
        theirs.departure.as_ref().is_some_and(|it| it.partner == map.own)
            || saved.any(|it| theirs.owner(it).version > map.owner(it).version)
    };
    let has_any_moved = reports.iter().any(|it| has_moved(&it.map));
    // A cell that has resumed earlier has already written its new cluster into `map`.
    let maps = reports.iter().map(|it| &it.map).chain([map]);
    let cells = maps.flat_map(|it| it.cells.iter().enumerate());
    let hosts = cells.filter(|(id, _)| has_any_moved || *id == usize::from(map.own));
    hosts.map(|(_, cell)| cell.clone()).collect()
}

fn check_can_resume(map: &CellMap) -> Result<(), CellError> {
    if map.phase == CellPhase::Restored { Ok(()) } else { check_serving(map) }
}

/// `before` is the map from before `reports` were requested.
fn catch_up(
    draft: &mut MapDraft<'_>,
    before: &CellMap,
    reports: &[CellReport],
    generation: u8,
) -> Result<(), CellError> {
    let own = draft.map.own;
    let is_restored = draft.map.phase == CellPhase::Restored;
    if is_restored {
        // A split since `before` has made groups whose generation was not raised.
        let has_new_groups = draft.map.shards.len() != before.shards.len();
        if draft.meta.split().is_some() || has_new_groups {
            return Err(Busy("the shards are being split as in the other cells".to_owned()));
        }
        draft.map.phase = CellPhase::Serving;
        draft.map.cells[usize::from(own)].version = first_version_of(generation);
        draft.describe_own_cell();
    }
    for report in reports {
        merge_cells(&mut draft.map, &report.map);
    }
    check_serving(&draft.map)?;
    if is_restored && planted_bugs::RESUME_WITH_OLD_MAP.is_planted() {
        draft.map.shards.iter_mut().filter(|it| it.cell == own).for_each(|it| it.version += 100);
    }
    // The backup of another restored cell also knows of moves.
    for report in reports {
        draft.merge_owners(&report.map);
    }
    for report in reports {
        // A cell that serves has moves of its own, which the lost cluster has not begun.
        let is_orphaned = report.map.arrival.as_ref().is_some_and(|it| {
            let is_old = before.is_decided(it.successor) && before.departure.is_none();
            it.partner == own && (is_restored || is_old)
        });
        if is_orphaned {
            end_orphaned_arrival(draft, report)?;
        }
    }
    draft.release_groups();
    reports.iter().for_each(|report| _ = draft.absorb(report));
    Ok(())
}

#[cfg(test)]
mod tests {
    use switchboard_engine::internal::{MetaState, ShardOwner};

    use super::*;

    #[test]
    fn a_resume_starts_again_if_a_split_has_ended_meanwhile() {
        let mut before = CellMap::default();
        before.phase = CellPhase::Restored;
        before.cells.push(CellInfo::default());
        before.shards.push(ShardOwner::default());
        let mut after_split = before.clone();
        after_split.shards.push(ShardOwner::default());
        let mut draft =
            MapDraft { meta: &MetaState::default(), map: after_split, nodes: Vec::new() };

        assert!(matches!(catch_up(&mut draft, &before, &[], 17), Err(Busy(_))));
        assert_eq!(draft.map.phase, CellPhase::Restored);
    }
}
