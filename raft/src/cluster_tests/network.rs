//! A network between nodes in one process.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use switchboard_engine::internal::fs::sim::SimFiles;
use switchboard_engine::internal::log::{Log, LogStep, WriterMode};
use switchboard_engine::{Clock, GroupId, SystemClock};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use crate::NodeId;
use crate::group::Group;
use crate::group::receive::ReceiveError;
use crate::limits::SEGMENT_BYTES_MIN;
use crate::local_node::NodeOptions;
use crate::node::Node;
use crate::openraft::convert::to_engine;
use crate::openraft::snapshot::SnapshotFile;
use crate::openraft::transport::{PeerRequest, PeerResponse, Transport, TransportError};
use crate::openraft::types::RaftVote;

type ResponseSender = oneshot::Sender<Result<PeerResponse, TransportError>>;
type QueuedRequest = (PeerRequest, ResponseSender);

/// Connects the nodes. It has an ordered queue for each group and pair of nodes.
#[derive(Clone, Default)]
pub(super) struct TestNetwork(Arc<Mutex<TestNetworkState>>);

#[derive(Clone, Copy, Debug)]
pub(super) struct SentSnapshot {
    pub(super) vote: RaftVote,
    /// The number of the file on the sender's disk.
    pub(super) file: u64,
}

/// The system's clock plus an offset in milliseconds.
#[derive(Debug, Default)]
struct OffsetClock(AtomicU64);

impl Clock for OffsetClock {
    fn unix_ms(&self) -> u64 {
        SystemClock.unix_ms() + self.0.load(Ordering::Relaxed)
    }

    fn monotonic(&self) -> Duration {
        SystemClock.monotonic() + Duration::from_millis(self.0.load(Ordering::Relaxed))
    }
}

#[derive(Default)]
struct TestNetworkState {
    /// The clock of all nodes.
    clock: Arc<OffsetClock>,
    nodes: HashMap<NodeId, Node>,
    disks: HashMap<NodeId, SimFiles>,
    queues: HashMap<(NodeId, NodeId, GroupId), mpsc::UnboundedSender<QueuedRequest>>,
    cut_off: BTreeSet<NodeId>,
    /// Requests to this node are delayed, except requests that may overtake others.
    delayed: Option<NodeId>,
    /// The highest `prev_log_id` index among the empty appends sent to the `delayed` node.
    empty_append_index: u64,
    snapshots_sent: Vec<SentSnapshot>,
    /// How many of the next snapshots are lost.
    snapshots_to_lose: usize,
    /// While this is set, snapshots stay in flight.
    holds_snapshots: bool,
    /// How many appends with entries were sent to nodes that are cut off.
    wasted_appends: usize,
    has_stepped_logs: bool,
    /// See [`TestNetwork::with_frequent_checkpoints`].
    checkpoint_bytes: Option<u64>,
}

/// Returns false if `node` knows that `other` has lost its original disk.
fn trusts_disk_of(node: &Node, other: &Node) -> bool {
    let nodes = node.known_nodes();
    let recorded = nodes.iter().find(|known| known.node_id == other.node_id());
    recorded.is_none_or(|known| known.disk_id == other.disk_id())
}

async fn write_log(log: Log) {
    loop {
        match log.step() {
            LogStep::Wrote => {}
            LogStep::Idle | LogStep::Stalled => sleep(Duration::from_millis(2)).await,
            LogStep::Closed => return,
        }
    }
}

impl TestNetwork {
    /// Tasks write the logs. Paused time does not wait for a writer thread, so its disk would seem
    /// to hang.
    pub(super) fn for_paused_time() -> Self {
        let network = Self::default();
        network.0.lock().has_stepped_logs = true;
        network
    }

    /// The nodes take a checkpoint after `bytes` of log, and exchange their health reports.
    pub(super) fn with_frequent_checkpoints(self, bytes: u64) -> Self {
        self.0.lock().checkpoint_bytes = Some(bytes);
        self
    }

