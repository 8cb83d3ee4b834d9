//! Has a request answered by the right node, usually the leader of the user's shard.
//!
//! A request is forwarded at most once within a cell. The receiving node answers the request
//! itself, even if it has lost the leadership meanwhile. The client then gets UNAVAILABLE and tries
//! again.

use std::sync::Arc;

use futures::future::BoxFuture;
use switchboard_api::{
    rpc::NodeRequest,
    v1::{forwarded_answer::Answer, forwarded_call::Call},
};
use switchboard_raft::{NodeId, shard_of};
use tonic::Status;

use super::{leaders::Leaders, peers::PeerNodes, replicas::Replicas};
use crate::errors;

/// The answer to a request, which is not computed until this is polled.
pub type PendingAnswer<'a> = BoxFuture<'a, Result<Answer, Status>>;

/// Answers the requests that other nodes forward. [`rpc_table`](crate::rpc_table) implements it.
pub trait RpcTable: Send + Sync {
    fn has_call(&self, call: &Call) -> bool;

    /// Answers from the replicas of this node.
    fn answer_call(&self, call: Call) -> PendingAnswer<'_>;

    /// Passes a request from another cell to the nodes of this cell that answer it.
    fn answer_other_cell(&self, call: Call) -> PendingAnswer<'_>;
}

/// The node that answers a request.
#[derive(Clone, Copy)]
#[allow(clippy::enum_variant_names, reason = "the tables of rpcs use the variants alone")]
pub enum Destination<'a> {
    /// The leader of this user's shard.
    UserLeader(&'a [u8]),
    /// The leader of this shard.
    ShardLeader(u32),
    /// The leader of the meta group.
    MetaLeader,
}

/// Chooses the node that answers a request, and sends the request there.
///
/// The caller passes `answer_here`, which is called if this node is the one to answer. So the
/// forwarder depends on none of the parts that answer requests.
pub struct Forwarder {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    leaders: Arc<Leaders>,
}

impl Forwarder {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        leaders: &Arc<Leaders>,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            leaders: leaders.clone(),
        })
    }

    /// Has `node` answer a request.
    pub async fn ask_node<R: NodeRequest, F>(
        &self,
        node: NodeId,
        request: R,
        answer_here: impl FnOnce(R) -> F,
    ) -> Result<R::Response, Status>
    where
        F: Future<Output = Result<R::Response, Status>>,
    {
        if node == self.replicas.node_id() {
            return answer_here(request).await;
        }
        self.peers.forward(node, request).await
    }

    /// Has the last known leader of the meta group answer a request.
    pub async fn ask_meta_leader<R: NodeRequest, F>(
        &self,
        request: R,
        answer_here: impl FnOnce(R) -> F,
    ) -> Result<R::Response, Status>
    where
        F: Future<Output = Result<R::Response, Status>>,
    {
        self.ask_node(self.find_node(Destination::MetaLeader)?, request, answer_here).await
    }

    /// Has the last known leader of a shard answer a request.
    pub async fn ask_shard_leader<R: NodeRequest, F>(
        &self,
        shard: u32,
        request: R,
        answer_here: impl FnOnce(R) -> F,
    ) -> Result<R::Response, Status>
    where
        F: Future<Output = Result<R::Response, Status>>,
    {
        self.ask_node(self.find_node(Destination::ShardLeader(shard))?, request, answer_here).await
    }

    /// Like [`Self::ask_node`], for a request of any type.
    pub fn ask_node_any<'a>(
        &self,
        node: NodeId,
        call: Call,
        answer_here: impl FnOnce(Call) -> PendingAnswer<'a>,
    ) -> PendingAnswer<'a> {
        if node == self.replicas.node_id() {
            return answer_here(call);
        }
        Box::pin(self.peers.forward_call(node, call))
    }

    /// The last known node for `destination`, which may be this node or stand for another cell.
    pub fn find_node(&self, destination: Destination<'_>) -> Result<NodeId, Status> {
        let leader = match destination {
            Destination::UserLeader(user) => return self.leaders.node_for_user(user),
            Destination::ShardLeader(shard) => self
                .leaders
                .remote_shard_leader(shard, self.replicas.shard_replica(shard).as_deref()),
            Destination::MetaLeader => self.leaders.remote_leader(self.replicas.meta()),
        };
        Ok(leader.unwrap_or(self.replicas.node_id()))
    }

    /// The node of this cell that answers a request from another cell.
    pub fn find_node_in_cell(&self, destination: Destination<'_>) -> Result<NodeId, Status> {
        let shard = match destination {
            Destination::UserLeader(user) => {
                shard_of(user, self.replicas.shard_count().unwrap_or(1))
            }
            Destination::ShardLeader(shard) => shard,
            Destination::MetaLeader => return Err(errors::stays_in_cell()),
        };
        let leader =
            self.leaders.remote_shard_leader(shard, self.replicas.shard_replica(shard).as_deref());
        Ok(self.leaders.within_cell(leader).unwrap_or(self.replicas.node_id()))
    }
}
