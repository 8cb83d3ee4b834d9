//! Batches whose items belong to different shards: each item is answered by the leader of its
//! user's shard, and the results are returned in the order of the items.

use std::time::Duration;

use switchboard_api::v1::{ItemFault, ItemStatus};
use switchboard_node::{AttemptVerdict, Destination, HoldRule, LeaderCall, PendingOutcomes, Reach};
use switchboard_raft::NodeId;
use switchboard_service::grpc::Patience;
use tonic::{Code, Status};

use crate::{
    batch_items::BatchRequest,
    errors,
    item_faults::{CheckedItem as _, check_items, list_faults},
    messaging::Messaging,
};

struct BatchCall<'a, R> {
    store: &'a Messaging,
    /// The request without its items.
    empty_request: R,
    rule: HoldRule,
}

/// The result of an item, or the error of the request that it was part of.
type ItemOutcome<R> = Result<<R as BatchRequest>::ItemResult, Status>;

impl<'a, R: BatchRequest> BatchCall<'a, R> {
    fn take_items(store: &'a Messaging, mut request: R) -> (Self, Vec<R::Item>) {
        let rule = request.hold_rule();
        let items = std::mem::take(request.items_mut());
        (Self { store, empty_request: request, rule }, items)
    }

    /// A held call keeps its items, so only those that fail are checked again.
    async fn hold(&self, items: Vec<R::Item>, patience: Patience) -> Result<R::Response, Status> {
        if patience.hold_max == Some(Duration::ZERO) {
            return self.attempt_once(items, Reach::AllCells, patience.waited).await;
        }
        let outcomes = self.store.forwarder.holder().ask(self, &items[..], patience).await;
        join_outcomes::<R>(outcomes, |index| items.get(index)?.check().err())
    }

    /// The attempt consumes the items. Checking them first is cheaper than a copy.
    async fn attempt_once(
        &self,
        items: Vec<R::Item>,
        reach: Reach,
        waited: Duration,
    ) -> Result<R::Response, Status> {
        let mut faults = check_items(&items);
        let outcomes = self.store.forwarder.holder().ask_once(self, items, reach, waited).await;
        join_outcomes::<R>(outcomes, |index| faults.remove(&index))
    }
}

impl<R: BatchRequest> LeaderCall for BatchCall<'_, R> {
    type Item = R::Item;
    type Outcome = ItemOutcome<R>;

    fn destination<'a>(&'a self, item: &'a R::Item) -> Destination<'a> {
        Destination::UserLeader(R::user(item))
    }

    fn ask(
        &self,
        leader: Option<NodeId>,
        items: Vec<R::Item>,
        waited: Duration,
    ) -> PendingOutcomes<'_, ItemOutcome<R>> {
        let count = items.len();
        let mut request = self.empty_request.clone();
        *request.items_mut() = items;
        let answer =
            self.store.forwarder.ask_leader(leader, request.into_call(), waited, self.store);
        Box::pin(async move {
            let unwrap = |answer| R::unwrap_answer(answer).ok_or_else(errors::wrong_answer);
            let mut outcomes = match answer.await.and_then(unwrap) {
                Ok(response) => Vec::from_iter(R::into_results(response).into_iter().map(Ok)),
                Err(error) => vec![Err(error); count],
            };
            outcomes.resize_with(count, Self::outcome_unknown);
            let is_unanswered = |outcome| self.judge(outcome) != AttemptVerdict::Answered;
            if leader.is_some() && outcomes.iter().any(is_unanswered) {
                self.store.leaders.invalidate();
            }
            outcomes
        })
    }

    fn judge(&self, outcome: &ItemOutcome<R>) -> AttemptVerdict {
        match outcome {
            Err(error) => AttemptVerdict::of_error(error),
            Ok(result) => match R::status(result) {
                ItemStatus::Unavailable if !R::is_decided(result) => AttemptVerdict::Unknown,
                ItemStatus::Overloaded => AttemptVerdict::Refused,
                _ => AttemptVerdict::Answered,
            },
        }
    }

    fn no_leader() -> ItemOutcome<R> {
        Err(errors::no_leader_in_time())
    }

    fn outcome_unknown() -> ItemOutcome<R> {
        Err(errors::leader_silent())
    }

    fn is_repeatable(&self) -> bool {
        self.rule.is_repeatable
    }

    fn is_ordered(&self) -> bool {
        self.rule.is_ordered
    }
}

impl Messaging {
    /// Sends each item to the leader of its user's shard. Holds the item while that shard has no leader.
    pub async fn answer_by_leaders<R: BatchRequest>(
        &self,
        mut request: R,
        patience: Patience,
    ) -> Result<R::Response, Status> {
        if !patience.waited.is_zero() {
            request.mark_as_repeat();
        }
        let (call, items) = BatchCall::take_items(self, request);
        call.hold(items, patience).await
    }

    /// Like [`Self::answer_by_leaders`], for a caller who would repeat after an unknown outcome anyway.
    pub async fn repeat_until_answered<R: BatchRequest>(
        &self,
        request: R,
        patience: Patience,
    ) -> Result<R::Response, Status> {
        let (mut call, items) = BatchCall::take_items(self, request);
        call.rule.is_repeatable = true;
        call.hold(items, patience).await
    }

    /// Makes one attempt for each item, at the nodes within `reach`.
    pub async fn answer_once<R: BatchRequest>(
        &self,
        request: R,
        reach: Reach,
        waited: Duration,
    ) -> Result<R::Response, Status> {
        let (call, items) = BatchCall::take_items(self, request);
        call.attempt_once(items, reach, waited).await
    }
}

/// The whole call fails only if all its items have the same error.
fn join_outcomes<R: BatchRequest>(
    outcomes: Vec<ItemOutcome<R>>,
    mut find_fault: impl FnMut(usize) -> Option<ItemFault>,
) -> Result<R::Response, Status> {
    if let Some(Err(first)) = outcomes.first() {
        let is_same = |error: &Status| error.details() == first.details();
        if outcomes.iter().all(|outcome| outcome.as_ref().is_err_and(is_same)) {
            return Err(first.clone());
        }
    }
    let results = outcomes.into_iter().map(|outcome| match outcome {
        Ok(result) => result,
        Err(error) => result_after::<R>(&error),
    });
    let results = Vec::from_iter(results);
    let explain = |index: usize| R::explain(&results[index]).or_else(|| find_fault(index));
    let faults = list_faults::<R::Item>(results.iter().map(R::status), explain);
    Ok(R::into_response(results, faults))
}

/// The result of each item of a request that has failed as a whole.
pub(crate) fn result_after<R: BatchRequest>(error: &Status) -> R::ItemResult {
    if error.code() != Code::ResourceExhausted {
        R::status_only_result(ItemStatus::Unavailable)
    } else if errors::is_memory_full(error) {
        R::memory_full_result()
    } else {
        R::status_only_result(ItemStatus::Overloaded)
    }
}
