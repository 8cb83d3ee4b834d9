//! The network between the nodes, and between clients and nodes. It delays, loses and repeats
//! messages, and can be cut.
//!
//! It keeps the promises of [`Transport`]: requests of one group to one peer arrive in the order of
//! the calls or not at all, except those that may overtake. These have a connection of their own. A
//! call whose request or response is lost fails a while later, as if its connection had broken.
//!
//! Messages in flight are kept here by their time of arrival, so that the simulation can deliver
//! them between two steps of the nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use switchboard_engine::GroupId;
use switchboard_engine::internal::fs::sim::Random;
use switchboard_raft::{
    HandOverProgress, Node, NodeId, PeerRequest, PeerResponse, RaftVote, SnapshotFile, Transport,
    TransportError,
};
use tokio::sync::oneshot;

use crate::sim::clients::{ClientRequest, ClientResponse};
use crate::sim::clock::SimTime;
use crate::sim::slow_link::{SlowLink, SlowLinks};

/// Identifies the call that a response belongs to.
pub type CallId = u64;

/// Work that one node asks of another.
pub type NodeJob = Box<dyn FnOnce(Node) -> BoxFuture<'static, ()> + Send>;

/// A message in flight.
pub enum SimMessage {
    PeerRequest {
        from: NodeId,
        to: NodeId,
        group: GroupId,
        request: PeerRequest,
        call: CallId,
    },
    PeerResponse {
        from: NodeId,
        to: NodeId,
        response: PeerResponse,
        call: CallId,
    },
    Snapshot {
        from: NodeId,
        to: NodeId,
        group: GroupId,
        vote: RaftVote,
        file: SnapshotFile,
        call: CallId,
    },
    SnapshotInstalled {
        from: NodeId,
        to: NodeId,
        vote: RaftVote,
        call: CallId,
    },
    /// The answer takes no time, and is never lost.
    HandOverPoll {
        from: NodeId,
        to: NodeId,
        successor: GroupId,
        answer: oneshot::Sender<HandOverProgress>,
    },
    /// A request between cells, or the response to one. The call fails at once if it is lost.
    Cell {
        from: NodeId,
        to: NodeId,
        is_response: bool,
        content: Bytes,
        answer: oneshot::Sender<Bytes>,
    },
    /// A report about a disk, or the response to one. The call fails at once if it is lost.
    DiskReport {
        from: NodeId,
        to: NodeId,
        is_response: bool,
        content: Bytes,
        answer: oneshot::Sender<Option<Bytes>>,
    },
    /// A question about a node's health, or with a `report` the response to one. The call fails at once
    /// if it is lost.
    Health {
        from: NodeId,
        to: NodeId,
        report: Option<Bytes>,
        answer: oneshot::Sender<Option<Bytes>>,
    },
    /// A call of the controller. It fails at once if it is lost.
    Job {
        from: NodeId,
        to: NodeId,
        job: NodeJob,
    },
    ClientRequest {
        to: NodeId,
        request: ClientRequest,
    },
    ClientResponse {
        from: NodeId,
        response: ClientResponse,
    },
}

impl SimMessage {
    /// Sender and receiver of a message between nodes. Clients are never cut off.
    fn link(&self) -> Option<(NodeId, NodeId)> {
        match self {
            Self::PeerRequest { from, to, .. }
            | Self::PeerResponse { from, to, .. }
            | Self::Snapshot { from, to, .. }
            | Self::HandOverPoll { from, to, .. }
            | Self::Cell { from, to, .. }
            | Self::DiskReport { from, to, .. }
            | Self::Health { from, to, .. }
            | Self::Job { from, to, .. }
            | Self::SnapshotInstalled { from, to, .. } => Some((*from, *to)),
            Self::ClientRequest { .. } | Self::ClientResponse { .. } => None,
        }
    }

    /// The call between nodes that fails if the message is lost.
    fn call_id(&self) -> Option<CallId> {
        match self {
            Self::PeerRequest { call, .. }
            | Self::PeerResponse { call, .. }
            | Self::Snapshot { call, .. }
            | Self::SnapshotInstalled { call, .. } => Some(*call),
            Self::HandOverPoll { .. }
            | Self::Cell { .. }
            | Self::DiskReport { .. }
            | Self::Health { .. }
            | Self::Job { .. }
            | Self::ClientRequest { .. }
            | Self::ClientResponse { .. } => None,
        }
    }

