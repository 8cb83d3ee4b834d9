//! Holds a request that has one destination as a whole.

use std::time::Duration;

use switchboard_api::{
    rpc::NodeRequest,
    v1::{forwarded_answer::Answer, forwarded_call::Call},
};
use switchboard_raft::NodeId;
use switchboard_service::grpc::Patience;
use tonic::Status;

use super::{Forwarder, PendingAnswer, RpcTable};
use crate::{
    cluster::holding::{AttemptVerdict, Destination, LeaderCall, PendingOutcomes},
    errors,
};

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
