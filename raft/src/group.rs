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

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, InitializeError, RaftError};
use parking_lot::Mutex;
use switchboard_engine::log::Log;
use switchboard_engine::{Command, GroupId, HandOverPhase, Shard};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use self::new_replica::NewReplicaMark;
use self::status::GroupStatus;
use crate::NodeId;
use crate::admission::{DiskAdmission, may_use_reserve};
use crate::disk_history::DiskHistory;
use crate::error::{OverloadReason, Overloaded, ProposeError};
use crate::executor::{ExecutorHandle, StepAnswer, StepRequest};
use crate::limits::{DEFERRED_WAIT_MAX, OVERLOADED_RETRY_MAX};
use crate::openraft::GroupRaft;
use crate::openraft::apply_notifier::ApplyNotifier;
use crate::openraft::catch_ups::CatchUps;
use crate::openraft::election_pause::ElectionPause;
use crate::openraft::transport::Transport;
use crate::openraft::types::TypeConfig;
use crate::propose::proposer::Proposer;
use crate::propose::queue::QueueUsage;
use crate::propose::replies::PendingReplies;
use crate::read::barrier::ReadBarrier;
use crate::read::staleness::FollowerFreshness;
use crate::replica_health::ReplicaHealth;

mod background_work;
mod catch_up;
pub(crate) mod checkpoint;
mod health;
pub(crate) mod lifecycle;
pub(crate) mod membership;
pub(crate) mod new_replica;
mod reads;
pub(crate) mod receive;
pub(crate) mod status;
mod time;
mod transfer;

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
    writer_task: Mutex<Option<JoinHandle<()>>>,
    /// Counts the parts that keep the log open from openraft's tasks. Each part has a token as its
    /// last field, so that the token is dropped after the log.
    log_users: TaskTracker,
    admission: Arc<DiskAdmission>,
    health: Arc<ReplicaHealth>,
    /// What the health was when the replica last acted on it.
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

    /// Proposes commands. They are appended in the order of the calls.
    ///
    /// The future resolves with one reply for each command, once the commands are durable on a
    /// majority and applied on this node. The commands are queued by this call, whether or not the
    /// future is polled.
    pub fn propose(&self, commands: Vec<Command>) -> Result<PendingReplies, Overloaded> {
        self.propose_within(commands, Duration::ZERO)
    }

    /// Like [`Self::propose`], but a few commands wait up to `wait_max`, and at most a second, to
    /// share the entry and the sync of a later proposal.
    pub fn propose_within(
        &self,
        mut commands: Vec<Command>,
        wait_max: Duration,
    ) -> Result<PendingReplies, Overloaded> {
        if self.is_withdrawn() {
            let refusal = ProposeError::NotLeader { leader: self.leader() };
            return Ok(PendingReplies::ready(Err(refusal)));
        }
        if self.is_cut_off_leader() {
            return Ok(PendingReplies::ready(Err(ProposeError::NotLeader { leader: None })));
        }
        if !self.admission.accepts_write(|| commands.iter().any(|it| self.needs_ample_space(it))) {
            let reason = OverloadReason::DiskReserve;
            return Err(Overloaded { retry_after: OVERLOADED_RETRY_MAX, reason });
        }
        if self.executor.would_disturb(&commands) {
            return Err(self.proposer.overload_error(QueueUsage::default()));
        }
        self.log_time().convert_expiries(&mut commands);
        self.proposer.propose_within(commands, wait_max.min(DEFERRED_WAIT_MAX))
    }

    /// Whether the disks have room for a command, so that it would not make a proposal fail.
    #[must_use]
    pub fn has_room_for(&self, command: &Command) -> bool {
        // A withdrawn replica refuses for another reason, and the next leader may have room.
        self.admission.accepts_write(|| self.needs_ample_space(command)) || self.is_withdrawn()
    }

    fn needs_ample_space(&self, command: &Command) -> bool {
        let has_messages = |device: &_| self.shard.stat(device).messages > 0;
        command.stores_data() && !may_use_reserve(command, || self.log.stats().space, has_messages)
    }

    /// Whether the entry in flight has waited much longer than usual for its commit.
    #[must_use]
    pub fn has_stalled(&self) -> bool {
        self.proposer.has_stalled()
    }

    /// Runs steps after those of all earlier calls, whether or not the future is polled.
    #[doc(hidden)]
    pub fn run_steps(&self, request: StepRequest) -> impl Future<Output = StepAnswer> + use<> {
        self.executor.submit(request)
    }

    pub(crate) fn hand_over_phase(&self) -> Option<HandOverPhase> {
        self.shard.hand_over().map(|it| it.phase)
    }

    /// The node that leads the group, as far as this replica knows. One that
    /// [is withdrawn](Self::is_withdrawn) never names itself.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        let openraft::RaftMetrics { current_leader: leader, state, .. } =
            *self.raft.metrics().borrow_watched();
        // A leader that has completed its own removal never hears of its successor.
        let has_stepped_down = || self.is_withdrawn() || state == openraft::ServerState::Learner;
        leader.filter(|leader| *leader != self.node_id || !has_stepped_down())
    }

    /// Whether this replica believes that it leads.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.node_id)
    }

    /// Whether this replica believes that it leads, but no majority has answered it for about a
    /// second. A longer election timeout stretches that time.
    ///
    /// Meanwhile proposals, steps and read barriers fail at once. Each change is announced in
    /// [`Node::watch_roles`](crate::Node::watch_roles).
    #[must_use]
    pub fn is_cut_off_leader(&self) -> bool {
        self.raft.cut_off().is_set() && self.is_leader()
    }

    pub(crate) fn set_cut_off(&self, is_cut_off: bool) {
        if self.raft.cut_off().set(is_cut_off) {
            self.proposer.hurry();
            self.role_changes.send_replace(());
        }
    }

    /// Whether this replica is a learner, for example while it catches up.
    #[must_use]
    pub fn is_learner(&self) -> bool {
        self.raft.metrics().borrow_watched().state == openraft::ServerState::Learner
    }

    /// Whether this replica started empty in an existing group and has not caught up yet. What it
    /// knows about the group, such as its leader, may be outdated.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.new_replica.is_set()
    }

    /// Lets the replica become a candidate, unless it is new or frozen. An only voter does that at
    /// once, and then answers nothing until its vote is on the disk.
    pub(crate) fn allow_elections(&self) {
        self.raft.runtime_config().elect(!self.is_new() && !self.health.is_frozen());
    }

    /// Lets a new replica vote and become a candidate.
    pub(crate) fn admit_to_vote(&self) -> BoxFuture<'_, std::io::Result<()>> {
        Box::pin(async move {
            self.new_replica.remove().await?;
            self.allow_elections();
            Ok(())
        })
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
