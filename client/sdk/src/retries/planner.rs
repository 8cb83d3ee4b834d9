//! Decides what follows a failed attempt. Reads no clock and does no I/O.

use std::time::Duration;

use super::{AttemptContext, CallOutcome};
use crate::error::{self, Error};

/// How often one call may move on from a lost node without a token of the retry budget. Five replicas
/// survive the loss of two.
const FREE_FAILOVERS_MAX: u32 = 2;

/// When to repeat a call whose first attempt may have been executed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetryPolicy {
    /// Repeat the call as soon as a node is slow to answer. For idempotent calls.
    WhenSlow,
    /// Repeat the call only after a failure. For calls that are harmless to repeat but always take
    /// long.
    AfterFailure,
    /// Repeat the call only if its earlier attempts were certainly not executed.
    IfNotExecuted,
}

/// How far a failed attempt has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailureKind {
    /// No node has received the attempt.
    NotSent,
    /// The attempt was refused, and not executed.
    Refused,
    /// The attempt may have been executed.
    Lost,
    /// The node is slow, and the attempt was given up. It has paid for the next one.
    Slow,
    /// The deadline has passed without an answer.
    Expired,
}

pub(crate) struct FailedAttempt {
    pub(crate) kind: FailureKind,
    /// What the caller gets if no attempt follows.
    pub(crate) error: Error,
    pub(crate) duration: Duration,
    /// True if a node has dropped its calls during the attempt, and another node can take them.
    pub(crate) has_failed_over: bool,
}

impl FailedAttempt {
    pub(crate) fn new(kind: FailureKind, error: Error) -> Self {
        Self { kind, error, duration: Duration::ZERO, has_failed_over: false }
    }
}

