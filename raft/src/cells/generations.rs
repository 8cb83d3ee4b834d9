//! Raises the generation of a restored cell's groups, whose leaders may be on any of its nodes.

use bytes::Bytes;
use switchboard_engine::{
    GroupId,
    internal::{Command, Init},
};

use crate::cell_client::call_address;
use crate::cell_protocol::{CellError, CellRequest, decode_ids};
use crate::group::Group;
use crate::limits::CELL_REPORT_WAIT_MAX;
use crate::local_node::{GroupTable, LocalNode};
use crate::tasks::join_all;

/// Succeeds once each group of `ids` has at least this generation.
pub(super) async fn raise_on_all_nodes(
    local: &LocalNode,
    groups: &GroupTable,
    ids: &[GroupId],
    generation: u8,
) -> Result<(), CellError> {
    let mut remaining = raise_on_this_node(groups, ids, generation).await;
    if remaining.is_empty() {
        return Ok(());
    }
    let cluster = groups.read_meta(|meta| meta.cluster());
    let cluster = cluster.ok_or_else(|| CellError::unavailable("no cluster"))?;
    let request = CellRequest::RaiseGeneration(cluster.cluster_id, generation, remaining.clone());
    let request = request.encode(false);
    let nodes = groups.known_nodes();
    let others = nodes.iter().filter(|node| node.node_id != local.id());
    let calls = others.map(|node| {
        call_address(local.transport(), &node.address, request.clone(), CELL_REPORT_WAIT_MAX)
    });
    // A node that is down does no harm, as long as each group has a leader.
    let answers: Vec<Bytes> = join_all(calls).await.into_iter().flatten().collect();
    for answer in &answers {
        let remaining_there = decode_ids(answer);
        remaining.retain(|id| remaining_there.contains(id));
    }
    match remaining.first() {
        Some(id) => Err(CellError::Unavailable(format!(
            "group {id} has no leader: start all restored nodes"
        ))),
        None => Ok(()),
    }
}

/// Raises the groups that this node leads. Returns the groups that it cannot confirm as raised.
pub(super) async fn raise_on_this_node(
    groups: &GroupTable,
    ids: &[GroupId],
    generation: u8,
) -> Vec<GroupId> {
    let raise = async |id: &GroupId| match groups.get(*id) {
        Some(group) => raise_group(&group, generation).await,
        None => false,
    };
    let outcomes = join_all(ids.iter().map(raise)).await;
    let remaining = ids.iter().zip(outcomes).filter(|(_, is_raised)| !is_raised);
    remaining.map(|(id, _)| *id).collect()
}

/// True if the group has the generation afterwards.
async fn raise_group(group: &Group, generation: u8) -> bool {
    if group.shard().last_position().generation() >= generation {
        return true;
    }
    if !group.is_leader() {
        return false;
    }
    // The shard is initialized already, so it ignores all fields of `Init` but the generation.
    let init = Init { generation, dedup_key: [0; 16], rules: group.shard().rules() };
    match group.propose(vec![Command::Init(init)]) {
        Ok(replies) => replies.await.is_ok(),
        Err(_) => false,
    }
}
