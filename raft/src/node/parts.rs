//! Opens a node: creates its parts, connects them, and starts their tasks.
//!
//! A node opens the groups that have data on its disk. In a new data directory, this is only the
//! meta group, without members. The node then waits until the cluster is
//! [bootstrapped](crate::replicas::bootstrap), or until the leader of an existing cluster contacts
//! it.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use switchboard_engine::internal::owner::{DirectoryKind, open_node_log};
use switchboard_engine::internal::{CompactionSchedule, META_GROUP, hold_data_dir};
use switchboard_tasks::BackgroundTasks;
use tokio::sync::{Notify, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::background::checkpointer::{
    CheckpointPolicy, Checkpointer, Compactor, mark_newest_segment,
};
use crate::background::disk_reports::DiskReports;
use crate::background::failure_watch::find_unreadable_format;
use crate::background::{self, clock_exchange, failure_watch, heartbeats, scrubber};
use crate::cells::{CellConfirmation, CellService, ReportExchange};
use crate::disk_history::DiskHistory;
use crate::error::{NodeFailure, NodeOpenError};
use crate::hand_over::{CopyInstaller, CopySource, HandOverMonitor, ShardCopier, StepProposer};
use crate::health::{HealthBoard, HealthMonitor};
use crate::local_node::{GroupOpener, GroupTable, ImportMark, LocalNode, NodeOptions};
use crate::openraft::snapshot::{SnapshotDir, SnapshotRoom};
use crate::replicas::bootstrap::Bootstrap;
use crate::replicas::disk_replacement::DiskReplacement;
use crate::replicas::placement::PlacementFollower;
use crate::replicas::{leadership, rebuild, relief};
use crate::restore::is_restore_unfinished;
use crate::salvage::SetAsideCopies;
use crate::tasks;

/// The parts of a running node. No part or task refers to this struct, so it is dropped with the
/// last handle of the node.
pub(super) struct NodeParts {
    pub(super) local: Arc<LocalNode>,
    pub(super) groups: Arc<GroupTable>,
    pub(super) opener: Arc<GroupOpener>,
    pub(super) bootstrap: Bootstrap,
    pub(super) placement: Arc<PlacementFollower>,
    pub(super) hand_overs: Arc<HandOverMonitor>,
    pub(super) cells: CellService,
    pub(super) disk_reports: Arc<DiskReports>,
    pub(super) health: Arc<HealthBoard>,
    pub(super) set_aside: Arc<SetAsideCopies>,
    /// Set by the failure watch.
    pub(super) failure: watch::Sender<Option<NodeFailure>>,
    tasks: BackgroundTasks,
    _stops_tasks_on_drop: DropGuard,
}

impl NodeParts {
    pub(super) fn open(
        mut options: NodeOptions,
    ) -> BoxFuture<'static, Result<Arc<Self>, NodeOpenError>> {
        Box::pin(async move {
            options.check()?;
            if is_restore_unfinished(&*options.files, &options.data_dir) {
                return Err(NodeOpenError::RestoreUnfinished);
            }
            let files = options.files.clone();
            let dir = options.data_dir.clone();
            (options.files, options.data_dir) =
                tasks::run_or_panic(move || hold_data_dir(&files, &dir)).await?;
            let (local, snapshots) = open_files(options).await?;
            let opener = Arc::new(GroupOpener::new(local.clone(), snapshots));
            let groups = Arc::new(open_groups(&local, &opener).await?);
            clock_exchange::update_peers(opener.clocks(), local.id(), &groups.all()).await;
            // This is last, because nothing writes a stepped log before the node is open.
            opener.allow_elections(&groups);
            Ok(Arc::new(Self::start(local, groups, opener)))
        })
    }

    fn start(local: Arc<LocalNode>, groups: Arc<GroupTable>, opener: Arc<GroupOpener>) -> Self {
        let takeovers = Arc::new(Notify::new());
        let installer =
            CopyInstaller::new(local.clone(), groups.clone(), opener.clone(), takeovers.clone());
        let placement =
            PlacementFollower::new(local.clone(), groups.clone(), opener.clone(), takeovers);
        let hand_overs = Arc::new(HandOverMonitor::new(local.clone(), groups.clone()));
        let source =
            Arc::new(CopySource::new(local.clone(), groups.clone(), opener.snapshots().clone()));
        let tasks = local.options().tasks.new_scope().graceful();
        let parts = Self {
            bootstrap: Bootstrap::new(local.clone(), groups.clone(), opener.clone()),
            placement: Arc::new(placement),
            cells: CellService::new(
                local.clone(),
                groups.clone(),
                opener.clone(),
                hand_overs.clone(),
                source.clone(),
            ),
            disk_reports: DiskReports::new(local.clone(), groups.clone()),
            health: Arc::default(),
            set_aside: SetAsideCopies::new(local.clone()),
            failure: watch::Sender::new(None),
            _stops_tasks_on_drop: tasks.stop_token().drop_guard(),
            tasks,
            hand_overs,
            local,
            groups,
            opener,
        };
        parts.start_health_tasks();
        parts.start_replication_tasks();
        parts.start_hand_over_tasks(installer, source);
        parts.start_maintenance_tasks();
        parts
    }

    /// Each run of the task gets a clone of `state` and a token. It must end soon after the token is
    /// cancelled.
    fn start_task<S, F>(&self, name: &'static str, state: S, run: fn(S, CancellationToken) -> F)
    where
        S: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let stop = self.tasks.stop_token();
        self.tasks.start(name, state, move |state| run(state, stop.clone()));
    }

    fn start_health_tasks(&self) {
        let Self { local, groups, health, set_aside, .. } = self;
        let state = (local.clone(), groups.clone(), health.clone());
        self.start_task("health", state, |(local, groups, health), stop| {
            HealthMonitor::new(local, groups, health).run(stop)
        });
        let state = (groups.clone(), health.clone());
        self.start_task("relief", state.clone(), |(groups, health), stop| {
            relief::run(groups, health, stop)
        });
        self.start_task("rebuild", state, |(groups, health), stop| {
            rebuild::run(groups, health, stop)
        });
        self.start_task(
            "set_aside",
            (set_aside.clone(), groups.clone()),
            |(copies, groups), stop| copies.run(groups, stop),
        );
        self.start_task("scrubber", (local.clone(), groups.clone()), |(local, groups), stop| {
            scrubber::run(local, groups, stop)
        });
    }

    fn start_replication_tasks(&self) {
        let Self { local, groups, health, .. } = self;
        self.start_task("disk_reports", self.disk_reports.clone(), DiskReports::run);
        let state = (local.clone(), groups.clone());
        self.start_task("heartbeats", state.clone(), |(local, groups), stop| {
            heartbeats::run(groups, local.options().timing(), stop)
        });
        self.start_task("ticks", state.clone(), |(local, groups), stop| {
            background::propose_ticks(groups, local.log().budget().clone(), stop)
        });
        let balanced = (local.id(), groups.clone(), health.clone());
        self.start_task("leader_balance", balanced, |(node_id, groups, health), stop| {
            leadership::balance_leaders(node_id, groups, health, stop)
        });
        self.start_task("disk_replacement", state, |(local, groups), stop| {
            DiskReplacement::new(local, groups).run(stop)
        });
    }

    fn start_hand_over_tasks(&self, installer: CopyInstaller, source: Arc<CopySource>) {
        let Self { local, groups, opener, hand_overs, cells, .. } = self;
        let state = (local.clone(), groups.clone(), installer, hand_overs.clone());
        self.start_task("shard_copies", state, |(local, groups, installer, hand_overs), stop| {
            ShardCopier::new(local, groups, installer, hand_overs, stop).run()
        });
        let state = (groups.clone(), hand_overs.clone(), source);
        self.start_task("hand_over_steps", state, |(groups, hand_overs, source), stop| {
            StepProposer::new(groups, hand_overs).run(source, stop)
        });
        let map = cells.map().clone();
        let reporter = cells.reporter().clone();
        let confirmation = CellConfirmation::new(local, groups.clone(), reporter.clone());
        self.start_task("cell_confirmation", Arc::new(confirmation), CellConfirmation::run);
        let exchange = ReportExchange::new(groups.clone(), map, reporter, hand_overs.clone());
        let state = (Arc::new(exchange), opener.watch_roles());
        self.start_task("cell_reports", state, |(exchange, roles), stop| exchange.run(roles, stop));
        self.start_task("placement", self.placement.clone(), PlacementFollower::run);
    }

    fn start_maintenance_tasks(&self) {
        let Self { local, groups, opener, health, failure, .. } = self;
        let snapshot_room = opener.snapshots().room().clone();
        let state = (local.clone(), groups.clone(), health.clone(), snapshot_room);
        self.start_task("checkpoints", state, take_checkpoints);
        let state = (local.clone(), groups.clone(), opener.clocks().clone(), opener.watch_roles());
        self.start_task("clock_exchange", state, |(local, groups, clocks, roles), stop| {
            let transport = local.options().transport.clone();
            clock_exchange::run(clocks, transport, local.id(), groups, roles, stop)
        });
        let state = (local.clone(), groups.clone(), failure.clone());
        self.start_task("failure_watch", state, |(local, groups, failure), stop| {
            failure_watch::run(local.log().clone(), groups, local.options().formats, failure, stop)
        });
    }

    /// Stops the tasks, then the groups, and syncs the log.
    pub(super) fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let _hurry = self.local.log().budget().hurry();
            // The log has all that a cancelled checkpoint would have had.
            for group in self.groups.all().iter() {
                group.shard().cancel_checkpoints();
            }
            self.tasks.stop().await;
            let groups = self.groups.all();
            tasks::join_all(groups.iter().map(|group| group.shutdown())).await;
            // A task may have added a group since the first call.
            for group in groups.iter() {
                group.shard().cancel_checkpoints();
            }
            self.opener.snapshots().wait_for_streams().await;
            let log = self.local.log().clone();
            let groups = self.groups.clone();
            let close = move || log.flush().inspect(|()| mark_newest_segment(&log, &groups));
            match tasks::run_blocking(close).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::error!(%error, "log could not be synced at shutdown"),
                Err(error) => tracing::error!(%error, "log panicked at shutdown"),
            }
        })
    }
}

