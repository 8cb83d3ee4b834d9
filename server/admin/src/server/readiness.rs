//! Whether this node can answer requests, and is a full replica, so that another node may stop.
//!
//! A node judges only itself. If it also waited for the other nodes, one node that is down would
//! take all of them out of a load balancer.

use std::sync::Arc;

use switchboard_engine::{CellPhase, NodeState};
use switchboard_node::StoreNode;
use switchboard_raft::Group;
use switchboard_service::Readiness;
use tokio::time::{Instant, sleep};

use crate::limits;

/// Waits until this node can answer requests for every shard. Stops waiting once it has served
/// at least half of them for `ALL_SHARDS_WAIT_MAX`.
pub(super) async fn wait_until_ready(store: &StoreNode) {
    let mut below_half_at = Instant::now();
    while !(is_every_group_led(store) && is_full_replica(store, false)) {
        if !serves_half_of_the_shards(store) {
            below_half_at = Instant::now();
        } else if below_half_at.elapsed() >= limits::ALL_SHARDS_WAIT_MAX
            && is_full_replica(store, true)
        {
            return;
        }
        sleep(limits::READY_CHECK_INTERVAL).await;
    }
}

/// Keeps `readiness` up to date. The node stays ready during an election,
/// because requests wait for the new leader. It also stays ready while it serves half of the
/// shards: otherwise one lost shard would take every node out of a load balancer.
pub(super) async fn keep_up_to_date(store: Arc<StoreNode>, readiness: Readiness) {
    wait_until_ready(&store).await;
    let mut led_at = Instant::now();
    loop {
        if serves_half_of_the_shards(&store) && is_full_replica(&store, true) {
            led_at = Instant::now();
        }
        store.values.update_lost_shards();
        let is_replaced =
            matches!(store.replicas.cell_phase(), Some(CellPhase::Replaced | CellPhase::Removed));
        readiness.set(
            led_at.elapsed() < limits::LEADERLESS_MAX
                && !is_replaced
                && !store.replicas.raft().has_old_disk(),
        );
        sleep(limits::READINESS_INTERVAL).await;
    }
}

fn is_every_group_led(store: &StoreNode) -> bool {
    let count = u32::try_from(store.replicas.shard_table().len()).unwrap_or(0);
    let is_led = |shard| store.leaders.leader_of(shard).is_some();
    count > 0
        && !store.replicas.raft().is_waiting_for_cells()
        && store.replicas.own_shards().into_iter().all(is_led)
        && store
            .replicas
            .raft()
            .groups()
            .iter()
            .all(|group| !store.replicas.has_lost_majority(group))
}

fn serves_half_of_the_shards(store: &StoreNode) -> bool {
    let shards = store.replicas.own_shards();
    let served = shards.iter().filter(|shard| store.leaders.serves_shard(**shard)).count();
    !store.replicas.shard_table().is_empty()
        && !store.replicas.raft().is_waiting_for_cells()
        && 2 * served >= shards.len()
}

/// Whether this node has each replica that the cluster counts on, and follows its leader closely.
/// With `excuses_leaderless`, a replica may be stale if its group has no leader to follow.
fn is_full_replica(store: &StoreNode, excuses_leaderless: bool) -> bool {
    let replicas = &store.replicas;
    if store.peers.is_alone() {
        return true;
    }
    let is_current = |group: &Group, has_leader: bool| {
        let is_recent = |ms| u128::from(ms) <= limits::LEADERLESS_MAX.as_millis();
        !group.is_new()
            && (group.staleness().ms.is_some_and(is_recent) || (excuses_leaderless && !has_leader))
    };
    let (node, meta) = (replicas.node_id(), replicas.meta());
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
        let has_leader = store.leaders.serves_shard(shard);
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
        meta.leader().is_some_and(|it| it != node && store.peers.is_connected(it));
    !lacks_vote
        && !replicas.read_meta(|meta| meta.placement().is_returning(node))
        && is_current(meta, has_meta_leader)
        && replicas.own_shards().into_iter().all(has_replica)
}
