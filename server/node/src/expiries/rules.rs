//! Sets and lists the rules of all shards.
//!
//! A shard confirms a rule only for the range that it still has, and the caller begins again if the
//! number of shards has changed. So a rule reaches all shards, also during a split or a move.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    FutureExt as _, StreamExt as _, TryStreamExt as _,
    future::{BoxFuture, join_all},
    stream,
};
use switchboard_api::{
    DEADLINE_NAMESPACE,
    v1::{self, list_expiry_rules_response::Rule},
    validate,
};
use switchboard_engine::{
    CommandStatus,
    internal::{Command, FormatFeature, MarkId, SetExpiryRule, ShardRange},
};
use switchboard_raft::{Consistency, NodeId};
use switchboard_service::grpc::Patience;
use switchboard_transport::new_request_id;
use switchboard_wire as wire;
use tonic::Status;

use super::{backlog::describe_rules, check_format, commit, find_replica};
use crate::{
    cluster::{
        holding::{AttemptVerdict, CallHolder, Destination, LeaderCall, PendingOutcomes},
        peers::PeerNodes,
        replicas::Replicas,
    },
    errors,
};

/// How many shards one call asks at the same time.
const RULE_SHARDS_IN_FLIGHT_MAX: usize = 16;

pub(crate) struct ExpiryRules {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    holder: Arc<CallHolder>,
}

/// A repeatable request for one shard. The function makes one attempt at a leader, for a shard.
struct ShardCall<F>(F);

impl<'a, T, F> LeaderCall for ShardCall<F>
where
    T: Clone + Send + 'static,
    F: Fn(Option<NodeId>, u32) -> BoxFuture<'a, Result<T, Status>> + Sync,
{
    type Item = u32;
    type Outcome = Result<T, Status>;

    fn destination(&self, shard: &u32) -> Destination<'_> {
        Destination::ShardLeader(*shard)
    }

    fn ask(
        &self,
        leader: Option<NodeId>,
        shards: Vec<u32>,
        _: Duration,
    ) -> PendingOutcomes<'_, Self::Outcome> {
        Box::pin(async move { join_all(shards.into_iter().map(|it| self.0(leader, it))).await })
    }

    fn judge(&self, outcome: &Self::Outcome) -> AttemptVerdict {
        outcome.as_ref().map_or_else(AttemptVerdict::of_error, |_| AttemptVerdict::Answered)
    }

    fn no_leader() -> Self::Outcome {
        Err(errors::no_leader_in_time())
    }

    fn outcome_unknown() -> Self::Outcome {
        Err(errors::leader_silent())
    }

    fn is_repeatable(&self) -> bool {
        true
    }
}

impl ExpiryRules {
    pub(super) fn new(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        holder: &Arc<CallHolder>,
    ) -> Self {
        Self { replicas: replicas.clone(), peers: peers.clone(), holder: holder.clone() }
    }

    fn shard_count(&self) -> u32 {
        self.replicas.shard_count().unwrap_or(0)
    }

    /// Has the leader of each shard answer, and stops at the first error.
    async fn ask_each_shard<T: Send, C: LeaderCall<Item = u32, Outcome = Result<T, Status>>>(
        &self,
        call: &C,
    ) -> Result<Vec<T>, Status> {
        let ask = |shard| async move {
            let mut outcomes = self.holder.ask(call, vec![shard], Patience::default()).await;
            outcomes.pop().unwrap_or_else(C::no_leader)
        };
        let ask_all = || {
            let answers = stream::iter(0..self.shard_count()).map(ask);
            answers.buffer_unordered(RULE_SHARDS_IN_FLIGHT_MAX).try_collect::<Vec<_>>()
        };
        self.replicas.read_shards(ask_all).await
    }

    pub(super) async fn keep(&self, mut rule: v1::KeepExpiredRequest) -> Result<(), Status> {
        wire::decode_lifetime(&rule).map_err(errors::invalid_value_call)?;
        if rule.off && rule.lifetime_ms > 0 {
            // The caller may have meant to keep the notices, and their removal cannot be undone.
            return Err(errors::lifetime_without_rule());
        }
        validate::request_id(&rule.request_id).map_err(|fault| errors::invalid_request(&fault))?;
        check_format(&self.replicas)?;
        if rule.request_id.is_empty() {
            rule.request_id = new_request_id();
        }
        let call = ShardCall(|leader, shard| {
            let rule = Some(rule.clone());
            let request =
                v1::KeepShardExpiredRequest { shard, shard_count: self.shard_count(), rule };
            match leader {
                Some(node) => self.peers.forward(node, request).boxed(),
                None => self.keep_here(request).boxed(),
            }
        });
        self.ask_each_shard(&call).await.map(drop).map_err(errors::rule_is_incomplete)
    }