impl From<Error> for FailedAttempt {
    fn from(error: Error) -> Self {
        let kind = match error {
            Error::Rejected { .. } | Error::Retryable { .. } => FailureKind::Refused,
            Error::OutcomeUnknown { .. } => FailureKind::Lost,
        };
        Self::new(kind, error)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum NextStep {
    Repeat { pause: Duration, costs_token: bool },
    GiveUp,
}

/// What the failed attempts of one call have shown.
pub(super) struct RetryPlanner {
    policy: RetryPolicy,
    /// The time for all attempts.
    deadline: Duration,
    attempts: usize,
    slow_attempts: u32,
    free_failovers: u32,
    /// The longest time that a node has taken to refuse an attempt.
    slowest_refusal: Duration,
    has_lost_attempt: bool,
    /// The last error of an attempt that a node has received. Without one, the first other error.
    error: Option<Error>,
}

impl RetryPlanner {
    pub(super) fn new(policy: RetryPolicy, deadline: Duration) -> Self {
        Self {
            policy,
            deadline,
            attempts: 0,
            slow_attempts: 0,
            free_failovers: 0,
            slowest_refusal: Duration::ZERO,
            has_lost_attempt: false,
            error: None,
        }
    }

    pub(super) fn deadline(&self) -> Duration {
        self.deadline
    }

    /// `waited` is the time since the call began, and `backoff` the shortest pause after a failure.
    pub(super) fn plan(
        &mut self,
        failure: &FailedAttempt,
        waited: Duration,
        backoff: Duration,
    ) -> NextStep {
        self.record(failure);
        let pause = match (failure.kind, &failure.error) {
            (FailureKind::Expired, _) | (_, Error::Rejected { .. }) => return NextStep::GiveUp,
            // Memory stays full for long, and the calls of its drain may wait behind this one.
            (_, error) if error.is_memory_full() => return NextStep::GiveUp,
            _ if self.must_not_repeat() => return NextStep::GiveUp,
            (FailureKind::Slow, _) => {
                return NextStep::Repeat { pause: Duration::ZERO, costs_token: false };
            }
            (FailureKind::Refused, Error::Retryable { retry_after, .. }) => {
                backoff.max(*retry_after)
            }
            _ => backoff,
        };
        if pause.saturating_add(self.time_needed()) >= self.deadline.saturating_sub(waited) {
            return NextStep::GiveUp;
        }
        // A lost node fails all its calls at once, which may be more than the budget has tokens. Their
        // retries add no load: they only take it to another node.
        let is_free = failure.has_failed_over && self.free_failovers < FREE_FAILOVERS_MAX;
        if is_free {
            self.free_failovers += 1;
        }
        NextStep::Repeat { pause, costs_token: !is_free }
    }

    fn record(&mut self, failure: &FailedAttempt) {
        self.attempts += 1;
        match failure.kind {
            FailureKind::NotSent => {}
            FailureKind::Refused => {
                self.slowest_refusal = self.slowest_refusal.max(failure.duration);
            }
            FailureKind::Lost | FailureKind::Expired => self.has_lost_attempt = true,
            FailureKind::Slow => {
                self.has_lost_attempt = true;
                self.slow_attempts += 1;
            }
        }
        let replaces_error = match failure.kind {
            FailureKind::Refused | FailureKind::Lost => true,
            FailureKind::NotSent => self.error.is_none(),
            FailureKind::Expired => self.error.is_none() || self.must_not_repeat(),
            FailureKind::Slow => false,
        };
        if replaces_error {
            self.error = Some(failure.error.clone());
        }
    }

    fn must_not_repeat(&self) -> bool {
        self.policy == RetryPolicy::IfNotExecuted && self.has_lost_attempt
    }

    /// The time that must be left for a further attempt. If the deadline cuts off a call that must
    /// not run twice, a clear refusal turns into an unknown outcome.
    fn time_needed(&self) -> Duration {
        match self.policy {
            RetryPolicy::IfNotExecuted => (2 * self.slowest_refusal).max(self.deadline / 4),
            RetryPolicy::WhenSlow | RetryPolicy::AfterFailure => Duration::ZERO,
        }
    }

    pub(super) fn next_attempt(&self, waited: Duration) -> AttemptContext {
        AttemptContext {
            number: self.attempts,
            slow_attempts: self.slow_attempts,
            waited,
            time_left: self.deadline.saturating_sub(waited),
        }
    }

    pub(super) fn succeed<T>(self, value: T) -> CallOutcome<T> {
        CallOutcome { result: Ok(value), has_lost_attempt: self.has_lost_attempt }
    }

    pub(super) fn give_up<T>(self) -> CallOutcome<T> {
        let error = self.error.unwrap_or_else(error::no_answer);
        CallOutcome { result: Err(error), has_lost_attempt: self.has_lost_attempt }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        FailureKind::{Expired, Lost, NotSent, Refused, Slow},
        RetryPolicy::{AfterFailure, IfNotExecuted, WhenSlow},
        *,
    };

    const SECOND: Duration = Duration::from_secs(1);
    const DEADLINE: Duration = Duration::from_secs(5);
    const BACKOFF: Duration = Duration::from_millis(20);
    const PAID_REPEAT: NextStep = NextStep::Repeat { pause: BACKOFF, costs_token: true };

    /// The error names the kind, and asks for no pause.
    fn failure(kind: FailureKind) -> FailedAttempt {
        let message = format!("{kind:?}");
        let error =
            Error::Retryable { reason: String::new(), retry_after: Duration::ZERO, message };
        FailedAttempt::new(kind, error)
    }

    fn plan_first(policy: RetryPolicy, failure: &FailedAttempt) -> NextStep {
        RetryPlanner::new(policy, DEADLINE).plan(failure, failure.duration, BACKOFF)
    }

    fn give_up_after(policy: RetryPolicy, kinds: &[FailureKind]) -> CallOutcome<()> {
        let mut planner = RetryPlanner::new(policy, DEADLINE);
        for kind in kinds {
            planner.plan(&failure(*kind), Duration::ZERO, BACKOFF);
        }
        planner.give_up()
    }

    #[test]
    fn a_call_that_must_not_run_twice_is_repeated_only_if_it_was_not_executed() {
        assert_eq!(plan_first(IfNotExecuted, &failure(NotSent)), PAID_REPEAT);
        assert_eq!(plan_first(IfNotExecuted, &failure(Refused)), PAID_REPEAT);
        assert_eq!(plan_first(IfNotExecuted, &failure(Lost)), NextStep::GiveUp);
        assert_eq!(plan_first(AfterFailure, &failure(Lost)), PAID_REPEAT);
    }

    #[test]
    fn a_rejection_and_the_deadline_end_a_call() {
        let rejection = Error::rejected("USER_LENGTH", "no user");
        assert_eq!(plan_first(WhenSlow, &rejection.into()), NextStep::GiveUp);
        assert_eq!(plan_first(WhenSlow, &failure(Expired)), NextStep::GiveUp);
        let late = FailedAttempt { duration: DEADLINE - BACKOFF, ..failure(Refused) };
        assert_eq!(plan_first(WhenSlow, &late), NextStep::GiveUp);
    }

    #[test]
    fn the_pause_is_at_least_what_the_node_asks_for() {
        let refusal = |retry_after| -> FailedAttempt {
            Error::Retryable { reason: String::new(), retry_after, message: String::new() }.into()
        };
        let patient = NextStep::Repeat { pause: SECOND, costs_token: true };
        assert_eq!(plan_first(WhenSlow, &refusal(SECOND)), patient);
        assert_eq!(plan_first(WhenSlow, &refusal(Duration::MAX)), NextStep::GiveUp);
    }

    #[test]
    fn a_slow_refusal_needs_time_for_another_but_a_slow_connect_does_not() {
        let after_two_seconds = |kind| FailedAttempt { duration: 2 * SECOND, ..failure(kind) };
        assert_eq!(plan_first(IfNotExecuted, &after_two_seconds(Refused)), NextStep::GiveUp);
        assert_eq!(plan_first(IfNotExecuted, &after_two_seconds(NotSent)), PAID_REPEAT);
    }

    #[test]
    fn a_slow_attempt_is_followed_at_once_and_counted() {
        let mut planner = RetryPlanner::new(WhenSlow, DEADLINE);
        let at_once = NextStep::Repeat { pause: Duration::ZERO, costs_token: false };
        assert_eq!(planner.plan(&failure(Slow), SECOND, BACKOFF), at_once);
        let next = planner.next_attempt(SECOND);
        assert_eq!((next.number, next.slow_attempts, next.time_left), (1, 1, DEADLINE - SECOND));
        assert!(planner.succeed(()).has_lost_attempt);
    }

    #[test]
    fn only_the_first_failovers_of_a_call_are_free() {
        let mut planner = RetryPlanner::new(AfterFailure, DEADLINE);
        let failover = || FailedAttempt { has_failed_over: true, ..failure(Lost) };
        let free = NextStep::Repeat { pause: BACKOFF, costs_token: false };
        for _ in 0..FREE_FAILOVERS_MAX {
            assert_eq!(planner.plan(&failover(), SECOND, BACKOFF), free);
        }
        assert_eq!(planner.plan(&failover(), SECOND, BACKOFF), PAID_REPEAT);
    }

    #[test]
    fn the_caller_learns_of_a_lost_attempt_also_after_a_later_refusal() {
        assert!(give_up_after(AfterFailure, &[Lost, Refused]).has_lost_attempt);
        assert!(!give_up_after(AfterFailure, &[NotSent, Refused]).has_lost_attempt);
    }

    #[test]
    fn the_answer_of_a_node_is_reported_unless_it_would_hide_an_unknown_outcome() {
        let harmless = give_up_after(WhenSlow, &[NotSent, Refused, NotSent, Slow, Expired]);
        assert_eq!(harmless.result, Err(failure(Refused).error));
        let at_most_once = give_up_after(IfNotExecuted, &[Refused, Expired]);
        assert_eq!(at_most_once.result, Err(failure(Expired).error));
    }
}
