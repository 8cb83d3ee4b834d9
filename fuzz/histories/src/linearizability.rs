//! Searches for an order of operations that explains their outcomes.
//!
//! This is the algorithm of Wing and Gong with Lowe's cache of failed configurations (Gavin Lowe,
//! "Testing for linearizability", 2017). A configuration is the set of operations that are already
//! placed, and the state after them. The `LinearizabilityTester` of the stateright crate has no
//! such cache, and in practice never finishes for histories with about thirty unknown outcomes.
//!
//! - An operation with an unknown outcome may be left out, or placed anywhere after its invocation.
//!   Other operations reveal its effect, because each message id and connection id is used once.
//! - If a read's outcome matches the current state, it is placed next, and no alternative is tried.
//!   This loses no valid order: a read changes nothing, so it can always be moved to this earlier
//!   place.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Debug;
use std::hash::Hash;

use crate::{
    history::{ClientAction, ClientOutcome, History, Operation},
    user_model::UserModel,
};

/// The search ends after this many configurations.
const CONFIGURATIONS_MAX: u64 = 400_000;

/// The result of the check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Linearizability {
    /// There is a valid order.
    Linearizable,
    /// There is no valid order. The text describes the longest linearizable prefix, and the
    /// operations that cannot follow it.
    Violated(String),
    /// The search reached its limit.
    Undecided,
}

/// An operation with its outcome, as a step of a sequential model.
pub(crate) trait ModelStep: Debug {
    type Model: Clone + Debug + Default + Eq + Hash;

    /// Whether the step leaves every state as it is.
    fn is_read(&self) -> bool;

    /// Returns the next state, or `None` if the outcome is impossible in this one.
    fn apply(&self, model: &Self::Model) -> Option<Self::Model>;
}

/// An operation that the search has to place.
pub(crate) struct SearchedOperation<S> {
    pub(crate) step: S,
    pub(crate) invoked: u64,
    /// `u64::MAX` if the outcome is unknown. The operation may then be left out.
    pub(crate) returned: u64,
}

impl<S> SearchedOperation<S> {
    fn is_optional(&self) -> bool {
        self.returned == u64::MAX
    }
}

#[derive(Debug)]
struct UserStep<'a> {
    operation: &'a Operation,
    /// The seq or epoch that the operation was given, if the history contains it.
    position: Option<u64>,
}

impl ModelStep for UserStep<'_> {
    type Model = UserModel;

    fn is_read(&self) -> bool {
        matches!(
            self.operation.action,
            ClientAction::Fetch | ClientAction::Locate | ClientAction::Stat
        )
    }

    fn apply(&self, user: &UserModel) -> Option<UserModel> {
        user.apply(self.operation, self.position)
    }
}

/// Checks the history of one user.
#[must_use]
pub fn check_linearizability(history: &History, user: usize) -> Linearizability {
    let seqs = history.seqs_by_message(user);
    let epochs = history.epochs_by_connection(user);
    let prepare = |operation| prepare_operation(operation, &seqs, &epochs);
    search_order(history.operations_of(user).filter_map(prepare).collect())
}

pub(crate) fn search_order<S: ModelStep>(
    mut operations: Vec<SearchedOperation<S>>,
) -> Linearizability {
    operations.sort_by_key(|operation| operation.invoked);
    let visited = HashSet::new();
    Search { operations, visited, configurations: 0, longest_valid_order: (0, String::new()) }.run()
}

/// Prepares an operation for the search. Returns `None` if no outcome depends on the operation.
fn prepare_operation<'a>(
    operation: &'a Operation,
    seqs: &BTreeMap<u64, u64>,
    epochs: &BTreeMap<u64, u64>,
) -> Option<SearchedOperation<UserStep<'a>>> {
    let is_unknown = matches!(operation.outcome, None | Some(ClientOutcome::Unknown));
    let position = match operation.action {
        _ if operation.outcome == Some(ClientOutcome::NoEffect) => return None,
        ClientAction::Enqueue { message } => {
            let seq = seqs.get(&message).copied();
            // No fetch has returned the message, so no fetch ran while it was in the mailbox. An
            // ack removes only fetched messages, so no ack has removed this one either.
            if is_unknown && seq.is_none() {
                return None;
            }
            seq
        }
        ClientAction::Claim { connection } => epochs.get(&connection).copied(),
        ClientAction::Fetch | ClientAction::Locate | ClientAction::Stat if is_unknown => {
            return None;
        }
        _ => None,
    };
    let returned = operation.returned.unwrap_or(u64::MAX);
    // `Stat` may return any earlier state, so it may be placed anywhere before its return.
    let invoked = if operation.action == ClientAction::Stat { 0 } else { operation.invoked };
    Some(SearchedOperation { step: UserStep { operation, position }, invoked, returned })
}

