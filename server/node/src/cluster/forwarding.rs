//! Has a request answered by the right node, usually the leader of the user's shard.
//!
//! A request is forwarded at most once within a cell. The receiving node answers the request
//! itself, even if it has lost the leadership meanwhile. The first node then gets UNAVAILABLE, and
//! holds the request or passes the error on.

pub(crate) mod held_request;

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use switchboard_api::{
    rpc::NodeRequest,
    v1::{forwarded_answer::Answer, forwarded_call::Call},
};
use switchboard_raft::{NodeId, shard_of};
use tonic::Status;

use super::{
    holding::{CallHolder, Destination},
    leaders::Leaders,
    peers::PeerNodes,
    replicas::Replicas,
};
use crate::errors;

/// The answer to a request, which is not computed until this is polled.
pub type PendingAnswer<'a> = BoxFuture<'a, Result<Answer, Status>>;

/// Answers the requests that other nodes forward. [`rpc_table`](crate::rpc_table) implements it.
pub trait RpcTable: Send + Sync {
    fn has_call(&self, call: &Call) -> bool;

    /// Answers from the replicas of this node. `waited` is the time since the client has made the
    /// call, or 0 if it was neither held nor repeated.
    fn answer_call(&self, call: Call, waited: Duration) -> PendingAnswer<'_>;

    /// Passes a request from another cell to the nodes of this cell that answer it.
    fn answer_other_cell(&self, call: Call, waited: Duration) -> PendingAnswer<'_>;
}

/// Chooses the node that answers a request, and sends the request there.
///
/// The caller passes `answer_here`, which is called if this node is the one to answer. So the
/// forwarder depends on none of the parts that answer requests.
pub struct Forwarder {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    leaders: Arc<Leaders>,
    holder: Arc<CallHolder>,
}

impl Forwarder {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        leaders: &Arc<Leaders>,
        holder: &Arc<CallHolder>,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            leaders: leaders.clone(),
            holder: holder.clone(),
        })
    }

    pub fn holder(&self) -> &CallHolder {
        &self.holder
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

    /// Like [`Self::ask_node`], for a request of any type. `leader` is `None` for this node.
    pub fn ask_leader<'a>(
        &self,
        leader: Option<NodeId>,
        call: Call,
        waited: Duration,
        here: &'a dyn RpcTable,
    ) -> PendingAnswer<'a> {
        match leader.filter(|node| *node != self.replicas.node_id()) {
            Some(node) => Box::pin(self.peers.forward_held_call(node, call, waited)),
            None => here.answer_call(call, waited),
        }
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