    /// A description for the trace.
    pub fn describe(&self) -> String {
        match self {
            Self::PeerRequest { from, to, group, request, call } => {
                let request = match request {
                    PeerRequest::Append(append) => format!("append {append}"),
                    PeerRequest::Heartbeat(append) => format!("heartbeat {append}"),
                    PeerRequest::Vote(_) => "vote".into(),
                    PeerRequest::PreVote(_) => "pre-vote".into(),
                    PeerRequest::TransferLeader(_) => "transfer leader".into(),
                    PeerRequest::Clock => "clock".into(),
                    PeerRequest::MayDropReplica { node } => format!("may drop replica {node}"),
                    PeerRequest::IsNewReplica => "is new replica".into(),
                };
                format!("{from}>{to}/{group} call {call}: {request}")
            }
            Self::PeerResponse { from, to, call, response } => {
                format!("{from}>{to} response {call}: {response:?}")
            }
            Self::Snapshot { from, to, group, .. } => format!("{from}>{to}/{group} snapshot"),
            Self::SnapshotInstalled { from, to, .. } => format!("{from}>{to} snapshot installed"),
            Self::HandOverPoll { from, to, successor, .. } => {
                format!("{from}>{to} poll {successor}")
            }
            Self::Cell { from, to, content, .. } => format!("{from}>{to} cell {}", content.len()),
            Self::DiskReport { from, to, .. } => format!("{from}>{to} disk report"),
            Self::Health { from, to, .. } => format!("{from}>{to} health"),
            Self::Job { from, to, .. } => format!("{from}>{to} job"),
            Self::ClientRequest { to, request } => format!("client>{to} {request:?}"),
            Self::ClientResponse { from, response } => format!("{from}>client {response:?}"),
        }
    }
}

/// How well the network works.
#[derive(Clone, Copy, Debug)]
pub struct NetworkQuality {
    pub delay_ms_max: u64,
    /// One in this many messages is lost, on average; 0 if none is lost.
    pub lost_one_in: u64,
    /// One in this many requests arrives twice, on average; 0 if none does.
    pub repeated_one_in: u64,
}

pub const GOOD_NETWORK: NetworkQuality =
    NetworkQuality { delay_ms_max: 2, lost_one_in: 0, repeated_one_in: 0 };
pub const POOR_NETWORK: NetworkQuality =
    NetworkQuality { delay_ms_max: 60, lost_one_in: 12, repeated_one_in: 12 };

/// Delay between losing a message and failing its call.
const BROKEN_AFTER_MS: u64 = 300;

struct SimNetworkState {
    random: Random,
    quality: NetworkQuality,
    slow_links: SlowLinks,
    /// Messages in flight, by time of arrival and then by number.
    in_flight: BTreeMap<(u64, u64), SimMessage>,
    /// The last number given to a message or a call.
    last_number: u64,
    /// For each stream, the arrival time of its latest ordered request. Later requests of the
    /// stream do not arrive before this time.
    streams: BTreeMap<(NodeId, NodeId, GroupId), u64>,
    /// Links that are cut, each in one direction.
    cut_links: BTreeSet<(NodeId, NodeId)>,
    pending_calls: BTreeMap<CallId, PendingCall>,
    /// Calls whose request or response is lost, in the order in which they fail.
    broken_calls: VecDeque<(u64, CallId)>,
    /// Nodes that a group does not communicate with, because they returned with another disk.
    excluded: BTreeSet<(NodeId, GroupId)>,
}

/// A call that waits for its response.
struct PendingCall {
    to: NodeId,
    response: ResponseSender,
}

/// Delivers the response to the caller.
enum ResponseSender {
    Request(oneshot::Sender<PeerResponse>),
    Snapshot(oneshot::Sender<RaftVote>),
}

#[derive(Clone)]
pub struct SimNetwork {
    time: SimTime,
    /// The lock is needed only because transports must be `Sync`. The simulation has one thread.
    state: Arc<Mutex<SimNetworkState>>,
}

impl SimNetwork {
    pub fn new(time: SimTime, seed: u64) -> Self {
        let state = SimNetworkState {
            random: Random::new(seed),
            quality: GOOD_NETWORK,
            slow_links: SlowLinks::default(),
            in_flight: BTreeMap::new(),
            last_number: 0,
            streams: BTreeMap::new(),
            cut_links: BTreeSet::new(),
            pending_calls: BTreeMap::new(),
            broken_calls: VecDeque::new(),
            excluded: BTreeSet::new(),
        };
        Self { time, state: Arc::new(Mutex::new(state)) }
    }

    pub fn set_quality(&self, quality: NetworkQuality) {
        self.state.lock().quality = quality;
    }

    /// Puts a node behind a slow link, in both directions.
    pub fn slow_down(&self, node: NodeId, link: SlowLink) {
        self.state.lock().slow_links.insert(node, link);
    }

    /// Breaks the connections to a node whose process has ended, so that all calls to the node
    /// fail.
    pub fn disconnect(&self, node: NodeId) {
        self.state.lock().pending_calls.retain(|_, pending| pending.to != node);
    }