/// A bit for each operation that has been placed.
type PlacedOperations = Vec<u64>;

struct Search<S: ModelStep> {
    operations: Vec<SearchedOperation<S>>,
    /// Configurations that need not be visited again.
    visited: HashSet<(PlacedOperations, S::Model)>,
    configurations: u64,
    /// Length and description of the longest linearizable prefix.
    longest_valid_order: (usize, String),
}

/// A linearizable prefix, and the operations that may come next.
struct SearchNode<M> {
    placed: PlacedOperations,
    placed_count: usize,
    /// All operations before this index have been placed.
    first_unplaced: usize,
    model: M,
    candidates: Vec<usize>,
}

impl<S: ModelStep> Search<S> {
    fn run(mut self) -> Linearizability {
        let words = self.operations.len().div_ceil(64);
        let mut path = vec![self.create_node(vec![0; words], 0, 0, S::Model::default())];
        while let Some(node) = path.last_mut() {
            let is_complete = (node.first_unplaced..self.operations.len())
                .all(|at| is_placed(&node.placed, at) || self.operations[at].is_optional());
            if is_complete {
                return Linearizability::Linearizable;
            }
            let Some(candidate) = node.candidates.pop() else {
                path.pop();
                continue;
            };
            let Some(model) = self.operations[candidate].step.apply(&node.model) else { continue };
            // Placing an optional operation without an effect is the same as leaving it out.
            if self.operations[candidate].is_optional() && model == node.model {
                continue;
            }
            let mut placed = node.placed.clone();
            placed[candidate / 64] |= 1 << (candidate % 64);
            let placed_count = node.placed_count + 1;
            let first_unplaced = node.first_unplaced;
            if !self.visited.insert((placed.clone(), model.clone())) {
                continue;
            }
            self.configurations += 1;
            if self.configurations > CONFIGURATIONS_MAX {
                return Linearizability::Undecided;
            }
            let node = self.create_node(placed, placed_count, first_unplaced, model);
            path.push(node);
        }
        Linearizability::Violated(self.longest_valid_order.1)
    }

    /// Creates a search node. An unplaced operation is a candidate if no other unplaced operation
    /// returned before it began.
    fn create_node(
        &mut self,
        placed: PlacedOperations,
        placed_count: usize,
        mut first_unplaced: usize,
        model: S::Model,
    ) -> SearchNode<S::Model> {
        while first_unplaced < self.operations.len() && is_placed(&placed, first_unplaced) {
            first_unplaced += 1;
        }
        let open = (first_unplaced..self.operations.len()).filter(|at| !is_placed(&placed, *at));
        let mut first_return = u64::MAX;
        let mut candidates = Vec::new();
        for at in open {
            if self.operations[at].invoked > first_return {
                break;
            }
            first_return = first_return.min(self.operations[at].returned);
            candidates.push(at);
        }
        candidates.retain(|at| self.operations[*at].invoked <= first_return);
        let is_fitting_read = |at: &usize| {
            self.operations[*at].step.is_read() && self.operations[*at].step.apply(&model).is_some()
        };
        if let Some(read) = candidates.iter().copied().find(is_fitting_read) {
            candidates = vec![read];
        }
        // The last candidate in the list is tried first. It is the operation that returned
        // earliest; operations that may be left out are tried after all others.
        candidates.sort_by_key(|at| std::cmp::Reverse((self.operations[*at].returned, *at)));
        if placed_count >= self.longest_valid_order.0 {
            let next: Vec<_> =
                candidates.iter().rev().take(4).map(|at| &self.operations[*at].step).collect();
            let description = format!("after {placed_count} operations: {model:?}; next {next:?}");
            self.longest_valid_order = (placed_count, description);
        }
        SearchNode { placed, placed_count, first_unplaced, model, candidates }
    }
}

