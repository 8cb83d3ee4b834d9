//! Brings publications and scripts to the Redis ports of all nodes, in all cells, and counts their
//! subscriptions.
//!
//! News is not written to the log. If the link to a node is cut, a third node passes the news on.
//!
//! A node that does not answer in time may have missed news, so its subscribers are not counted. When
//! it answers again, it is told so and closes their connections. That is how a subscriber of Redis
//! learns of a gap.

mod lost_leaders;
mod publisher;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Instant,
};

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use prost::Message as _;
use switchboard_api::v1::{
    CountSubscriptionsRequest, CountSubscriptionsResponse, TellClientsRequest, TellClientsResponse,
    count_subscriptions_response::Count,
    tell_clients_request::{News, Relay},
};
use switchboard_engine::GroupId;
use switchboard_raft::{NodeId, Sickness};
use switchboard_service::Shutdown;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use tonic::Status;

use self::publisher::PublicationQueue;
use super::{
    leaders::Leaders,
    peers::{PeerNodes, cells::node_of_cell},
    replicas::Replicas,
};
use crate::limits::{CHANNEL_LIST_BYTES_MAX, CLIENT_NEWS_TIMEOUT, PEER_DIAL_PAUSE};

pub use self::publisher::PendingReceivers;

/// Maximum number of prefixes that describe the channels of steps. Each new one costs a round trip.
const CHANNEL_PREFIXES_MAX: usize = 16;
/// Maximum length of one of these prefixes.
const CHANNEL_PREFIX_BYTES_MAX: usize = 32;

/// The Redis port of this node, which a crate above this one has.
pub trait RedisPort: Send + Sync {
    /// Returns the number of subscriptions that have got the news.
    fn tell(&self, news: &News) -> u64;

    /// Closes the connections that may have missed a publication for one of `channels`.
    fn close_subscribers_of(&self, channels: &ChannelPrefixes);

    fn count_subscriptions(
        &self,
        request: &CountSubscriptionsRequest,
        counts: &mut SubscriptionCounts,
    );
}

/// Adds up the subscribers of each name, within the size of a response.
#[derive(Default)]
pub struct SubscriptionCounts {
    by_name: BTreeMap<Bytes, u64>,
    bytes: usize,
    is_too_large: bool,
}

impl SubscriptionCounts {
    /// What a count takes in a response, beside its name.
    const OVERHEAD_BYTES: usize = 16;

    pub fn add(&mut self, name: &Bytes, subscribers: u64) {
        if let Some(count) = self.by_name.get_mut(name) {
            *count += subscribers;
            return;
        }
        self.bytes += Self::OVERHEAD_BYTES + name.len();
        self.is_too_large |= self.bytes > CHANNEL_LIST_BYTES_MAX;
        if !self.is_too_large {
            self.by_name.insert(name.clone(), subscribers);
        }
    }

    /// `None` if the names did not fit.
    pub fn finish(self) -> Option<BTreeMap<Bytes, u64>> {
        (!self.is_too_large).then_some(self.by_name)
    }

    fn into_response(self) -> CountSubscriptionsResponse {
        let is_too_large = self.is_too_large;
        let counts = self.finish().into_iter().flatten();
        let counts = counts.map(|(name, subscribers)| Count { name, subscribers }).collect();
        CountSubscriptionsResponse { counts, is_too_large }
    }
}

pub struct ClientNews {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    port: OnceLock<Box<dyn RedisPort>>,
    /// When each node may last have missed a publication, until it has been told so.
    missed_at: Mutex<BTreeMap<NodeId, Instant>>,
    has_missed: Notify,
    /// The channels to which a script or a transaction may have published. Nodes pass them on.
    step_channels: Mutex<ChannelPrefixes>,
    /// The channels that this node has announced for each group, with the term of its leadership.
    announcements: Mutex<BTreeMap<GroupId, (u64, ChannelPrefixes)>>,
    /// A queue for each other node. The lock is held while one call publishes on this node.
    publications: Mutex<BTreeMap<NodeId, PublicationQueue>>,
}

