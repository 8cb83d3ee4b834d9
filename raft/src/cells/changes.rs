//! Carries out what operators ask for, on the leader of the meta group of the cell that decides it.

use std::net::SocketAddr;

use switchboard_engine::codec::ByteReader;
use switchboard_engine::limits::CELLS_MAX;
use switchboard_engine::{
    CellId, CellInfo, CellMap, CellMove, CellPhase, FORMAT_CELLS, MetaState, ShardOwner, ShardRange,
};

use super::map::ReplicatedMap;
use super::reports::CellReporter;
use super::rules::MapDraft;
use crate::cell_client::CellClient;
use crate::cell_protocol::CellError::{self, Busy, Refused};
use crate::cell_protocol::CellRequest;
use crate::limits::CELL_REPORT_WAIT_MAX;
use crate::local_node::GroupTable;

/// Changes the map of cells on request.
pub(super) struct CellEditor<'a> {
    groups: &'a GroupTable,
    map: &'a ReplicatedMap,
    client: &'a CellClient,
    reporter: &'a CellReporter,
}

impl<'a> CellEditor<'a> {
    pub(super) fn new(
        groups: &'a GroupTable,
        map: &'a ReplicatedMap,
        client: &'a CellClient,
        reporter: &'a CellReporter,
    ) -> Self {
        Self { groups, map, client, reporter }
    }

    pub(super) async fn init_cell(&self, name: String, urls: Vec<String>) -> Result<(), CellError> {
        self.map
            .change(|MapDraft { meta, map, .. }| {
                if map.cells.first().is_some_and(|it| it.name == name) && map.own == 0 {
                    return Ok(());
                }
                map.id = check_can_become_cell(meta)?;
                map.cells.push(new_cell(name, urls));
                for (_, group) in meta.shard_groups() {
                    let mut owner = ShardOwner::default();
                    owner.group = Some(group);
                    map.shards.push(owner);
                }
                Ok(())
            })
            .await
    }

    /// Adds a cell. A known cell is only contacted at `address`, which helps if all its addresses
    /// have changed.
    pub(super) async fn add_cell(
        &self,
        name: String,
        urls: Vec<String>,
        address: String,
    ) -> Result<(), CellError> {
        let mut cell = new_cell(name, urls);
        cell.addresses = vec![address];
        let is_known = find_cell(&self.map.get()?, &cell.name).is_ok();
        if !is_known {
            let id =
                self.client.call(&cell, &CellRequest::CheckEmpty, CELL_REPORT_WAIT_MAX).await?;
            cell.cluster_id = ByteReader::new(id).array()?;
            self.map
                .change(|MapDraft { map, .. }| {
                    if map.cells.len() == CELLS_MAX {
                        return Err(Refused(format!("too many cells: the limit is {CELLS_MAX}")));
                    }
                    if map
                        .cells
                        .iter()
                        .all(|it| it.name != cell.name && it.cluster_id != cell.cluster_id)
                    {
                        map.cells.push(cell.clone());
                    }
                    Ok(())
                })
                .await?;
        }
        self.reporter.exchange_reports(&cell).await.map(drop).map_err(|error| match error {
            Refused(_) if is_known => {
                Refused(format!("the name {} is taken: choose another one", cell.name))
            }
            other => other,
        })
    }

    /// Checks that this cluster can be added as a cell. Returns the cluster's id.
    pub(super) async fn check_empty(&self) -> Result<[u8; 16], CellError> {
        let id = self.groups.read_meta(check_can_become_cell)?;
        if self.reporter.take_inventory().await?.has_data {
            return Err(Refused(
                "the new cluster has data: only an empty one can be added".to_owned(),
            ));
        }
        Ok(id)
    }

    /// Becomes a cell if `theirs` lists this cluster.
    pub(super) async fn join_cells(&self, theirs: &CellMap) -> Result<(), CellError> {
        let id = self.groups.read_meta(|meta| meta.cluster()).map(|it| it.cluster_id);
        let listed = theirs.others().find(|(_, it)| Some(it.cluster_id) == id && it.version == 0);
        let Some((own, _)) = listed else { return Ok(()) };
        let is_empty = self.check_empty().await;
        self.map
            .change(|MapDraft { meta, map, .. }| {
                if meta.cells().is_none() {
                    is_empty?;
                    map.clone_from(theirs);
                    (map.own, map.phase, map.departure, map.arrival) =
                        (own, CellPhase::Joining, None, None);
                    map.shards.iter_mut().for_each(|it| it.group = None);
                }
                Ok(())
            })
            .await
    }

