//! Whether this node is a full replica, so that another node may stop.

use switchboard_engine::NodeState;
use switchboard_raft::Group;

use super::NodeHealth;
use crate::limits;

/// Whether this node has each replica that the cluster counts on, and follows its leader closely.
/// With `excuses_leaderless`, a replica may be stale if its group has no leader to follow.
pub(super) fn is_full_replica(health: &NodeHealth, excuses_leaderless: bool) -> bool {
    let replicas = &health.replicas;
    if health.peers.is_alone() {
        return true;
    }
    let is_current = |group: &Group, has_leader: bool| {
        let is_recent = |ms| u128::from(ms) <= replicas.leaderless_max().as_millis();
        !group.is_new()
            && !group.is_withdrawn()
            && (group.staleness().ms.is_some_and(is_recent) || (excuses_leaderless && !has_leader))
    };
    let node = replicas.node_id();
    let meta = replicas.meta();
    let has_replica = |shard: u32| {
        let (is_placed, is_awaited) = replicas.read_meta(|meta| {
            let placement = meta.placement();
            let placed = placement.replicas(shard).unwrap_or_default();
            let is_added = |it: switchboard_engine::ReplicaMove| it.from == 0 && it.to == node;
            let is_awaited = placed.len() < limits::REPLICAS_PER_SHARD
                && placement.move_of(shard).is_some_and(|it| is_added(it.replica));
            // A replica that moves away leaves its group before the placement says so.
            let is_leaving = placement.move_of(shard).is_some_and(|it| it.replica.from == node);
            (placed.contains(&node) && !is_leaving, is_awaited)
        });
        let has_leader = health.leaders.serves_shard(shard);
        let replica = replicas.shard_replica(shard);
        !is_awaited && (!is_placed || replica.is_some_and(|it| is_current(&it, has_leader)))
    };
    let (is_active, active_nodes) = replicas.read_meta(|meta| {
        let is_active = |id| meta.placement().role(id).state == NodeState::Active;
        (is_active(node), meta.nodes().filter(|it| is_active(it.node_id)).count())
    });
    let voters = meta.status().voters;
    let lacks_vote = is_active
        && !voters.contains(&node)
        && voters.len() < active_nodes.min(limits::REPLICAS_PER_SHARD);
    let has_meta_leader =
        meta.leader().is_some_and(|it| it != node && health.peers.is_connected(it));
    !lacks_vote
        && !replicas.read_meta(|meta| meta.placement().is_returning(node))
        && is_current(meta, has_meta_leader)
        && replicas.own_shards().into_iter().all(has_replica)
}