impl ClientNews {
    /// Its tasks run until the shutdown.
    pub(crate) fn start(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        leaders: &Arc<Leaders>,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        let news = Arc::new(Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            port: OnceLock::new(),
            missed_at: Mutex::default(),
            has_missed: Notify::new(),
            step_channels: Mutex::default(),
            announcements: Mutex::default(),
            publications: Mutex::default(),
        });
        let tasks = shutdown.background();
        tasks.start("missed_news", news.clone(), Self::report_misses);
        tasks.start("publishers", (news.clone(), leaders.clone()), |(news, leaders)| {
            news.watch_leaders(leaders)
        });
        news
    }

    /// Only the first call has an effect.
    pub fn set_port(&self, port: Box<dyn RedisPort>) {
        self.port.get_or_init(|| port);
    }

    /// Closes the subscribers of all nodes, because a step with publications may have been committed.
    pub fn note_lost_publications(&self) {
        if let Some(port) = self.port.get() {
            port.close_subscribers_of(&self.copy_step_channels());
        }
        self.note_misses(self.list_all_others());
    }

    fn copy_step_channels(&self) -> ChannelPrefixes {
        self.step_channels.lock().clone()
    }

    fn note_misses(&self, nodes: impl IntoIterator<Item = NodeId>) {
        self.missed_at.lock().extend(nodes.into_iter().map(|node| (node, Instant::now())));
        self.has_missed.notify_one();
    }

    /// Tells all nodes but this one. Returns the number of receivers.
    pub async fn tell_others(&self, news: News) -> u64 {
        self.tell_nodes(self.list_all_others(), &TellClientsRequest { news: Some(news) }).await
    }

    /// Passes on the news of another cell.
    pub(crate) async fn tell_cell(&self, request: &TellClientsRequest) -> TellClientsResponse {
        let mut answer = self.answer_here(request);
        answer.receivers += self.tell_nodes(self.list_other_members(), request).await;
        answer
    }

    fn answer_here(&self, request: &TellClientsRequest) -> TellClientsResponse {
        TellClientsResponse { receivers: self.tell_here(request), is_relayed: false }
    }

    /// Answers another node of this cell.
    pub(crate) async fn answer(&self, request: &TellClientsRequest) -> TellClientsResponse {
        let Some(News::Relay(relay)) = &request.news else {
            return self.answer_here(request);
        };
        let Ok(request) = TellClientsRequest::decode(relay.request.clone()) else {
            return TellClientsResponse::default();
        };
        let answer = self.peers.forward(relay.to_node_id, request).await;
        answer.map(|it| TellClientsResponse { is_relayed: true, ..it }).unwrap_or_default()
    }

    fn tell_here(&self, request: &TellClientsRequest) -> u64 {
        let told = self.port.get().zip(request.news.as_ref());
        told.map_or(0, |(port, news)| port.tell(news))
    }

    async fn tell_nodes(&self, nodes: Vec<NodeId>, request: &TellClientsRequest) -> u64 {
        let is_for_subscribers =
            !matches!(request.news, Some(News::Script(_) | News::ForgetScripts(_)));
        let tell = async |node| {
            let receivers = self.tell_node(node, request.clone()).await.map(|it| it.receivers);
            if receivers.is_none() && is_for_subscribers {
                self.note_misses([node]);
            }
            receivers.unwrap_or(0)
        };
        join_all(nodes.into_iter().map(tell)).await.into_iter().sum()
    }

    /// Returns `None` if the node may not have got the news.
    async fn tell_node(
        &self,
        node: NodeId,
        mut request: TellClientsRequest,
    ) -> Option<TellClientsResponse> {
        let relay = self.find_relay(node);
        if relay.is_some() {
            let relayed = Relay { to_node_id: node, request: request.encode_to_vec().into() };
            request.news = Some(News::Relay(relayed));
        }
        let answer = self.peers.forward(relay.unwrap_or(node), request);
        let answer = timeout(CLIENT_NEWS_TIMEOUT, answer).await.ok()?.ok()?;
        (relay.is_none() || answer.is_relayed).then_some(answer)
    }

    /// A third node, if the link to `peer` is cut.
    fn find_relay(&self, peer: NodeId) -> Option<NodeId> {
        if self.peers.is_connected(peer) {
            return None;
        }
        let findings = self.replicas.raft().health();
        findings.iter().find(|it| it.sickness == Sickness::LinkCut { peer })?;
        self.list_other_members().into_iter().find(|node| self.peers.is_connected(*node))
    }

    /// Tells each node that may have missed a publication. Does not return.
    async fn report_misses(self: Arc<Self>) {
        loop {
            let others = self.list_all_others();
            self.missed_at.lock().retain(|node, _| others.contains(node));
            let misses = self.missed_at.lock().clone();
            if misses.is_empty() {
                self.has_missed.notified().await;
            }
            join_all(misses.into_iter().map(|(node, at)| self.report_miss(node, at))).await;
            sleep(PEER_DIAL_PAUSE).await;
        }
    }

    async fn report_miss(&self, node: NodeId, at: Instant) {
        let ms_ago = u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
        let request = TellClientsRequest { news: Some(News::MissedMsAgo(ms_ago)) };
        if self.tell_node(node, request).await.is_some() {
            self.missed_at.lock().retain(|missing, latest| (*missing, *latest) != (node, at));
        }
    }

    pub async fn count_everywhere(
        &self,
        request: &CountSubscriptionsRequest,
    ) -> SubscriptionCounts {
        self.count_with(self.list_all_others(), request).await
    }

    /// Answers another cell.
    pub(crate) async fn count_in_cell(
        &self,
        request: &CountSubscriptionsRequest,
    ) -> CountSubscriptionsResponse {
        self.count_with(self.list_other_members(), request).await.into_response()
    }

    pub(crate) fn count_here(
        &self,
        request: &CountSubscriptionsRequest,
    ) -> CountSubscriptionsResponse {
        self.count_own(request).into_response()
    }

    fn count_own(&self, request: &CountSubscriptionsRequest) -> SubscriptionCounts {
        let mut counts = SubscriptionCounts::default();
        if let Some(port) = self.port.get() {
            port.count_subscriptions(request, &mut counts);
        }
        counts
    }

    /// Counts at this node and at `nodes`.
    async fn count_with(
        &self,
        nodes: Vec<NodeId>,
        request: &CountSubscriptionsRequest,
    ) -> SubscriptionCounts {
        let mut counts = self.count_own(request);
        for answer in ask_nodes(nodes, |node| self.peers.forward(node, request.clone())).await {
            counts.is_too_large |= answer.is_too_large;
            for count in &answer.counts {
                counts.add(&count.name, count.subscribers);
            }
        }
        counts
    }

    /// The other nodes of this cell, and one node for each other cell.
    fn list_all_others(&self) -> Vec<NodeId> {
        let mut nodes = self.list_other_members();
        self.replicas.read_meta(|meta| {
            let others = meta.cells().into_iter().flat_map(|map| map.others());
            nodes.extend(others.map(|(id, _)| node_of_cell(id)));
        });
        nodes
    }

    fn list_other_members(&self) -> Vec<NodeId> {
        let membership = self.peers.membership();
        let members = membership.iter().flat_map(|it| &it.members).map(|it| it.node_id);
        members.filter(|node| *node != self.replicas.node_id()).collect()
    }
}

