//! The requests of operators as events. A request that changes nothing has none.

use switchboard_api::v1::{self, change_cells_request::Change};
use switchboard_controller::list_ids;
use switchboard_node::{EventKind, NewEvent};

pub(crate) fn init_cluster(request: &v1::InitClusterRequest) -> NewEvent {
    let nodes = list_ids("node", request.peers.iter().map(|peer| peer.node_id));
    EventKind::Member.event(format!("create the cluster, or set its addresses: {nodes}"))
}

pub(crate) fn add_node(request: &v1::AddNodeRequest) -> NewEvent {
    let v1::NodeInfo { node_id, address } = request.node.clone().unwrap_or_default();
    let how = if request.lost_disk { " with a new disk" } else { "" };
    EventKind::Member.event(format!("add node {node_id} at {address}{how}"))
}

pub(crate) fn remove_node(request: &v1::RemoveNodeRequest) -> NewEvent {
    EventKind::Member.event(format!("remove node {}", request.node_id))
}

pub(crate) fn drain_nodes(nodes: &[u64], undo: bool) -> NewEvent {
    let action = if undo { "stop draining" } else { "drain" };
    EventKind::Member.event(format!("{action} {}", list_ids("node", nodes.iter())))
}

pub(crate) fn transfer_leader(request: &v1::TransferLeaderRequest) -> NewEvent {
    let v1::TransferLeaderRequest { shard, to_node_id, .. } = request;
    EventKind::Election.event(format!("give the lead of shard {shard} to node {to_node_id}"))
}

pub(crate) fn begin_moves(request: &v1::ApplyPlanRequest) -> Option<NewEvent> {
    let moves = request.moves.as_slice();
    let text = match moves {
        _ if request.rebalance => "rebalance the cluster".to_owned(),
        [] => return None,
        [v1::ReplicaMove { shard, from_node_id: 0, to_node_id }] => {
            format!("copy shard {shard} to node {to_node_id}")
        }
        [v1::ReplicaMove { shard, from_node_id, to_node_id: 0 }] => {
            format!("remove shard {shard} from node {from_node_id}")
        }
        [v1::ReplicaMove { shard, from_node_id, to_node_id }] => {
            format!("move shard {shard} from node {from_node_id} to node {to_node_id}")
        }
        _ => format!("move {}", list_ids("shard", moves.iter().map(|it| it.shard))),
    };
    Some(EventKind::Move.event(text))
}

pub(crate) fn abort_move(request: &v1::AbortMoveRequest) -> NewEvent {
    if request.ends_only_rebalance {
        return EventKind::Move.event("end the rebalance");
    }
    EventKind::Move.event(format!("abort the move of shard {}", request.shard))
}

pub(crate) fn begin_split(request: &v1::BeginSplitRequest) -> Option<NewEvent> {
    (!request.dry_run).then(|| EventKind::Split.event(format!("split into {} shards", request.to)))
}

pub(crate) fn upgrade(request: &v1::UpgradeRequest) -> Option<NewEvent> {
    (!request.dry_run).then(|| EventKind::Upgrade.event("raise the storage format"))
}

pub(crate) fn change_cells(request: &v1::ChangeCellsRequest) -> Option<NewEvent> {
    let text = match request.change.as_ref()? {
        Change::Init(settings) => format!("make this cluster the cell {}", settings.name),
        Change::Add(add) => format!("add the cell at {}", add.address),
        Change::Set(settings) => format!("change the settings of the cell {}", settings.name),
        Change::BeginMove(it) => format!("move shard {} to the cell {}", it.shard, it.to),
        Change::AbortMove(shard) => format!("abort the move of shard {shard} to another cell"),
        Change::Resume(resume) => format!("resume the cell {}", resume.name),
        Change::Remove(remove) => format!("remove {}", list_ids("cell", remove.names.iter())),
    };
    Some(EventKind::Cell.event(text))
}
