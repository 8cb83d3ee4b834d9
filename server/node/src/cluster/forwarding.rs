//! Has a request answered by the right node, usually the leader of the user's shard.
//!
//! A request is forwarded at most once within a cell. The receiving node answers the request
//! itself, even if it has lost the leadership meanwhile. The first node then gets UNAVAILABLE, and
//! holds the request or passes the error on.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use switchboard_api::{
    rpc::NodeRequest,
    v1::{forwarded_answer::Answer, forwarded_call::Call},
};
use switchboard_raft::{NodeId, shard_of};
use switchboard_service::grpc::Patience;
use tonic::Status;

use super::{
    holding::{CallHolder, Destination},
    leaders::Leaders,
    peers::PeerNodes,
    replicas::Replicas,
};
use crate::{
    cluster::holding::{AttemptVerdict, LeaderCall, PendingOutcomes},
    errors,
};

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

/// How a request is held while its shard has no leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HoldRule {
    /// See [`LeaderCall::is_repeatable`].
    pub is_repeatable: bool,
    /// See [`LeaderCall::is_ordered`].
    pub is_ordered: bool,
}

impl HoldRule {
    /// The request is sent again even if it may have taken effect.
    pub const REPEAT: Self = Self { is_repeatable: true, is_ordered: false };
    /// The request is sent again only if it has certainly had no effect.
    pub const ONCE: Self = Self { is_repeatable: false, is_ordered: false };

    #[must_use]
    pub const fn repeat_if(is_repeatable: bool) -> Self {
        Self { is_repeatable, is_ordered: false }
    }

    #[must_use]
    pub const fn in_order(self) -> Self {
        Self { is_ordered: true, ..self }
    }
}

/// Holds a request that has one destination as a whole.
struct SingleCall<'a> {
    forwarder: &'a Forwarder,
    here: &'a dyn RpcTable,
    destination: Destination<'a>,
    rule: HoldRule,
}

impl LeaderCall for SingleCall<'_> {
    type Item = Call;
    type Outcome = Result<Answer, Status>;

    fn destination<'a>(&'a self, _: &'a Call) -> Destination<'a> {
        self.destination
    }

    fn ask(
        &self,
        leader: Option<NodeId>,
        calls: Vec<Call>,
        waited: Duration,
    ) -> PendingOutcomes<'_, Self::Outcome> {
        let ask = |call| self.forwarder.ask_leader(leader, call, waited, self.here);
        Box::pin(futures::future::join_all(calls.into_iter().map(ask)))
    }

    fn judge(&self, outcome: &Self::Outcome) -> AttemptVerdict {
        outcome.as_ref().map_or_else(AttemptVerdict::of_error, |_| AttemptVerdict::Answered)
    }

    fn no_leader() -> Self::Outcome {
        Err(errors::no_leader_in_time())
    }

    fn outcome_unknown() -> Self::Outcome {
        Err(errors::leader_silent())
    }

    fn is_repeatable(&self) -> bool {
        self.rule.is_repeatable
    }

    fn is_ordered(&self) -> bool {
        self.rule.is_ordered
    }
}

impl Forwarder {
    /// Has a request answered at `destination`, and holds it while that has no leader. `here` answers
    /// for this node.
    pub async fn hold<R: NodeRequest>(
        &self,
        destination: Destination<'_>,
        request: R,
        rule: HoldRule,
        patience: Patience,
        here: &dyn RpcTable,
    ) -> Result<R::Response, Status> {
        let call = SingleCall { forwarder: self, here, destination, rule };
        let answer = hold_any(call, request.into_call(), patience).await?;
        R::unwrap_answer(answer).ok_or_else(errors::wrong_answer)
    }
}

/// This part is compiled once for all requests.
fn hold_any(call: SingleCall<'_>, request: Call, patience: Patience) -> PendingAnswer<'_> {
    Box::pin(async move {
        let mut outcomes = call.forwarder.holder().ask(&call, vec![request], patience).await;
        outcomes.pop().unwrap_or_else(SingleCall::no_leader)
    })
}