    /// Cuts a link in one direction.
    pub fn cut_link(&self, from: NodeId, to: NodeId) {
        self.state.lock().cut_links.insert((from, to));
    }

    pub fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.state.lock().cut_links.contains(&(from, to))
    }

    /// Restores all links, and makes the network `GOOD_NETWORK` again.
    pub fn heal(&self) {
        let mut state = self.state.lock();
        state.cut_links.clear();
        state.quality = GOOD_NETWORK;
    }

    /// Stops all communication between a node and the other members of a group.
    pub fn exclude(&self, node: NodeId, group: GroupId) {
        self.state.lock().excluded.insert((node, group));
    }

    /// Undoes [`Self::exclude`].
    pub fn include(&self, node: NodeId, group: GroupId) {
        self.state.lock().excluded.remove(&(node, group));
    }

    pub fn is_excluded(&self, node: NodeId, group: GroupId) -> bool {
        self.state.lock().excluded.contains(&(node, group))
    }

    /// Sends a message, which may never arrive.
    pub fn send(&self, message: SimMessage) {
        let now_ms = self.time.now_ms();
        self.state.lock().send(now_ms, message);
    }

    /// Takes the next message that has arrived by now.
    pub fn next_arrived(&self) -> Option<SimMessage> {
        let now_ms = self.time.now_ms();
        let mut state = self.state.lock();
        while let Some((_, call)) = state.broken_calls.pop_front_if(|(due_ms, _)| *due_ms <= now_ms)
        {
            state.pending_calls.remove(&call);
        }
        loop {
            let first = state.in_flight.first_entry()?;
            if first.key().0 > now_ms {
                return None;
            }
            let message = first.remove();
            let is_cut = message.link().is_some_and(|link| state.cut_links.contains(&link));
            if !is_cut && !state.is_excluded(&message) {
                return Some(message);
            }
            state.lose(now_ms, &message);
        }
    }

    /// Completes a call, unless its caller no longer waits.
    pub fn complete_call(&self, call: CallId, response: PeerResponse) {
        let pending = self.state.lock().pending_calls.remove(&call);
        if let Some(ResponseSender::Request(sender)) = pending.map(|pending| pending.response) {
            let _ = sender.send(response);
        }
    }

    /// Completes the transfer of a snapshot.
    pub fn complete_snapshot(&self, call: CallId, vote: RaftVote) {
        let pending = self.state.lock().pending_calls.remove(&call);
        if let Some(ResponseSender::Snapshot(sender)) = pending.map(|pending| pending.response) {
            let _ = sender.send(vote);
        }
    }

    /// Fails a call: its receiver is unreachable.
    pub fn fail_call(&self, call: CallId) {
        self.state.lock().pending_calls.remove(&call);
    }

    fn call(
        &self,
        to: NodeId,
        message: impl FnOnce(CallId) -> SimMessage,
        response: ResponseSender,
    ) {
        let now_ms = self.time.now_ms();
        let mut state = self.state.lock();
        state.last_number += 1;
        let call = state.last_number;
        // Now and then, remove the calls whose callers no longer wait.
        if call.is_multiple_of(1_024) {
            state.pending_calls.retain(|_, pending| !pending.response.is_abandoned());
        }
        state.pending_calls.insert(call, PendingCall { to, response });
        state.send(now_ms, message(call));
    }
}

impl ResponseSender {
    fn is_abandoned(&self) -> bool {
        match self {
            Self::Request(sender) => sender.is_closed(),
            Self::Snapshot(sender) => sender.is_closed(),
        }
    }
}

impl SimNetworkState {
    /// Whether a request's sender or receiver is `excluded` from the request's group. A response is
    /// never excluded, because its request was already checked.
    fn is_excluded(&self, message: &SimMessage) -> bool {
        let (SimMessage::PeerRequest { from, to, group, .. }
        | SimMessage::Snapshot { from, to, group, .. }) = message
        else {
            return false;
        };
        self.excluded.contains(&(*from, *group)) || self.excluded.contains(&(*to, *group))
    }

