//! Kept expiries in a cluster: any node answers for all shards.
//!
//! ```text
//!  any node        rules.rs   acks.rs   take.rs     waits, and chooses the shards
//!                     │          │         ▼
//!  shard's leader  rules.rs   acks.rs   leases.rs   finds and leases notices
//! ```
//! The shards have the rules, the notices and the leases. `backlog.rs` reports notices that wait.

mod acks;
pub(crate) mod backlog;
mod leases;
mod rules;
mod take;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use switchboard_api::{reasons, v1};
use switchboard_engine::{
    CommandStatus, ExpiredValue, ExpiryReceipt, ValueError,
    internal::{Command, FormatFeature, Reply, ShardRange, TakeRequest, unknown_outcome},
};
use switchboard_raft::Group;
use switchboard_service::{Shutdown, budget::ClientBudget, grpc::Caller};
use switchboard_wire as wire;
use tonic::{Code, Status};

pub(crate) use self::{acks::NoticeAcks, leases::NoticeLeases, rules::ExpiryRules};
use self::{backlog::NoticeBacklog, take::NoticeTakes};
use crate::{
    cluster::{
        holding::CallHolder,
        leaders::Leaders,
        peers::PeerNodes,
        replicas::{Replicas, proposals::raise_format_first, propose_for_first_reply},
        watch_limits::WatchLimits,
    },
    errors,
    values::error::ValueCallError,
};

/// The calls of `ExpiryService`, for all ports. They check their request, but not their caller.
pub struct NodeExpiries {
    replicas: Arc<Replicas>,
    pub(crate) rules: ExpiryRules,
    pub(crate) acks: NoticeAcks,
    pub(crate) leases: Arc<NoticeLeases>,
    takes: NoticeTakes,
}

impl NodeExpiries {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        leaders: &Arc<Leaders>,
        holder: &Arc<CallHolder>,
        watch_limits: &Arc<WatchLimits>,
        budget: &Arc<ClientBudget>,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        let leases = Arc::new(NoticeLeases::new(replicas, peers, leaders, budget));
        Arc::new(Self {
            replicas: replicas.clone(),
            rules: ExpiryRules::new(replicas, peers, holder),
            acks: NoticeAcks::new(replicas, peers, holder),
            takes: NoticeTakes::new(replicas, &leases, watch_limits, shutdown),
            leases,
        })
    }

    /// Sets or removes the rule of a namespace in all shards.
    pub fn keep(&self, request: v1::KeepExpiredRequest) -> BoxFuture<'_, Result<(), Status>> {
        Box::pin(self.rules.keep(request))
    }

    pub fn list_rules(&self) -> BoxFuture<'_, Result<v1::ListExpiryRulesResponse, Status>> {
        Box::pin(self.rules.list())
    }

    /// Leases notices, or waits for one. `caller` is `None` for a call that has not come by gRPC.
    pub fn take<'a>(
        &'a self,
        request: v1::TakeExpiredRequest,
        caller: Option<&'a Caller>,
    ) -> BoxFuture<'a, Result<v1::TakeExpiredResponse, Status>> {
        Box::pin(async move {
            let request = wire::decode_take(&request).map_err(errors::invalid_value_call)?;
            check_format(&self.replicas)?;
            Ok(v1::TakeExpiredResponse { expired: self.takes.take(&request, caller).await? })
        })
    }

    pub fn ack(&self, request: v1::AckExpiredRequest) -> BoxFuture<'_, Result<(), Status>> {
        Box::pin(self.acks.ack(request))
    }

    /// The notices in the shards that this node leads, for each namespace with a rule.
    pub fn measure_backlogs(&self) -> Vec<NoticeBacklog> {
        backlog::measure(&self.replicas)
    }

    /// The texts of the alarm `notices`, one for each namespace.
    pub fn explain_backlogs(&self) -> impl Iterator<Item = String> + use<> {
        self.measure_backlogs().into_iter().filter_map(|backlog| backlog.explain_alarm())
    }

    /// True if a namespace refuses new values, because it has too many notices.
    pub fn refuses_values(&self) -> bool {
        self.measure_backlogs().iter().any(NoticeBacklog::refuses_values)
    }
}

/// The calls of a program that contains this node, for `AsyncValues`.
impl NodeExpiries {
    /// A `lifetime` of `None` removes the rule.
    pub async fn set_rule(
        &self,
        namespace: Bytes,
        lifetime: Option<Duration>,
    ) -> Result<(), ValueError> {
        self.keep(wire::encode_rule(namespace, lifetime)).await.map_err(explain_partial_change)
    }

    pub async fn take_values(&self, take: &TakeRequest) -> Result<Vec<ExpiredValue>, ValueError> {
        let decode = |message| wire::decode_expired(&take.namespace, message);
        match self.take(wire::encode_take(take), None).await {
            Ok(response) => response.expired.into_iter().map(decode).collect(),
            Err(error) if errors::has_reason(&error, reasons::NO_EXPIRY_RULE) => {
                Err(wire::not_keeping_expired(&take.namespace))
            }
            Err(error) if errors::has_reason(&error, reasons::STOPPING) => {
                Err(ValueError::TakeEnded)
            }
            Err(error) => Err(ValueCallError::from(error).into()),
        }
    }

    pub async fn ack_receipts(
        &self,
        namespace: Bytes,
        receipts: Vec<ExpiryReceipt>,
    ) -> Result<(), ValueError> {
        self.ack(wire::encode_ack(namespace, receipts)).await.map_err(explain_partial_change)
    }
}

/// The error of a change that spans several shards, of which some may have made it.
fn explain_partial_change(error: Status) -> ValueError {
    match error.code() {
        Code::InvalidArgument | Code::FailedPrecondition => ValueCallError::from(error).into(),
        _ => unknown_outcome(error.message().to_owned()),
    }
}

fn check_format(replicas: &Replicas) -> Result<(), Status> {
    replicas.require(FormatFeature::KeptExpiries, "keeping expired values")
}

/// This node's replica of a shard, and the range of that shard. `shard_count` is the number of shards
/// that the caller knows.
fn find_replica(
    replicas: &Replicas,
    shard: u32,
    shard_count: u32,
) -> Result<(Arc<Group>, ShardRange), Status> {
    let table = replicas.shard_table();
    if table.len() != shard_count as usize {
        return Err(errors::shard_was_split());
    }
    let replica = table.get(shard as usize).cloned().flatten();
    replica.zip(ShardRange::new(shard, shard_count)).ok_or_else(|| errors::no_leader(shard))
}

/// Commits a command about rules or notices, and returns its status.
async fn commit(
    replicas: &Replicas,
    group: &Group,
    command: Command,
) -> Result<CommandStatus, Status> {
    // The caller may be in a cell that has a newer format than this one.
    check_format(replicas)?;
    raise_format_first(replicas, group).map_err(errors::overloaded)?;
    let commands = group.shard().add_ticks_to_ack(command, group.log_time_now_ms());
    match propose_for_first_reply(group, commands).await?.for_caller() {
        Reply::Done(status) => Ok(status),
        other => Err(errors::internal(format!("unexpected reply: {other:?}"))),
    }
}