/// Returns the answers that have come in time.
async fn ask_nodes<T, F: Future<Output = Result<T, Status>>>(
    nodes: Vec<NodeId>,
    ask: impl Fn(NodeId) -> F,
) -> Vec<T> {
    let answers = join_all(nodes.into_iter().map(|node| timeout(CLIENT_NEWS_TIMEOUT, ask(node))));
    answers.await.into_iter().flatten().flatten().collect()
}

/// Describes any number of channels in a few bytes.
///
/// Covers every channel that was added, and others that begin like one of them.
///
/// Locks often have a channel each. When the prefixes become too many, they are shortened.
#[derive(Clone, Debug, Default)]
pub struct ChannelPrefixes {
    /// No prefix begins with another one.
    prefixes: Vec<Bytes>,
}

impl ChannelPrefixes {
    pub fn covers(&self, channel: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| channel.starts_with(prefix))
    }

    /// True if a covered channel may begin with `start`, such as the literal start of a pattern.
    pub fn overlaps(&self, start: &[u8]) -> bool {
        self.covers(start) || self.prefixes.iter().any(|prefix| prefix.starts_with(start))
    }

    fn add_all(&mut self, channels: &[Bytes]) {
        for channel in channels {
            self.add_prefix(channel, CHANNEL_PREFIX_BYTES_MAX);
            while self.prefixes.len() > CHANNEL_PREFIXES_MAX {
                self.shorten();
            }
        }
    }

    fn as_slice(&self) -> &[Bytes] {
        &self.prefixes
    }

    fn add_prefix(&mut self, channel: &[u8], bytes_max: usize) {
        let start = &channel[..channel.len().min(bytes_max)];
        if !self.covers(start) {
            self.prefixes.retain(|prefix| !prefix.starts_with(start));
            self.prefixes.push(Bytes::copy_from_slice(start));
        }
    }

    fn shorten(&mut self) {
        let longest = self.prefixes.iter().map(Bytes::len).max().unwrap_or(0);
        for prefix in std::mem::take(&mut self.prefixes) {
            self.add_prefix(&prefix, longest / 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add_channels(channels: impl Iterator<Item = String>) -> ChannelPrefixes {
        let channels = Vec::from_iter(channels.map(Bytes::from));
        let mut prefixes = ChannelPrefixes::default();
        prefixes.add_all(&channels);
        assert!(channels.iter().all(|channel| prefixes.covers(channel)));
        assert!(prefixes.as_slice().len() <= CHANNEL_PREFIXES_MAX);
        prefixes
    }

    #[test]
    fn the_channels_of_many_locks_do_not_cover_those_of_other_libraries() {
        let prefixes = add_channels((0..1_000).map(|n| format!("redisson_lock__channel:{{{n}}}")));
        assert!(!prefixes.covers(b"socket.io#/#"));
        assert!(!prefixes.overlaps(b"socket.io#"));
        for pattern_start in ["", "redisson_", "redisson_lock__channel:{7"] {
            assert!(prefixes.overlaps(pattern_start.as_bytes()), "{pattern_start}");
        }
    }

    #[test]
    fn channels_without_a_common_start_are_covered_too() {
        add_channels(('A'..='z').map(|letter| format!("{letter}-channel")));
        assert!(!ChannelPrefixes::default().overlaps(b""));
    }
}
