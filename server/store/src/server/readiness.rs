//! Whether this node can answer requests for every user: itself, or by forwarding them to a leader.

use std::sync::Arc;

use switchboard_process::Readiness;
use switchboard_raft::Group;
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
            if is_every_group_led(&store) {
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
        && store.raft_node.groups().iter().all(|group| !has_lost_majority(store, group))
}

/// Whether this replica believes that it leads, but has had no contact with a majority lately.
fn has_lost_majority(store: &StoreNode, group: &Group) -> bool {
    let is_stale = |ms: u64| u128::from(ms) > limits::LEADERLESS_MAX.as_millis();
    !store.peers.is_alone() && group.is_leader() && group.staleness().ms.is_none_or(is_stale)
}