    fn send(&mut self, now_ms: u64, message: SimMessage) {
        let NetworkQuality { delay_ms_max, lost_one_in, repeated_one_in } = self.quality;
        let is_lost = lost_one_in > 0 && self.random.one_in(lost_one_in);
        let is_cut = message.link().is_some_and(|link| self.cut_links.contains(&link));
        // Delay and repetition are chosen for lost messages too, so that a cut link does not change
        // later random numbers.
        let mut arrives_ms = now_ms + 1 + self.random.below(delay_ms_max);
        let is_repeated = repeated_one_in > 0 && self.random.one_in(repeated_one_in);
        if is_lost || is_cut {
            return self.lose(now_ms, &message);
        }
        arrives_ms += self.slow_links.delay_ms(now_ms, &message);
        if let SimMessage::PeerRequest { from, to, group, request, .. } = &message
            && !request.may_overtake()
        {
            let last_ms = self.streams.entry((*from, *to, *group)).or_default();
            arrives_ms = arrives_ms.max(*last_ms);
            *last_ms = arrives_ms;
        }
        if is_repeated && let SimMessage::PeerRequest { from, to, group, request, .. } = &message {
            let from = *from;
            let to = *to;
            let group = *group;
            let request = request.clone();
            // No call has the number 0, so the second response is ignored.
            let copy = SimMessage::PeerRequest { from, to, group, request, call: 0 };
            let copy_arrives_ms = arrives_ms + self.random.below(delay_ms_max);
            self.put_in_flight(copy_arrives_ms, copy);
        }
        self.put_in_flight(arrives_ms, message);
    }

    fn lose(&mut self, now_ms: u64, message: &SimMessage) {
        if let Some(call) = message.call_id() {
            self.broken_calls.push_back((now_ms + BROKEN_AFTER_MS, call));
        }
    }

    fn put_in_flight(&mut self, arrives_ms: u64, message: SimMessage) {
        self.last_number += 1;
        self.in_flight.insert((arrives_ms, self.last_number), message);
    }
}

/// One node's connection to the network.
pub struct SimTransport {
    pub network: SimNetwork,
    pub from: NodeId,
}

const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(5);

impl Transport for SimTransport {
    fn call_cell(
        &self,
        address: &str,
        content: Bytes,
    ) -> BoxFuture<'static, std::io::Result<Bytes>> {
        let to = address.trim_start_matches("node-").parse().expect("the address of a node");
        let (answer, response) = oneshot::channel();
        self.network.send(SimMessage::Cell {
            from: self.from,
            to,
            is_response: false,
            content,
            answer,
        });
        Box::pin(async { response.await.map_err(std::io::Error::other) })
    }

    fn exchange_disk_reports(
        &self,
        to: NodeId,
        content: Bytes,
    ) -> BoxFuture<'static, Result<Option<Bytes>, TransportError>> {
        let from = self.from;
        let (answer, response) = oneshot::channel();
        self.network.send(SimMessage::DiskReport { from, to, is_response: false, content, answer });
        Box::pin(wait_for_response(to, Duration::MAX, response))
    }

    fn ask_health(&self, to: NodeId) -> BoxFuture<'static, Result<Option<Bytes>, TransportError>> {
        let (answer, response) = oneshot::channel();
        self.network.send(SimMessage::Health { from: self.from, to, report: None, answer });
        Box::pin(wait_for_response(to, Duration::MAX, response))
    }

    fn hand_over_progress(
        &self,
        to: NodeId,
        successor: GroupId,
    ) -> BoxFuture<'static, Result<HandOverProgress, TransportError>> {
        let (answer, response) = oneshot::channel();
        self.network.send(SimMessage::HandOverPoll { from: self.from, to, successor, answer });
        Box::pin(wait_for_response(to, Duration::MAX, response))
    }

    fn call(
        &self,
        to: NodeId,
        group: GroupId,
        request: PeerRequest,
        timeout: Option<Duration>,
    ) -> BoxFuture<'static, Result<PeerResponse, TransportError>> {
        let (sender, response) = oneshot::channel();
        let from = self.from;
        let message = |call| SimMessage::PeerRequest { from, to, group, request, call };
        self.network.call(to, message, ResponseSender::Request(sender));
        Box::pin(wait_for_response(to, timeout.unwrap_or(Duration::MAX), response))
    }

    fn send_snapshot(
        &self,
        to: NodeId,
        group: GroupId,
        vote: RaftVote,
        file: SnapshotFile,
    ) -> BoxFuture<'static, Result<RaftVote, TransportError>> {
        let (sender, response) = oneshot::channel();
        let from = self.from;
        let message = |call| SimMessage::Snapshot { from, to, group, vote, file, call };
        self.network.call(to, message, ResponseSender::Snapshot(sender));
        Box::pin(wait_for_response(to, SNAPSHOT_TIMEOUT, response))
    }
}

async fn wait_for_response<T>(
    to: NodeId,
    timeout: Duration,
    response: oneshot::Receiver<T>,
) -> Result<T, TransportError> {
    match tokio::time::timeout(timeout, response).await {
        Ok(Ok(response)) => Ok(response),
        Ok(Err(_)) => Err(TransportError::Unreachable(to)),
        Err(_) => Err(TransportError::Timeout(to)),
    }
}
