//! Writes values, each at most once.

use std::sync::Arc;

use futures::FutureExt as _;
use switchboard_api::v1::{
    self, ItemStatus, ValueWrite, WriteOutcome,
    value_write::{self, Condition, Operation},
    write_values_response,
};
use switchboard_engine::{
    Command, Expiry, FieldAction, Fields, Reply, ValueCondition, ValueOperation, ValueOutcome,
    ValueReply, WriteValue,
};
use tonic::Status;

use super::{
    Values, engine_key, engine_kind, formats::needs_fields_format, memory::ShardMemoryLimit,
};
use crate::cluster::{
    forwarding::batches::BatchRequest,
    replicas::proposals::{BatchProposal, ItemReply, status_of},
};
use crate::errors;

pub(crate) type WriteResult = write_values_response::Result;

impl Values {
    /// The writes of one shard take effect in their order.
    pub(crate) async fn write_values(
        self: &Arc<Self>,
        writes: Vec<ValueWrite>,
    ) -> Result<Vec<WriteResult>, Status> {
        if writes.iter().any(needs_fields_format) {
            Box::pin(self.check_format_supports_fields(&writes)).await?;
        }
        match self.count_in_first_shard(writes.iter().map(ValueWrite::routing_key)) {
            (count, shard) if count == writes.len() => self
                .join_batch(shard, writes)
                .await
                .unwrap_or_else(|_| Err(errors::shutting_down())),
            _ => Box::pin(self.write_through_leaders(writes)).await,
        }
    }

    pub(super) async fn write_through_leaders(
        &self,
        writes: Vec<ValueWrite>,
    ) -> Result<Vec<WriteResult>, Status> {
        self.check_format_supports_values()?;
        let answer_here = |request| self.write_values_locally(request).map(Ok);
        self.write_once(v1::WriteValuesRequest { writes }, |it| &mut it.writes, answer_here).await
    }

    /// Repeats `writes` until a leader answers. `find_named` returns those that need a request id.
    pub(super) async fn write_once<R: BatchRequest, F>(
        &self,
        mut writes: R,
        find_named: impl FnOnce(&mut R) -> &mut [ValueWrite],
        answer_here: impl Fn(R) -> F + Copy,
    ) -> Result<Vec<R::ItemResult>, Status>
    where
        F: Future<Output = Result<R::Response, Status>>,
    {
        // A single node has no elections, so it remembers replies only during a split.
        let request = (!self.replicas.is_whole_store() || self.replicas.active_split().is_some())
            .then(|| self.request_ids.take());
        if let Some(request) = &request {
            let shards = self.replicas.shard_count().unwrap_or(1);
            ValueWrite::assign_ids(find_named(&mut writes), shards, request.id, request.sequence);
        }
        let is_temporary = |status| match status {
            ItemStatus::Unavailable => request.is_some(),
            ItemStatus::Overloaded => !self.replicas.is_disk_almost_full(),
            _ => false,
        };
        self.answer_with_retries(writes, is_temporary, answer_here).await
    }

    /// Makes one write at the leader of its shard, in whichever cell that is.
    pub async fn write_value(self: &Arc<Self>, write: ValueWrite) -> Result<WriteResult, Status> {
        Ok(self.write_values(vec![write]).await?.pop().unwrap_or_default())
    }

    pub(crate) async fn write_values_locally(
        &self,
        request: v1::WriteValuesRequest,
    ) -> v1::WriteValuesResponse {
        let limit = self.shard_memory_limit();
        // The caller may be in a cell with a newer format.
        let build = |write| match needs_fields_format(&write) && !self.has_fields_format() {
            true => Err(ItemStatus::Invalid),
            false => build_write(write, limit).map(Command::WriteValue),
        };
        self.propose_writes(request.writes.into_iter().map(build)).await
    }

    /// Proposes the commands before it first waits.
    pub(super) async fn propose_writes(
        &self,
        commands: impl Iterator<Item = Result<Command, ItemStatus>>,
    ) -> v1::WriteValuesResponse {
        let replies = BatchProposal::propose(&self.replicas, commands).replies();
        let results: Vec<_> =
            replies.await.into_stream_replies().iter().map(build_result).collect();
        self.note_memory_refusals(&results);
        v1::WriteValuesResponse { results }
    }
}

