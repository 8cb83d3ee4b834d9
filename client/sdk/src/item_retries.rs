//! Repeats the items that no leader has answered. A call gets here only after a failure.

use std::{sync::Arc, time::Duration};

use switchboard_api::v1::ShardMapResponse;
use switchboard_transport::Backoff;
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout},
};

use crate::{ClientOptions, Error, core::RetryBudget, limits::RESEND_PAUSE_MAX};

pub(crate) type ShardMapChanges = watch::Receiver<Option<ShardMapResponse>>;

/// When, and for how long, the items of one call are sent again.
pub(crate) struct ItemRetries {
    backoff: Backoff,
    called_at: Instant,
    time_max: Duration,
    budget: Option<Arc<RetryBudget>>,
    shard_map: Option<ShardMapChanges>,
}

impl ItemRetries {
    pub(crate) fn until_deadline(options: &ClientOptions, called_at: Instant) -> Self {
        let backoff = Backoff::new(options.backoff_base, RESEND_PAUSE_MAX);
        Self { backoff, called_at, time_max: options.deadline, budget: None, shard_map: None }
    }

    /// Retries for as long as an outage lasts.
    pub(crate) fn without_deadline(options: &ClientOptions) -> Self {
        let backoff = Backoff::new(options.backoff_base, options.backoff_max);
        Self { backoff, time_max: Duration::MAX, ..Self::until_deadline(options, Instant::now()) }
    }

    /// Each repeat costs a token of `budget`.
    pub(crate) fn within_budget(self, budget: Arc<RetryBudget>) -> Self {
        Self { budget: Some(budget), ..self }
    }

    /// Ends a pause once the shard map has changed since the last attempt began. That attempt may have
    /// used the old leaders.
    pub(crate) fn woken_by(self, shard_map: ShardMapChanges) -> Self {
        Self { shard_map: Some(shard_map), ..self }
    }

    pub(crate) fn time_left(&self) -> Duration {
        self.time_max.saturating_sub(self.called_at.elapsed())
    }

    /// Repeats `attempt` until it succeeds or is rejected, or until no time is left. `error` is the
    /// result of the first attempt.
    pub(crate) async fn repeat_after<T, F: Future<Output = Result<T, Error>>>(
        mut self,
        mut error: Error,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, Error> {
        let mut may_have_taken_effect = false;
        loop {
            let mut pause = self.backoff.next();
            match error {
                Error::Rejected { message, .. } if may_have_taken_effect => {
                    return Err(Error::OutcomeUnknown { message });
                }
                Error::Rejected { .. } => return Err(error),
                Error::Retryable { retry_after, .. } => pause = pause.max(retry_after),
                Error::OutcomeUnknown { .. } => may_have_taken_effect = true,
            }
            if pause >= self.time_left() || !self.try_spend_token() {
                return Err(error);
            }
            self.wait(pause).await;
            error = match timeout(self.time_left(), attempt()).await {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(next_error)) => next_error,
                Err(_) => return Err(error),
            };
        }
    }

    fn try_spend_token(&self) -> bool {
        self.budget.as_ref().is_none_or(|budget| budget.try_spend_token())
    }

    async fn wait(&mut self, pause: Duration) {
        let until = Instant::now() + pause;
        let Some(shard_map) = &mut self.shard_map else { return sleep_until(until).await };
        tokio::select! {
            biased;
            Ok(()) = shard_map.changed() => {}
            () = sleep_until(until) => {}
        }
    }
}