    pub(crate) async fn keep_here(
        &self,
        request: v1::KeepShardExpiredRequest,
    ) -> Result<v1::KeepExpiredResponse, Status> {
        let (group, range) = find_replica(&self.replicas, request.shard, request.shard_count)?;
        let rule = request.rule.unwrap_or_default();
        let lifetime = wire::decode_lifetime(&rule).map_err(errors::invalid_value_call)?;
        let lifetime_ms = lifetime.map_or(0, |lifetime| lifetime.as_millis() as u64);
        let command_for = |range| {
            let namespace = rule.namespace.clone();
            Command::SetExpiryRule(SetExpiryRule { namespace, lifetime_ms, range })
        };
        // Without the mark, a late attempt to remove a rule could delete the notices of the next one.
        // The mark is the same for each range, so that it holds after a split too.
        let mark = MarkId::of_call(&rule.request_id, &command_for(ShardRange::ALL), 0);
        let status = commit(&self.replicas, &group, command_for(range).with_mark(mark)).await?;
        // After a seal, the mark may be that of the other half.
        if !group.shard().range().covers(range) {
            return Err(errors::shard_was_split());
        }
        match status {
            CommandStatus::TooLarge => Err(errors::too_many_expiry_rules()),
            status => errors::check_applied(status).map(|()| v1::KeepExpiredResponse {}),
        }
    }

    pub(super) async fn list(&self) -> Result<v1::ListExpiryRulesResponse, Status> {
        self.replicas.check_serving()?;
        if !self.replicas.supports(FormatFeature::KeptExpiries) {
            return Ok(v1::ListExpiryRulesResponse::default());
        }
        let call = ShardCall(|leader, shard| {
            let request = v1::ListShardRulesRequest { shard, shard_count: self.shard_count() };
            match leader {
                Some(node) => self.peers.forward(node, request).boxed(),
                None => self.list_here(request).boxed(),
            }
        });
        Ok(v1::ListExpiryRulesResponse { rules: merge_shards(self.ask_each_shard(&call).await?) })
    }

    pub(crate) async fn list_here(
        &self,
        request: v1::ListShardRulesRequest,
    ) -> Result<v1::ListExpiryRulesResponse, Status> {
        let (group, range) = find_replica(&self.replicas, request.shard, request.shard_count)?;
        group.barrier(Consistency::Lease).await.map_err(|it| errors::from_barrier_error(&it))?;
        let mut rules = describe_rules(&group);
        if !group.shard().range().covers(range) {
            return Err(errors::shard_was_split());
        }
        if self.replicas.shares_replica(request.shard, &group) {
            for rule in &mut rules {
                rule.notices = 0;
                rule.memory_bytes = 0;
            }
        }
        Ok(v1::ListExpiryRulesResponse { rules })
    }
}

fn merge_shards(shards: Vec<v1::ListExpiryRulesResponse>) -> Vec<Rule> {
    let shard_count = shards.len() as u32;
    let mut totals = BTreeMap::<Bytes, Rule>::new();
    for rule in shards.into_iter().flat_map(|shard| shard.rules) {
        let total = totals.entry(rule.namespace.clone()).or_insert_with(|| Rule {
            namespace: rule.namespace,
            lifetime_ms: rule.lifetime_ms,
            shards_without_rule: shard_count,
            ..Rule::default()
        });
        total.lifetime_ms = total.lifetime_ms.min(rule.lifetime_ms);
        total.notices = total.notices.saturating_add(rule.notices);
        total.memory_bytes = total.memory_bytes.saturating_add(rule.memory_bytes);
        total.oldest_age_ms = total.oldest_age_ms.max(rule.oldest_age_ms);
        total.shards_without_rule = total.shards_without_rule.saturating_sub(1);
    }
    // Every shard keeps deadlines, but lists them only while they have notices.
    if let Some(deadlines) = totals.get_mut(DEADLINE_NAMESPACE) {
        deadlines.shards_without_rule = 0;
    }
    totals.into_values().collect()
}
