//! A follower returns after it has missed entries. Time is paused, so the leader never changes.

use std::sync::Arc;
use std::time::Duration;

use switchboard_engine::{CheckpointError, internal::META_GROUP};
use tokio::time::sleep;

use super::network::TestNetwork;
use super::{LocalCluster, assert_replicas_agree, wait_until};
use crate::NodeId;
use crate::group::Group;
use crate::group::checkpoint::{compact_and_purge, must_keep_log, take_checkpoint_and_purge};
use crate::limits::{CATCH_UP_ABSENCE_MAX, SNAPSHOT_STALLED_AFTER};
use crate::openraft::catch_ups::CatchUpPhase;
use crate::openraft::config::HEARTBEAT_INTERVAL;
use crate::openraft::snapshot::{SnapshotObstacle, SnapshotProblem};

const GROUP: u32 = 1;

/// Returns a cluster, the leader of [`GROUP`], and a follower.
async fn settled_cluster() -> (LocalCluster, Arc<Group>, NodeId) {
    let nodes = LocalCluster::start_nodes_on(TestNetwork::for_paused_time(), 3).await;
    let cluster = nodes.bootstrap(3).await;
    cluster.tick(GROUP).await;
    // The balancer gives each group its lasting leader.
    sleep(Duration::from_secs(20)).await;
    let leader = cluster.wait_for_leader(GROUP).await;
    let follower = leader.node_id() % 3 + 1;
    (cluster, leader, follower)
}

/// Returns a cluster, the leader of [`GROUP`], and a node that is cut off and needs a snapshot.
async fn cluster_with_absent_follower() -> (LocalCluster, Arc<Group>, NodeId) {
    let (cluster, leader, absent) = settled_cluster().await;
    cluster.network.cut_off(absent);
    assert!(write_and_purge(&cluster, &leader).await);
    (cluster, leader, absent)
}

/// Returns whether the whole log was purged.
async fn write_and_purge(cluster: &LocalCluster, leader: &Arc<Group>) -> bool {
    for _ in 0..5 {
        cluster.tick(GROUP).await;
    }
    take_checkpoint_and_purge(leader, true).await.is_some()
}

async fn begin_transfer(cluster: &LocalCluster) {
    cluster.network.hold_snapshots(true);
    cluster.network.reconnect_all();
    wait_until("a snapshot is sent", || !cluster.network.snapshots_sent().is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_is_a_moment_late_gets_its_entries_before_the_next_heartbeat() {
    let (cluster, leader, late) = settled_cluster().await;
    // To the leader, a removed node looks like one that has not started its replica yet.
    cluster.network.remove_node(late);
    cluster.tick(GROUP).await;
    cluster.network.restore_node(cluster.node(late));
    sleep(HEARTBEAT_INTERVAL / 4).await;
    let last_entry = |node| cluster.node(node).log().group_state(GROUP).last;
    assert_eq!(last_entry(late), last_entry(leader.node_id()));
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn one_snapshot_is_enough_however_many_checkpoints_are_due_meanwhile() {
    let (cluster, leader, absent) = cluster_with_absent_follower().await;
    begin_transfer(&cluster).await;
    let purged = leader.status().purged;
    for _ in 0..3 {
        assert!(!write_and_purge(&cluster, &leader).await);
        assert!(!compact_and_purge(&leader, leader.shard().applied()).await);
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(leader.status().purged, purged);
    let [progress] = leader.catch_ups()[..] else { panic!("{:?}", leader.catch_ups()) };
    assert_eq!((progress.node, progress.phase), (absent, CatchUpPhase::Transfer));
    assert!(progress.snapshot_bytes > 0 && progress.entries_behind >= 20, "{progress:?}");

    cluster.network.hold_snapshots(false);
    wait_until("the log is released", || !must_keep_log(&leader)).await;
    assert_replicas_agree(&cluster.nodes, GROUP).await;
    assert_eq!(cluster.network.snapshots_sent().len(), 1);
    sleep(Duration::from_secs(2)).await;
    assert!(leader.catch_ups().is_empty() && write_and_purge(&cluster, &leader).await);
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_down_gets_no_entries_and_no_snapshot() {
    let (cluster, leader, _) = cluster_with_absent_follower().await;
    let before = cluster.network.wasted_appends();
    for _ in 0..3 {
        sleep(Duration::from_secs(2)).await;
        assert!(write_and_purge(&cluster, &leader).await);
    }
    assert_eq!(cluster.network.wasted_appends(), before);
    assert!(cluster.network.snapshots_sent().is_empty() && leader.catch_ups().is_empty());
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn the_log_is_not_kept_for_a_node_that_goes_down_during_its_snapshot() {
    let (cluster, leader, absent) = cluster_with_absent_follower().await;
    begin_transfer(&cluster).await;
    cluster.network.cut_off(absent);
    cluster.network.hold_snapshots(false);
    assert!(!write_and_purge(&cluster, &leader).await, "the transfer may still resume");
    sleep(CATCH_UP_ABSENCE_MAX + Duration::from_secs(1)).await;
    assert!(write_and_purge(&cluster, &leader).await);
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_gets_no_further_is_reported_until_it_is_installed() {
    let (cluster, leader, absent) = cluster_with_absent_follower().await;
    let list_problems = || cluster.node(leader.node_id()).list_snapshot_problems();
    begin_transfer(&cluster).await;
    assert_eq!(list_problems(), []);
    sleep(SNAPSHOT_STALLED_AFTER + Duration::from_secs(1)).await;
    let [SnapshotProblem { group: GROUP, snapshot_bytes: 1.., obstacle }] = list_problems()[..]
    else {
        panic!("{:?}", list_problems());
    };
    assert_eq!(obstacle, SnapshotObstacle::Stall { node: absent, sent_bytes: 0 });
    cluster.network.hold_snapshots(false);
    assert_replicas_agree(&cluster.nodes, GROUP).await;
    wait_until("the problem ends", || list_problems().is_empty()).await;
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_shutdown_cancels_checkpoints_instead_of_waiting_for_them() {
    let cluster = LocalCluster::with_meta_group().await;
    cluster.tick(META_GROUP).await;
    let shard = cluster.node(1).meta().shard().clone();
    cluster.node(1).shutdown().await;
    assert!(matches!(shard.checkpoint(), Err(CheckpointError::Ended)));
    cluster.shutdown().await;
}
