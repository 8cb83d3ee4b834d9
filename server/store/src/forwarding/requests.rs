//! The requests that nodes forward to each other.
//!
//! A request is forwarded at most once within a cell. The receiving node answers the request
//! itself, even if it has lost the leadership meanwhile. The client then gets UNAVAILABLE and tries
//! again. The tables of rpcs say how each request is answered.

use std::future::ready;

use futures::future::BoxFuture;
use switchboard_api::{
    rpc::NodeRequest,
    v1::{self, forwarded_answer::Answer, forwarded_call::Call},
};
use switchboard_raft::NodeId;
use tonic::Status;

use crate::{errors, store_node::StoreNode};

/// The answer to a request, which is not computed until this is polled.
pub(crate) type PendingAnswer<'a> = BoxFuture<'a, Result<Answer, Status>>;

/// The node that answers a request.
#[derive(Clone, Copy)]
#[allow(clippy::enum_variant_names, reason = "the tables of rpcs use the variants alone")]
pub(crate) enum Destination<'a> {
    /// The leader of this user's shard.
    UserLeader(&'a [u8]),
    /// The leader of this shard.
    ShardLeader(u32),
    /// The leader of the meta group.
    MetaLeader,
}

impl StoreNode {
    /// The last known node for `destination`, which may be this node or stand for another cell.
    pub(crate) fn find_node(&self, destination: Destination<'_>) -> Result<NodeId, Status> {
        let leader = match destination {
            Destination::UserLeader(user) => return self.node_for_user(user),
            Destination::ShardLeader(shard) => {
                self.remote_shard_leader(shard, self.shard_replica(shard).as_deref())
            }
            Destination::MetaLeader => self.remote_leader(self.raft_node.meta()),
        };
        Ok(leader.unwrap_or(self.raft_node.node_id()))
    }

    /// Sends a request to another node. The request is queued by this call, before the future is
    /// polled. So requests to one node arrive in the order of the calls.
    pub(crate) fn forward<R: NodeRequest>(
        &self,
        to: NodeId,
        request: R,
    ) -> impl Future<Output = Result<R::Response, Status>> + Send + use<R> {
        let answer = self.peers.forward(to, request.into_call());
        async move { R::unwrap_answer(answer.await?).ok_or_else(|| errors::peer_unreachable(to)) }
    }

    /// Sends a request to a node and returns the response. A request for this node is handled
    /// locally.
    pub(crate) async fn ask_node<R: NodeRequest>(
        &self,
        node: NodeId,
        request: R,
    ) -> Result<R::Response, Status> {
        let answer = self.ask(node, request.into_call()).await?;
        R::unwrap_answer(answer).ok_or_else(|| errors::peer_unreachable(node))
    }

    /// The part of [`Self::ask_node`] that is the same for all requests.
    pub(crate) fn ask(&self, node: NodeId, call: Call) -> PendingAnswer<'_> {
        if node == self.raft_node.node_id() {
            return self.answer_call(call);
        }
        Box::pin(self.peers.forward(node, call))
    }

    /// Answers a request from the replicas of this node.
    pub(crate) fn answer_here<R: NodeRequest>(
        &self,
        request: R,
    ) -> impl Future<Output = Result<R::Response, Status>> {
        self.ask_node(self.raft_node.node_id(), request)
    }

    /// Passes a request of operators to the handler that was registered for them.
    pub(crate) fn answer_admin_call(&self, call: Call) -> PendingAnswer<'static> {
        match self.admin_handler.get() {
            Some(handler) => handler(call),
            None => Box::pin(ready(Err(errors::not_yet("this node is starting")))),
        }
    }

    /// Sends a request to the last known leader of the meta group and returns the response.
    pub(crate) async fn ask_meta_leader<R: NodeRequest>(
        &self,
        request: R,
    ) -> Result<R::Response, Status> {
        self.ask_node(self.find_node(Destination::MetaLeader)?, request).await
    }

    /// Answers a request that another node forwarded. That node has checked the caller's
    /// permissions.
    pub(crate) async fn answer_forwarded(
        &self,
        call: Call,
        is_from_other_cell: bool,
    ) -> v1::ForwardedAnswer {
        let answer = if is_from_other_cell {
            Box::pin(self.answer_other_cell(call)).await
        } else {
            self.answer_call(call).await
        };
        let answer = answer.unwrap_or_else(|status| {
            Answer::Error(v1::ForwardedError {
                code: status.code().into(),
                message: status.message().to_owned(),
                details: bytes::Bytes::copy_from_slice(status.details()),
            })
        });
        v1::ForwardedAnswer { answer: Some(answer) }
    }
}
