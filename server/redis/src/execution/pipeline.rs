//! Executes the steps of one connection in their order.
//!
//! Only a shard keeps the order within a batch. So a batch has steps of one shard, or steps of one
//! command with several keys.

use std::{sync::Arc, time::Instant};

use switchboard_api::limits::ITEMS_PER_BATCH_MAX;
use switchboard_engine::{Expiry, ValueKey, ValueKind};
use switchboard_node::{DataSelection, LocalReader, ValueCallError, ValueView, Values, data_len};

use super::plan::{AtomicSteps, CommandPlan, KeyList, ReadReply, RespStep};
use crate::{
    RespError, RespReply,
    limits::{
        RESP_INLINE_VALUE_BYTES_MAX, VALUE_BATCH_BYTES_MAX, VALUE_HOLD_MAX, VALUE_RESPONSE_BYTES,
    },
    replies::ReplyBuffer,
    results::{RespResult, check_write, is_applied, reply_with_string},
    server::RespServer,
    writes::build_touch,
};

pub(crate) struct RespPipeline {
    pub(crate) plan: CommandPlan,
    pub(crate) replies: ReplyBuffer,
    sum: Option<OpenSum>,
    /// This many of the next steps belong to one command.
    steps_of_command: usize,
    /// The reads that have found no value, and those that have, since they were last reported.
    reads: [usize; 2],
    /// Whether the latest step has ended with an error.
    has_failed: bool,
}

/// A [`RespStep::Sum`] that waits for further steps.
struct OpenSum {
    steps_left: usize,
    /// The sum, or the first error.
    so_far: RespResult<i64>,
    reply: fn(i64) -> RespReply,
}

impl RespPipeline {
    pub(crate) fn new(plan: CommandPlan) -> Self {
        Self {
            plan,
            replies: ReplyBuffer::default(),
            sum: None,
            steps_of_command: 0,
            reads: [0; 2],
            has_failed: false,
        }
    }

    /// Executes steps until none is left, or until they have added about one response of replies.
    pub(crate) async fn run(&mut self, server: &Arc<RespServer>) {
        let (values, bytes_max) = (&server.store.values, self.replies.len() + VALUE_RESPONSE_BYTES);
        // A write may go to a new leader, so the reader does not outlive an `await`.
        let mut reader = None;
        while self.replies.len() < bytes_max
            && let Some(step) = self.plan.steps.pop_front()
        {
            if let RespStep::Get(name, _) = &step
                && let Some(value) =
                    reader.get_or_insert_with(|| LocalReader::new(values)).get(name)
                && value.as_ref().is_none_or(|it| it.info().kind() == ValueKind::String)
            {
                self.reads[usize::from(value.is_some())] += 1;
                self.steps_of_command = self.steps_of_command.saturating_sub(1);
                self.replies.put_bulk(value.as_deref());
                continue;
            }
            reader = None;
            let started = Instant::now();
            self.has_failed = false;
            match step {
                RespStep::Reply(RespReply::Error(error)) => self.reply(Err(error)),
                RespStep::Reply(reply) => self.reply(Ok(reply)),
                RespStep::Get(..) | RespStep::Inspect(..) => {
                    self.plan.steps.push_front(step);
                    self.read_batch(values).await;
                }
                RespStep::Write(..) => {
                    self.plan.steps.push_front(step);
                    self.write_batch(values).await;
                }
                // The box keeps the future of each connection small.
                step => Box::pin(self.run_rare_step(step, server)).await,
            }
            if self.has_failed && started.elapsed() >= VALUE_HOLD_MAX {
                // They have waited as long as the step before them. A hold for each would take minutes.
                let error = ValueCallError::NoLeader.into();
                self.plan.steps.iter_mut().for_each(|step| step.refuse(&error));
            }
        }
        let [misses, hits] = std::mem::take(&mut self.reads);
        server.totals.misses.add(misses);
        server.totals.hits.add(hits);
    }

    async fn run_rare_step(&mut self, step: RespStep, server: &Arc<RespServer>) {
        match step {
            RespStep::ArrayHead(len) => self.replies.put_array_head(len),
            RespStep::Sum(steps_left, reply) => {
                self.sum = Some(OpenSum { steps_left, so_far: Ok(0), reply });
            }
            RespStep::Protocol(is_resp3) => self.replies.is_resp3 = is_resp3,
            RespStep::Run(command) | RespStep::RunOnKeys(command) => self.reply(command.await),
            RespStep::Publish(channel, message) => {
                self.reply(Ok(RespReply::Integer(server.publish(channel, message).await as i64)));
            }
            RespStep::Read(key, selection, reply) => {
                let reply = self.read_one(&server.store.values, &key, &selection, reply).await;
                self.reply(reply);
            }
            RespStep::GetAndTouch(key, expiry) => {
                self.reply(get_and_touch(&server.store.values, key, expiry).await);
            }
            RespStep::EachKey(keys) => self.take_keys(keys).await,
            RespStep::Atomic(steps) => self.put_first(steps.run(server).await),
            step => self.put_first(AtomicSteps::of_one(step).run(server).await),
        }
    }

