//! A node as a process on its own machine. Disk and clock belong to the machine and survive the
//! process, which can crash at any moment.
//!
//! Each run of the process, from a start to a crash, has its own tokio runtime on the simulation's
//! only thread. The time of the runtime advances only when the simulation runs a step. A crash
//! drops the runtime: all tasks end wherever they are, and no task can use the disk any more.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use switchboard_engine::GroupId;
use switchboard_engine::internal::fs::Files;
use switchboard_engine::internal::fs::sim::{Random, SimFiles};
use switchboard_engine::internal::log::{Log, LogStep, WriterMode};
use switchboard_raft::limits::{ELECTION_TIMEOUT, SEGMENT_BYTES_MIN};
use switchboard_raft::operator;
use switchboard_raft::planted_bugs::PlantedBug;
use switchboard_raft::{Node, NodeId, NodeOptions};
use tokio::runtime::{Builder, Runtime};

use crate::sim::clock::{SimClock, SimTime};
use crate::sim::network::{SimNetwork, SimTransport};

/// How far one step advances time.
pub const STEP_MS: u64 = 1;
/// How long syncs take at most, unless a fault slows them down.
pub const NORMAL_SYNC_MS_MAX: u64 = 2;

const DATA_DIR: &str = "/data";

/// How a process crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeCrash {
    /// Only the process dies. Its writes stay in the page cache.
    Kill,
    /// The machine loses power. Writes that were not synced are lost, torn or kept at random.
    PowerCut,
}

/// The result of opening the node, or `None` while the node is being opened.
type OpenResult = Arc<Mutex<Option<Result<Node, String>>>>;

pub struct NodeProcess {
    pub id: NodeId,
    pub clock: SimClock,
    pub disk: SimFiles,
    /// How many milliseconds a sync takes at most.
    pub sync_ms_max: Arc<Mutex<u64>>,
    /// Each sync of the log takes this many milliseconds more.
    pub sync_delay_ms: Arc<AtomicU64>,
    /// While this is set, no sync of the log ends.
    pub is_disk_hung: Arc<AtomicBool>,
    /// A bug that only this process has.
    pub own_bug: Option<PlantedBug>,
    /// The time between two scrubs, and between two comparisons of hashes.
    pub check_interval: Duration,
    pub election_timeout: Duration,
    /// While the process is down: when it starts again.
    pub restart_ms: Option<u64>,
    /// How often the process was started.
    pub starts: u64,
    groups: Vec<GroupId>,
    network: SimNetwork,
    seed: u64,
    running: Option<RunningNode>,
}

struct RunningNode {
    runtime: Runtime,
    opened: OpenResult,
}

impl NodeProcess {
    pub fn new(
        id: NodeId,
        seed: u64,
        time: &SimTime,
        network: &SimNetwork,
        groups: &[GroupId],
    ) -> Self {
        Self {
            id,
            clock: SimClock::new(time.clone()),
            disk: SimFiles::new(seed),
            sync_ms_max: Arc::new(Mutex::new(NORMAL_SYNC_MS_MAX)),
            sync_delay_ms: Arc::default(),
            is_disk_hung: Arc::default(),
            own_bug: None,
            check_interval: Duration::from_secs(4),
            election_timeout: ELECTION_TIMEOUT,
            restart_ms: Some(0),
            starts: 0,
            groups: groups.to_vec(),
            network: network.clone(),
            seed,
            running: None,
        }
    }

    /// From now on, a start creates only the replicas that the placement names.
    pub fn follow_placement(&mut self) {
        self.groups.clear();
    }

    pub fn is_up(&self) -> bool {
        self.running.is_some()
    }

    /// The node, once it is open.
    pub fn node(&self) -> Option<Node> {
        self.running.as_ref()?.opened.lock().as_ref()?.as_ref().ok().cloned()
    }

    /// Returns the error from opening the node. Errors are ignored if the simulated disk has
    /// crashed.
    pub fn open_error(&self) -> Option<String> {
        let error = self.running.as_ref()?.opened.lock().as_ref()?.as_ref().err().cloned()?;
        if self.disk.is_down() { None } else { Some(error) }
    }

