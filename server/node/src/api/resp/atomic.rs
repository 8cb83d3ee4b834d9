//! Runs the steps of a transaction, a script or an update on a draft, until its commit succeeds.

use std::sync::Arc;

use bytes::Bytes;
use switchboard_redis::{RespError, RespReply};
use tokio::time::Instant;

use super::{
    draft::KeyDraft,
    plan::{AtomicSteps, RespStep},
    results::RespResult,
    script_run::{execute_on_draft, run_script},
    server::RespServer,
};
use crate::limits::VALUE_HOLD_MAX;

/// The reply of each step that has used the draft, and what the scripts have published.
type Committed = (Vec<Option<RespReply>>, Vec<(Bytes, Bytes)>);

impl AtomicSteps {
    /// Wraps a step that needs a draft.
    pub(super) fn of_one(step: RespStep) -> Self {
        Self { key: step.key().cloned(), steps: vec![step], watched: None, is_one_reply: true }
    }

    /// Returns the steps that take its place. Each one that has used the key is now its reply.
    pub(super) async fn run(mut self, server: &Arc<RespServer>) -> Vec<RespStep> {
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
        // A script by itself may use another key than its first one.
        let is_key_fixed = self.key.is_some() && self.steps.len() > 1;
        while Instant::now() < deadline {
            let mut draft = KeyDraft::load(&server.store, self.key.clone()).await?;
            if let Some(watched) = &self.watched {
                if watched.get() != Some(&draft.read_state) {
                    return Ok(None);
                }
                draft.needs_same_expiry = true;
            }
            let (mut replies, mut publications) = (Vec::new(), Vec::new());
            for step in &mut self.steps {
                let reply = match step {
                    RespStep::Script(call) => {
                        let run = run_script(server, call, &mut draft, is_key_fixed).await;
                        Some(run.map(|(reply, published)| {
                            publications.extend(published);
                            reply
                        }))
                    }
                    step => execute_on_draft(step, &mut draft),
                };
                replies.push(reply.map(|reply| reply.unwrap_or_else(RespReply::Error)));
            }
            if draft.commit(&server.store.values).await? {
                return Ok(Some((replies, publications)));
            }
        }
        Err(RespError::new("TRYAGAIN other clients keep changing this value"))
    }
}