    /// Starts a node on the simulated disk identified by `disk`.
    pub(super) async fn start_node(&self, id: NodeId, disk: u64) -> Node {
        let mut options = NodeOptions::new("/data", id, format!("node-{id}"));
        let disk = SimFiles::new(disk);
        options.files = Arc::new(disk.clone());
        options.clock = self.0.lock().clock.clone();
        options.log.segment_bytes = SEGMENT_BYTES_MIN;
        options.checkpoint_bytes =
            self.0.lock().checkpoint_bytes.unwrap_or(options.checkpoint_bytes);
        options.transport = Arc::new(LocalTransport { network: self.clone(), from: id });
        let is_stepped = self.0.lock().has_stepped_logs;
        if is_stepped {
            options.log.writer = WriterMode::Stepped;
        }
        let node = Node::open(options).await.expect("opens");
        if is_stepped {
            tokio::spawn(write_log(node.log().clone()));
        }
        let mut state = self.0.lock();
        state.nodes.insert(id, node.clone());
        state.disks.insert(id, disk);
        node
    }

    pub(super) fn remove_node(&self, id: NodeId) {
        self.0.lock().nodes.remove(&id);
    }

    /// Undoes [`Self::remove_node`].
    pub(super) fn restore_node(&self, node: &Node) {
        self.0.lock().nodes.insert(node.node_id(), node.clone());
    }

    pub(super) fn remove_all_nodes(&self) {
        self.0.lock().nodes.clear();
    }

    pub(super) fn disk(&self, id: NodeId) -> SimFiles {
        self.0.lock().disks[&id].clone()
    }

    /// Advances the clocks of all nodes.
    pub(super) fn advance_clocks(&self, time: Duration) {
        let ms = u64::try_from(time.as_millis()).expect("not that long");
        self.0.lock().clock.0.fetch_add(ms, Ordering::Relaxed);
    }

    /// Cuts a node off from all others.
    pub(super) fn cut_off(&self, id: NodeId) {
        self.0.lock().cut_off.insert(id);
    }

    pub(super) fn is_cut_off(&self, id: NodeId) -> bool {
        self.0.lock().cut_off.contains(&id)
    }

    /// Reconnects one node.
    pub(super) fn reconnect(&self, id: NodeId) {
        self.0.lock().cut_off.remove(&id);
    }

    pub(super) fn reconnect_all(&self) {
        self.0.lock().cut_off.clear();
    }

    pub(super) fn lose_snapshots(&self, count: usize) {
        self.0.lock().snapshots_to_lose = count;
    }

    pub(super) fn hold_snapshots(&self, holds: bool) {
        self.0.lock().holds_snapshots = holds;
    }

    /// How many appends with entries were sent to nodes that are cut off.
    pub(super) fn wasted_appends(&self) -> usize {
        self.0.lock().wasted_appends
    }

    /// The snapshots that were sent, including those that the network lost.
    pub(super) fn snapshots_sent(&self) -> Vec<SentSnapshot> {
        self.0.lock().snapshots_sent.clone()
    }

    /// Delays requests to a node until [`Self::end_delay`].
    pub(super) fn delay_requests_to(&self, id: NodeId) {
        let mut state = self.0.lock();
        state.delayed = Some(id);
        state.empty_append_index = 0;
    }

    pub(super) fn end_delay(&self) {
        self.0.lock().delayed = None;
    }

    /// The highest `prev_log_id` index among the empty appends sent since the delay began.
    pub(super) fn empty_append_index(&self) -> u64 {
        self.0.lock().empty_append_index
    }

    /// The replica that a request reaches. Returns `None` if one of the nodes is cut off, or if one
    /// node knows that the other has lost its disk.
    fn find_receiver(&self, from: NodeId, to: NodeId, group: GroupId) -> Option<Arc<Group>> {
        let state = self.0.lock();
        let from = state.nodes.get(&from)?;
        let to = state.nodes.get(&to)?;
        let is_cut_off = [from, to].iter().any(|node| state.cut_off.contains(&node.node_id()));
        let is_connected = !is_cut_off && trusts_disk_of(from, to) && trusts_disk_of(to, from);
        if is_connected { to.group(group) } else { None }
    }

    async fn deliver(
        &self,
        from: NodeId,
        to: NodeId,
        group: GroupId,
        request: PeerRequest,
    ) -> Result<PeerResponse, TransportError> {
        let response = match self.find_receiver(from, to, group) {
            Some(group) => group.receive(request).await.ok(),
            None => None,
        };
        response.ok_or(TransportError::Unreachable(to))
    }

