//! Starts a replica from its parts.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use futures::{FutureExt, future::BoxFuture};
use openraft::Raft;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use switchboard_engine::internal::log::Log;
use switchboard_engine::{
    GroupId,
    internal::{META_GROUP, Shard},
};
use switchboard_tasks::BackgroundTasks;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::task::TaskTracker;

use super::Group;
use super::new_replica::NewReplicaMark;
use crate::NodeId;
use crate::admission::DiskAdmission;
use crate::disk_history::DiskHistory;
use crate::error::GroupOpenError;
use crate::executor::{Executor, ShardLeader};
use crate::openraft::GroupRaft;
use crate::openraft::apply_notifier::ApplyNotifier;
use crate::openraft::catch_ups::CatchUps;
use crate::openraft::config::{ElectionTiming, VOTE_PAUSE_AFTER_RESTART, raft_config};
use crate::openraft::entry_sink::RaftEntrySink;
use crate::openraft::log_store::LogStore;
use crate::openraft::network::NetworkFactory;
use crate::openraft::snapshot::SnapshotDir;
use crate::openraft::state_machine::StateMachine;
use crate::openraft::transport::Transport;
use crate::propose::proposer::Proposer;
use crate::propose::queue::QueueBounds;
use crate::propose::writer::GroupWriter;
use crate::read::{FollowerFreshness, ReadBarrier};
use crate::replica_health::ReplicaHealth;
use crate::time::clocks::ClusterClocks;
use crate::time::log_time::LogTime;

/// A replica that gets entries without a pause looks for a change of its role at this interval.
const ROLE_CHECK_PAUSE: Duration = Duration::from_millis(5);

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
    pub(crate) is_on_event_loop: bool,
    pub(crate) clocks: Arc<ClusterClocks>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) snapshots: SnapshotDir,
    pub(crate) queue_bounds: QueueBounds,
    pub(crate) timing: ElectionTiming,
    pub(crate) hash_interval: Duration,
    pub(crate) role_changes: watch::Sender<()>,
    pub(crate) tasks: BackgroundTasks,
}

impl GroupParts {
    /// Starts the replica with its tasks on `runtime`. It votes, but is no candidate yet.
    pub(crate) fn start(
        self,
        runtime: Handle,
    ) -> BoxFuture<'static, Result<Arc<Group>, GroupOpenError>> {
        let mut start = start_raft(self).boxed();
        Box::pin(poll_fn(move |context| {
            let _entered = runtime.enter();
            start.poll_unpin(context)
        }))
    }
}

