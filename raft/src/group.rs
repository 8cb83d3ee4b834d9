//! One group on this node: a replica of a shard, or of the meta group, with everything that drives
//! it.
//!
//! ```text
//!  propose ─▶ Proposer ─▶ openraft ─▶ LogStore ─▶ Log (shared by all groups)
//!                            │ committed
//!                            ▼
//!                       StateMachine ─▶ Shard ◀─ reads, after a barrier if required
//!                            └─▶ ApplyNotifier ─▶ waiters and subscribers
//! ```
//! Order invariant: `purged ≤ checkpoint ≤ applied ≤ committed`. `committed ≤ flushed` is
//! guaranteed only on the leader of a group with one voter. In a larger group, other replicas can
//! form the majority, so an entry may be committed and applied before this node has flushed it.

use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::{FutureExt, future::BoxFuture};
use openraft::Raft;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, InitializeError, RaftError};
use parking_lot::Mutex;
use switchboard_engine::log::Log;
use switchboard_engine::{Command, FORMAT_DATES, GroupId, HandOverPhase, LogId, MetaState, Shard};
use tokio::runtime::Handle;
use tokio::sync::{broadcast, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use self::new_replica::NewReplicaMark;
use self::status::{GroupStatus, ReplicaRole};
use crate::disk_history::DiskHistory;
use crate::error::{BarrierError, GroupOpenError, OverloadReason, Overloaded, WaitError};
use crate::limits::{DEFERRED_WAIT_MAX, HAND_OVER_STALENESS_MS_MAX, OVERLOADED_RETRY_MAX};
use crate::openraft::GroupRaft;
use crate::openraft::apply_notifier::{AppliedEntry, ApplyNotifier};
use crate::openraft::config::{VOTE_PAUSE_AFTER_RESTART, raft_config};
use crate::openraft::entry_sink::RaftEntrySink;
use crate::openraft::log_store::LogStore;
use crate::openraft::network::{AnnouncedCommit, NetworkFactory, UnsentSnapshots};
use crate::openraft::snapshot::SnapshotDir;
use crate::openraft::state_machine::StateMachine;
use crate::openraft::transport::Transport;
use crate::openraft::types::TypeConfig;
use crate::propose::admission::DiskAdmission;
use crate::propose::proposer::Proposer;
use crate::propose::queue::QueueBounds;
use crate::propose::replies::PendingReplies;
use crate::read::barrier::LeaderLease;
use crate::read::barrier::{Consistency, ReadBarrier};
use crate::read::staleness::FollowerFreshness;
use crate::read::staleness::Staleness;
use crate::time::clocks::ClusterClocks;
use crate::time::log_time::LogTime;
use crate::{NodeId, planted_bugs, tasks};

pub(crate) mod checkpoint;
pub(crate) mod membership;
pub(crate) mod new_replica;
pub(crate) mod receive;
pub(crate) mod status;

/// The parts from which a group is opened.
pub(crate) struct GroupParts {
    pub(crate) id: GroupId,
    pub(crate) node_id: NodeId,
    pub(crate) log: Log,
    pub(crate) shard: Arc<Shard>,
    pub(crate) new_replica: NewReplicaMark,
    pub(crate) disk_history: Arc<DiskHistory>,
    /// Whether the replica may have run before.
    pub(crate) is_restart: bool,
    pub(crate) clocks: Arc<ClusterClocks>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) snapshots: SnapshotDir,
    pub(crate) queue_bounds: QueueBounds,
    pub(crate) admission: Arc<DiskAdmission>,
    pub(crate) role_changes: watch::Sender<()>,
}

