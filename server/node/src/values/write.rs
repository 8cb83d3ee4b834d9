//! Writes values, each at most once: brings them to the leader, and repeats them through elections.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use switchboard_api::limits::ITEMS_PER_BATCH_MAX;
use switchboard_engine::{
    Expiry,
    internal::{
        Command, Reply, ValueBatch, ValueKey, ValueOperation, ValueOutcome, ValueReply, WriteValue,
    },
};
use switchboard_raft::{NodeId, shard_of};
use switchboard_service::grpc::Patience;

use super::{
    NodeValues, PendingResults,
    error::{ValueCallError, ValueResult},
    forwarding::forward_writes,
    traffic::AnsweredCalls,
};
use crate::{
    cluster::{
        holding::{AttemptVerdict, Destination, LeaderCall},
        replicas::proposals::{BatchProposal, ProposalFailure},
    },
    errors,
};

/// The items of one call are either all single writes or all batches.
pub(crate) struct WriteCall<'a> {
    values: &'a NodeValues,
    /// True if the writes have request ids, by which a leader recognises their repeats.
    has_ids: bool,
    /// The writes that wait through an overload, unless a disk has no room for them.
    held: &'a [Command],
}

impl<'a> WriteCall<'a> {
    /// For a call that gets one attempt.
    pub(crate) fn once(values: &'a NodeValues) -> Self {
        Self { values, has_ids: false, held: &[] }
    }
}

impl LeaderCall for WriteCall<'_> {
    type Item = Command;
    type Outcome = ValueResult<ValueReply>;

    fn destination<'a>(&'a self, command: &'a Command) -> Destination<'a> {
        Destination::UserLeader(self.values.replicas.route_command(command).unwrap_or_default())
    }

    fn ask(
        &self,
        leader: Option<NodeId>,
        commands: Vec<Command>,
        _: Duration,
    ) -> PendingResults<'_, ValueReply> {
        match leader {
            Some(node) => {
                let writes = commands.iter().flat_map(Command::value_writes);
                let value_bytes = writes.map(data_len).max().unwrap_or(0);
                forward_writes(&self.values.peers, node, &commands, value_bytes)
            }
            None => self.values.propose_writes(commands),
        }
    }

    fn judge(&self, outcome: &Self::Outcome) -> AttemptVerdict {
        let has_room = |command| self.values.replicas.has_room_for(command);
        match outcome {
            Ok(_) => AttemptVerdict::Answered,
            Err(ValueCallError::OutcomeUnknown) => AttemptVerdict::Unknown,
            Err(ValueCallError::Overloaded) if self.held.iter().all(has_room) => {
                AttemptVerdict::NotExecuted
            }
            Err(error) if self.has_ids && error.is_unavailable() => AttemptVerdict::NotExecuted,
            Err(_) => AttemptVerdict::Refused,
        }
    }

    fn no_leader() -> Self::Outcome {
        Err(ValueCallError::NoLeader)
    }

    fn outcome_unknown() -> Self::Outcome {
        Err(ValueCallError::OutcomeUnknown)
    }

    fn is_repeatable(&self) -> bool {
        self.has_ids
    }
}

impl NodeValues {
    /// Returns a result for each write. The writes of one shard take effect in their order.
    pub async fn write_values(
        self: &Arc<Self>,
        writes: Vec<WriteValue>,
    ) -> ValueResult<Vec<ValueResult<ValueReply>>> {
        self.replicas.check_serving()?;
        let Some(first) = writes.first() else { return Ok(Vec::new()) };
        let count = writes.len();
        if !self.are_in_one_shard(writes.iter().map(|write| &write.key)) {
            let commands = writes.into_iter().map(Command::WriteValue).collect();
            return Ok(self.write_once(commands).await);
        }
        let shard = self.shard_of(self.replicas.route_value(&first.key));
        let results = self.join_batch(shard, writes).await;
        Ok(results.unwrap_or_else(|_| vec![Err(ValueCallError::OutcomeUnknown); count]))
    }

    pub async fn write_value(self: &Arc<Self>, write: WriteValue) -> ValueResult<ValueReply> {
        let mut results = self.write_values(vec![write]).await?;
        results.pop().unwrap_or(Err(ValueCallError::OutcomeUnknown))
    }

