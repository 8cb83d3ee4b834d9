//! Holds a request while its shard has no leader, so that the client sees a pause and no error.
//!
//! A shard that still has no leader after `VALUE_HOLD_MAX` is *lost*. Its items then fail at once,
//! so that they do not delay those of other shards on the same connection.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::{Instant, sleep};

use super::{
    Values,
    error::{ValueCallError, ValueResult},
    routing::{LeaderCall, Reach},
};
use crate::limits::{VALUE_HOLD_MAX, VALUE_RETRY_PAUSE_MAX};

pub(super) struct RetrySchedule {
    deadline: Instant,
    pause: Duration,
}

impl RetrySchedule {
    pub(super) fn start() -> Self {
        Self { deadline: Instant::now() + VALUE_HOLD_MAX, pause: Duration::from_millis(1) }
    }

    /// Waits for the next attempt. Returns false if there is none.
    pub(super) async fn wait(&mut self) -> bool {
        sleep(self.pause).await;
        self.pause = (self.pause * 2).min(VALUE_RETRY_PAUSE_MAX);
        Instant::now() < self.deadline
    }
}

impl Values {
    /// Has each item answered by its leader, and repeats the items whose error `is_temporary`. The
    /// items of a shard fail together, so they keep their order.
    pub(super) async fn ask_with_retries<C: LeaderCall>(
        &self,
        call: &C,
        items: &[C::Item],
        is_temporary: impl Fn(&ValueCallError) -> bool,
    ) -> Vec<ValueResult<C::Reply>> {
        let shard_at = |position: &usize| self.shard_of(C::routing_key(self, &items[*position]));
        let mut results = Vec::new();
        let mut open = Vec::from_iter(0..items.len());
        let lost = self.update_lost_shards();
        if !lost.is_empty() {
            open.retain(|position| !lost.contains(&shard_at(position)));
        }
        let mut schedule = RetrySchedule::start();
        loop {
            let attempt = open.iter().map(|position| items[*position].clone()).collect();
            let answers = self.ask_leaders(call, attempt, Reach::AllCells).await;
            let needs_retry = |answer: &ValueResult<_>| answer.as_ref().is_err_and(&is_temporary);
            if results.is_empty()
                && answers.len() == items.len()
                && !answers.iter().any(needs_retry)
            {
                return answers;
            }
            results.resize(items.len(), Err(ValueCallError::NoLeader));
            for (position, answer) in std::mem::take(&mut open).into_iter().zip(answers) {
                if needs_retry(&answer) {
                    open.push(position);
                }
                let result = &mut results[position];
                // A later refusal must not deny that an earlier attempt may have taken effect.
                if answer.is_ok() || !matches!(result, Err(ValueCallError::OutcomeUnknown)) {
                    *result = answer;
                }
            }

            if open.is_empty() || !schedule.wait().await {
                self.lost_shards.lock().extend(open.iter().map(shard_at));
                return results;
            }
        }
    }

    pub fn mark_shard_lost(&self, shard: u32) {
        self.lost_shards.lock().insert(shard);
    }

    /// Forgets the lost shards that have a leader again, and returns the others.
    pub fn update_lost_shards(&self) -> BTreeSet<u32> {
        let mut lost = self.lost_shards.lock();
        lost.retain(|shard| !self.leaders.serves_shard(*shard));
        lost.clone()
    }
}
