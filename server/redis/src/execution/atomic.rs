//! Runs the steps of a transaction, a script or an update on a draft, until its commit succeeds.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::{
    draft::KeyDraft,
    plan::{AtomicSteps, RespStep},
    script_run::{execute_on_draft, run_script},
};
use crate::{
    RespError, RespReply,
    limits::{RESP_COMMAND_BYTES_MAX, RESP_TRANSACTION_SLICE, VALUE_HOLD_MAX},
    results::RespResult,
    server::RespServer,
};

/// The reply of each step that has used the draft, and what the scripts have published.
type Committed = (Vec<Option<RespReply>>, Vec<(Bytes, Bytes)>);

impl AtomicSteps {
    /// Wraps a step that needs a draft.
    pub(crate) fn of_one(step: RespStep) -> Self {
        Self { key: step.key().cloned(), steps: vec![step], watched: None, is_one_reply: true }
    }

    /// Returns the steps that take its place. Each one that has used the key is now its reply.
    pub(crate) async fn run(mut self, server: &Arc<RespServer>) -> Vec<RespStep> {
        match self.commit(server).await {
            Ok(Some((replies, publications))) => {
                for (step, reply) in self.steps.iter_mut().zip(replies) {
                    reply.into_iter().for_each(|reply| *step = RespStep::Reply(reply));
                }
                for (channel, message) in publications {
                    server.publish(channel, message).await;
                }
            }
            Ok(None) => return vec![RespStep::Reply(RespReply::NullArray)],
            Err(error) if self.is_one_reply => {
                return vec![RespStep::Reply(RespReply::Error(error))];
            }
            Err(error) => self.steps.iter_mut().for_each(|step| step.refuse(&error)),
        }
        self.steps
    }

    /// `None` if the watched key has changed.
    async fn commit(&mut self, server: &Arc<RespServer>) -> RespResult<Option<Committed>> {
        let deadline = Instant::now() + VALUE_HOLD_MAX;
        let _turn = server.key_queues.wait_for_turn(self.key.as_ref()).await;
        loop {
            let mut draft = KeyDraft::load(&server.store, self.key.clone()).await?;
            if let Some(watched) = &self.watched {
                if watched.get() != Some(&draft.read_state) {
                    return Ok(None);
                }
                draft.needs_same_expiry = true;
            }
            let results = self.execute(server, &mut draft).await?;
            if draft.commit(&server.store.values).await? {
                return Ok(Some(results));
            }
            if Instant::now() >= deadline {
                return Err(RespError::new("TRYAGAIN other clients keep changing this value"));
            }
        }
    }

    async fn execute(
        &mut self,
        server: &Arc<RespServer>,
        draft: &mut KeyDraft,
    ) -> RespResult<Committed> {
        // A script by itself may use another key than its first one.
        let is_key_fixed = self.key.is_some() && self.steps.len() > 1;
        let (mut replies, mut publications) = (Vec::new(), Vec::new());
        let (mut bytes, mut slice_start) = (0, Instant::now());
        for step in &mut self.steps {
            let reply = match step {
                RespStep::Script(call) => {
                    let run = run_script(server, call, draft, is_key_fixed).await;
                    Some(run.map(|(reply, published)| {
                        bytes += published.iter().map(|it| it.0.len() + it.1.len()).sum::<usize>();
                        publications.extend(published);
                        reply
                    }))
                }
                step => execute_on_draft(step, draft),
            };
            let reply = reply.map(|reply| reply.unwrap_or_else(RespReply::Error));
            bytes += reply.as_ref().map_or(0, count_bytes);
            if bytes > RESP_COMMAND_BYTES_MAX {
                let limit = format!(
                    "ERR the replies of a transaction can take at most {RESP_COMMAND_BYTES_MAX} bytes"
                );
                return Err(RespError::new(limit));
            }
            replies.push(reply);
            if slice_start.elapsed() > RESP_TRANSACTION_SLICE {
                tokio::task::yield_now().await;
                slice_start = Instant::now();
            }
        }
        Ok((replies, publications))
    }
}

/// About the memory of a reply.
fn count_bytes(reply: &RespReply) -> usize {
    size_of::<RespReply>()
        + match reply {
            RespReply::Bulk(Some(data)) => data.len(),
            RespReply::Status(text) => text.len(),
            RespReply::Verbatim(text) => text.len(),
            RespReply::Error(error) => error.text().len(),
            RespReply::Array(items) | RespReply::Set(items) => items.iter().map(count_bytes).sum(),
            RespReply::Map(pairs) => {
                pairs.iter().map(|it| count_bytes(&it.0) + count_bytes(&it.1)).sum()
            }
            _ => 0,
        }
}
