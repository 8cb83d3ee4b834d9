//! Builds this cell's report, and records what follows from those of others.

use bytes::Bytes;
use futures::future::join_all;
use switchboard_engine::codec::ByteReader;
use switchboard_engine::{CellCommand, CellInfo, CellMap, Command, CommandStatus, Reply};

use super::rules::MapDraft;
use crate::cell_protocol::{ArrivalStage, CellError, CellReport, CellRequest};
use crate::hand_over::{are_copies_ready, has_working_majority};
use crate::limits::CELL_REPORT_WAIT_MAX;
use crate::node::Node;

impl Node {
    /// This node's copy of the map.
    ///
    /// # Errors
    /// If the cluster is not a cell.
    pub fn cell_map(&self) -> Result<CellMap, CellError> {
        let map = self.meta().shard().meta(|meta| meta.cells().cloned());
        map.ok_or_else(|| {
            CellError::Refused(
                "this cluster is not a cell: see `switchboard cell init` and `cell add`".to_owned(),
            )
        })
    }

    /// Asks every cell of `map`, also the own one, and changes nothing.
    pub async fn ask_cells(&self, map: &CellMap) -> Vec<Result<CellReport, CellError>> {
        join_all(map.cells.iter().map(|cell| self.request_report(cell, None))).await
    }

    /// A `cell` without a name stands for any.
    pub(super) async fn request_report(
        &self,
        cell: &CellInfo,
        own: Option<Box<CellReport>>,
    ) -> Result<CellReport, CellError> {
        let response =
            self.call_cell(cell, &CellRequest::Report(own), CELL_REPORT_WAIT_MAX).await?;
        let report = CellReport::decode(&mut ByteReader::new(response))?;
        if !self.belongs_to(&report.map)
            || !["", &report.map.cell(report.map.own).name].contains(&cell.name.as_str())
        {
            return Err(CellError::Refused(format!(
                "another cluster answers at {}",
                cell.addresses.join(", ")
            )));
        }
        Ok(report)
    }

    fn belongs_to(&self, map: &CellMap) -> bool {
        self.meta().shard().meta(|meta| meta.cells().is_some_and(|own| own.id == map.id))
    }

    pub(super) async fn exchange_reports(&self, cell: &CellInfo) -> Result<CellReport, CellError> {
        let own = Box::new(self.build_report(|_| false).await?);
        let theirs = self.request_report(cell, Some(own)).await?;
        self.absorb(&theirs).await.map(|()| theirs)
    }

    /// Asks the nodes about the arrival only if the reader `needs_stage`, because a dead node takes long.
    pub(super) async fn build_report(
        &self,
        needs_stage: impl FnOnce(&CellMap) -> bool,
    ) -> Result<CellReport, CellError> {
        let (map, gateways) =
            (self.cell_map()?, self.meta().shard().meta(|meta| meta.own_gateways()));
        let arrival = map.arrival.clone().filter(|_| needs_stage(&map));
        let mut report = CellReport { map, gateways, ..CellReport::default() };
        let Some(arrival) = arrival else { return Ok(report) };
        let replicas = self.poll_hand_over(arrival.successor).await;
        let is_wanted = |id| id == u64::from(arrival.successor);
        if replicas.iter().any(|(_, it)| it.has_taken_over) {
            report.arrival = ArrivalStage::TakenOver;
        } else if report.map.is_decided(arrival.successor) {
            let waiting = replicas.iter().filter(|(_, it)| is_wanted(it.copied_for) && !it.is_done);
            if 2 * waiting.count() > replicas.len() {
                report.arrival = ArrivalStage::Unsealed;
            }
        } else if are_copies_ready(&replicas, is_wanted) {
            report.arrival = ArrivalStage::Ready;
        } else if has_working_majority(&replicas) {
            report.arrival = ArrivalStage::Copying;
        }
        let cell = &report.map.cell(report.map.own).name;
        let failed = replicas.iter().filter(|(_, it)| !it.failure.is_empty());
        report.failures = failed
            .map(|(node, it)| format!("node {node} of {cell} makes no copy: {:.1000}", it.failure))
            .collect();
        Ok(report)
    }

    pub(super) async fn absorb(&self, report: &CellReport) -> Result<(), CellError> {
        if !self.belongs_to(&report.map) {
            return Err(CellError::Refused("the cluster belongs to other cells".to_owned()));
        }
        let (cell, told) = (report.map.own, &report.gateways);
        let is_news = self.change_map(|draft| {
            let known = draft.meta.other_gateways().find(|it| it.0 == cell);
            Ok(draft.absorb(report)
                && known.is_none_or(|(_, it)| {
                    it.version < told.version
                        && (it.last_incarnation, &it.live) != (told.last_incarnation, &told.live)
                }))
        });
        if is_news.await? {
            // A concurrent exchange may have been faster. Otherwise the next one tries again.
            let _ = self
                .commit_in_meta(Command::Cell(CellCommand::SetGateways(cell, told.clone())))
                .await;
        }
        Ok(())
    }

    /// Commits what `change` makes of the map. A cluster that is not a cell has an empty one.
    pub(super) async fn change_map<T>(
        &self,
        change: impl FnOnce(&mut MapDraft<'_>) -> Result<T, CellError>,
    ) -> Result<T, CellError> {
        let _lock = self.cell_work().map_lock.lock().await;
        let (result, command) = self.meta().shard().meta(|meta| {
            let map = meta.cells().cloned().unwrap_or_default();
            let mut draft = MapDraft { meta, map, nodes: Vec::new() };
            let result = change(&mut draft)?;
            if draft.map.is_active() {
                draft.describe_own_cell();
            }
            let is_changed = meta.cells() != Some(&draft.map);
            let command = CellCommand::SetMap {
                based_on: meta.version(),
                map: Box::new(draft.map),
                nodes: draft.nodes,
            };
            Ok::<_, CellError>((result, is_changed.then_some(Command::Cell(command))))
        })?;
        if let Some(command) = command {
            self.commit_in_meta(command).await?;
        }
        Ok(result)
    }

    pub(super) async fn commit_in_meta(&self, command: Command) -> Result<(), CellError> {
        let replies = self.meta().propose(vec![command]).map_err(CellError::unavailable)?;
        let replies = replies.await.map_err(CellError::unavailable)?;
        // The next entry tells the followers at once that the change is committed.
        drop(self.meta().propose(vec![Command::Tick]));
        match replies[..] {
            [Reply::Done(CommandStatus::Ok)] => Ok(()),
            _ => Err(CellError::unavailable("the cluster has changed meanwhile")),
        }
    }

    /// Whether any node has a replica of a shard, and whether any has data.
    pub(super) async fn take_inventory(&self) -> Result<(bool, bool), CellError> {
        let (nodes, request) = (self.known_nodes(), CellRequest::Inventory.encode(false));
        let calls = nodes
            .iter()
            .map(|it| self.call_address(&it.address, request.clone(), CELL_REPORT_WAIT_MAX));
        let answers: Vec<Bytes> = join_all(calls).await.into_iter().collect::<Result<_, _>>()?;
        let is_set = |flag: usize| answers.iter().any(|it| it.get(flag) != Some(&0));
        Ok((is_set(0), is_set(1)))
    }
}
