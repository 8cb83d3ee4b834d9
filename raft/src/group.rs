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
    ServerState,
    async_runtime::WatchReceiver,
    errors::{Fatal, InitializeError, RaftError},
};
use parking_lot::Mutex;
use switchboard_engine::{
    Command, GroupId, HandOverPhase, LogId, Shard, ValueKey, budget::Urgency, log::Log,
};
use tokio::{
    runtime::Handle,
    sync::{broadcast, watch},
    task::{JoinHandle, yield_now},
    time::{Instant, sleep, timeout},
};
use tokio_util::task::TaskTracker;

use self::{
    checkpoint::{last_checkpoint, purge_log, take_checkpoint_and_purge},
    new_replica::NewReplicaMark,
    status::GroupStatus,
};
use crate::{
    NodeId,
    admission::{DiskAdmission, DiskState, may_use_reserve},
    disk_history::DiskHistory,
    error::{BarrierError, OverloadReason, Overloaded, ProposeError, WaitError},
    executor::{ExecutorHandle, StepAnswer, StepRequest},
    limits::OVERLOADED_RETRY_MAX,
    openraft::{
        GroupRaft,
        apply_notifier::{AppliedEntry, ApplyNotifier},
        catch_ups::CatchUps,
        election_pause::ElectionPause,
        transport::Transport,
        types::TypeConfig,
    },
    planted_bugs,
    propose::{proposer::Proposer, queue::QueueUsage, replies::PendingReplies},
    read::{Consistency, FollowerFreshness, ReadBarrier, Staleness},
    replica_health::ReplicaHealth,
    tasks,
    time::{log_time::LogTime, to_unix_us},
};

pub(crate) mod checkpoint;
pub(crate) mod membership;
pub(crate) mod new_replica;
pub(crate) mod receive;
pub(crate) mod start;
pub(crate) mod status;
mod transfer;

/// A replica that is staler than this does not stand in for a damaged one.
const BEHIND_AFTER_MS: u64 = 3_000;
/// A leader transfers a group of its own accord only if a majority has answered within this time.
const QUORUM_RECENT_MAX: Duration = Duration::from_secs(1);
/// The longest time for which commands wait to share the entry of a later proposal.
const DEFERRED_WAIT_MAX: Duration = Duration::from_secs(1);
/// A group that stops waits this long for tasks that still use its disk or wait for a peer.
const GROUP_STOP_WAIT_MAX: Duration = Duration::from_secs(2);
/// A hand-over goes on without a replica that is further behind its leader.
const HAND_OVER_STALENESS_MS_MAX: u64 = 5_000;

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

/// Proposals, roles and status.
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

    /// Stops the writer and the replica. Queued proposals and steps fail.
    pub(crate) fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.proposer.close();
            let writer_task = self.writer_task.lock().take();
            if let Err(error) = self.raft.shutdown().await {
                tracing::error!(group = self.id, %error, "group did not shut down cleanly");
            }
            if let Some(task) = writer_task
                && let Err(error) = task.await
            {
                tracing::error!(group = self.id, %error, "writer did not shut down cleanly");
            }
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

/// Reads: how fresh the state is, and when an entry is applied.
impl Group {
    /// Waits until a read of [`Self::shard`] is as fresh as required, and returns how stale it may
    /// be. Concurrent calls share one check of leadership.
    pub async fn barrier(&self, consistency: Consistency) -> Result<Staleness, BarrierError> {
        match consistency {
            Consistency::Local if !self.health.has_diverged() => return Ok(self.staleness()),
            _ if self.is_withdrawn() => {
                return Err(BarrierError::NotLeader { leader: self.leader() });
            }
            Consistency::Local => {}
            Consistency::Lease if self.has_lease() => {}
            Consistency::Lease => self.lease_barrier.wait().await?,
            Consistency::Linearizable => self.read_index_barrier.wait().await?,
        }
        Ok(Staleness::fresh(self.shard.applied()))
    }

    /// Whether a read with [`Consistency::Lease`] can be answered at this moment, without waiting.
    #[must_use]
    pub fn has_lease(&self) -> bool {
        !self.is_withdrawn() && self.raft.has_lease(&self.shard)
    }

    /// False once the group has handed this user or key over. Ask *after* a read.
    #[must_use]
    pub fn owns(&self, routing_key: &[u8]) -> bool {
        self.shard.range().contains(routing_key) || planted_bugs::READ_AFTER_SEAL.is_planted()
    }

    /// False if the replica is empty, has diverged, or may have dropped the user after a hand-over.
    #[doc(hidden)]
    #[must_use]
    pub fn has_data_of(&self, user: &[u8]) -> bool {
        // The answer to a write from just before a seal may still need the user's data.
        let has_user = self.owns(user) || self.hand_over_phase() == Some(HandOverPhase::Sealed);
        has_user && self.shard.applied().is_some() && !self.health.has_diverged()
    }