/// A replica of one group.
pub struct Group {
    id: GroupId,
    node_id: NodeId,
    raft: GroupRaft,
    log: Log,
    shard: Arc<Shard>,
    notifier: Arc<ApplyNotifier>,
    proposer: Arc<Proposer>,
    /// The proposer's task. `shutdown` takes the handle and joins the task.
    proposer_task: Mutex<Option<JoinHandle<()>>>,
    admission: Arc<DiskAdmission>,
    freshness: FollowerFreshness,
    new_replica: NewReplicaMark,
    disk_history: Arc<DiskHistory>,
    transport: Arc<dyn Transport>,
    unsent_snapshots: UnsentSnapshots,
    /// Held during a change of members, so that there is only one change at a time.
    membership_lock: tokio::sync::Mutex<()>,
    pub(crate) lease: LeaderLease,
    lease_barrier: Arc<ReadBarrier>,
    read_index_barrier: Arc<ReadBarrier>,
    /// Set before this replica is dropped, so that the failure watch does not report the stopped
    /// group.
    is_leaving: AtomicBool,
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
    /// Starts the replica with its tasks on `runtime`. From now on it takes part in elections.
    pub(crate) fn open(
        parts: GroupParts,
        runtime: Handle,
    ) -> BoxFuture<'static, Result<Arc<Self>, GroupOpenError>> {
        let mut start = Self::start_raft(parts).boxed();
        Box::pin(poll_fn(move |context| {
            let _entered = runtime.enter();
            start.poll_unpin(context)
        }))
    }

    async fn start_raft(parts: GroupParts) -> Result<Arc<Self>, GroupOpenError> {
        let GroupParts { id, node_id, log, shard, clocks, transport, .. } = parts;
        let GroupParts { snapshots, queue_bounds, admission, new_replica, .. } = parts;
        let store = LogStore::new(log.clone(), id)
            .map_err(|source| GroupOpenError::Vote { group: id, source })?;
        let no_votes_until = (parts.is_restart && store.has_voted())
            .then(|| Instant::now() + VOTE_PAUSE_AFTER_RESTART);
        let arrival = clocks.take_arrival(id);
        let log_time = Arc::new(LogTime::new(clocks, shard.log_time_ms()));
        log_time.set_calendar(shard.calendar());
        if let Some(reading) = arrival {
            log_time.continue_from(reading, shard.log_time_ms());
        }
        let last_at_open = log.group_state(id).last;
        let notifier =
            Arc::new(ApplyNotifier::new(log_time.clone(), shard.applied(), last_at_open));
        let machine = StateMachine::new(shard.clone(), notifier.clone(), snapshots);
        let unsent_snapshots = UnsentSnapshots::default();
        let announced_commit = AnnouncedCommit::default();
        let network = NetworkFactory {
            transport: transport.clone(),
            node_id,
            group: id,
            unsent_snapshots: unsent_snapshots.clone(),
            announced_commit: announced_commit.clone(),
            disk_history: parts.disk_history.clone(),
        };
        let config = raft_config(format!("group-{id}"))
            .map_err(|error| GroupOpenError::Config { reason: error.to_string() })?;
        let raft = Raft::new(node_id, config, network, store, machine)
            .boxed()
            .await
            .map(GroupRaft::new)
            .map_err(|error| GroupOpenError::Raft { group: id, reason: error.to_string() })?;
        raft.runtime_config().elect(!new_replica.is_set());
        tasks::spawn(announce_role_changes(raft.clone(), parts.role_changes));
        let proposer = Arc::new(Proposer::new(log_time, queue_bounds));
        let applied = notifier.watch_applied();
        let sink = RaftEntrySink { raft: raft.clone(), log: log.clone(), group: id, applied };
        let proposer_task = tasks::spawn(proposer.clone().run(sink));
        Ok(Arc::new(Self {
            id,
            node_id,
            log,
            shard,
            notifier,
            proposer,
            proposer_task: Mutex::new(Some(proposer_task)),
            admission,
            freshness: FollowerFreshness::default(),
            new_replica,
            disk_history: parts.disk_history,
            transport,
            unsent_snapshots,
            membership_lock: tokio::sync::Mutex::default(),
            lease: LeaderLease::new(announced_commit),
            lease_barrier: ReadBarrier::by_lease(raft.clone()),
            read_index_barrier: ReadBarrier::by_read_index(raft.clone()),
            is_leaving: AtomicBool::new(false),
            raft,
            no_votes_until,
        }))
    }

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
        if !self.admission.accepts(&commands) {
            let reason = OverloadReason::DiskReserve;
            return Err(Overloaded { retry_after: OVERLOADED_RETRY_MAX, reason });
        }
        self.log_time().convert_expiries(&mut commands);
        self.proposer.propose_within(commands, wait_max.min(DEFERRED_WAIT_MAX))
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

    /// Compares the group's time with the clocks. A leader proposes the entry that is due.
    pub(crate) fn check_date(&self) {
        let has_unapplied = self.log.group_state(self.id).last > *self.watch_applied().borrow();
        if has_unapplied && !self.log_time().is_settled() {
            return;
        }
        // The meta group has its format in the meta state.
        let format = self.shard.format().max(self.shard.meta(MetaState::format));
        let due = self.log_time().find_due_command(self.is_leader(), format >= FORMAT_DATES);
        if let Some(command) = due {
            tracing::info!(group = self.id, ?command, "following the clocks");
            // After a failure, the next check finds the command again.
            drop(self.propose(vec![command]));
        }
    }

    /// Waits until a read of [`Self::shard`] is as fresh as required, and returns how stale it may
    /// be. Concurrent calls share one check of leadership.
    pub async fn barrier(&self, consistency: Consistency) -> Result<Staleness, BarrierError> {
        match consistency {
            Consistency::Local => return Ok(self.staleness()),
            Consistency::Lease if self.has_lease() => {}
            Consistency::Lease => self.lease_barrier.wait().await?,
            Consistency::Linearizable => self.read_index_barrier.wait().await?,
        }
        Ok(Staleness::fresh(self.shard.applied()))
    }

    /// Whether a read with [`Consistency::Lease`] can be answered at this moment, without waiting.
    #[must_use]
    pub fn has_lease(&self) -> bool {
        // A seal lets another group write. Only openraft itself knows at once that it is committed.
        self.lease.allows_read(&self.raft, self.shard.applied())
            && self.hand_over_phase() != Some(HandOverPhase::Copying)
    }

    /// False once the group has handed this user or key over. Ask *after* a read.
    #[must_use]
    pub fn owns(&self, routing_key: &[u8]) -> bool {
        self.shard.range().contains(routing_key) || planted_bugs::READ_AFTER_SEAL.is_planted()
    }

    pub(crate) fn hand_over_phase(&self) -> Option<HandOverPhase> {
        self.shard.hand_over().map(|it| it.phase)
    }

    /// Whether copies on any node may still have to read the log up to a seal.
    pub(crate) fn must_keep_log(&self) -> bool {
        matches!(self.hand_over_phase(), Some(HandOverPhase::Copying | HandOverPhase::Sealed))
    }

    /// How stale a read of this replica may be at this moment.
    #[must_use]
    pub fn staleness(&self) -> Staleness {
        let applied = self.shard.applied();
        let follower_age = self.freshness.age(applied.map_or(0, |at| at.index));
        Staleness::of_replica(&self.raft.metrics().borrow_watched(), applied, follower_age)
    }

    /// Whether this replica is recent enough to take part in a hand-over.
    pub(crate) fn is_current(&self) -> bool {
        let is_recent = self.staleness().ms.is_some_and(|ms| ms <= HAND_OVER_STALENESS_MS_MAX);
        self.shard().is_initialized() && (is_recent || self.status().voters == [self.node_id()])
    }

    /// Records the leader's commit index, received at `arrived_at`, for computing staleness.
    fn observe_commit(&self, committed: Option<u64>, arrived_at: Instant) {
        let applied = self.shard.applied().map_or(0, |at| at.index);
        self.freshness.observe(committed.unwrap_or(0), applied, arrived_at);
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

    /// The node that leads the group, as far as this replica knows.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.raft.metrics().borrow_watched().current_leader
    }

    /// Whether this replica believes that it leads.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.node_id)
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

    /// Lets a new replica vote and become a candidate.
    pub(crate) fn admit_to_vote(&self) -> BoxFuture<'_, std::io::Result<()>> {
        Box::pin(async move {
            self.new_replica.remove().await?;
            self.raft.runtime_config().elect(true);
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

    /// Whether this replica is about to be dropped.
    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Acquire)
    }

    /// The id of this node.
    pub(crate) fn node_id(&self) -> NodeId {
        self.node_id
    }

    /// The timestamp that this node would write on an entry now. [`Shard::calendar`] gives its date.
    #[must_use]
    pub fn log_time_now_ms(&self) -> u64 {
        self.log_time().now_ms()
    }

    /// The group's current date, in Unix milliseconds.
    #[must_use]
    pub fn date_now_ms(&self) -> u64 {
        self.shard.calendar().to_unix_ms(self.log_time_now_ms())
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
        self.admission.is_disk_full()
    }

    /// Deletes the snapshot files of failed transfers that will not be resumed, because the
    /// receiver has left the group or another replica leads.
    pub(crate) fn drop_unsent_snapshots(&self) {
        let mut unsent = self.unsent_snapshots.lock();
        if unsent.is_empty() {
            return;
        }
        let status = self.status();
        let is_leader = status.role == ReplicaRole::Leader;
        unsent.retain(|node, _| {
            is_leader && (status.voters.contains(node) || status.learners.contains(node))
        });
    }

    /// Deletes the snapshot files of all failed transfers. They may hold data that was deleted since.
    fn drop_all_unsent_snapshots(&self) {
        self.unsent_snapshots.lock().clear();
    }

    /// Stops the proposer, then the replica. Queued proposals fail.
    pub(crate) fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.proposer.close();
            let proposer_task = self.proposer_task.lock().take();
            if let Err(error) = self.raft.shutdown().await {
                tracing::error!(group = self.id, %error, "group did not shut down cleanly");
            }
            if let Some(task) = proposer_task
                && let Err(error) = task.await
            {
                tracing::error!(group = self.id, %error, "proposer did not shut down cleanly");
            }
        })
    }
}

/// Announces each change of the role, the leader or the members in `changes`, until the replica
/// stops.
async fn announce_role_changes(raft: GroupRaft, changes: watch::Sender<()>) {
    let mut metrics = raft.server_metrics();
    loop {
        // openraft's ticks only begin elections, because `background/heartbeats.rs` sends
        // heartbeats.
        let is_leader = metrics.borrow_watched().state == openraft::ServerState::Leader;
        raft.runtime_config().tick(!is_leader);
        changes.send_replace(());
        if metrics.changed().await.is_err() {
            return;
        }
    }
}
