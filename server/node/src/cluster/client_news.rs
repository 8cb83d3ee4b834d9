//! Brings publications and scripts to the Redis ports of all nodes, in all cells, and counts their
//! subscriptions.
//!
//! News is not logged. A node that does not answer in time misses it, like a subscriber of Redis that
//! is not connected. So its subscribers are not counted either.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;
use futures::future::join_all;
use switchboard_api::v1::{
    CountSubscriptionsRequest, CountSubscriptionsResponse, TellClientsRequest, TellClientsResponse,
    count_subscriptions_response::Count, tell_clients_request::News,
};
use switchboard_raft::NodeId;
use tokio::time::timeout;
use tonic::Status;

use super::{
    peers::{PeerNodes, cells::node_of_cell},
    replicas::Replicas,
};
use crate::limits::{CHANNEL_LIST_BYTES_MAX, CLIENT_NEWS_TIMEOUT};

/// The Redis port of this node, which a crate above this one has.
pub trait RedisPort: Send + Sync {
    /// Returns the number of subscriptions that have got the news.
    fn tell(&self, news: &News) -> u64;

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
}

impl ClientNews {
    pub(crate) fn new(replicas: &Arc<Replicas>, peers: &Arc<PeerNodes>) -> Self {
        Self { replicas: replicas.clone(), peers: peers.clone(), port: OnceLock::new() }
    }

    /// Only the first call has an effect.
    pub fn set_port(&self, port: Box<dyn RedisPort>) {
        self.port.get_or_init(|| port);
    }

    /// Returns the number of receivers.
    pub async fn tell_all(&self, news: News) -> u64 {
        let here = self.port.get().map_or(0, |port| port.tell(&news));
        here + self.tell_others(news).await
    }

    /// Tells all nodes but this one. Returns the number of receivers.
    pub async fn tell_others(&self, news: News) -> u64 {
        self.tell_nodes(self.list_all_others(), &TellClientsRequest { news: Some(news) }).await
    }

    /// Passes on the news of another cell.
    pub(crate) async fn tell_cell(&self, request: &TellClientsRequest) -> TellClientsResponse {
        let here = self.tell_here(request).receivers;
        TellClientsResponse {
            receivers: here + self.tell_nodes(self.list_other_members(), request).await,
        }
    }

    pub(crate) fn tell_here(&self, request: &TellClientsRequest) -> TellClientsResponse {
        let told = self.port.get().zip(request.news.as_ref());
        TellClientsResponse { receivers: told.map_or(0, |(port, news)| port.tell(news)) }
    }

    async fn tell_nodes(&self, nodes: Vec<NodeId>, request: &TellClientsRequest) -> u64 {
        let answers = ask_nodes(nodes, |node| self.peers.forward(node, request.clone())).await;
        answers.iter().map(|answer| answer.receivers).sum()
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
            answer.counts.iter().for_each(|count| counts.add(&count.name, count.subscribers));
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
