//! Brings publications and scripts to the Redis ports of all nodes, in all cells.
//!
//! News is not logged. A node that does not answer in time misses it, like a subscriber of Redis that
//! is not connected.

use std::sync::{Arc, OnceLock};

use futures::future::join_all;
use switchboard_api::v1::{TellClientsRequest, TellClientsResponse, tell_clients_request::News};
use switchboard_raft::NodeId;

use super::{
    peers::{PeerNodes, cells::node_of_cell},
    replicas::Replicas,
};
use crate::limits::CLIENT_NEWS_TIMEOUT;

/// Returns the number of subscriptions that have got the news.
type NewsListener = Box<dyn Fn(&News) -> u64 + Send + Sync>;

pub struct ClientNews {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    listener: OnceLock<NewsListener>,
}

impl ClientNews {
    pub(crate) fn new(replicas: &Arc<Replicas>, peers: &Arc<PeerNodes>) -> Self {
        Self { replicas: replicas.clone(), peers: peers.clone(), listener: OnceLock::new() }
    }

    /// Only the first call has an effect.
    pub fn set_listener(&self, listener: NewsListener) {
        self.listener.get_or_init(|| listener);
    }

    /// Tells all nodes but this one. Returns the number of receivers.
    pub async fn tell_others(&self, news: News) -> u64 {
        let request = TellClientsRequest { news: Some(news) };
        let mut nodes = self.list_other_members();
        self.replicas.read_meta(|meta| {
            let others = meta.cells().into_iter().flat_map(|map| map.others());
            nodes.extend(others.map(|(id, _)| node_of_cell(id)));
        });
        self.tell_nodes(nodes, &request).await
    }

    /// Passes on the news of another cell.
    pub(crate) async fn tell_cell(&self, request: &TellClientsRequest) -> TellClientsResponse {
        let here = self.tell_here(request).receivers;
        TellClientsResponse {
            receivers: here + self.tell_nodes(self.list_other_members(), request).await,
        }
    }

    fn list_other_members(&self) -> Vec<NodeId> {
        let membership = self.peers.membership();
        let members = membership.iter().flat_map(|it| &it.members).map(|it| it.node_id);
        members.filter(|node| *node != self.replicas.node_id()).collect()
    }

    pub(crate) fn tell_here(&self, request: &TellClientsRequest) -> TellClientsResponse {
        let told = self.listener.get().zip(request.news.as_ref());
        TellClientsResponse { receivers: told.map_or(0, |(listener, news)| listener(news)) }
    }

    async fn tell_nodes(&self, nodes: Vec<NodeId>, request: &TellClientsRequest) -> u64 {
        let tell = |node| {
            tokio::time::timeout(CLIENT_NEWS_TIMEOUT, self.peers.forward(node, request.clone()))
        };
        let answers = join_all(nodes.into_iter().map(tell)).await;
        answers.into_iter().flatten().flatten().map(|answer| answer.receivers).sum()
    }
}
