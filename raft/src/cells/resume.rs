//! Lets a cluster that was restored from a backup take the place of a lost cell.
//!
//! Shards may have moved since the backup, so the other cells are asked first. A shard that has left is
//! dropped. One that has arrived is not in the backup, and starts empty.

use switchboard_engine::limits::GENERATION_MAX;
use switchboard_engine::{CellMap, CellPhase, Command, ShardRange, SplitCommand};

use super::changes::{check_serving, next_group};
use super::rules::MapDraft;
use crate::cell_protocol::CellError::{self, Busy, Refused};
use crate::cell_protocol::{ArrivalStage, CellReport};
use crate::node::Node;

impl Node {
    pub(super) async fn resume_cell(&self, name: &str, force: bool) -> Result<(), CellError> {
        let map = self.cell_map()?;
        let own = &map.cell(map.own).name;
        if own != name {
            return Err(Refused(format!(
                "this cluster is cell {own}: give a node of {name} as `--store`"
            )));
        }
        if map.phase != CellPhase::Restored {
            check_serving(&map)?;
        }
        let reports = self.hear_all_cells(map.clone(), force).await?;
        // No shard moves before all owners have split. So no map is finer than theirs.
        let owners = reports
            .iter()
            .map(|it| &it.map)
            .filter(|it| it.shards.iter().any(|shard| shard.cell == it.own));
        let shards = owners.map(|it| it.shards.len()).min().unwrap_or(0);
        if shards > map.shards.len() {
            self.commit_in_meta(Command::Split(SplitCommand::Begin(shards as u32))).await?;
        }
        self.change_map(|draft| catch_up(draft, &reports)).await?;
        self.recreate_lost_shards(&reports).await
    }

    /// Returns the reports of the other cells, also of those that were added or restored after the backup.
    async fn hear_all_cells(
        &self,
        mut map: CellMap,
        force: bool,
    ) -> Result<Vec<CellReport>, CellError> {
        let answers = loop {
            let (answers, asked) = (self.ask_cells(&map).await, map.cells.clone());
            for theirs in answers.iter().flatten().map(|it| &it.map.cells) {
                let newer = map
                    .cells
                    .iter_mut()
                    .zip(theirs)
                    .filter(|(known, told)| told.version > known.version);
                newer.for_each(|(known, told)| known.clone_from(told));
                map.cells.extend(theirs.iter().skip(map.cells.len()).cloned());
            }
            if map.cells.iter().map(|it| &it.addresses).eq(asked.iter().map(|it| &it.addresses)) {
                break answers;
            }
        };
        let mut reports = Vec::new();
        for (id, answer) in answers.into_iter().enumerate() {
            match (id == usize::from(map.own), answer) {
                (true, Ok(it)) if it.map.is_active() && !self.cell_map()?.is_active() => {
                    return Err(Refused(
                        "the cell of this backup is still running: stop it first".to_owned(),
                    ));
                }
                (false, Ok(report)) => reports.push(report),
                (false, Err(error)) if !force => {
                    return Err(Refused(format!(
                        "{error}; if no shard has moved since the backup, add `--force`"
                    )));
                }
                _ => {}
            }
        }
        Ok(reports)
    }

    async fn recreate_lost_shards(&self, reports: &[CellReport]) -> Result<(), CellError> {
        let map = self.cell_map()?;
        // The sum rises with every restore, so no shard has had it before.
        let restores = map.cells.iter().fold(0_u8, |sum, it| sum.saturating_add(it.generation()));
        for range in (0..).map_while(|shard| ShardRange::new(shard, map.shards.len() as u32)) {
            let owner = map.owner(range);
            let is_offered =
                reports.iter().flat_map(|it| &it.map.departure).any(|it| it.range().covers(range));
            if owner.cell != map.own || owner.group.is_some() || is_offered {
                continue;
            }
            let group = next_group(&map, range)?;
            self.create_lone_shard(group, restores.min(GENERATION_MAX))
                .await
                .map_err(CellError::unavailable)?;
            self.change_map(|draft| {
                if draft.map.owner(range) != owner || draft.map.shards.len() != map.shards.len() {
                    return Err(CellError::unavailable("the map has changed meanwhile"));
                }
                draft.set_owner(range, map.own, owner.version + 1);
                draft.map.shards[range.shard() as usize].group = Some(group);
                draft.nodes = vec![self.node_id()];
                Ok(())
            })
            .await?;
            tracing::warn!(shard = range.shard(), "shard is not in the backup, and starts empty");
        }
        Ok(())
    }
}

fn catch_up(draft: &mut MapDraft<'_>, reports: &[CellReport]) -> Result<(), CellError> {
    if draft.meta.split().is_some() {
        return Err(Busy("the shards are being split as in the other cells".to_owned()));
    }
    if draft.map.phase != CellPhase::Restored {
        return Ok(());
    }
    let own = draft.map.own;
    draft.map.phase = CellPhase::Serving;
    draft.describe_own_cell();
    // The seal of such a move was lost with the cell, so its shard comes back.
    let stranded = reports.iter().filter(|it| it.arrival != ArrivalStage::TakenOver);
    let stranded = stranded.filter_map(|it| {
        it.map.arrival.as_ref().filter(|moving| it.map.is_decided(moving.successor))
    });
    for moving in stranded.filter(|it| it.partner == own) {
        draft.set_owner(moving.range(), own, moving.version() + 1);
    }
    for report in reports {
        let mut report = report.clone();
        // The backup of another restored cell also knows of moves.
        if report.map.phase == CellPhase::Restored {
            report.map.phase = CellPhase::Serving;
        }
        draft.absorb(&report);
        if draft.map.phase == CellPhase::Replaced {
            let next = u32::from(report.map.cell(own).generation()) + 1;
            return Err(Refused(format!(
                "the cell was restored before: restore it again with `--generation {next}`"
            )));
        }
    }
    Ok(())
}