    /// Like [`Self::owns`], but knows the hash tags in the keys of values.
    #[must_use]
    pub fn owns_value(&self, key: &ValueKey) -> bool {
        self.shard.owns_value(key) || planted_bugs::READ_AFTER_SEAL.is_planted()
    }

    /// How stale a read of this replica may be at this moment.
    #[must_use]
    pub fn staleness(&self) -> Staleness {
        let applied = self.shard.applied();
        // A replica that installs a snapshot is empty, however recently it was fresh.
        let follower_age = applied.and_then(|at| self.freshness.age(at.index));
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let staleness = Staleness::of_replica(&metrics, applied, follower_age);
        if metrics.state == ServerState::Leader && staleness.ms == Some(0) {
            self.freshness.note_lead();
        }
        staleness
    }

    /// Whether this replica is recent enough to take part in a hand-over.
    pub(crate) fn is_current(&self) -> bool {
        let is_recent = self.staleness().ms.is_some_and(|ms| ms <= HAND_OVER_STALENESS_MS_MAX);
        let is_usable = self.shard().is_initialized() && !self.is_withdrawn();
        is_usable && (is_recent || self.status().voters == [self.node_id()])
    }

    /// Waits until the entry at `index` is applied on this node.
    pub async fn wait_applied(&self, index: u64, deadline: Instant) -> Result<(), WaitError> {
        let is_reached = |applied: &Option<LogId>| applied.is_some_and(|at| at.index >= index);
        if is_reached(&self.shard.applied()) {
            return Ok(());
        }
        let mut applied = self.notifier.watch_applied();
        let reached = async {
            while !is_reached(&applied.borrow_and_update()) {
                tasks::changed(&mut applied).await.map_err(|_| WaitError::Stopped)?;
            }
            Ok(())
        };
        tokio::time::timeout_at(deadline, reached)
            .await
            .unwrap_or(Err(WaitError::Timeout { index }))
    }

    /// Returns a receiver for the log id of the last entry that is applied on this node.
    #[must_use]
    pub fn watch_applied(&self) -> watch::Receiver<Option<LogId>> {
        self.notifier.watch_applied()
    }

    /// Subscribes to the command entries that this node applies from now on.
    ///
    /// A receiver that falls behind by more than [`crate::limits::APPLIED_EVENTS_MAX`] entries gets
    /// an error that says how many entries it missed.
    #[must_use]
    pub fn applied_events(&self) -> broadcast::Receiver<Arc<AppliedEntry>> {
        self.notifier.subscribe()
    }
}

/// The time of the group.
impl Group {
    /// The timestamp that this node would write on an entry now.
    /// `Shard::calendar` gives its date.
    #[must_use]
    pub fn log_time_now_ms(&self) -> u64 {
        self.log_time().now_ms()
    }

    /// The group's current date, in Unix milliseconds.
    #[must_use]
    pub fn date_now_ms(&self) -> u64 {
        self.shard.calendar().to_unix_ms(self.log_time_now_ms())
    }

    /// The group's current date, in Unix microseconds. No two calls on this replica get the same one.
    #[doc(hidden)]
    #[must_use]
    pub fn take_date_us(&self) -> u64 {
        to_unix_us(self.log_time().take_now_us(), self.shard.calendar().offset_ms())
    }

    /// Like [`Self::log_time_now_ms`], but `None` after a restart, until a majority's clocks are
    /// known.
    #[must_use]
    pub fn known_time_ms(&self) -> Option<u64> {
        self.log_time().can_stamp().then(|| self.log_time_now_ms())
    }

    pub(crate) fn log_time(&self) -> &LogTime {
        &self.notifier.log_time
    }

    /// Proposes a tick if this replica leads and something in its shard is due to expire. Returns
    /// whether it did.
    pub(crate) fn tick_if_due(&self) -> bool {
        // Only the leader calls `next_due_ms`, because it scans every bucket of the shard.
        let is_due = || {
            let due_ms = self.shard.next_due_ms();
            due_ms.is_some_and(|due_ms| due_ms <= self.log_time_now_ms())
        };
        // The reply does not matter: the tick is repeated while anything expired remains.
        self.is_leader() && is_due() && self.propose(vec![Command::Tick]).is_ok()
    }
}

/// Health: whether the replica is well, and what it does otherwise.
impl Group {
    /// Whether this replica is too sick to answer, and leaves that to the others.
    #[must_use]
    pub fn is_withdrawn(&self) -> bool {
        self.health.is_withdrawn()
    }

    /// Whether another replica may answer a read that has failed on this one's disk.
    #[must_use]
    pub fn may_get_stand_in(&self) -> bool {
        self.health.may_get_stand_in(&self.raft.other_voters())
    }

