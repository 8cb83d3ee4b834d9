//! Whether this node can answer requests: itself, or by forwarding them to a leader.

use std::sync::Arc;

use switchboard_node::StoreNode;
use switchboard_process::Readiness;
use tokio::time::{Instant, sleep};

use crate::limits;

/// Waits until this node can answer requests for every shard. Stops waiting once it has served
/// at least half of them for `ALL_SHARDS_WAIT_MAX`.
pub(super) async fn wait_until_ready(store: &StoreNode) {
    let mut below_half_at = Instant::now();
    while !is_every_group_led(store) {
        if !serves_half_of_the_shards(store) {
            below_half_at = Instant::now();
        } else if below_half_at.elapsed() >= limits::ALL_SHARDS_WAIT_MAX {
            return;
        }
        sleep(limits::READY_CHECK_INTERVAL).await;
    }
}

/// Keeps `readiness` up to date until the shutdown. The node stays ready during an election,
/// because requests wait for the new leader. It also stays ready while it serves half of the
/// shards: otherwise one lost shard would take every node out of a load balancer.
pub(super) async fn keep_up_to_date(store: Arc<StoreNode>, readiness: Readiness) {
    let update = async {
        wait_until_ready(&store).await;
        let mut led_at = Instant::now();
        loop {
            if serves_half_of_the_shards(&store) {
                led_at = Instant::now();
            }
            store.values.update_lost_shards();
            let is_replaced =
                store.replicas.cell_phase() == Some(switchboard_engine::CellPhase::Replaced);
            readiness.set(led_at.elapsed() < limits::LEADERLESS_MAX && !is_replaced);
            sleep(limits::READINESS_INTERVAL).await;
        }
    };
    let _ = store.shutdown.token().run_until_cancelled(update).await;
}

fn is_every_group_led(store: &StoreNode) -> bool {
    let count = u32::try_from(store.replicas.shard_table().len()).unwrap_or(0);
    let is_led = |shard| store.leaders.leader_of(shard).is_some();
    count > 0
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
    !store.replicas.shard_table().is_empty() && 2 * served >= shards.len()
}
