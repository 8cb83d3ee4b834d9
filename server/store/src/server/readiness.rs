//! Whether this node can answer requests: itself, or by forwarding them to a leader.

use std::sync::Arc;

use switchboard_process::Readiness;
use tokio::time::{Instant, sleep, timeout};

use crate::{limits, store_node::StoreNode};

/// Waits until this node can answer requests for every user.
pub(super) async fn wait_until_ready(store: &StoreNode) {
    while !is_every_group_led(store) {
        sleep(limits::READY_CHECK_INTERVAL).await;
    }
}

/// Keeps `readiness` up to date until the shutdown. The node stays ready during an election,
/// because requests wait for the new leader. It also stays ready while it serves half of the shards:
/// otherwise one lost shard would take every node out of a load balancer.
pub(super) async fn keep_up_to_date(store: Arc<StoreNode>, readiness: Readiness) {
    let update = async {
        while !serves_half_of_the_shards(&store) {
            sleep(limits::READY_CHECK_INTERVAL).await;
        }
        let _ = timeout(limits::LEADERLESS_MAX, wait_until_ready(&store)).await;
        let mut led_at = Instant::now();
        loop {
            if serves_half_of_the_shards(&store) {
                led_at = Instant::now();
            }
            readiness.set(led_at.elapsed() < limits::LEADERLESS_MAX);
            sleep(limits::READINESS_INTERVAL).await;
        }
    };
    let _ = store.shutdown.token().run_until_cancelled(update).await;
}

fn is_every_group_led(store: &StoreNode) -> bool {
    let count = u32::try_from(store.raft_node.shard_table().len()).unwrap_or(0);
    let is_led = |shard| store.leader_of(shard).is_some();
    count > 0
        && (0..count).all(is_led)
        && store.raft_node.groups().iter().all(|group| !store.has_lost_majority(group))
}

/// A shard is served if this node leads it or is connected to its leader. Without a majority there is
/// no election, so a follower keeps naming a leader that is gone.
fn serves_half_of_the_shards(store: &StoreNode) -> bool {
    let shards = store.raft_node.shard_table();
    let is_reached = |node| node == store.raft_node.node_id() || store.peers.is_connected(node);
    let served = (0..).zip(shards.iter()).filter(|(shard, replica)| {
        store.leader_of(*shard).is_some_and(is_reached)
            && !replica.as_deref().is_some_and(|group| store.has_lost_majority(group))
    });
    !shards.is_empty() && served.count() * 2 >= shards.len()
}
