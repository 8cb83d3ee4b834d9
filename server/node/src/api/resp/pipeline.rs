//! Executes the steps of one connection in their order.

use std::{collections::VecDeque, time::Instant};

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
}

impl RespPipeline {
    /// Executes steps until none is left, or until they have added about one response of replies.
    pub(super) async fn run(&mut self, values: &Values) {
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
        for step in self.steps.iter().take(ITEMS_PER_BATCH_MAX) {
            let (RespStep::Get(key) | RespStep::Inspect(key, _)) = step else { break };
            request.keys.push(key.clone());
            request.without_data &= matches!(step, RespStep::Inspect(..));
        }
        let count = request.keys.len();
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
    async fn write_batch(&mut self, values: &Values) {
        let (mut writes, mut replies) = (Vec::new(), Vec::new());
        while writes.len() < ITEMS_PER_BATCH_MAX
            && let Some(RespStep::Write(write, reply)) =
                self.steps.pop_front_if(|step| matches!(step, RespStep::Write(..)))
        {
            writes.push(write);
            replies.push(reply);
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
