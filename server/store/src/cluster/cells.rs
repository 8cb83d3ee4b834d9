//! Changes and lists the cells for operators. The replication layer does the work.

use switchboard_api::v1::{
    self,
    cell_status::State,
    change_cells_request::{Change, Settings},
};
use switchboard_engine::{CellId, CellMap, CellPhase, ShardRange};
use switchboard_raft::{CellChange, CellReport};
use tonic::Status;

use crate::{errors, store_node::StoreNode};

const URL_SCHEMES: [&str; 5] = ["wss://", "tls://", "quic://", "ws://", "tcp://"];

impl StoreNode {
    pub(crate) async fn change_cells(&self, request: v1::ChangeCellsRequest) -> Result<(), Status> {
        let invalid =
            || errors::placement_refused("INVALID", "the request has no change".to_owned());
        let change = match request.change.ok_or_else(invalid)? {
            Change::Init(it) => CellChange::Init { device_urls: check_urls(&it)?, name: it.name },
            Change::Set(it) => CellChange::Set { device_urls: check_urls(&it)?, name: it.name },
            Change::Add(add) => {
                let it = add.settings.unwrap_or_default();
                CellChange::Add {
                    device_urls: check_urls(&it)?,
                    name: it.name,
                    address: add.address,
                }
            }
            Change::BeginMove(it) => CellChange::BeginMove { shard: it.shard, to: it.to },
            Change::AbortMove(shard) => CellChange::AbortMove { shard },
            Change::Resume(it) => CellChange::Resume { name: it.name, force: it.force },
        };
        self.raft_node.shard_count().ok_or_else(errors::not_initialized)?;
        self.catch_up_with_leader(self.raft_node.meta()).await?;
        self.raft_node.change_cells(change).await.map_err(errors::from_cell_error)
    }

    /// Shows the newest that any cell knows.
    pub(crate) async fn list_cells(&self) -> Result<v1::ListCellsResponse, Status> {
        self.raft_node.shard_count().ok_or_else(errors::not_initialized)?;
        self.catch_up_with_leader(self.raft_node.meta()).await?;
        let Ok(mut map) = self.raft_node.cell_map() else { return Ok(Default::default()) };
        let reports: Vec<_> =
            self.raft_node.ask_cells(&map).await.into_iter().map(Result::ok).collect();
        let count = map.shards.len() as u32;
        for theirs in reports.iter().flatten().map(|it| &it.map) {
            let ranges = (0..).map_while(|shard| ShardRange::new(shard, count));
            for (known, told) in map.shards.iter_mut().zip(ranges.map(|it| theirs.owner(it))) {
                *known = std::cmp::max_by_key(*known, told, |it| it.version);
            }
        }
        Ok(v1::ListCellsResponse {
            cells: (0..=CellId::MAX)
                .zip(&reports)
                .map(|(id, it)| describe_cell(&map, id, it.as_ref()))
                .collect(),
            own_name: map.cell(map.own).name.clone(),
            moves: describe_moves(&map, &reports),
        })
    }
}

pub(super) fn list_routes(map: &CellMap) -> Vec<v1::CellRoute> {
    let routes = map.others().filter(|_| map.is_active()).map(|(id, cell)| v1::CellRoute {
        name: cell.name.clone(),
        shards: list_shards_of(map, id),
        device_urls: cell.device_urls.clone(),
    });
    routes.collect()
}

fn list_shards_of(map: &CellMap, cell: CellId) -> Vec<u32> {
    (0..).zip(&map.shards).filter(|(_, owner)| owner.cell == cell).map(|(shard, _)| shard).collect()
}

fn describe_cell(map: &CellMap, id: CellId, report: Option<&CellReport>) -> v1::CellStatus {
    let theirs = if id == map.own { Some(map) } else { report.map(|it| &it.map) };
    let cell = theirs.map_or(map.cell(id), |it| it.cell(it.own));
    let state = match theirs.map(|it| it.phase) {
        Some(CellPhase::Serving) => State::Serving,
        Some(CellPhase::Joining) => State::Joining,
        Some(CellPhase::Restored) => State::Restored,
        Some(CellPhase::Replaced) => State::Replaced,
        _ => State::Unreachable,
    };
    v1::CellStatus {
        name: cell.name.clone(),
        state: state.into(),
        shards: list_shards_of(map, id),
        addresses: cell.addresses.clone(),
        device_urls: cell.device_urls.clone(),
        generation: cell.generation().into(),
    }
}

/// Both ends know a move, but only the new owner knows its failures.
fn describe_moves(newest: &CellMap, reports: &[Option<CellReport>]) -> Vec<v1::CellMove> {
    let mut moves = std::collections::BTreeMap::new();
    let maps = reports.iter().flatten().map(|it| (&it.map, &it.failures[..]));
    for (map, failures) in maps.chain([(newest, &[][..])]) {
        let departure = map.departure.iter().map(|it| (it, map.own, it.partner, &[][..]));
        let arrival = map.arrival.iter().map(|it| (it, it.partner, map.own, failures));
        for (moving, from, to, failures) in departure.chain(arrival) {
            let described = moves.entry(moving.successor).or_insert_with(|| v1::CellMove {
                shard: moving.range().shard(),
                from: map.cell(from).name.clone(),
                to: map.cell(to).name.clone(),
                is_decided: newest.is_decided(moving.successor),
                failures: Vec::new(),
            });
            described.failures.extend_from_slice(failures);
        }
    }
    moves.into_values().collect()
}

fn check_urls(settings: &Settings) -> Result<Vec<String>, Status> {
    let is_valid = |url: &&String| {
        let rest = URL_SCHEMES.iter().find_map(|scheme| url.strip_prefix(scheme));
        rest.is_some_and(|it| !it.is_empty() && it.bytes().all(|byte| byte.is_ascii_graphic()))
    };
    let Some(url) = settings.device_urls.iter().find(|url| !is_valid(url)) else {
        return Ok(settings.device_urls.clone());
    };
    let (url, schemes) = (url.escape_debug().to_string(), URL_SCHEMES.join(", "));
    Err(errors::placement_refused(
        "INVALID",
        format!("invalid device URL `{url:.300}`: must be an address after one of {schemes}"),
    ))
}
