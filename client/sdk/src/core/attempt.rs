//! One attempt of a call: chooses a node, waits for its answer, and records what that says about the
//! node.

use std::{sync::Arc, time::Duration};

use switchboard_transport::was_never_sent;
use tokio::time::{Instant, timeout_at};
use tonic::Status;
use tracing::debug;

use super::{AnyResponse, ClientCore, OutgoingCall};
use crate::{
    error::{self, Error},
    lane::Lane,
    limits::HOLD_MAX,
    nodes::NodeClient,
    retries::{AttemptContext, FailedAttempt, FailureKind, RetryPolicy},
};

/// The nodes to which the attempts of a call go.
pub(crate) enum CallTarget<'a> {
    /// Any node. Each retry goes to the next node.
    AnyNode,
    /// A node whose address the client was given. Each retry goes to the next of these.
    Seed,
    /// The leader of this user's shard. Each retry goes to the next node.
    ShardLeader(&'a [u8]),
    /// First `node`, and then the current leader of the user's shard.
    Batch { node: Arc<NodeClient>, user: Vec<u8> },
}

impl CallTarget<'_> {
    /// How long a node may hold an attempt. It answers before the client would ask another node.
    ///
    /// A batch may have the items of many callers. With several shards it is not held, because the
    /// answer for all of them would wait.
    fn hold_max(&self, core: &ClientCore) -> Duration {
        if matches!(self, Self::Batch { .. }) && core.routes().has_several_shards() {
            return Duration::ZERO;
        }
        (core.options.deadline / 4).min(HOLD_MAX)
    }

    fn choose_node(&self, core: &ClientCore, attempt: usize) -> Arc<NodeClient> {
        match self {
            Self::AnyNode => core.routes().any_member(attempt).clone(),
            Self::Seed => core.seeds[attempt % core.seeds.len()].clone(),
            Self::ShardLeader(user) => core.routes().for_user(user, attempt).clone(),
            Self::Batch { node, .. } if attempt == 0 => node.clone(),
            Self::Batch { user, .. } => {
                let routes = core.routes();
                let best = routes.for_user(user, 0);
                if best.health.is_unreachable() {
                    // So are all others. Try each in turn.
                    routes.for_user(user, attempt).clone()
                } else {
                    best.clone()
                }
            }
        }
    }
}

/// What all attempts of a call have in common.
pub(super) struct RoutedCall<'a> {
    pub(super) core: &'a ClientCore,
    pub(super) policy: RetryPolicy,
    pub(super) call: OutgoingCall,
    pub(super) target: CallTarget<'a>,
}

impl RoutedCall<'_> {
    pub(super) fn lane(&self) -> Lane {
        self.target.choose_node(self.core, 0).lane
    }

    /// With [`RetryPolicy::WhenSlow`], a slow node is a reason to ask another one. The attempt timeout
    /// then doubles, in case the whole store is slow.
    pub(super) async fn attempt(
        &self,
        context: AttemptContext,
    ) -> Result<AnyResponse, FailedAttempt> {
        let core = self.core;
        let started = Instant::now();
        let deadline = started + context.time_left;
        let slow_at = started + core.attempt_timeout() * 2_u32.pow(context.slow_attempts);
        let node = self.target.choose_node(core, context.number);
        let budget = core.retry_budgets.get(node.lane);
        let waited = (context.number > 0).then_some(context.waited);
        let mut response = self.call.send_to(&node, self.target.hold_max(core), waited);

        let mut answer = timeout_at(slow_at.min(deadline), response.as_mut()).await;
        if answer.is_err() && slow_at < deadline {
            if self.policy != RetryPolicy::AfterFailure {
                node.health.avoid_and_refresh_shard_map();
            }
            if self.policy == RetryPolicy::WhenSlow && budget.try_spend_token() {
                debug!(
                    node = node.health.address(),
                    attempt = context.number,
                    "node slow to answer"
                );
                return Err(self.describe_silence(&node, FailureKind::Slow));
            }
            answer = timeout_at(deadline, response).await;
        }
        match answer {
            Ok(Ok(response)) => {
                node.health.mark_reachable();
                budget.record_success();
                Ok(response)
            }
            Ok(Err(status)) => {
                debug!(node = node.health.address(), attempt = context.number, %status, "call failed");
                Err(self.record_failure(&node, &status, started))
            }
            Err(_) => Err(self.describe_silence(&node, FailureKind::Expired)),
        }
    }

    fn record_failure(
        &self,
        node: &NodeClient,
        status: &Status,
        started: Instant,
    ) -> FailedAttempt {
        let health = &node.health;
        let mut failure = if !was_never_sent(status) {
            FailedAttempt::from(error::from_status(status))
        } else if let Some(tie) = self.core.guard.find_tie() {
            FailedAttempt::from(tie)
        } else {
            FailedAttempt::new(FailureKind::NotSent, error::no_connection(health.address(), status))
        };
        if failure.error.is_rejected() {
            return failure;
        }
        health.note_failure(status);
        health.refresh_shard_map();
        if failure.kind == FailureKind::Lost {
            health.avoid();
            failure.error =
                self.unknown_outcome(&error::reason(status), status.message().to_owned());
        }
        failure.duration = started.elapsed();
        failure.has_failed_over = self.core.routes().has_failed_over(node.lane, started);
        failure
    }

    fn describe_silence(&self, node: &NodeClient, kind: FailureKind) -> FailedAttempt {
        let address = node.health.address();
        let message = format!("deadline exceeded: no answer from the node at {address}");
        FailedAttempt::new(kind, self.unknown_outcome("", message))
    }

    /// If a call is harmless to repeat, its caller need not know whether it was executed.
    fn unknown_outcome(&self, reason: &str, message: String) -> Error {
        match self.policy {
            RetryPolicy::IfNotExecuted => Error::OutcomeUnknown { message },
            RetryPolicy::WhenSlow | RetryPolicy::AfterFailure => error::retryable(reason, message),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{observed_health::broken_connection, options::ClientOptions};

    #[tokio::test]
    async fn a_call_for_a_seed_is_not_retried_at_a_node_of_the_shard_map() {
        let listeners = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = listeners.each_ref().map(|it| it.local_addr().unwrap().to_string());
        let core = ClientCore::start(&addresses[..1], ClientOptions::default()).unwrap();
        let informed = ClientCore::start(&addresses, ClientOptions::default()).unwrap();
        core.routes.store(informed.routes());
        for attempt in 0..2 {
            assert_eq!(CallTarget::Seed.choose_node(&core, attempt).health.address(), addresses[0]);
        }
    }

    #[tokio::test]
    async fn if_all_nodes_are_unreachable_a_batch_tries_each() {
        let listeners = [(); 3].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = listeners.each_ref().map(|it| it.local_addr().unwrap().to_string());
        let core = ClientCore::start(&addresses, ClientOptions::default()).unwrap();
        for node in core.seeds() {
            node.health.note_failure(&broken_connection());
        }
        let target = CallTarget::Batch { node: core.seeds[0].clone(), user: Vec::new() };
        for (attempt, address) in addresses.iter().enumerate() {
            assert_eq!(target.choose_node(&core, attempt).health.address(), address);
        }
    }
}
