//! Executes the steps of one connection in their order.
//!
//! Only a shard keeps the order within a batch. So a batch has steps of one shard, or the steps of one
//! command with several keys.

use std::{collections::VecDeque, sync::Arc, time::Instant};

use switchboard_api::{
    limits::ITEMS_PER_BATCH_MAX,
    v1::{GetValuesRequest, ItemStatus},
};

use super::{
    replies::{ReplyBuffer, RespError, RespReply},
    step::{RespResult, RespStep, check_write},
};
use crate::{
    data::values::{Values, read::LocalReader},
    errors,
    limits::{VALUE_HOLD_MAX, VALUE_RESPONSE_BYTES},
};

#[derive(Default)]
pub(super) struct RespPipeline {
    pub(super) steps: VecDeque<RespStep>,
    pub(super) replies: ReplyBuffer,
    /// For an open [`RespStep::Sum`]: the steps that remain, and the sum or the first error.
    sum: Option<(usize, RespResult<i64>)>,
    /// The number of steps behind the latest command with several keys.
    steps_behind_command: Option<usize>,
}

impl RespPipeline {
    /// Executes steps until none is left, or until they have added about one response of replies.
    pub(super) async fn run(&mut self, values: &Arc<Values>) {
        let bytes_max = self.replies.bytes.len() + VALUE_RESPONSE_BYTES;
        // A write may go to a new leader, so the reader does not outlive an `await`.
        let mut reader = None;
        while self.replies.bytes.len() < bytes_max
            && let Some(step) = self.steps.pop_front()
        {
            if let RespStep::Get(name) = &step {
                let reader = reader.get_or_insert_with(|| LocalReader::new(values));
                if let Some(value) = reader.get(&name.namespace, &name.key) {
                    self.replies.put_bulk(value.as_deref());
                    continue;
                }
            }
            reader = None;
            let started = Instant::now();
            if let RespStep::Sum(keys) | RespStep::Reply(RespReply::ArrayHead(keys)) = step {
                self.steps_behind_command = self.steps.len().checked_sub(keys);
            }
            match step {
                RespStep::Reply(RespReply::Error(error)) => self.reply(Err(error)),
                RespStep::Reply(reply) => self.reply(Ok(reply)),
                RespStep::Sum(count) => self.sum = Some((count, Ok(0))),
                RespStep::Protocol(is_resp3) => self.replies.is_resp3 = is_resp3,
                RespStep::Run(command) => self.reply(command.await),
                RespStep::Get(_) | RespStep::Inspect(..) => {
                    self.steps.push_front(step);
                    self.read_batch(values).await;
                }
                RespStep::Write(..) => {
                    self.steps.push_front(step);
                    self.write_batch(values).await;
                }
            }
            if started.elapsed() >= VALUE_HOLD_MAX {
                self.refuse_waiting_steps();
            }
        }
        self.steps_behind_command.take_if(|_| self.steps.is_empty());
    }

    /// The number of steps in the next batch. `key_of` returns `None` for a step of another kind.
    fn count_batch(&self, values: &Values, key_of: fn(&RespStep) -> Option<&[u8]>) -> usize {
        let keys = self.steps.iter().take(ITEMS_PER_BATCH_MAX).map_while(key_of);
        match self.steps_behind_command.map(|behind| self.steps.len().saturating_sub(behind)) {
            Some(in_command @ 1..) => keys.take(in_command).count(),
            _ => values.count_in_first_shard(keys).0,
        }
    }

    /// They have waited as long as the step before them. A hold for each would add up to minutes.
    fn refuse_waiting_steps(&mut self) {
        let error = RespError::from(errors::no_leader_of_value());
        for step in &mut self.steps {
            if !matches!(step, RespStep::Reply(_) | RespStep::Sum(_) | RespStep::Protocol(_)) {
                *step = RespStep::Reply(RespReply::Error(error.clone()));
            }
        }
    }

    fn reply(&mut self, mut reply: RespResult) {
        if let Some((steps, sum)) = self.sum.take() {
            let sum =
                sum.and_then(|sum| Ok(sum + i64::from(matches!(reply?, RespReply::Integer(1)))));
            if steps > 1 {
                self.sum = Some((steps - 1, sum));
                return;
            }
            reply = sum.map(RespReply::Integer);
        }
        self.replies.put(&reply.unwrap_or_else(RespReply::Error));
    }

    async fn read_batch(&mut self, values: &Values) {
        let mut request = GetValuesRequest { keys: Vec::new(), without_data: true };
        let count = self.count_batch(values, |step| match step {
            RespStep::Get(name) | RespStep::Inspect(name, _) => Some(name.routing_key()),
            _ => None,
        });
        for step in self.steps.iter().take(count) {
            let (RespStep::Get(key) | RespStep::Inspect(key, _)) = step else { break };
            request.keys.push(key.clone());
            request.without_data &= matches!(step, RespStep::Inspect(..));
        }
        let results = match values.get_values(request).await {
            Ok(results) => results,
            Err(status) => {
                self.steps.drain(..count);
                return self.fail(count, &status.into());
            }
        };
        // The steps that found the response full are the next batch.
        for result in results.into_iter().take_while(|it| it.status() != ItemStatus::TooLarge) {
            let reply = match (result.status(), self.steps.pop_front()) {
                (ItemStatus::Ok, Some(RespStep::Inspect(_, reply))) => Ok(reply(result.value)),
                (ItemStatus::Ok, _) => Ok(RespReply::Bulk(result.value.map(|it| it.data))),
                _ => Err(errors::no_leader_of_value().into()),
            };
            self.reply(reply);
        }
    }

    /// The connection parses a bounded amount of input at a time, so the batch fits into a request.
    async fn write_batch(&mut self, values: &Arc<Values>) {
        let count = self.count_batch(values, |step| match step {
            RespStep::Write(write, _) => Some(write.routing_key()),
            _ => None,
        });
        let (mut writes, mut replies) = (Vec::with_capacity(count), Vec::with_capacity(count));
        for step in self.steps.drain(..count) {
            if let RespStep::Write(write, reply) = step {
                writes.push(write);
                replies.push(reply);
            }
        }
        match values.write_values(writes).await {
            Ok(results) => {
                for (result, reply) in results.into_iter().zip(replies) {
                    self.reply(check_write(result).map(reply));
                }
            }
            Err(status) => self.fail(replies.len(), &status.into()),
        }
    }

    fn fail(&mut self, steps: usize, error: &RespError) {
        (0..steps).for_each(|_| self.reply(Err(error.clone())));
    }
}
