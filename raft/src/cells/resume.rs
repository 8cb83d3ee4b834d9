//! Lets a cluster that was restored from a backup take the place of a lost cell.
//!
//! Shards may have moved since the backup, so the other cells are asked first. A shard that has
//! left is dropped. One that has arrived is not in the backup, and starts empty.

use switchboard_engine::limits::GENERATION_MAX;
use switchboard_engine::{
    CellInfo, CellMap, CellPhase, ClusterInfo, Command, Init, InitCluster, Position, ShardRange,
    SplitCommand,
};

use super::changes::{check_serving, next_group};
use super::map::ReplicatedMap;
use super::reports::CellReporter;
use super::rules::MapDraft;
use crate::cell_protocol::CellError::{self, Busy, Refused};
use crate::cell_protocol::{ArrivalStage, CellReport};
use crate::local_node::GroupTable;
use crate::replicas::bootstrap::Bootstrap;

const UNHEARD_HELP: &str = "name a node of a running cell with `--cell-store`, or add `--force` if no shard has \
                            moved since the backup";

/// Brings the map of a restored cell up to date.
pub(super) struct CellResumption<'a> {
    groups: &'a GroupTable,
    map: &'a ReplicatedMap,
    reporter: &'a CellReporter,
    bootstrap: &'a Bootstrap,
}

impl<'a> CellResumption<'a> {
    pub(super) fn new(
        groups: &'a GroupTable,
        map: &'a ReplicatedMap,
        reporter: &'a CellReporter,
        bootstrap: &'a Bootstrap,
    ) -> Self {
        Self { groups, map, reporter, bootstrap }
    }

    /// Returns the shards that start empty.
    pub(super) async fn run(
        &self,
        name: &str,
        address: &str,
        force: bool,
    ) -> Result<Vec<u32>, CellError> {
        let map = self.map.get()?;
        let own = &map.cell(map.own).name;
        if own != name {
            return Err(Refused(format!(
                "this cluster is cell {own}: give a node of {name} as `--store`"
            )));
        }
        if map.phase != CellPhase::Restored {
            check_serving(&map)?;
        }
        let reports = self.hear_all_cells(map.clone(), address, force).await?;
        let generation = self.raise_generation(&map, &reports).await?;
        // A shard that waits for this cell can arrive only with the numbers of its old owner.
        let maps = || reports.iter().map(|it| &it.map);
        let waiting =
            maps().find(|it| it.departure.as_ref().is_some_and(|it| it.partner == map.own));
        let shards =
            waiting.or(maps().max_by_key(|it| it.shards.len())).map_or(0, |it| it.shards.len());
        if shards > map.shards.len() {
            self.map.commit(Command::Split(SplitCommand::Begin(shards as u32))).await?;
        }
        self.map.change(|draft| catch_up(draft, &reports, generation)).await?;
        self.recreate_lost_shards(&reports, generation).await
    }

    /// Returns a generation that no shard has had. Since the backup, a shard may have visited
    /// another cell, and may have been restored there.
    async fn raise_generation(
        &self,
        map: &CellMap,
        reports: &[CellReport],
    ) -> Result<u8, CellError> {
        let (cluster, version) = self.groups.read_meta(|meta| (meta.cluster(), meta.version()));
        let ClusterInfo { cluster_id, shards } =
            cluster.ok_or_else(|| CellError::unavailable("no cluster"))?;
        let others =
            reports.iter().flat_map(|it| &it.map.cells).filter(|it| it.cluster_id != cluster_id);
        let own = Position::clamped(version).generation();
        let generation = others.map(|it| it.generation() + 1).fold(own, u8::max);
        if generation > GENERATION_MAX {
            return Err(Refused(format!(
                "the cells have reached the limit of {GENERATION_MAX} restores"
            )));
        }
        if generation > own && map.phase == CellPhase::Restored {
            for id in map.shards.iter().filter_map(|it| it.group) {
                let group = self
                    .groups
                    .get(id)
                    .ok_or_else(|| Busy("the restored node must lead all groups".to_owned()))?;
                // An initialized shard takes only the generation from this command.
                let init = Command::Init(Init {
                    generation,
                    dedup_key: [0; 16],
                    rules: group.shard().rules(),
                });
                group
                    .propose(vec![init])
                    .map_err(CellError::unavailable)?
                    .await
                    .map_err(CellError::unavailable)?;
            }
            self.map
                .commit(Command::InitCluster(InitCluster { cluster_id, shards, generation }))
                .await?;
        }
        Ok(generation)
    }