    /// Whether requests to the node `to` are delayed and `request` may bypass the delayed requests.
    fn overtakes_delayed_requests(&self, to: NodeId, request: &PeerRequest) -> bool {
        let mut state = self.0.lock();
        let is_delayed = state.delayed == Some(to);
        if let PeerRequest::Append(append) = request
            && is_delayed
            && append.entries.is_empty()
        {
            let previous = append.prev_log_id.as_ref().map_or(0, |at| to_engine(at).index);
            state.empty_append_index = state.empty_append_index.max(previous);
        }
        is_delayed && request.may_overtake()
    }

    /// Delivers the requests of one queue, one after the other.
    async fn deliver_queue(
        self,
        from: NodeId,
        to: NodeId,
        group: GroupId,
        mut queue: mpsc::UnboundedReceiver<QueuedRequest>,
    ) {
        while let Some((request, response)) = queue.recv().await {
            while self.0.lock().delayed == Some(to) {
                sleep(Duration::from_millis(1)).await;
            }
            let _ = response.send(self.deliver(from, to, group, request).await);
        }
    }
}

/// One node's connections to the others.
struct LocalTransport {
    network: TestNetwork,
    from: NodeId,
}

impl Transport for LocalTransport {
    fn call(
        &self,
        to: NodeId,
        group: GroupId,
        request: PeerRequest,
        time_max: Option<Duration>,
    ) -> BoxFuture<'static, Result<PeerResponse, TransportError>> {
        let network = self.network.clone();
        let from = self.from;
        if matches!(&request, PeerRequest::Append(it) if !it.entries.is_empty())
            && network.is_cut_off(to)
        {
            network.0.lock().wasted_appends += 1;
        }
        if network.overtakes_delayed_requests(to, &request) {
            return Box::pin(async move { network.deliver(from, to, group, request).await });
        }
        let (sender, response) = oneshot::channel();
        let key = (from, to, group);
        let queue = network.0.lock().queues.get(&key).cloned().unwrap_or_else(|| {
            let (sender, receiver) = mpsc::unbounded_channel();
            tokio::spawn(network.clone().deliver_queue(from, to, group, receiver));
            sender
        });
        let is_queued = queue.send((request, sender)).is_ok();
        network.0.lock().queues.insert(key, queue);
        Box::pin(async move {
            if !is_queued {
                return Err(TransportError::Broken(to));
            }
            // Requests and responses are never lost here, so a call without a timeout ends too.
            match timeout(time_max.unwrap_or(Duration::MAX), response).await {
                Ok(Ok(response)) => response,
                Ok(Err(_)) => Err(TransportError::Broken(to)),
                Err(_) => Err(TransportError::Timeout(to)),
            }
        })
    }

    fn can_reach(&self, to: NodeId) -> bool {
        !self.network.is_cut_off(self.from) && !self.network.is_cut_off(to)
    }

    fn ask_health(&self, to: NodeId) -> BoxFuture<'static, Result<Option<Bytes>, TransportError>> {
        let can_reach = self.can_reach(to);
        let state = self.network.0.lock();
        let answer = match state.nodes.get(&to) {
            _ if state.checkpoint_bytes.is_none() => Ok(None),
            Some(node) if can_reach => Ok(Some(node.health_report())),
            _ => Err(TransportError::Unreachable(to)),
        };
        Box::pin(async { answer })
    }

    fn send_snapshot(
        &self,
        to: NodeId,
        group: GroupId,
        vote: RaftVote,
        snapshot: SnapshotFile,
    ) -> BoxFuture<'static, Result<RaftVote, TransportError>> {
        let network = self.network.clone();
        let from = self.from;
        {
            let mut state = network.0.lock();
            state.snapshots_sent.push(SentSnapshot { vote, file: snapshot.number() });
            if state.snapshots_to_lose > 0 {
                state.snapshots_to_lose -= 1;
                return Box::pin(async move { Err(TransportError::Broken(to)) });
            }
        }
        Box::pin(async move {
            while network.0.lock().holds_snapshots {
                sleep(Duration::from_millis(1)).await;
            }
            match network.find_receiver(from, to, group) {
                Some(group) => {
                    let installed = group.receive_snapshot(vote, snapshot).await;
                    installed.map_err(|error| match error {
                        ReceiveError::NoRoom { .. } => TransportError::NoRoom(to),
                        _ => TransportError::Broken(to),
                    })
                }
                None => Err(TransportError::Unreachable(to)),
            }
        })
    }
}
