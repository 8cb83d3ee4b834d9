//! Holds a request while its shard has no leader, so that the client sees a pause and no error.
//!
//! A shard that still has no leader after `VALUE_HOLD_MAX` is *lost*. Its items then fail at once,
//! so that they do not delay those of other shards on the same connection.

use std::{collections::BTreeSet, time::Duration};

use switchboard_api::v1::ItemStatus;
use switchboard_raft::shard_of;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::Values;
use crate::{
    cluster::forwarding::batches::BatchRequest,
    limits::{VALUE_HOLD_MAX, VALUE_RETRY_PAUSE_MAX},
};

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
    /// Has each item answered by its leader, and repeats the items whose status `is_temporary`. The
    /// items of a shard fail together, so they keep their order.
    pub(super) async fn answer_with_retries<R: BatchRequest, F>(
        &self,
        mut request: R,
        is_temporary: impl Fn(ItemStatus) -> bool,
        answer_here: impl Fn(R) -> F + Copy,
    ) -> Result<Vec<R::ItemResult>, Status>
    where
        F: Future<Output = Result<R::Response, Status>>,
    {
        let lost = self.update_lost_shards();
        if lost.is_empty() {
            return self.retry_until_deadline(request, is_temporary, answer_here).await;
        }
        let is_lost = |item: &R::Item| lost.contains(&self.shard_of_item::<R>(item));
        let are_lost: Vec<_> = request.items_mut().iter().map(is_lost).collect();
        request.items_mut().retain(|item| !is_lost(item));
        let mut answers = Box::pin(self.retry_until_deadline(request, is_temporary, answer_here))
            .await?
            .into_iter();
        let results =
            are_lost.into_iter().map(|is_lost| if is_lost { None } else { answers.next() });
        Ok(results
            .map(|it| it.unwrap_or_else(|| R::status_only_result(ItemStatus::Unavailable)))
            .collect())
    }

    /// Forgets the lost shards that have a leader again, and returns the others.
    pub fn update_lost_shards(&self) -> BTreeSet<u32> {
        let mut lost = self.lost_shards.lock();
        lost.retain(|shard| !self.leaders.serves_shard(*shard));
        lost.clone()
    }

    fn shard_of_item<R: BatchRequest>(&self, item: &R::Item) -> u32 {
        shard_of(R::user(item), self.replicas.shard_count().unwrap_or(1))
    }

    async fn retry_until_deadline<R: BatchRequest, F>(
        &self,
        mut request: R,
        is_temporary: impl Fn(ItemStatus) -> bool,
        answer_here: impl Fn(R) -> F + Copy,
    ) -> Result<Vec<R::ItemResult>, Status>
    where
        F: Future<Output = Result<R::Response, Status>>,
    {
        let mut schedule = RetrySchedule::start();
        let mut results = self.attempt(request.clone(), answer_here).await?;
        if !results.iter().map(R::status).any(&is_temporary) {
            return Ok(results);
        }
        let mut open: Vec<_> = results.iter_mut().collect();
        loop {
            let items = std::mem::take(request.items_mut()).into_iter().zip(open);
            (*request.items_mut(), open) = items.filter(|it| is_temporary(R::status(it.1))).unzip();
            if open.is_empty() || !schedule.wait().await {
                let shards = request.items_mut().iter().map(|item| self.shard_of_item::<R>(item));
                self.lost_shards.lock().extend(shards);
                return Ok(results);
            }
            for (slot, result) in
                open.iter_mut().zip(self.attempt(request.clone(), answer_here).await?)
            {
                // OVERLOADED would deny that an earlier attempt may have taken effect.
                if R::status(&result) != ItemStatus::Overloaded {
                    **slot = result;
                }
            }
        }
    }

    async fn attempt<R: BatchRequest, F>(
        &self,
        mut request: R,
        answer_here: impl FnOnce(R) -> F,
    ) -> Result<Vec<R::ItemResult>, Status>
    where
        F: Future<Output = Result<R::Response, Status>>,
    {
        let count = request.items_mut().len();
        match self.forwarder.answer_by_leaders(request, answer_here).await {
            Err(status) if status.code() == Code::Unavailable => {
                Ok((0..count).map(|_| R::status_only_result(ItemStatus::Unavailable)).collect())
            }
            answer => answer.map(R::into_results),
        }
    }
}