pub(crate) fn build_write(
    write: ValueWrite,
    limit: ShardMemoryLimit,
) -> Result<WriteValue, ItemStatus> {
    let key = write.key.as_ref().and_then(|name| engine_key(name, &name.key).ok());
    let condition = match write.condition() {
        Condition::Always => ValueCondition::Always,
        Condition::Exists => ValueCondition::Exists,
        Condition::Expires => ValueCondition::Expires,
        Condition::NeverExpires => ValueCondition::NeverExpires,
        Condition::ExpiresEarlier => ValueCondition::ExpiresEarlier,
        Condition::ExpiresLater => ValueCondition::ExpiresLater,
        Condition::LivesLonger => ValueCondition::LivesLonger,
        Condition::ExpiresThen => ValueCondition::ExpiresThen,
    };
    let on_fields = |action| {
        let fields = Fields::decode(&write.data).ok_or(ItemStatus::Invalid)?;
        Ok::<_, ItemStatus>(ValueOperation::Fields(engine_kind(write.kind()), action, fields))
    };
    let operation = match write.operation() {
        Operation::Put if write.kind() != v1::ValueKind::String => on_fields(FieldAction::Put)?,
        Operation::SetFields => on_fields(FieldAction::Set)?,
        Operation::AddFields => on_fields(FieldAction::Add)?,
        Operation::RemoveFields => on_fields(FieldAction::Remove)?,
        Operation::IncrementField => on_fields(FieldAction::Increment)?,
        Operation::DeleteRenamed => ValueOperation::DeleteRenamed,
        Operation::FlushShard => ValueOperation::Flush,
        Operation::Put => ValueOperation::Put(write.data),
        Operation::Delete => ValueOperation::Delete,
        Operation::Touch => ValueOperation::Touch,
        Operation::Increment => ValueOperation::Increment(write.by),
        Operation::DeleteAll => ValueOperation::DeleteAll,
    };
    let expiry = match write.expiry {
        Some(value_write::Expiry::TtlMs(ms)) => Expiry::AfterMs(ms),
        Some(value_write::Expiry::ExpiresAtMs(ms)) => Expiry::AtMs(ms),
        Some(value_write::Expiry::KeepExpiry(true)) => Expiry::Keep,
        Some(value_write::Expiry::KeepExpiry(false)) | None => Expiry::Never,
    };
    let mut command = WriteValue::new(key.ok_or(ItemStatus::Invalid)?, operation, expiry);
    (command.if_version, command.condition) = (write.if_version, condition);
    command.request = write.request_id.first_chunk().map(|id| (*id, write.request_sequence));
    command.memory_bytes_max = limit.bytes_max;
    command.counts_compactly = limit.counts_compactly;
    Ok(command)
}

fn build_result(reply: &ItemReply) -> WriteResult {
    match reply {
        Ok(Reply::Value(reply)) => convert_reply(reply),
        _ => v1::WriteValuesRequest::status_only_result(status_of(reply)),
    }
}

pub(crate) fn convert_reply(reply: &ValueReply) -> WriteResult {
    let outcome = match reply.outcome {
        ValueOutcome::Applied => WriteOutcome::Applied,
        ValueOutcome::NotFound => WriteOutcome::NotFound,
        ValueOutcome::ConditionFailed => WriteOutcome::ConditionFailed,
        ValueOutcome::NotAnInteger => WriteOutcome::NotAnInteger,
        ValueOutcome::Overflow => WriteOutcome::IntegerOverflow,
        ValueOutcome::MemoryFull => WriteOutcome::MemoryFull,
        ValueOutcome::WrongKind => WriteOutcome::WrongKind,
        ValueOutcome::TooManyFields => WriteOutcome::TooManyFields,
        ValueOutcome::UserFull => WriteOutcome::UserFull,
        ValueOutcome::Superseded => WriteOutcome::Superseded,
        _ => WriteOutcome::NoOutcome,
    };
    let (status, outcome) = (ItemStatus::Ok.into(), outcome.into());
    WriteResult { status, outcome, version: reply.version, number: reply.number }
}