    /// Makes all writes of `batch` or none. They must have one routing key.
    pub async fn write_batch(&self, batch: ValueBatch) -> ValueResult<ValueReply> {
        self.replicas.check_serving()?;
        let mut results = self.write_once(vec![Command::WriteBatch(batch)]).await;
        results.pop().unwrap_or(Err(ValueCallError::OutcomeUnknown))
    }

    /// Removes all values without a user from `namespaces`, with one write for each shard.
    pub async fn flush(self: &Arc<Self>, namespaces: &[Bytes]) -> ValueResult<()> {
        let mut flushed = 0;
        let mut shards = self.replicas.shard_count().unwrap_or(1);
        // A shard that was split meanwhile has flushed only one half, and says so.
        while flushed < shards {
            flushed = shards;
            let mut writes = Vec::new();
            for key in find_key_of_each_shard(shards) {
                for namespace in namespaces {
                    let name = ValueKey::new(&[], namespace, &key)?;
                    writes.push(WriteValue::new(name, ValueOperation::Flush, Expiry::Never));
                }
            }
            for writes in writes.chunks(ITEMS_PER_BATCH_MAX) {
                for result in self.write_values(writes.to_vec()).await? {
                    // A flush can be repeated, whatever has become of it.
                    let reply = result.map_err(|error| errors::not_yet(&error.to_string()))?;
                    if !matches!(reply.outcome, ValueOutcome::Applied | ValueOutcome::NotFound) {
                        return Err(ValueCallError::OutcomeUnknown);
                    }
                    shards = shards.max(reply.number as u32);
                }
            }
        }
        Ok(())
    }

    /// Repeats each command until a leader answers. The box lets other crates share this code.
    pub(super) fn write_once(&self, mut commands: Vec<Command>) -> PendingResults<'_, ValueReply> {
        // A single node has no elections, so it remembers replies only during a split.
        let needs_ids = !self.replicas.is_whole_store() || self.replicas.active_split().is_some();
        for command in &mut commands {
            self.separate_id(command);
        }
        Box::pin(async move {
            let started_at = Instant::now();
            let request = needs_ids.then(|| self.request_ids.take());
            if let Some(request) = &request {
                self.assign_ids(&mut commands, request.id, request.sequence);
            }
            let call = WriteCall { values: self, has_ids: needs_ids, held: &commands };
            let results = self.holder.ask(&call, &commands, Patience::default()).await;
            let writes = results.iter().flatten().count() as u32;
            let calls = AnsweredCalls { writes, ..AnsweredCalls::default() };
            self.traffic.count_calls(calls, started_at.elapsed());
            results
        })
    }

    fn propose_writes(&self, commands: Vec<Command>) -> PendingResults<'_, ValueReply> {
        let turns = commands.iter().filter_map(|command| self.turns.take_for_write(command));
        let turns = Vec::from_iter(turns);
        let set_memory_limit = self.memory.limiter();
        let prepare = |mut command: Command| {
            set_memory_limit(&mut command);
            Ok(command)
        };
        let proposal = BatchProposal::propose(&self.replicas, commands.into_iter().map(prepare));
        Box::pin(async move {
            let replies = proposal.replies().await.into_stream_replies();
            let results = Vec::from_iter(replies.into_iter().map(expect_value_reply));
            drop(turns);
            self.memory.note_refusals(&results);
            results
        })
    }
}

fn expect_value_reply(reply: ValueResult<Reply>) -> ValueResult<ValueReply> {
    match reply? {
        Reply::Value(reply) => Ok(reply),
        Reply::Done(status) => Err(ProposalFailure::Refused(status).into()),
        _ => Err(ValueCallError::OutcomeUnknown),
    }
}

/// The bytes of the string or of the fields that a write carries.
pub fn data_len(write: &WriteValue) -> usize {
    match &write.operation {
        ValueOperation::Put(data) => data.len(),
        ValueOperation::Fields(.., fields) => fields.encoded_len(),
        _ => 0,
    }
}

fn find_key_of_each_shard(shards: u32) -> Vec<Bytes> {
    let mut keys = BTreeMap::new();
    let mut number = 0_u64;
    while keys.len() < shards as usize {
        let key = number.to_le_bytes();
        keys.entry(shard_of(&key, shards)).or_insert_with(|| Bytes::copy_from_slice(&key));
        number += 1;
    }
    keys.into_values().collect()
}