fn is_placed(placed: &[u64], at: usize) -> bool {
    placed[at / 64] & (1 << (at % 64)) != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_history(operations: &[(ClientAction, u64, Option<u64>, ClientOutcome)]) -> History {
        let mut history = History::default();
        for (action, invoked, returned, outcome) in operations {
            history.operations.push(Operation {
                user: 0,
                action: action.clone(),
                invoked: *invoked,
                returned: *returned,
                outcome: Some(outcome.clone()),
            });
        }
        history
    }

    fn enqueue_outcome(seq: u64, prev_seq: u64) -> ClientOutcome {
        ClientOutcome::Enqueued { seq, prev_seq, session: None }
    }

    fn fetch_outcome(messages: &[(u64, u64)]) -> ClientOutcome {
        ClientOutcome::Fetched { messages: messages.to_vec() }
    }

    #[test]
    fn concurrent_read_may_see_the_write_or_not() {
        for seen in [&[][..], &[(10, 1)]] {
            let history = build_history(&[
                (ClientAction::Enqueue { message: 1 }, 1, Some(4), enqueue_outcome(10, 0)),
                (ClientAction::Fetch, 2, Some(3), fetch_outcome(seen)),
            ]);
            assert_eq!(check_linearizability(&history, 0), Linearizability::Linearizable);
        }
    }

    #[test]
    fn later_read_must_see_the_write() {
        let history = build_history(&[
            (ClientAction::Enqueue { message: 1 }, 1, Some(2), enqueue_outcome(10, 0)),
            (ClientAction::Fetch, 3, Some(4), fetch_outcome(&[])),
        ]);
        assert!(matches!(check_linearizability(&history, 0), Linearizability::Violated(_)));
    }

    #[test]
    fn unknown_write_may_take_effect_late_and_must_then_remain() {
        let mut operations = vec![
            (ClientAction::Enqueue { message: 1 }, 1, None, ClientOutcome::Unknown),
            (ClientAction::Fetch, 3, Some(4), fetch_outcome(&[])),
            (ClientAction::Fetch, 5, Some(6), fetch_outcome(&[(10, 1)])),
        ];
        assert_eq!(
            check_linearizability(&build_history(&operations), 0),
            Linearizability::Linearizable
        );
        operations.push((ClientAction::Fetch, 7, Some(8), fetch_outcome(&[])));
        assert!(matches!(
            check_linearizability(&build_history(&operations), 0),
            Linearizability::Violated(_)
        ));
    }

    #[test]
    fn totals_may_be_old_but_must_have_been_true() {
        let stat = |messages, tail| ClientOutcome::Stat { messages, tail };
        let mut operations = vec![
            (ClientAction::Enqueue { message: 1 }, 1, Some(2), enqueue_outcome(10, 0)),
            (ClientAction::Enqueue { message: 2 }, 3, Some(4), enqueue_outcome(11, 10)),
            (ClientAction::Stat, 5, Some(6), stat(1, 10)),
            (ClientAction::Stat, 7, Some(8), stat(0, 0)),
        ];
        assert_eq!(
            check_linearizability(&build_history(&operations), 0),
            Linearizability::Linearizable
        );
        operations.push((ClientAction::Stat, 9, Some(10), stat(1, 11)));
        assert!(matches!(
            check_linearizability(&build_history(&operations), 0),
            Linearizability::Violated(_)
        ));
    }

    #[test]
    fn ack_with_an_older_epoch_removes_nothing() {
        let claimed = |epoch, backlog, tail| ClientOutcome::Claimed { epoch, backlog, tail };
        let ack = |epoch| ClientAction::Ack { epoch, up_to_seq: 10 };
        let mut operations = vec![
            (ClientAction::Enqueue { message: 1 }, 1, Some(2), enqueue_outcome(10, 0)),
            (ClientAction::Claim { connection: 1 }, 3, Some(4), claimed(11, 1, 10)),
            (ClientAction::Claim { connection: 2 }, 5, Some(6), claimed(12, 1, 10)),
            (ack(11), 7, Some(8), ClientOutcome::AckFenced),
            (ClientAction::Fetch, 9, Some(10), fetch_outcome(&[(10, 1)])),
        ];
        assert_eq!(
            check_linearizability(&build_history(&operations), 0),
            Linearizability::Linearizable
        );
        operations.push((ack(11), 11, Some(12), ClientOutcome::Acked { removed: None }));
        assert!(matches!(
            check_linearizability(&build_history(&operations), 0),
            Linearizability::Violated(_)
        ));
    }

    #[test]
    fn the_newest_claim_wins() {
        let claimed = |epoch| ClientOutcome::Claimed { epoch, backlog: 0, tail: 0 };
        let located =
            |epoch, connection| ClientOutcome::Located { session: Some((epoch, connection)) };
        let mut operations = vec![
            (ClientAction::Claim { connection: 1 }, 1, Some(2), claimed(5)),
            (ClientAction::Claim { connection: 2 }, 3, Some(4), claimed(9)),
            (
                ClientAction::Release { epoch: 5 },
                5,
                Some(6),
                ClientOutcome::Released { fenced: true },
            ),
            (ClientAction::Locate, 7, Some(8), located(9, 2)),
        ];
        assert_eq!(
            check_linearizability(&build_history(&operations), 0),
            Linearizability::Linearizable
        );
        operations.push((ClientAction::Locate, 9, Some(10), located(5, 1)));
        assert!(matches!(
            check_linearizability(&build_history(&operations), 0),
            Linearizability::Violated(_)
        ));
    }
}
