//! One group on this node: a replica of a shard, or of the meta group, with everything that drives
//! it.
//!
//! ```text
//!  propose ─▶ writer ───▶ openraft ─▶ LogStore ─▶ Log (shared by all groups)
//!                            │ committed
//!                            ▼
//!                       StateMachine ─▶ Shard ◀─ reads, after a barrier if required
//!                            └─▶ ApplyNotifier ─▶ waiters and subscribers
//! ```
//! Order invariant: `purged ≤ checkpoint ≤ applied ≤ committed`. `committed ≤ flushed` is
//! guaranteed only on the leader of a group with one voter. In a larger group, other replicas can
//! form the majority, so an entry may be committed and applied before this node has flushed it.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::future::BoxFuture;
use openraft::{
    async_runtime::WatchReceiver,
    errors::{Fatal, InitializeError, RaftError},
};
use parking_lot::Mutex;
use switchboard_engine::{
    GroupId,
    internal::{HandOverPhase, Shard, log::Log},
};
use switchboard_tasks::BackgroundTasks;
use tokio::{
    runtime::Handle,
    sync::watch,
    time::{Instant, timeout},
};
use tokio_util::task::TaskTracker;

use self::{new_replica::NewReplicaMark, status::GroupStatus};
use crate::{
    NodeId,
    admission::DiskAdmission,
    disk_history::DiskHistory,
    executor::ExecutorHandle,
    openraft::{
        GroupRaft, apply_notifier::ApplyNotifier, catch_ups::CatchUps,
        election_pause::ElectionPause, snapshot::SnapshotRoom, transport::Transport,
        types::TypeConfig,
    },
    propose::proposer::Proposer,
    read::{FollowerFreshness, ReadBarrier},
    replica_health::ReplicaHealth,
};

mod background;
pub(crate) mod checkpoint;
mod clock;
mod health;
pub(crate) mod membership;
pub(crate) mod new_replica;
mod proposals;
mod reads;
pub(crate) mod receive;
mod roles;
pub(crate) mod start;
pub(crate) mod status;
mod transfer;

/// A group that stops waits this long for tasks that still use its disk or wait for a peer.
const GROUP_STOP_WAIT_MAX: Duration = Duration::from_secs(2);

/// A replica of one group.
pub struct Group {
    id: GroupId,
    node_id: NodeId,
    raft: GroupRaft,
    log: Log,
    shard: Arc<Shard>,
    notifier: Arc<ApplyNotifier>,
    proposer: Arc<Proposer>,
    executor: ExecutorHandle,
    /// `shutdown` takes the handle and joins the task.
    writer_task: BackgroundTasks,
    /// Counts the parts that keep the log open from openraft's tasks. Each part has a token as its
    /// last field, so that the token is dropped after the log.
    log_users: TaskTracker,
    admission: Arc<DiskAdmission>,
    health: Arc<ReplicaHealth>,
    /// `was_frozen` and `was_withdrawn` are the health that `follow_health` has last acted on.
    was_frozen: AtomicBool,
    was_withdrawn: AtomicBool,
    role_changes: watch::Sender<()>,
    freshness: FollowerFreshness,
    /// Until this time, a busy follower lets committed entries gather. The lock is held for one access.
    next_apply_at: Mutex<Instant>,
    new_replica: NewReplicaMark,
    disk_history: Arc<DiskHistory>,
    transport: Arc<dyn Transport>,
    catch_ups: CatchUps,
    snapshot_room: Arc<SnapshotRoom>,
    /// Runs the tasks of the replica.
    runtime: Handle,
    /// Held during a change of members, so that there is only one change at a time.
    membership_lock: tokio::sync::Mutex<()>,
    /// No entry of the writer reaches openraft while a transfer of leadership holds this lock.
    entry_gate: Arc<tokio::sync::Mutex<()>>,
    election_pause: Arc<ElectionPause>,
    lease_barrier: Arc<ReadBarrier>,
    read_index_barrier: Arc<ReadBarrier>,
    /// Set before this replica is dropped, so that the failure watch does not report the stopped
    /// group.
    is_leaving: AtomicBool,
    /// Set when the node begins its shutdown. The replica still votes and takes entries.
    is_stopping: AtomicBool,
    /// After a restart, this replica grants no vote before this time. Before the restart, the
    /// replica may have promised not to vote while a leader's lease lasts.
    no_votes_until: Option<Instant>,
}

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Group").field("id", &self.id).field("node_id", &self.node_id).finish()
    }
}

