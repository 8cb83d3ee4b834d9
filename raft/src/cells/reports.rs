//! Builds this cell's report, and records what follows from those of others.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use switchboard_engine::internal::{CellCommand, CellInfo, CellMap, CellPhase, Command};

use super::map::ReplicatedMap;
use super::rules::{list_addresses, speaks_for_its_cell};
use crate::cell_client::{CellClient, call_address};
use crate::cell_protocol::{ArrivalStage, CellError, CellReport, CellRequest};
use crate::hand_over::{HandOverMonitor, are_copies_ready, has_working_majority};
use crate::limits::CELL_REPORT_WAIT_MAX;
use crate::local_node::{GroupTable, LocalNode};
use crate::tasks::join_all;

/// Sends, requests and absorbs reports.
pub(crate) struct CellReporter {
    local: Arc<LocalNode>,
    groups: Arc<GroupTable>,
    map: Arc<ReplicatedMap>,
    client: Arc<CellClient>,
    monitor: Arc<HandOverMonitor>,
}

/// What the nodes of this cluster store.
pub(super) struct ClusterInventory {
    /// True if any node has a replica of a shard.
    pub(super) has_replicas: bool,
    /// True if any replica has data of users.
    pub(super) has_data: bool,
}

impl CellReporter {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        groups: Arc<GroupTable>,
        map: Arc<ReplicatedMap>,
        client: Arc<CellClient>,
        monitor: Arc<HandOverMonitor>,
    ) -> Self {
        Self { local, groups, map, client, monitor }
    }

    /// Asks every remaining cell of `map`, also the own one, and changes nothing.
    pub(crate) fn ask_cells<'a>(
        &'a self,
        map: &'a CellMap,
    ) -> BoxFuture<'a, Vec<Result<CellReport, CellError>>> {
        join_all(map.cells.iter().map(async |cell| {
            if cell.is_removed {
                Err(CellError::Refused(format!("cell {} is removed", cell.name)))
            } else {
                self.request_report(cell, None).await
            }
        }))
    }

    /// Requests the report of `cell`, and sends `own` along. If `cell` has no name, any cell may
    /// answer.
    pub(super) async fn request_report(
        &self,
        cell: &CellInfo,
        own: Option<Box<CellReport>>,
    ) -> Result<CellReport, CellError> {
        let response =
            self.client.call(cell, &CellRequest::Report(own), CELL_REPORT_WAIT_MAX).await?;
        let report = CellReport::from_answer(response)?;
        if !self.map.belongs_to(&report.map)
            || !["", &report.map.cell(report.map.own).name].contains(&cell.name.as_str())
        {
            let addresses = cell.addresses.join(", ");
            let found = report.map.cell(report.map.own);
            return Err(CellError::Refused(if self.map.belongs_to(&report.map) {
                format!("cell {} answers at {addresses}, not {}", found.name, cell.name)
            } else {
                format!("the cluster at {addresses} belongs to other cells")
            }));
        }
        Ok(report)
    }

    pub(super) fn exchange_reports<'a>(
        &'a self,
        cell: &'a CellInfo,
    ) -> BoxFuture<'a, Result<CellReport, CellError>> {
        Box::pin(async move {
            let own = Box::new(self.build_report(&|_| false).await?);
            let theirs = self.request_report(cell, Some(own)).await?;
            self.absorb(&theirs).await.map(|()| theirs)
        })
    }

    /// Exchanges reports with every other cell. If it succeeds, each of them knows what this cell knew
    /// before, and none has a newer cluster for this cell or has removed it.
    pub(super) async fn exchange_with_all(&self) -> Result<(), CellError> {
        let before = self.map.get()?;
        let answers = join_all(before.others().map(|(_, it)| self.exchange_reports(it))).await;
        let map = self.map.get()?;
        let own = map.cell(map.own).cluster_id;
        let agrees = |theirs: &CellMap| {
            speaks_for_its_cell(theirs, &map)
                && theirs.others().any(|(id, it)| (id, it.cluster_id) == (map.own, own))
        };
        let has_agreed =
            |id| answers.iter().flatten().any(|it| it.map.own == id && agrees(&it.map));
        match map.others().find(|(id, _)| !has_agreed(*id)) {
            None if map.is_active() => Ok(()),
            None => Err(CellError::unavailable("this cell has stopped serving")),
            Some((_, cell)) => {
                Err(answers.into_iter().find_map(Result::err).unwrap_or_else(|| {
                    CellError::Unavailable(format!("cell {} does not serve", cell.name))
                }))
            }
        }
    }

    /// Builds this cell's report. The stage of an arrival is included only if the reader
    /// `needs_stage`, because asking a dead node for its progress takes long.
    pub(super) async fn build_report(
        &self,
        needs_stage: &(dyn Fn(&CellMap) -> bool + Sync),
    ) -> Result<CellReport, CellError> {
        let map = self.map.get()?;
        let gateways = self.groups.read_meta(|meta| meta.own_gateways());
        let arrival = if needs_stage(&map) { map.arrival.clone() } else { None };
        let mut report = CellReport { map, gateways, knows_removal: true, ..CellReport::default() };
        self.groups.read_meta(|meta| {
            report.is_waiting = self.groups.is_waiting_for_cells(meta);
            if report.map.phase == CellPhase::Restored {
                report.map.cells[usize::from(report.map.own)].addresses = list_addresses(meta);
            }
        });
        let Some(arrival) = arrival else { return Ok(report) };
        let replicas = self.monitor.poll_nodes(arrival.successor).await;
        let is_wanted = |id| id == u64::from(arrival.successor);
        if !report.map.is_decided(arrival.successor) && replicas.iter().any(|(_, it)| it.is_done) {
            // The seal proves the decision, which may have been lost with the old owner.
            let owner = &mut report.map.shards[arrival.range().shard() as usize];
            owner.cell = report.map.own;
            owner.version = arrival.version();
        }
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

    /// Updates the map and the known gateways from the report of another cell.
    pub(super) async fn absorb(&self, report: &CellReport) -> Result<(), CellError> {
        if !self.map.belongs_to(&report.map) {
            self.map.get()?;
            return Err(CellError::Refused("this cluster belongs to other cells".to_owned()));
        }
        let cell = report.map.own;
        let told = &report.gateways;
        let mut is_news = false;
        self.map
            .change(|draft| {
                let known = draft.meta.other_gateways().find(|(id, _)| *id == cell);
                is_news = draft.absorb(report)
                    && known.is_none_or(|(_, it)| {
                        it.version < told.version
                            && (it.last_incarnation, &it.live)
                                != (told.last_incarnation, &told.live)
                    });
                Ok(())
            })
            .await?;
        if is_news {
            // A concurrent exchange may have been faster. Otherwise the next one tries again.
            let _ =
                self.map.commit(Command::Cell(CellCommand::SetGateways(cell, told.clone()))).await;
        }
        Ok(())
    }

    /// Asks every node of this cluster what it stores.
    pub(super) fn take_inventory(&self) -> BoxFuture<'_, Result<ClusterInventory, CellError>> {
        Box::pin(async move {
            let nodes = self.groups.known_nodes();
            let request = CellRequest::Inventory.encode(false);
            let calls = nodes.iter().map(|it| {
                call_address(
                    self.local.transport(),
                    &it.address,
                    request.clone(),
                    CELL_REPORT_WAIT_MAX,
                )
            });
            let answers: Vec<Bytes> =
                join_all(calls).await.into_iter().collect::<Result<_, _>>()?;
            let is_set = |flag: usize| answers.iter().any(|it| it.get(flag) != Some(&0));
            Ok(ClusterInventory { has_replicas: is_set(0), has_data: is_set(1) })
        })
    }
}