    pub fn options(&self) -> NodeOptions {
        let mut options = NodeOptions::new(DATA_DIR, self.id, format!("node-{}", self.id));
        options.files = Arc::new(self.disk.clone());
        options.clock = Arc::new(self.clock.clone());
        options.transport = Arc::new(SimTransport { network: self.network.clone(), from: self.id });
        options.log.segment_bytes = SEGMENT_BYTES_MIN;
        options.election_timeout = self.election_timeout;
        options.log.writer = WriterMode::Stepped;
        // This is small enough for checkpoints to be taken during a run.
        options.checkpoint_bytes = 256 << 10;
        options.scrub_interval = self.check_interval;
        options.hash_interval = self.check_interval;
        options
    }

    pub fn start(&mut self) {
        self.restart_ms = None;
        self.starts += 1;
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without threads or sockets");
        let opened = OpenResult::default();
        let random = Random::new(self.seed ^ self.starts << 32);
        let sync_ms_max = self.sync_ms_max.clone();
        let options = self.options();
        let groups = self.groups.clone();
        let result = opened.clone();
        let is_hung = self.is_disk_hung.clone();
        let delay_ms = self.sync_delay_ms.clone();
        runtime.spawn(async move {
            let node = Node::open(options).await.map_err(|error| format!("{error:?}"));
            if let Ok(node) = &node {
                for group in groups {
                    // This fails only if the disk fails, and then the process crashes.
                    let _ = operator::open_group(node, group).await;
                }
                tokio::spawn(write_log(node.log().clone(), random, sync_ms_max, delay_ms, is_hung));
            }
            *result.lock() = Some(node);
        });
        self.running = Some(RunningNode { runtime, opened });
    }

    /// Lets the process run for one step.
    pub fn step(&self) {
        let Some(running) = &self.running else { return };
        let _bug = self.own_bug.map(PlantedBug::plant);
        let step = async { tokio::time::sleep(Duration::from_millis(STEP_MS)).await };
        running.runtime.block_on(step);
    }

    /// Runs a task in the process, if it is up.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(running) = &self.running {
            running.runtime.spawn(task);
        }
    }

    /// Calls the node, if it is up, with the simulated clock. Outside of its runtime, a node would read
    /// the clock of the machine.
    pub fn call_node<T>(&self, call: impl FnOnce(&Node) -> T) -> Option<T> {
        let _guard = self.running.as_ref()?.runtime.enter();
        self.node().map(|node| call(&node))
    }

    /// Crashes the process, which starts again at `restart_ms`.
    pub fn crash(&mut self, kind: NodeCrash, restart_ms: u64) {
        self.restart_ms = Some(restart_ms);
        let Some(running) = self.running.take() else { return };
        if !self.disk.is_down() {
            // The disk fails before the tasks are dropped, so that their destructors cannot write.
            // In a real crash, destructors do not run.
            self.disk.set_out_of_descriptors(false);
            self.disk.crash_at(self.disk.operations() + 1);
            let _ = self.disk.sync_dir(Path::new(DATA_DIR));
        }
        self.network.disconnect(self.id);
        drop(running.runtime);
        drop(running.opened);
        match kind {
            NodeCrash::Kill => self.disk.kill(),
            NodeCrash::PowerCut => self.disk.power_cut(),
        }
    }
}

/// Runs the log's writer. The writer pauses before each sync. So a crash can happen while other
/// nodes have entries that are not yet on this node's disk.
async fn write_log(
    log: Log,
    mut random: Random,
    sync_ms_max: Arc<Mutex<u64>>,
    delay_ms: Arc<AtomicU64>,
    is_hung: Arc<AtomicBool>,
) {
    let mut idle_steps = 0;
    loop {
        let pause = 1 + random.below(*sync_ms_max.lock());
        tokio::time::sleep(Duration::from_millis(pause)).await;
        let delay = Duration::from_millis(delay_ms.load(Ordering::Relaxed));
        if !delay.is_zero() && log.write_progress().is_busy {
            tokio::time::sleep(delay).await;
        }
        if is_hung.load(Ordering::Relaxed) {
            continue;
        }
        match log.step() {
            LogStep::Wrote => idle_steps = 0,
            LogStep::Idle => idle_steps += 1,
            LogStep::Stalled => {}
            LogStep::Closed => return,
        }
        if idle_steps == 5 {
            log.step_silence();
        }
    }
}
