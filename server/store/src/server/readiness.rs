//! Whether this node can answer requests for every user: itself, or by forwarding them to a leader.

use std::sync::Arc;

use switchboard_process::Readiness;
use tokio::time::{Instant, sleep};

use crate::{limits, store_node::StoreNode};

/// Waits until this node can answer requests for every user.
pub(super) async fn wait_until_ready(store: &StoreNode) {
    while !is_every_group_led(store) {
        sleep(limits::READY_CHECK_INTERVAL).await;
    }
}

/// Keeps `readiness` up to date until the shutdown. The node stays ready during an election,
/// because requests wait for the new leader.
pub(super) async fn keep_up_to_date(store: Arc<StoreNode>, readiness: Readiness) {
    let update = async {
        wait_until_ready(&store).await;
        let mut led_at = Instant::now();
        loop {
            if is_every_group_led(&store) && reaches_every_leader(&store) {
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

/// Whether this node leads each shard or is connected to its leader. Without a majority there is no
/// election, so a follower keeps naming a leader that is gone.
fn reaches_every_leader(store: &StoreNode) -> bool {
    let count = u32::try_from(store.raft_node.shard_table().len()).unwrap_or(0);
    let is_reached = |node| node == store.raft_node.node_id() || store.peers.is_connected(node);
    (0..count).all(|shard| store.leader_of(shard).is_some_and(is_reached))
}