    /// Whether this replica is damaged, or differs from those of the majority.
    #[must_use]
    pub fn is_wrong(&self) -> bool {
        self.health.is_wrong()
    }

    pub(crate) fn health(&self) -> &ReplicaHealth {
        &self.health
    }

    /// The voters. Unlike [`Self::voters`], this does not wait for a replica that hangs.
    pub(crate) fn known_voters(&self) -> Vec<NodeId> {
        self.raft.metrics().borrow_watched().membership_config.voter_ids().collect()
    }

    pub(crate) fn known_members(&self) -> Vec<NodeId> {
        let metrics = self.raft.metrics();
        metrics.borrow_watched().membership_config.nodes().map(|(node, ())| *node).collect()
    }

    /// Whether a majority has just answered. Otherwise a leader does not know its followers' lag.
    pub(crate) fn has_recent_quorum(&self) -> bool {
        let acked = self.raft.metrics().borrow_watched().last_quorum_acked;
        acked.is_some_and(|acked| openraft::Instant::elapsed(&*acked) < QUORUM_RECENT_MAX)
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.is_new() || self.staleness().ms.is_none_or(|ms| ms > BEHIND_AFTER_MS)
    }

    /// The highest index that this replica has stored or applied.
    pub(crate) fn last_index(&self) -> u64 {
        let held = [self.log.group_state(self.id).last, self.shard.applied()];
        held.iter().flatten().map(|at| at.index).max().unwrap_or(0)
    }

    /// Acts on a new judgement of the health monitor.
    pub(crate) fn follow_health(&self, disk: DiskState, lacks_room: bool) {
        self.admission.update(disk, lacks_room);
        let is_frozen = self.health.is_frozen();
        if self.was_frozen.swap(is_frozen, Ordering::Relaxed) != is_frozen {
            self.allow_elections();
        }
        let is_withdrawn = self.is_withdrawn();
        if self.was_withdrawn.swap(is_withdrawn, Ordering::Relaxed) != is_withdrawn {
            self.role_changes.send_replace(());
        }
    }
}

/// Checkpoints, and background work in pieces of the node's budget.
impl Group {
    /// Takes a checkpoint now and purges the log up to it. If other nodes have replicas, purges the
    /// log only up to the previous checkpoint.
    ///
    /// Returns false if this failed. The error is logged, and the group continues.
    pub async fn checkpoint(self: &Arc<Self>) -> bool {
        take_checkpoint_and_purge(self, false).await.is_some()
    }

    /// Makes new replicas start from a snapshot, if they would otherwise replay more than
    /// `replay_bytes_max` of log. A snapshot is sent at a bounded rate and installed off the event
    /// loop, and lacks the messages that were acknowledged. If this fails, they get the log.
    pub async fn limit_replay(self: &Arc<Self>, replay_bytes_max: u64) {
        let log = self.log();
        let id = self.id();
        let state = log.group_state(id);
        if state.purged.is_some() || log.retained_bytes(id) <= replay_bytes_max {
            return;
        }
        if last_checkpoint(self).is_none() {
            self.checkpoint().await;
        }
        // openraft sends a snapshot if any entry is missing. The others stay for lagging followers.
        if let Some(at) = last_checkpoint(self) {
            purge_log(self, at, state.first.and_then(|first| log.log_id_at(id, first))).await;
        }
    }

    /// Commits commands that count for `pieces` of work, and then pauses. Returns false on failure.
    pub(crate) async fn propose_pieces(&self, commands: Vec<Command>, pieces: u32) -> bool {
        let began_at = Instant::now();
        let Ok(replies) = self.propose(commands) else { return false };
        let is_committed = replies.await.is_ok();
        let each = began_at.elapsed() / pieces;
        let pauses = (0..pieces).map(|_| self.log.budget().charge(Urgency::Normal, each));
        // Each pause ends after those before it.
        pause(pauses.max().unwrap_or_default()).await;
        is_committed
    }

    /// Moves all values to new allocations; see `Shard::defragment_values`.
    ///
    /// It runs on the replica's event loop in short steps, because an allocator frees a page sooner
    /// for the thread that has filled it.
    pub async fn defragment_values(&self) {
        let shard = Arc::downgrade(&self.shard);
        let budget = self.log.budget().clone();
        let steps = self.runtime.spawn(async move {
            let mut next = Some(0);
            while let Some(cursor) = next {
                let began_at = Instant::now();
                next = shard.upgrade().and_then(|it| it.defragment_values(cursor));
                pause(budget.charge(Urgency::Normal, began_at.elapsed())).await;
            }
        });
        // The task fails only if its runtime ends.
        drop(steps.await);
    }
}

/// Tokio rounds each sleep up to a millisecond, also one of no length.
async fn pause(duration: Duration) {
    if duration.is_zero() { yield_now().await } else { sleep(duration).await }
}