    /// Returns the reports of the other cells, also of those that were added or restored after the
    /// backup.
    async fn hear_all_cells(
        &self,
        mut map: CellMap,
        address: &str,
        force: bool,
    ) -> Result<Vec<CellReport>, CellError> {
        if !address.is_empty() {
            let mut unknown = CellInfo::default();
            unknown.addresses = vec![address.to_owned()];
            learn_cells(&mut map, &self.reporter.request_report(&unknown, None).await?);
        }
        let answers = loop {
            let (answers, asked) = (self.reporter.ask_cells(&map).await, map.cells.clone());
            answers.iter().flatten().for_each(|report| learn_cells(&mut map, report));
            if map.cells.iter().map(|it| &it.addresses).eq(asked.iter().map(|it| &it.addresses)) {
                break answers;
            }
        };
        let mut reports = Vec::new();
        for (id, answer) in answers.into_iter().enumerate() {
            match (id == usize::from(map.own), answer) {
                (true, Ok(it)) if it.map.is_active() && !self.map.get()?.is_active() => {
                    return Err(Refused(
                        "the cell of this backup is still running: stop it first".to_owned(),
                    ));
                }
                (false, Ok(report)) => reports.push(report),
                (false, Err(error)) if !force => {
                    return Err(Refused(format!("{error}; {UNHEARD_HELP}")));
                }
                _ => {}
            }
        }
        if reports.is_empty() && !force {
            return Err(Refused(format!("the backup knows no other cell; {UNHEARD_HELP}")));
        }
        Ok(reports)
    }

    async fn recreate_lost_shards(
        &self,
        reports: &[CellReport],
        generation: u8,
    ) -> Result<Vec<u32>, CellError> {
        let map = self.map.get()?;
        let mut lost = Vec::new();
        for range in (0..).map_while(|shard| ShardRange::new(shard, map.shards.len() as u32)) {
            let owner = map.owner(range);
            let is_offered =
                reports.iter().flat_map(|it| &it.map.departure).any(|it| it.range().covers(range));
            if owner.cell != map.own || owner.group.is_some() || is_offered {
                continue;
            }
            let group = next_group(&map, range)?;
            self.bootstrap
                .create_lone_shard(group, generation)
                .await
                .map_err(CellError::unavailable)?;
            self.map
                .change(|draft| {
                    if draft.map.owner(range) != owner || draft.map.shards.len() != map.shards.len()
                    {
                        return Err(CellError::unavailable("the map has changed meanwhile"));
                    }
                    draft.set_owner(range, map.own, owner.version + 1);
                    draft.map.shards[range.shard() as usize].group = Some(group);
                    draft.nodes = vec![self.groups.meta().node_id()];
                    Ok(())
                })
                .await?;
            tracing::warn!(shard = range.shard(), "shard is not in the backup, and starts empty");
            lost.push(range.shard());
        }
        Ok(lost)
    }
}

fn learn_cells(map: &mut CellMap, report: &CellReport) {
    let theirs = &report.map.cells;
    let newer =
        map.cells.iter_mut().zip(theirs).filter(|(known, told)| told.version > known.version);
    newer.for_each(|(known, told)| known.clone_from(told));
    map.cells.extend(theirs.iter().skip(map.cells.len()).cloned());
}

fn catch_up(
    draft: &mut MapDraft<'_>,
    reports: &[CellReport],
    generation: u8,
) -> Result<(), CellError> {
    if draft.meta.split().is_some() {
        return Err(Busy("the shards are being split as in the other cells".to_owned()));
    }
    if draft.map.phase != CellPhase::Restored {
        return Ok(());
    }
    let own = draft.map.own;
    draft.map.phase = CellPhase::Serving;
    draft.map.cells[usize::from(own)].version =
        Position::new(generation, 0, 0).map_or(0, Position::get);
    draft.describe_own_cell();
    for CellReport { map, arrival, .. } in reports {
        let decided =
            map.arrival.as_ref().filter(|it| it.partner == own && map.is_decided(it.successor));
        match (decided, arrival) {
            (None, _) | (_, ArrivalStage::TakenOver) => {}
            // The seal was lost with the cell, so the shard comes back.
            (Some(it), ArrivalStage::Unsealed) => {
                draft.set_owner(it.range(), own, it.version() + 1)
            }
            (Some(it), _) => {
                return Err(Busy(format!(
                    "cell {} is taking over shard {}",
                    map.cell(map.own).name,
                    it.range().shard()
                )));
            }
        }
    }
    for mut report in reports.iter().cloned() {
        // The backup of another restored cell also knows of moves.
        if report.map.phase == CellPhase::Restored {
            report.map.phase = CellPhase::Serving;
        }
        draft.absorb(&report);
    }
    Ok(())
}