    async fn read_one(
        &mut self,
        values: &Values,
        key: &ValueKey,
        selection: &DataSelection,
        reply: ReadReply,
    ) -> RespResult {
        let value = self.count_read(values.get_selected(key, selection).await?);
        if value.as_ref().is_none_or(|it| it.data.len() <= RESP_INLINE_VALUE_BYTES_MAX) {
            return reply(value);
        }
        let thread = tokio::task::spawn_blocking(move || reply(value));
        thread.await.map_err(|it| RespError::new(format!("ERR {it}")))?
    }

    async fn take_keys(&mut self, mut keys: KeyList) {
        let steps = keys.take_steps();
        self.steps_of_command = steps.len();
        if keys.words.len() > 0 {
            self.plan.steps.push_front(RespStep::EachKey(keys));
            tokio::task::yield_now().await;
        }
        self.put_first(steps);
    }

    fn put_first(&mut self, steps: Vec<RespStep>) {
        self.has_failed =
            steps.iter().any(|step| matches!(step, RespStep::Reply(RespReply::Error(_))));
        steps.into_iter().rev().for_each(|step| self.plan.steps.push_front(step));
    }

    /// The number of steps in the next batch. `key_of` returns `None` for a step that does not belong
    /// to it.
    fn count_batch(
        &self,
        values: &Values,
        key_of: impl FnMut(&RespStep) -> Option<&[u8]>,
    ) -> usize {
        let keys = self.plan.steps.iter().take(ITEMS_PER_BATCH_MAX).map_while(key_of);
        match self.steps_of_command {
            0 => values.count_in_first_shard(keys),
            in_command => keys.take(in_command).count(),
        }
    }

    fn count_read(&mut self, value: Option<ValueView>) -> Option<ValueView> {
        self.reads[usize::from(value.is_some())] += 1;
        value
    }

    fn reply(&mut self, mut reply: RespResult) {
        self.steps_of_command = self.steps_of_command.saturating_sub(1);
        self.has_failed |= reply.is_err();
        if let Some(mut sum) = self.sum.take() {
            let add = |so_far| Ok(so_far + i64::from(matches!(reply?, RespReply::Integer(1))));
            (sum.so_far, sum.steps_left) = (sum.so_far.and_then(add), sum.steps_left - 1);
            if sum.steps_left > 0 {
                self.sum = Some(sum);
                return;
            }
            reply = sum.so_far.map(sum.reply);
        }
        self.replies.put(&reply.unwrap_or_else(RespReply::Error));
    }

    async fn read_batch(&mut self, values: &Values) {
        let count = self.count_batch(values, |step| match step {
            RespStep::Get(name, _) | RespStep::Inspect(name, _) => Some(name.routing_key()),
            _ => None,
        });
        let needs_data =
            self.plan.steps.range(..count).any(|step| matches!(step, RespStep::Get(..)));
        let selection = if needs_data { DataSelection::All } else { DataSelection::Nothing };
        let keys =
            Vec::from_iter(self.plan.steps.range(..count).filter_map(RespStep::key).cloned());
        for result in values.get_values(&keys, &selection).await {
            if matches!(result, Err(ValueCallError::ResponseFull)) {
                // This step begins the next batch.
                break;
            }
            let reply = match (result, self.plan.steps.pop_front()) {
                (Err(error), _) => Err(error.into()),
                (Ok(value), Some(RespStep::Inspect(_, reply))) => reply(self.count_read(value)),
                (Ok(value), Some(RespStep::Get(_, if_other))) => {
                    reply_with_string(self.count_read(value), if_other)
                }
                (Ok(_), _) => unreachable!("the batch has only these steps"),
            };
            self.reply(reply);
        }
    }

    async fn write_batch(&mut self, values: &Arc<Values>) {
        let mut bytes = 0;
        let count = self.count_batch(values, |step| match step {
            RespStep::Write(write, _) if bytes < VALUE_BATCH_BYTES_MAX => {
                bytes += data_len(write) + write.key.routing_key().len();
                Some(write.key.routing_key())
            }
            _ => None,
        });
        let (mut writes, mut replies) = (Vec::with_capacity(count), Vec::with_capacity(count));
        for step in self.plan.steps.drain(..count) {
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
            Err(error) => self.fail(replies.len(), &error.into()),
        }
    }

    fn fail(&mut self, steps: usize, error: &RespError) {
        (0..steps).for_each(|_| self.reply(Err(error.clone())));
    }
}

/// The touch has no condition, so that the requests of a busy session never have to start again.
async fn get_and_touch(
    values: &Arc<Values>,
    key: ValueKey,
    expiry: RespResult<Expiry>,
) -> RespResult {
    let old = values.get_value(&key).await?;
    let old = reply_with_string(old, || Err(RespError::WRONG_TYPE))?;
    if old == RespReply::NULL {
        return Ok(old);
    }
    let touched = values.write_value(build_touch(key, expiry?)).await;
    Ok(if is_applied(check_write(touched)?) { old } else { RespReply::NULL })
}
