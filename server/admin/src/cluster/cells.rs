//! Changes and lists the cells for operators. The replication layer does the work.

use std::sync::Arc;

use switchboard_api::reasons;
use switchboard_api::v1::{
    self,
    cell_status::State,
    change_cells_request::{Change, Settings},
};
use switchboard_engine::internal::{CellId, CellMap, CellPhase, MarkId, ShardRange};
use switchboard_node::{Forwarder, Replicas, list_shards_of};
use switchboard_raft::{CellChange, CellReport};
use tokio::sync::Mutex;
use tonic::Status;

use super::{
    call_marks::{compute_mark_id, run_once},
    read_points::ReadPoints,
};
use crate::errors;

const URL_SCHEMES: [&str; 5] = ["wss://", "tls://", "quic://", "ws://", "tcp://"];

/// Changes and lists the cells.
pub(crate) struct CellCommands {
    replicas: Arc<Replicas>,
    forwarder: Arc<Forwarder>,
    read_points: Arc<ReadPoints>,
    /// The last call with a mark, and its response. A retry that has waited for a removal needs the lost
    /// shards from there. The lock is held from the check of a mark until that mark is left.
    last_call: Mutex<Option<(MarkId, v1::ChangeCellsResponse)>>,
}

impl CellCommands {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        forwarder: &Arc<Forwarder>,
        read_points: &Arc<ReadPoints>,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            forwarder: forwarder.clone(),
            read_points: read_points.clone(),
            last_call: Mutex::default(),
        })
    }

    /// Answers `CellService.Change`.
    pub(crate) async fn change_cells(
        &self,
        request: v1::ChangeCellsRequest,
    ) -> Result<v1::ChangeCellsResponse, Status> {
        if Self::compute_mark_id(&request).is_none() {
            return self.carry_out(request).await;
        }
        self.forwarder.ask_meta_leader(request, |it| self.change_cells_once(it)).await
    }

    /// Called on the leader of the meta group.
    pub(crate) async fn change_cells_once(
        &self,
        request: v1::ChangeCellsRequest,
    ) -> Result<v1::ChangeCellsResponse, Status> {
        let mut last_call = self.last_call.lock().await;
        self.replicas.confirm_meta_leadership().await?;
        let mark_id = Self::compute_mark_id(&request);
        if let Some((last_id, response)) = &*last_call
            && mark_id == Some(*last_id)
        {
            return Ok(response.clone());
        }
        let response = run_once(self.replicas.meta(), mark_id, self.carry_out(request)).await?;
        let response = response.unwrap_or_default();
        *last_call = mark_id.map(|id| (id, response.clone()));
        Ok(response)
    }

    /// After NEEDS_SPLIT, a caller repeats its move without `refuse_split`. That is still the same call.
    fn compute_mark_id(request: &v1::ChangeCellsRequest) -> Option<MarkId> {
        let mut call = request.clone();
        if let Some(Change::BeginMove(shard_move)) = &mut call.change {
            shard_move.refuse_split = false;
        }
        compute_mark_id(request.request_id, &call)
    }

    async fn carry_out(
        &self,
        request: v1::ChangeCellsRequest,
    ) -> Result<v1::ChangeCellsResponse, Status> {
        let change = match request.change.ok_or_else(errors::no_change)? {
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
            Change::Resume(it) => {
                CellChange::Resume { name: it.name, address: it.address, force: it.force }
            }
            Change::Remove(it) => CellChange::Remove { names: it.names, force: it.force },
        };
        self.replicas.check_initialized()?;
        self.read_points.catch_up_with_leader(self.replicas.meta()).await?;
        let changed = self.replicas.raft().change_cells(change, request.request_id).await;
        Ok(v1::ChangeCellsResponse { lost_shards: changed.map_err(errors::from_cell_error)? })
    }

    /// Lists the cells and their shards. Where cells disagree on an owner, the newest version wins.
    pub(crate) async fn list_cells(&self) -> Result<v1::ListCellsResponse, Status> {
        self.replicas.check_initialized()?;
        self.read_points.catch_up_with_leader(self.replicas.meta()).await?;
        let Ok(mut map) = self.replicas.raft().cell_map() else { return Ok(Default::default()) };
        let reports: Vec<_> =
            self.replicas.raft().ask_cells(&map).await.into_iter().map(Result::ok).collect();
        let count = map.shards.len() as u32;
        for theirs in reports.iter().flatten().map(|it| &it.map) {
            let ranges = (0..).map_while(|shard| ShardRange::new(shard, count));
            for (known, told) in map.shards.iter_mut().zip(ranges.map(|it| theirs.owner(it))) {
                *known = std::cmp::max_by_key(*known, told, |it| it.version);
            }
        }
        let is_waiting = self.replicas.raft().is_waiting_for_cells();
        let cells = (0..=CellId::MAX).zip(&reports).filter_map(|(id, report)| {
            let mut cell = describe_cell(&map, id, report.as_ref());
            if id == map.own && is_waiting {
                cell.set_state(State::Waiting);
            }
            let is_gone = map.cell(id).is_removed && id != map.own && cell.shards.is_empty();
            (!is_gone).then_some(cell)
        });
        Ok(v1::ListCellsResponse {
            cells: cells.collect(),
            own_name: map.cell(map.own).name.clone(),
            moves: describe_moves(&map, &reports),
        })
    }
}

fn describe_cell(map: &CellMap, id: CellId, report: Option<&CellReport>) -> v1::CellStatus {
    let theirs = if id == map.own { Some(map) } else { report.map(|it| &it.map) };
    let cell = theirs.map_or(map.cell(id), |it| it.cell(it.own));
    let state = match theirs.map(|it| it.phase) {
        _ if cell.is_removed => State::Removed,
        Some(CellPhase::Serving) if id != map.own && report.is_some_and(|it| it.is_waiting) => {
            State::Waiting
        }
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

/// Lists the moves between cells. Both cells report a move, but only the new owner reports
/// failures.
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
    let url = url.escape_debug().to_string();
    let schemes = URL_SCHEMES.join(", ");
    Err(errors::placement_refused(
        reasons::INVALID,
        format!("invalid device URL `{url:.300}`: must be an address after one of {schemes}"),
    ))
}
