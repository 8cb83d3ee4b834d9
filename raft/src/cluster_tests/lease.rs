//! Reads under a leader's lease.

use futures::FutureExt as _;
use switchboard_engine::internal::META_GROUP;

use super::{LocalCluster, wait_until};
use crate::group::Group;
use crate::read::Consistency;

fn reads_at_once(group: &Group) -> bool {
    group.barrier(Consistency::Lease).now_or_never().is_some_and(|read| read.is_ok())
}

#[tokio::test]
async fn a_leader_reads_at_once_until_it_begins_a_transfer() {
    let cluster = LocalCluster::with_meta_group().await;
    cluster.tick(META_GROUP).await;
    let reader = || cluster.nodes.iter().find(|node| reads_at_once(node.meta()));
    let mut leader = None;
    wait_until("a lease", || {
        leader = reader();
        leader.is_some()
    })
    .await;
    let leader = leader.unwrap();
    // The leader will not hear of its successor.
    cluster.network.cut_off(leader.node_id());
    let group = leader.meta();
    group.raft().start_transfer(leader.node_id() % 3 + 1).await.unwrap();
    // openraft answers this after it has begun the transfer.
    group.raft().read_membership().await.unwrap();
    assert!(!reads_at_once(group));
    wait_until("a lease of the successor", || reader().is_some()).await;
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_leader_that_is_cut_off_stops_reading_before_another_one_writes() {
    let cluster = LocalCluster::with_meta_group().await;
    let first = cluster.write_to_meta(vec![super::set_node_command(10)]).await;
    cluster.network.cut_off(first.node_id());
    cluster.write_to_meta(vec![super::set_node_command(11)]).await;
    assert!(!reads_at_once(first.meta()));
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_leader_that_has_stepped_down_is_no_staler_than_the_time_since_it_led() {
    let cluster = LocalCluster::with_two_shards().await;
    let (group, led_at) = loop {
        let group = cluster.wait_for_leader(1).await;
        let asked_at = tokio::time::Instant::now();
        if group.is_leader() && group.staleness().ms == Some(0) {
            break (group, asked_at);
        }
        tokio::task::yield_now().await;
    };
    let mut transfer = Box::pin(group.transfer_leader(group.node_id() % 3 + 1));
    while futures::poll!(&mut transfer).is_pending() {
        let ms = group.staleness().ms.unwrap_or(u64::MAX);
        let has_stepped_down = group.status().role != crate::ReplicaRole::Leader;
        assert!(!has_stepped_down || u128::from(ms) <= led_at.elapsed().as_millis() + 1, "{ms} ms");
        tokio::task::yield_now().await;
    }
    cluster.shutdown().await;
}