    pub(super) async fn begin_departure(
        &self,
        range: ShardRange,
        to: &str,
    ) -> Result<(), CellError> {
        let map = self.map.get()?;
        let partner = find_cell(&map, to).map_err(CellError::unavailable)?;
        let is_under_way = |map: &CellMap| {
            let departure = map.departure.as_ref().filter(|it| it.range() == range);
            departure.map_or(map.owner(range).cell, |it| it.partner) == partner
        };
        if is_under_way(&map) {
            return Ok(());
        }
        check_no_move(map.departure.as_ref())?;
        let theirs = self.reporter.exchange_reports(map.cell(partner)).await?.map;
        self.map
            .change(|MapDraft { meta, map, .. }| {
                if is_under_way(map) {
                    return Ok(());
                }
                check_serving(&theirs)?;
                check_no_move(theirs.arrival.as_ref().or(map.departure.as_ref()))?;
                check_no_move(map.arrival.as_ref().filter(|it| it.range() == range))?;
                check_settled(meta)?;
                check_equal_counts(map, partner, range.shards())?;
                let owner = map.owner(range);
                if owner.cell != map.own || owner.group.is_none() {
                    return Err(CellError::unavailable("this cell does not have the shard"));
                }
                let mut moving = CellMove::default();
                (moving.partner, moving.successor) = (partner, next_group(map, range)?);
                map.departure = Some(moving);
                Ok(())
            })
            .await
    }

    /// Succeeds also if the shard is not moving.
    pub(super) async fn abort_departure(&self, range: ShardRange) -> Result<(), CellError> {
        self.map
            .change(|draft| {
                let is_departing =
                    draft.map.departure.as_ref().is_some_and(|it| it.range() == range);
                if (is_departing && draft.abort_departure())
                    || draft.map.moves().all(|it| it.range() != range)
                {
                    return Ok(());
                }
                Err(Refused(format!(
                    "shard {} already has its new owner: move it back when the move has ended",
                    range.shard()
                )))
            })
            .await
    }
}

fn new_cell(name: String, device_urls: Vec<String>) -> CellInfo {
    let mut cell = CellInfo::default();
    (cell.name, cell.device_urls) = (name, device_urls);
    cell
}

pub(super) fn next_group(map: &CellMap, range: ShardRange) -> Result<u32, CellError> {
    let group = range.group_at_version(map.owner(range).version.saturating_add(1));
    group.ok_or_else(|| Refused("the shard has reached the limit of 524,287 moves".to_owned()))
}

pub(super) fn find_cell(map: &CellMap, name: &str) -> Result<CellId, CellError> {
    let found = map.cells.iter().position(|it| it.name == name).map(|id| id as CellId);
    found.ok_or_else(|| Refused(format!("there is no cell {name}: see `switchboard cell list`")))
}

pub(super) fn check_serving(map: &CellMap) -> Result<(), CellError> {
    let name = &map.cell(map.own).name;
    match map.phase {
        CellPhase::Serving => Ok(()),
        CellPhase::Joining => Err(Busy(format!("cell {name} is still joining"))),
        CellPhase::Restored => Err(Refused(format!(
            "cell {name} is restored from a backup: run `switchboard cell resume` there"
        ))),
        _ => Err(Refused(format!("a restored cluster has replaced this one as cell {name}"))),
    }
}

/// Returns the cluster's id.
fn check_can_become_cell(meta: &MetaState) -> Result<[u8; 16], CellError> {
    if let Some(map) = meta.cells() {
        return Err(Refused(format!("the cluster is already cell {}", map.cell(map.own).name)));
    }
    if meta.format() < FORMAT_CELLS {
        return Err(Refused(format!(
            "a cell needs format {FORMAT_CELLS}: run `switchboard cluster upgrade` there"
        )));
    }
    let is_unspecified =
        |address: &str| address.parse::<SocketAddr>().is_ok_and(|it| it.ip().is_unspecified());
    if let Some(node) = meta.nodes().find(|it| is_unspecified(&it.address)) {
        return Err(Refused(format!(
            "other cells cannot reach {}: start the node with `--advertise`",
            node.address
        )));
    }
    check_settled(meta).map(|()| meta.cluster().map(|it| it.cluster_id).unwrap_or_default())
}

fn check_settled(meta: &MetaState) -> Result<(), CellError> {
    let is_settled = meta.split().is_none() && meta.is_placement_settled();
    is_settled
        .then_some(())
        .ok_or_else(|| Busy("shards are being split, or replicas moved".to_owned()))
}

fn check_no_move(moving: Option<&CellMove>) -> Result<(), CellError> {
    moving.map_or(Ok(()), |it| Err(Busy(format!("shard {} is moving", it.range().shard()))))
}

/// A cell with fewer shards could not route to a part of one.
fn check_equal_counts(map: &CellMap, partner: CellId, shards: u32) -> Result<(), CellError> {
    if map.shards.len() != shards as usize {
        return Err(Refused(
            "a split is changing the numbers of the shards: see `switchboard cell list`".to_owned(),
        ));
    }
    let mut concerned = map.shards.iter().map(|it| it.cell).chain([partner]).map(|id| map.cell(id));
    concerned.find(|it| it.shards != shards).map_or(Ok(()), |cell| {
        Err(Busy(format!("cell {} counts {} shards, not {shards}", cell.name, cell.shards)))
    })
}