async fn start_raft(parts: GroupParts) -> Result<Arc<Group>, GroupOpenError> {
    let GroupParts { id, node_id, log, shard, clocks, transport, .. } = parts;
    let GroupParts { snapshots, queue_bounds, new_replica, role_changes, tasks, .. } = parts;
    let admission = Arc::new(DiskAdmission::new(log.space().level));
    let health = Arc::new(ReplicaHealth::new(shard.clone(), parts.hash_interval, tasks.clone()));
    let log_users = TaskTracker::new();
    let mut store = LogStore::new(log.clone(), id, log_users.token())
        .map_err(|source| GroupOpenError::Vote { group: id, source })?;
    let no_votes_until =
        (parts.is_restart && store.has_voted()).then(|| Instant::now() + VOTE_PAUSE_AFTER_RESTART);
    let arrival = clocks.take_arrival(id);
    let log_time = Arc::new(LogTime::new(clocks, shard.log_time_ms()));
    log_time.set_calendar(shard.calendar());
    if let Some(reading) = arrival {
        log_time.continue_from(reading, shard.log_time_ms());
    }
    let proposer = Arc::new(Proposer::new(log_time.clone(), queue_bounds));
    if parts.is_on_event_loop {
        store.write_on_loop(proposer.overlap().clone());
    }
    let last_at_open = log.group_state(id).last;
    let notifier = Arc::new(ApplyNotifier::new(log_time.clone(), shard.applied(), last_at_open));
    let snapshot_room = snapshots.room().clone();
    let machine = StateMachine::new(
        shard.clone(),
        health.clone(),
        notifier.clone(),
        proposer.overlap().clone(),
        snapshots,
        log_users.token(),
    );
    let catch_ups = CatchUps::default();
    let catch_ups_of_machine = machine.catch_ups.clone();
    let election_pause = store.election_pause();
    let network = NetworkFactory {
        transport: transport.clone(),
        node_id,
        group: id,
        catch_ups: catch_ups.clone(),
        disk_history: parts.disk_history.clone(),
        election_pause: election_pause.clone(),
    };
    let config = raft_config(format!("group-{id}"), parts.timing)
        .map_err(|error| GroupOpenError::Config { reason: error.to_string() })?;
    let raft = Raft::new(node_id, config, network, store, machine)
        .boxed()
        .await
        .map(|raft| GroupRaft::new(raft, parts.timing))
        .map_err(|error| GroupOpenError::Raft { group: id, reason: error.to_string() })?;
    catch_ups_of_machine.get_or_init(|| catch_ups.clone());
    tasks.start("role_changes", (raft.clone(), role_changes.clone()), |(raft, changes)| {
        announce_role_changes(raft, changes)
    });
    let applied = notifier.watch_applied();
    let entry_gate = Arc::new(tokio::sync::Mutex::new(()));
    let gate = entry_gate.clone();
    let sink =
        RaftEntrySink { raft: raft.clone(), log: log.clone(), shard: shard.clone(), applied, gate };
    let lease_barrier = ReadBarrier::by_lease(raft.clone());
    let leader = ShardLeader {
        shard: shard.clone(),
        raft: raft.clone(),
        log_time,
        admission: admission.clone(),
        health: health.clone(),
        lease_barrier: lease_barrier.clone(),
    };
    let (executor, executor_handle) = Executor::new(leader);
    let executor = (id != META_GROUP).then_some(executor);
    let writer = GroupWriter::new(proposer.clone(), executor, sink);
    let writer_task = tasks.new_scope();
    writer.start(&writer_task);
    Ok(Arc::new(Group {
        executor: executor_handle,
        id,
        node_id,
        log,
        shard,
        notifier,
        proposer,
        writer_task,
        log_users,
        admission,
        health,
        was_frozen: AtomicBool::new(false),
        was_withdrawn: AtomicBool::new(false),
        role_changes,
        freshness: FollowerFreshness::default(),
        next_apply_at: Mutex::new(Instant::now()),
        new_replica,
        disk_history: parts.disk_history,
        transport,
        catch_ups,
        snapshot_room,
        runtime: Handle::current(),
        membership_lock: tokio::sync::Mutex::default(),
        entry_gate,
        election_pause,
        lease_barrier,
        read_index_barrier: ReadBarrier::by_read_index(raft.clone()),
        is_leaving: AtomicBool::new(false),
        is_stopping: AtomicBool::new(false),
        raft,
        no_votes_until,
    }))
}

/// Announces each change of the role, the leader or the members in `changes`, until the replica
/// stops.
async fn announce_role_changes(raft: GroupRaft, changes: watch::Sender<()>) {
    let mut metrics = raft.server_metrics();
    let mut announced = None;
    let mut checked_at = Instant::now();
    loop {
        // These metrics also have the time of the last append, so each append changes them.
        let mut role = metrics.borrow_and_update().clone();
        role.last_leader_contact = None;
        if announced.as_ref() != Some(&role) {
            announced = Some(role);
            changes.send_replace(());
        } else if checked_at.elapsed() < ROLE_CHECK_PAUSE {
            sleep(ROLE_CHECK_PAUSE).await;
        }
        checked_at = Instant::now();
        if metrics.changed().await.is_err() {
            return;
        }
    }
}
