//! The retry loop of all calls: an attempt, and then a [plan](RetryPlanner::plan) for the next.
//!
//! An attempt either sends a request to a node, or puts items into a batch that many callers share.

mod budget;
mod planner;

use std::{sync::Arc, time::Duration};

use switchboard_api::v1::ShardMapResponse;
use switchboard_transport::Backoff;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use self::planner::{NextStep, RetryPlanner};
pub(crate) use self::{
    budget::RetryBudget,
    planner::{FailedAttempt, FailureKind, RetryPolicy},
};
use crate::{
    error::{self, Error},
    limits::RESEND_PAUSE_MAX,
    options::ClientOptions,
};

pub(crate) type ShardMapChanges = watch::Receiver<Option<ShardMapResponse>>;

/// The result of a call after all its attempts.
pub(crate) struct CallOutcome<T> {
    pub(crate) result: Result<T, Error>,
    /// True if an attempt without an answer may have been executed, or may still be.
    pub(crate) has_lost_attempt: bool,
}

/// What an attempt knows of the earlier ones.
#[derive(Clone, Copy)]
pub(crate) struct AttemptContext {
    /// 0 for the first attempt.
    pub(crate) number: usize,
    /// The number of earlier attempts that were given up as slow.
    pub(crate) slow_attempts: u32,
    /// The time since the call began.
    pub(crate) waited: Duration,
    pub(crate) time_left: Duration,
}

impl AttemptContext {
    pub(crate) fn first(deadline: Duration) -> Self {
        Self { number: 0, slow_attempts: 0, waited: Duration::ZERO, time_left: deadline }
    }

    /// Waits for an attempt that has no time limit of its own.
    pub(crate) async fn run_until_deadline<T>(
        self,
        attempt: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, FailedAttempt> {
        match timeout(self.time_left, attempt).await {
            Ok(result) => result.map_err(FailedAttempt::from),
            Err(_) => Err(FailedAttempt::new(FailureKind::Expired, error::no_answer())),
        }
    }
}

/// The retries of one call.
pub(crate) struct Retries {
    planner: RetryPlanner,
    backoff: Backoff,
    called_at: Instant,
    budget: Option<Arc<RetryBudget>>,
    shard_map: Option<ShardMapChanges>,
}

impl Retries {
    /// For a request to a node.
    pub(crate) fn new(policy: RetryPolicy, options: &ClientOptions, called_at: Instant) -> Self {
        Self {
            planner: RetryPlanner::new(policy, options.deadline),
            backoff: Backoff::new(options.backoff_base, options.backoff_max),
            called_at,
            budget: None,
            shard_map: None,
        }
    }

    /// For items that no leader has answered. Their pauses stay short.
    pub(crate) fn until_deadline(options: &ClientOptions, called_at: Instant) -> Self {
        let backoff = Backoff::new(options.backoff_base, RESEND_PAUSE_MAX);
        Self { backoff, ..Self::new(RetryPolicy::AfterFailure, options, called_at) }
    }

    /// Retries for as long as an outage lasts.
    pub(crate) fn without_deadline(options: &ClientOptions) -> Self {
        let policy = RetryPolicy::AfterFailure;
        let planner = RetryPlanner::new(policy, Duration::MAX);
        Self { planner, ..Self::new(policy, options, Instant::now()) }
    }

    /// Retries cost tokens of `budget`.
    pub(crate) fn within_budget(self, budget: Arc<RetryBudget>) -> Self {
        Self { budget: Some(budget), ..self }
    }

    /// Ends a pause once the shard map has changed since the last attempt began. That attempt may have
    /// used the old leaders.
    pub(crate) fn woken_by(self, shard_map: ShardMapChanges) -> Self {
        Self { shard_map: Some(shard_map), ..self }
    }

    pub(crate) fn time_left(&self) -> Duration {
        self.planner.deadline().saturating_sub(self.called_at.elapsed())
    }

    /// Repeats `attempt` until it succeeds, or until the planner or the budget allows no further one.
    /// The caller makes the first attempt, so a call that succeeds at once needs no `Retries`.
    pub(crate) async fn repeat<T, F: Future<Output = Result<T, FailedAttempt>>>(
        mut self,
        mut failure: FailedAttempt,
        mut attempt: impl FnMut(AttemptContext) -> F,
    ) -> CallOutcome<T> {
        loop {
            match self.planner.plan(&failure, self.called_at.elapsed(), self.backoff.next()) {
                NextStep::GiveUp => return self.planner.give_up(),
                NextStep::Repeat { costs_token: true, .. } if !self.try_spend_token() => {
                    return self.planner.give_up();
                }
                NextStep::Repeat { pause, .. } => self.wait(pause).await,
            }
            failure = match attempt(self.planner.next_attempt(self.called_at.elapsed())).await {
                Ok(value) => return self.planner.succeed(value),
                Err(failure) => failure,
            };
        }
    }

    /// Like [`Self::repeat`], for attempts that return a plain error. `error` is that of the first.
    pub(crate) async fn repeat_after<T, F: Future<Output = Result<T, Error>>>(
        self,
        error: Error,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, Error> {
        let outcome = self.repeat(error.into(), |next| next.run_until_deadline(attempt())).await;
        match outcome.result {
            Err(Error::Rejected { message, .. }) if outcome.has_lost_attempt => {
                Err(Error::OutcomeUnknown { message })
            }
            result => result,
        }
    }

    fn try_spend_token(&self) -> bool {
        self.budget.as_ref().is_none_or(|budget| budget.try_spend_token())
    }

    async fn wait(&mut self, pause: Duration) {
        let Some(shard_map) = &mut self.shard_map else { return sleep(pause).await };
        tokio::select! {
            biased;
            Ok(()) = shard_map.changed() => {}
            () = sleep(pause) => {}
        }
    }
}
