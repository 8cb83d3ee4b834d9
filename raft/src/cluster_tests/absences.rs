//! A node is absent while the others take checkpoints by themselves. Time is paused.

use std::sync::Arc;
use std::time::Duration;

use switchboard_engine::Expiry;
use switchboard_engine::internal::limits::COMPACTION_AFTER_OPEN;
use switchboard_engine::internal::{Command, ValueKey, ValueOperation, WriteValue};
use tokio::time::sleep;

use super::network::TestNetwork;
use super::{LocalCluster, assert_replicas_agree, wait_until};
use crate::NodeId;
use crate::group::Group;
use crate::limits::{CHECKPOINT_INTERVAL, SEGMENT_BYTES_MIN};
use crate::openraft::snapshot::{SnapshotObstacle, SnapshotProblem};

const GROUP: u32 = 1;
/// Such a value is kept in a body file, like the body of a message.
const VALUE_BYTES: usize = 32 << 10;
const BACKLOG_VALUES: u32 = 40;
/// Enough for several checkpoints, and less than the backlog.
const FEW_VALUES: u32 = 16;

/// A cluster with a backlog, in which one follower is cut off.
struct Absence {
    cluster: LocalCluster,
    leader: Arc<Group>,
    present: Arc<Group>,
    absent: Arc<Group>,
}

impl Absence {
    async fn begin() -> Self {
        let network = TestNetwork::for_paused_time().with_frequent_checkpoints(100 << 10);
        let cluster = LocalCluster::start_nodes_on(network, 3).await.bootstrap(3).await;
        for number in 0..BACKLOG_VALUES {
            put_into(&cluster, GROUP, number).await;
        }
        // The balancer gives each group its lasting leader, and a compaction ends.
        sleep(Duration::from_secs(15)).await;
        let leader = cluster.wait_for_leader(GROUP).await;
        let follower = |nth: NodeId| {
            cluster.node((leader.node_id() + nth) % 3 + 1).group(GROUP).expect("a replica")
        };
        let present = follower(0);
        let absent = follower(1);
        cluster.network.cut_off(absent.node_id());
        Self { cluster, leader, present, absent }
    }

    /// Overwrites values, and gives the checkpointer a turn after each.
    async fn write(&self, count: u32) {
        for number in 0..count {
            put_into(&self.cluster, GROUP, number % BACKLOG_VALUES).await;
            sleep(CHECKPOINT_INTERVAL).await;
        }
    }

    fn is_log_kept_by(&self, replica: &Group) -> bool {
        replica.log().group_state(GROUP).purged <= self.absent.shard().applied()
    }

    /// Lets the node return, and says whether it has needed a snapshot.
    async fn end(self) -> bool {
        self.cluster.network.reconnect_all();
        assert_replicas_agree(&self.cluster.nodes, GROUP).await;
        let imports = self.absent.shard().import_count();
        self.cluster.shutdown().await;
        imports > 0
    }
}

async fn put_into(cluster: &LocalCluster, group: u32, number: u32) {
    let key = ValueKey::new(b"", b"", &number.to_be_bytes()).expect("a short key");
    let put = ValueOperation::Put(vec![7; VALUE_BYTES].into());
    let command = Command::WriteValue(WriteValue::new(key, put, Expiry::Never));
    loop {
        let leader = cluster.wait_for_leader(group).await;
        if leader.propose(vec![command.clone()]).expect("room").await.is_ok() {
            return;
        }
        sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_short_absence_needs_no_snapshot_even_from_another_leader() {
    let absence = Absence::begin().await;
    absence.write(FEW_VALUES).await;
    assert!(absence.is_log_kept_by(&absence.leader) && absence.is_log_kept_by(&absence.present));
    let Absence { cluster, leader, present, absent } = &absence;
    assert!(present.status().checkpoint > absent.shard().applied());

    cluster.network.cut_off(leader.node_id());
    cluster.network.reconnect(absent.node_id());
    let missed = present.shard().applied();
    wait_until("the node has caught up", || absent.shard().applied() >= missed).await;
    cluster.network.reconnect_all();
    absence.write(FEW_VALUES).await;
    assert!(present.status().purged >= missed, "the log is purged again");
    assert!(!absence.end().await);
}

#[tokio::test(start_paused = true)]
async fn an_idle_node_does_not_take_the_kept_log_for_dead_data() {
    let absence = Absence::begin().await;
    absence.write(FEW_VALUES).await;
    // Another group fills a segment, which is more than all data.
    for _ in 0..SEGMENT_BYTES_MIN as usize / VALUE_BYTES {
        put_into(&absence.cluster, GROUP + 1, 0).await;
    }
    sleep(Duration::from_secs(10)).await;
    assert!(absence.leader.log().stats().segments > 1);
    assert!(!absence.end().await);
}

#[tokio::test(start_paused = true)]
async fn no_log_is_kept_that_is_larger_than_a_snapshot() {
    let absence = Absence::begin().await;
    absence.write(BACKLOG_VALUES + 2).await;
    assert!(!absence.is_log_kept_by(&absence.leader) && !absence.is_log_kept_by(&absence.present));
    assert!(absence.end().await);
}

#[tokio::test(start_paused = true)]
async fn a_compaction_purges_the_log_of_an_absent_node() {
    let absence = Absence::begin().await;
    absence.write(FEW_VALUES).await;
    assert!(absence.is_log_kept_by(&absence.leader));
    absence.cluster.network.advance_clocks(100 * COMPACTION_AFTER_OPEN);
    // Writes go on, so this is not the compaction of an idle node.
    absence.write(6).await;
    assert!(!absence.is_log_kept_by(&absence.leader) && !absence.is_log_kept_by(&absence.present));
    assert!(absence.end().await);
}

#[tokio::test(start_paused = true)]
async fn a_node_without_room_for_its_snapshot_says_so_and_keeps_its_data() {
    let absence = Absence::begin().await;
    absence.write(BACKLOG_VALUES + 2).await;
    let Absence { cluster, leader, absent, .. } = &absence;
    let node = cluster.node(absent.node_id());
    let disk = cluster.network.disk(absent.node_id());
    let reserve_bytes = node.log().space().reserve_bytes;
    disk.set_capacity(Some(disk.used() + reserve_bytes + 1_000));
    let before = absent.shard().state_hash();
    cluster.network.reconnect_all();
    wait_until("a problem", || !node.list_snapshot_problems().is_empty()).await;
    let SnapshotProblem { group, snapshot_bytes, obstacle } = node.list_snapshot_problems()[0];
    assert_eq!(group, GROUP);
    assert_eq!(obstacle, SnapshotObstacle::NoRoom { lacking_bytes: snapshot_bytes - 1_000 });

    let refused_at = leader.shard().applied();
    absence.write(FEW_VALUES).await;
    assert!(leader.status().purged > refused_at, "no log is kept for a refused snapshot");
    assert_eq!(absent.shard().state_hash(), before);

    disk.set_capacity(Some(disk.used() + reserve_bytes + snapshot_bytes * 5 / 4));
    wait_until("the problem ends", || node.list_snapshot_problems().is_empty()).await;
    assert!(absence.end().await);
}
