//! Carries out what operators ask for, on the leader of the meta group of the cell that decides it.

use std::net::SocketAddr;

use switchboard_engine::internal::codec::ByteReader;
use switchboard_engine::internal::limits::CELLS_MAX;
use switchboard_engine::internal::{
    CellId, CellInfo, CellMap, CellMove, CellPhase, MetaState, ShardOwner, ShardRange,
};

use super::map::ReplicatedMap;
use super::reports::CellReporter;
use super::rules::MapDraft;
use crate::cell_client::{CellClient, cluster_at};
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
                map.key_routing = meta.key_routing();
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
        let cluster = cluster_at(&cell.addresses[0]);
        let is_known = find_cell(&self.map.get()?, &cell.name).is_ok();
        if !is_known {
            self.check_map_is_current()?;
            let id =
                self.client.call(&cluster, &CellRequest::CheckEmpty, CELL_REPORT_WAIT_MAX).await?;
            cell.cluster_id = ByteReader::new(id).array()?;
            self.map
                .change(|MapDraft { map, .. }| {
                    if map.cells.len() == CELLS_MAX {
                        return Err(Refused(format!(
                            "too many cells: the limit is {CELLS_MAX}, with the removed ones"
                        )));
                    }
                    if map
                        .remaining()
                        .all(|(_, it)| it.name != cell.name && it.cluster_id != cell.cluster_id)
                    {
                        map.cells.push(cell.clone());
                    }
                    Ok(())
                })
                .await?;
        }
        let answer = self.reporter.exchange_reports(&cluster).await.and_then(|report| {
            let address = &cell.addresses[0];
            let found = &report.map.cell(report.map.own).name;
            if *found != cell.name {
                return Err(Refused(format!("the cluster at {address} is cell {found}")));
            }
            if report.map.is_active() { Ok(()) } else { check_serving(&report.map) }
        });
        answer.map_err(|error| match error {
            Refused(_) if is_known => error.with_context(format!(
                "the name {} is taken until `switchboard cell remove` frees it",
                cell.name
            )),
            other => other,
        })
    }

    /// A cell that may have missed decisions takes none that could contradict them.
    fn check_map_is_current(&self) -> Result<(), CellError> {
        let map = self.map.get()?;
        let own = map.cell(map.own);
        self.groups.read_meta(|meta| {
            if self.groups.is_waiting_for_cells(meta) {
                let text = format!("cell {} has been down, and waits for the others", own.name);
                return Err(CellError::Unavailable(text));
            }
            let is_heard = |id| meta.other_gateways().any(|(cell, _)| cell == id);
            match map.others().find(|(id, _)| own.generation() > 0 && !is_heard(*id)) {
                Some((_, silent)) => Err(CellError::Unavailable(format!(
                    "cell {} has not heard from cell {} since its restore",
                    own.name, silent.name
                ))),
                None => Ok(()),
            }
        })
    }

    /// Checks that this cluster can be added as a cell. Returns the cluster's id.
    pub(super) async fn check_empty(&self) -> Result<[u8; 16], CellError> {
        let id = self.groups.read_meta(check_can_become_cell)?;
        if self.reporter.take_inventory().await?.has_data {
            return Err(Refused(
                "this cluster has data: only an empty one can be added".to_owned(),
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
                    check_format(meta)?;
                    map.clone_from(theirs);
                    map.own = own;
                    map.phase = CellPhase::Joining;
                    map.departure = None;
                    map.arrival = None;
                    for owner in &mut map.shards {
                        owner.group = None;
                    }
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
        self.check_map_is_current()?;
        self.map
            .change(|MapDraft { meta, map, .. }| {
                if is_under_way(map) {
                    return Ok(());
                }
                check_serving(&theirs)?;
                check_serving(map)?;
                find_cell(map, to)?;
                check_no_move(theirs.arrival.as_ref().or(map.departure.as_ref()))?;
                check_no_move(map.arrival.as_ref().filter(|it| it.range() == range))?;
                check_settled(meta)?;
                check_equal_counts(map, partner, range.shards())?;
                let owner = map.owner(range);
                if owner.cell != map.own || owner.group.is_none() {
                    return Err(CellError::unavailable(format!(
                        "cell {} does not have shard {}",
                        map.cell(map.own).name,
                        range.shard()
                    )));
                }
                let mut moving = CellMove::default();
                moving.partner = partner;
                moving.successor = next_group(map, range)?;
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
    cell.name = name;
    cell.device_urls = device_urls;
    cell
}

pub(super) fn next_group(map: &CellMap, range: ShardRange) -> Result<u32, CellError> {
    let group = range.group_at_version(map.owner(range).version.saturating_add(1));
    group.ok_or_else(|| Refused("the shard has reached the limit of 524,287 moves".to_owned()))
}

pub(super) fn find_cell(map: &CellMap, name: &str) -> Result<CellId, CellError> {
    let found = map.remaining().find(|(_, it)| it.name == name).map(|(id, _)| id);
    found.ok_or_else(|| Refused(format!("there is no cell {name}: see `switchboard cell list`")))
}

pub(super) fn check_serving(map: &CellMap) -> Result<(), CellError> {
    let name = &map.cell(map.own).name;
    match map.phase {
        CellPhase::Serving => Ok(()),
        CellPhase::Joining => Err(Busy(format!("cell {name} is still joining"))),
        CellPhase::Restored => {
            Err(Refused(format!("cell {name} is restored from a backup, and has not resumed")))
        }
        CellPhase::Replaced => {
            Err(Refused(format!("a restored cluster has replaced this one as cell {name}")))
        }
        _ => Err(Refused(format!("cell {name} was removed, and cannot return with its data"))),
    }
}

fn check_format(meta: &MetaState) -> Result<(), CellError> {
    if meta.has_served_format() {
        return Ok(());
    }
    Err(CellError::Unavailable("the cluster does not have its storage format yet".to_owned()))
}

/// Returns the cluster's id.
fn check_can_become_cell(meta: &MetaState) -> Result<[u8; 16], CellError> {
    if let Some(map) = meta.cells() {
        if !map.is_active() {
            check_serving(map)?;
        }
        return Err(Refused(format!("this cluster is already cell {}", map.cell(map.own).name)));
    }
    check_format(meta)?;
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

pub(super) fn check_settled(meta: &MetaState) -> Result<(), CellError> {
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

/// The shards that a cell owns, gives away or takes, as far as `map` knows.
pub(super) fn list_shards_at(map: &CellMap, cell: CellId) -> Vec<u32> {
    let is_moving = |shard| {
        map.moves().any(|it| it.range().shard() == shard && [map.own, it.partner].contains(&cell))
    };
    let shards = (0..).zip(&map.shards);
    shards
        .filter(|(shard, it)| it.cell == cell || is_moving(*shard))
        .map(|(shard, _)| shard)
        .collect()
}