async fn take_checkpoints(
    (local, groups, health, snapshot_room): (
        Arc<LocalNode>,
        Arc<GroupTable>,
        Arc<HealthBoard>,
        Arc<SnapshotRoom>,
    ),
    stop: CancellationToken,
) {
    let options = local.options();
    let policy = CheckpointPolicy {
        group_bytes: options.checkpoint_bytes,
        log_bytes: options.log_bytes_max,
    };
    let schedule = CompactionSchedule::new(options.clock.clone(), options.checkpoint_bytes);
    let compactor = Compactor::new(local.log().clone(), groups.clone(), snapshot_room, schedule);
    Checkpointer::new(policy, groups, health).run(compactor, stop).await;
}

/// Starts the meta group, and then every other group that has data in the log.
async fn open_groups(local: &LocalNode, opener: &GroupOpener) -> Result<GroupTable, NodeOpenError> {
    let meta = opener.open_or_create(META_GROUP, true).await?;
    let formats = local.options().formats;
    if let Some(active) = find_unreadable_format(&meta, formats) {
        // Stop before the node serves data that it cannot read.
        meta.shutdown().await;
        return Err(NodeOpenError::Format { active, formats });
    }
    // Loading is CPU-bound, so load one group per CPU at a time.
    let mut openings = stream::iter(opener.stored_groups())
        .map(|id| opener.open(id))
        .buffer_unordered(tasks::parallelism());
    let mut groups = BTreeMap::new();
    let mut first_error = None;
    // A group that is still loading or running would keep the directory locked after an error.
    while let Some(opened) = openings.next().await {
        match opened {
            Ok(group) => _ = groups.insert(group.id(), group),
            Err(error) => _ = first_error.get_or_insert(error),
        }
    }
    let table = GroupTable::new(meta, groups);
    let Some(error) = first_error else { return Ok(table) };
    tasks::join_all(table.all().iter().map(|group| group.shutdown())).await;
    Err(error)
}

