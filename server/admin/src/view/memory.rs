//! The memory of the stored data, as the nodes report it. Plans and the summary read the same figures,
//! so the room of a plan is the end of the console's bar.

use switchboard_api::v1::{self, list_nodes_response::Node};
use switchboard_controller::{PlacementView, ResourceBytes, measure_room_bytes};
use switchboard_engine::internal::StateMemory;
use switchboard_raft::NodeMemoryLimit;

use crate::inspection::status::replica_status;

pub(crate) fn read_size(replica: &v1::ShardStatus) -> ResourceBytes {
    ResourceBytes {
        values: replica.value_memory_bytes,
        memory: replica.memory_bytes.max(replica.value_memory_bytes),
        disk: replica.data_bytes,
    }
}

pub(crate) fn read_memory(replica: &v1::ShardStatus) -> StateMemory {
    let v1::MemoryByKind { messages, users, keys, lists, message_ids, marks } =
        replica.memory_by_kind.unwrap_or_default();
    let values = replica.value_memory_bytes;
    StateMemory { values, messages, users, keys, lists, message_ids, marks }
}

pub(crate) fn read_memory_limit(status: &v1::StatusResponse) -> Option<NodeMemoryLimit> {
    let machine_bytes = Some(status.memory_total_bytes).filter(|bytes| *bytes > 0);
    let value_bytes_max = Some(status.node_value_bytes_max).filter(|bytes| *bytes > 0)?;
    Some(NodeMemoryLimit::new(machine_bytes, value_bytes_max))
}

/// The memory of all data at which the first node refuses more. 0 if it is unknown.
pub(super) fn measure_room(nodes: &[Node], placement: &[v1::ShardInfo]) -> u64 {
    let mut view = PlacementView::default();
    let mut answering = Vec::new();
    let mut remembered_bytes = u64::MAX;
    for node in nodes {
        let Some((info, status)) = node.node.as_ref().zip(node.status.as_ref()) else { continue };
        let Some(limit) = read_memory_limit(status) else { continue };
        view.add_node(info.node_id, String::new(), limit);
        answering.push(info.node_id);
        if status.memory_bytes_max > 0 {
            remembered_bytes = remembered_bytes.min(status.memory_bytes_max);
        }
    }
    // The shards of other cells have no replicas here.
    for shard in placement.iter().filter(|shard| !shard.replica_node_ids.is_empty()) {
        let sizes =
            nodes.iter().filter_map(|node| replica_status(node, shard.shard)).map(read_size);
        let size = sizes.max_by_key(|size| size.memory).unwrap_or_default();
        view.add_shard(shard.shard, shard.replica_node_ids.clone(), size);
    }
    let room_bytes = measure_room_bytes(&view).unwrap_or(0);
    // A node that is down still limits the data. The others remember by how much.
    let mut holders = placement.iter().flat_map(|shard| &shard.replica_node_ids);
    if holders.all(|node| answering.contains(node)) {
        room_bytes
    } else {
        room_bytes.min(remembered_bytes)
    }
}