/// Identity, status, creation and shutdown.
impl Group {
    /// The group's id. The meta group is 0.
    #[must_use]
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// The replicated state, for reads.
    #[must_use]
    pub fn shard(&self) -> &Arc<Shard> {
        &self.shard
    }

    pub(crate) fn hand_over_phase(&self) -> Option<HandOverPhase> {
        self.shard.hand_over().map(|it| it.phase)
    }

    /// Creates the group with these voters.
    ///
    /// If several nodes create the group, all of them have to name the same voters.
    pub(crate) fn initialize(
        &self,
        voters: BTreeSet<NodeId>,
    ) -> BoxFuture<'_, Result<(), RaftError<TypeConfig, InitializeError<TypeConfig>>>> {
        Box::pin(async move {
            // The group is created now, so no earlier replica of it can have voted.
            if let Err(error) = self.admit_to_vote().await {
                tracing::error!(
                    group = self.id, %error, "mark of a new replica could not be removed"
                );
            }
            self.raft.initialize(voters).await
        })
    }

    /// Sets whether this replica is about to be dropped. Such a replica refuses requests of peers.
    pub(crate) fn set_leaving(&self, is_leaving: bool) {
        self.is_leaving.store(is_leaving, Ordering::Release);
    }

    /// Makes leaders pass this replica over when they transfer leadership.
    pub(crate) fn set_stopping(&self) {
        self.is_stopping.store(true, Ordering::Release);
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Whether this replica is about to be dropped.
    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Acquire)
    }

    /// Stops the writer and the replica. Queued proposals and steps fail.
    pub(crate) fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.proposer.close();
            if let Err(error) = self.raft.shutdown().await {
                tracing::error!(group = self.id, %error, "group did not shut down cleanly");
            }
            self.writer_task.stop().await;
            // openraft does not join the tasks that apply and replicate. Until they end, they keep
            // the data directory locked.
            self.log_users.close();
            if timeout(GROUP_STOP_WAIT_MAX, self.log_users.wait()).await.is_err() {
                tracing::debug!(group = self.id, "tasks of a stopped group are still running");
            }
        })
    }

    /// The id of this node.
    pub(crate) fn node_id(&self) -> NodeId {
        self.node_id
    }

    /// The state of this replica, for operators.
    #[must_use]
    pub fn status(&self) -> GroupStatus {
        let log_time = self.log_time();
        GroupStatus {
            log_time_ms: self.shard.log_time_ms(),
            clock_alarms: log_time.alarm_count(),
            clock_leaping: log_time.is_alarm_active(),
            proposer: self.proposer.stats(),
            log_bytes: self.log.retained_bytes(self.id),
            ..GroupStatus::from_metrics(self.id, &self.raft.metrics().borrow_watched())
        }
    }

    pub(crate) fn raft(&self) -> &GroupRaft {
        &self.raft
    }

    /// The voters, in ascending order.
    pub(crate) async fn voters(&self) -> Result<Vec<NodeId>, Fatal<TypeConfig>> {
        Ok(self.raft.read_membership().await?.voters.into_iter().collect())
    }

    /// The voters and learners, in ascending order.
    pub(crate) async fn members(&self) -> Result<Vec<NodeId>, Fatal<TypeConfig>> {
        Ok(self.raft.read_membership().await?.nodes.into_iter().collect())
    }

    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    /// Whether the disk has no room for entries replicated from the leader.
    fn is_disk_full(&self) -> bool {
        self.admission.is_disk_full(&self.log)
    }
}