async fn open_files(options: NodeOptions) -> Result<(Arc<LocalNode>, SnapshotDir), NodeOpenError> {
    tasks::run_or_panic(move || {
        check_import(&options)?;
        let accepted = [DirectoryKind::Unused, DirectoryKind::NewNode, DirectoryKind::Node];
        let log = open_node_log::<NodeOpenError>(
            &options.files,
            &options.data_dir,
            options.log.clone(),
            &accepted,
        )?;
        // An import may have run until the directory was locked.
        let import_id = check_import(&options)?;
        if let Some(bytes) = log.stats().cut_at_open {
            tracing::warn!(
                bytes,
                "newest log segment was truncated outside of this program, behind its last frame"
            );
        }
        let snapshots =
            SnapshotDir::open(options.files.clone(), &options.data_dir, log.budget().clone())
                .map_err(NodeOpenError::Snapshots)?;
        let NodeOptions { node_id, files, data_dir, .. } = options.clone();
        let disk_history = DiskHistory::open(node_id, log.clone(), files, data_dir)?;
        Ok((Arc::new(LocalNode::new(options, log, disk_history, import_id)), snapshots))
    })
    .await
}

/// Returns the id of an import that this node may found a cluster with.
fn check_import(options: &NodeOptions) -> Result<Option<u128>, NodeOpenError> {
    match ImportMark::read(options)? {
        ImportMark::Unfinished => Err(NodeOpenError::RestoreUnfinished),
        ImportMark::Imported { node_id, .. } if node_id != options.node_id => {
            let reason = format!("the data was imported for node {node_id}: start with that id");
            Err(NodeOpenError::Options { option: "node_id", reason })
        }
        mark => Ok(mark.import_id()),
    }
}
