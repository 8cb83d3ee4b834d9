//! Writes values, each at most once: checks the format, joins the writes of many callers, and brings
//! them to the leader.

use std::{
    collections::{BTreeMap, HashMap, hash_map::Entry},
    sync::Arc,
    thread::{self, ThreadId},
    time::{Duration, Instant},
};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_api::limits::ITEMS_PER_BATCH_MAX;
use switchboard_engine::{
    Command, Expiry, FormatFeature, Reply, ValueBatch, ValueCondition, ValueKey, ValueKind,
    ValueOperation, ValueOutcome, ValueReply, WriteValue,
    limits::{SHARDS_MAX, SHORT_KEY_BYTES_MAX, SHORT_VALUE_BYTES_MAX},
};
use switchboard_raft::{NodeId, shard_of};
use switchboard_service::grpc::Patience;
use tokio::{runtime, sync::oneshot};

use super::{
    NodeValues, PendingResults,
    error::{ValueCallError, ValueResult},
    forwarding::forward_writes,
    traffic::AnsweredCalls,
    view::{ShardScan, key_in_scope},
};
use crate::{
    cluster::{
        holding::{AttemptVerdict, Destination, LeaderCall},
        replicas::proposals::{BatchProposal, ProposalFailure},
    },
    errors,
    limits::VALUE_BATCH_BYTES_MAX,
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
            Some(node) => forward_writes(&self.values.peers, node, &commands),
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
        self.check_format_supports_values()?;
        if writes.iter().any(|write| find_needed_feature(write).is_some()) {
            Box::pin(self.check_format_supports_writes(&writes)).await?;
        }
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
        self.check_format_supports_batches()?;
        Box::pin(self.check_format_supports_writes(&batch.writes)).await?;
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

    /// Adds writes of one shard to the current batch. They stay together and in order.
    fn join_batch(
        self: &Arc<Self>,
        shard: u32,
        writes: Vec<WriteValue>,
    ) -> oneshot::Receiver<WriteResults> {
        let count = writes.len();
        let bytes: usize = writes.iter().map(|write| data_len(write) + write.key.key().len()).sum();
        let key = (thread::current().id(), runtime::Handle::current().id(), shard);
        let (caller, results) = oneshot::channel();
        let mut open = self.open_batches.lock();
        let entry = open.entry(key);
        let is_new = matches!(entry, Entry::Vacant(_));
        let batch = entry.or_default();
        let is_full = batch.writes.len() + count > ITEMS_PER_BATCH_MAX
            || batch.bytes + bytes > VALUE_BATCH_BYTES_MAX;
        let full = (is_full && !is_new).then(|| std::mem::take(batch));
        batch.writes.extend(writes.into_iter().map(Command::WriteValue));
        batch.bytes += bytes;
        batch.callers.push((count, caller));
        drop(open);
        if is_new || full.is_some() {
            let mut claim = BatchClaim { values: self.clone(), key: is_new.then_some(key) };
            // A new task runs after the connections that are ready now.
            tokio::spawn(async move {
                let batch = full.or_else(|| claim.take_batch());
                batch.unwrap_or_default().send(&claim.values).await;
            });
        }
        results
    }

    /// Repeats each command until a leader answers. The box lets other crates share this code.
    fn write_once(&self, mut commands: Vec<Command>) -> PendingResults<'_, ValueReply> {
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

    /// An SDK gives one id to several writes if their whole keys select different shards. Hash tags can
    /// bring them into one shard, so the id of such a write gets the shard of its whole key mixed in.
    fn separate_id(&self, command: &mut Command) {
        let whole_key = command.routing_key();
        if whole_key == self.replicas.route_command(command) {
            return;
        }
        let mark = 1 + u128::from(shard_of(whole_key.unwrap_or_default(), SHARDS_MAX));
        if let Command::WriteValue(WriteValue { request: Some((id, _)), .. })
        | Command::WriteBatch(ValueBatch { request: Some((id, _)), .. }) = command
        {
            *id = (u128::from_be_bytes(*id) ^ mark << 96).to_be_bytes();
        }
    }

    /// Gives request ids to the commands that have none. Each shard gets consecutive ones, so that it
    /// has few to remember.
    fn assign_ids(&self, commands: &mut [Command], first_id: u128, sequence: u64) {
        // During a split, two neighbours share their memory of ids.
        let pairs = self.replicas.shard_count().unwrap_or(1) / 2;
        let mut next_ids = BTreeMap::new();
        for command in commands {
            let routing_key = || self.replicas.route_command(command).unwrap_or_default();
            let pair = if pairs > 1 { shard_of(routing_key(), pairs) } else { 0 };
            if let Command::WriteValue(WriteValue { request: request @ None, .. })
            | Command::WriteBatch(ValueBatch { request: request @ None, .. }) = command
            {
                let id = next_ids.entry(pair).or_insert(first_id);
                *request = Some((id.to_be_bytes(), sequence));
                *id = id.wrapping_add(1);
            }
        }
    }

    fn propose_writes(&self, commands: Vec<Command>) -> PendingResults<'_, ValueReply> {
        let turns = commands.iter().filter_map(|command| self.turns.take_for_write(command));
        let turns = Vec::from_iter(turns);
        let set_memory_limit = self.memory.limiter();
        let prepare = |mut command: Command| {
            // The caller may be in a cell with a newer format.
            self.check_format_supports(&command)?;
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

/// The format that a write needs beyond that of values, and what it is needed for.
fn find_needed_feature(write: &WriteValue) -> Option<(FormatFeature, &'static str)> {
    if write.key.key().len() > SHORT_KEY_BYTES_MAX {
        return Some((FormatFeature::LongKeys, "a key above 1 KiB"));
    }
    let has_new_operation = match &write.operation {
        ValueOperation::Fields(ValueKind::SortedSet, ..) | ValueOperation::RemoveRanks(_) => {
            return Some((FormatFeature::SortedSets, "a sorted set"));
        }
        ValueOperation::Put(data) => data.len() > SHORT_VALUE_BYTES_MAX,
        ValueOperation::Fields(..) | ValueOperation::Flush | ValueOperation::DeleteRenamed => true,
        _ => false,
    };
    (has_new_operation || write.condition == ValueCondition::ExpiresThen).then_some((
        FormatFeature::Fields,
        "a hash, a set, a flush, a new name or a value above 512 KiB",
    ))
}

/// Refuses what the active format does not have yet.
impl NodeValues {
    fn check_format(&self, needed: FormatFeature, call: &str) -> ValueResult<()> {
        Ok(self.replicas.require(needed, call)?)
    }

    pub fn check_format_supports_values(&self) -> ValueResult<()> {
        self.check_format(FormatFeature::Values, "using values")
    }

    fn check_format_supports_batches(&self) -> ValueResult<()> {
        self.check_format(FormatFeature::Batches, "a batch or a transaction")
    }

    /// The check of the node that proposes `command`.
    fn check_format_supports(&self, command: &Command) -> ValueResult<()> {
        if !matches!(command, Command::WriteValue(_)) {
            self.check_format_supports_batches()?;
        }
        let mut needed = command.value_writes().iter().filter_map(find_needed_feature);
        if needed.any(|(feature, _)| !self.replicas.supports(feature)) {
            return Err(ValueCallError::Invalid);
        }
        Ok(())
    }

    /// Also asks the other cells that `writes` go to, until they have the format.
    pub async fn check_format_supports_writes(&self, writes: &[WriteValue]) -> ValueResult<()> {
        for write in writes {
            let Some((needed, call)) = find_needed_feature(write) else { continue };
            self.check_format(needed, call)?;
            if !self.replicas.is_cell() {
                continue;
            }
            let shard = self.shard_of(self.replicas.route_value(&write.key));
            let Some(cell) = self.replicas.other_cell_of(shard) else { continue };
            if self.cell_formats.lock().get(&cell).is_some_and(|format| needed.is_in(*format)) {
                continue;
            }
            let page =
                self.scan_shard(ShardScan::new(shard, key_in_scope(&write.key, &[])?)).await?;
            if !needed.is_in(page.format) {
                let call = format!("in another cell, {call}");
                return Err(errors::format_too_old(&call, needed).into());
            }
            self.cell_formats.lock().insert(cell, page.format);
        }
        Ok(())
    }
}

type WriteResults = Vec<ValueResult<ValueReply>>;

/// The batches that still take writes. Each has a task that is about to send it.
///
/// A batch joins the writes that an event loop has read from all its connections in one turn. It
/// takes one request id, makes one proposal or one call to the leader, and is counted once. It has
/// the writes of one shard only, so that an election delays no other shard.
///
/// The lock is held to add the writes of one caller, or to remove one batch.
pub(super) type OpenBatches = Mutex<HashMap<BatchKey, WriteBatch>>;

/// One thread may enter several runtimes, and a runtime that it has left does not run its tasks.
type BatchKey = (ThreadId, runtime::Id, u32);

/// The duty to send an open batch. If a runtime ends first, the batch is dropped with its task.
struct BatchClaim {
    values: Arc<NodeValues>,
    key: Option<BatchKey>,
}

impl BatchClaim {
    fn take_batch(&mut self) -> Option<WriteBatch> {
        let key = self.key.take()?;
        self.values.open_batches.lock().remove(&key)
    }
}

impl Drop for BatchClaim {
    fn drop(&mut self) {
        self.take_batch();
    }
}

#[derive(Default)]
pub(super) struct WriteBatch {
    writes: Vec<Command>,
    bytes: usize,
    /// Each caller with the number of its writes, in their order.
    callers: Vec<(usize, oneshot::Sender<WriteResults>)>,
}

impl WriteBatch {
    async fn send(mut self, values: &NodeValues) {
        let all_have_left = async {
            for (_, caller) in &mut self.callers {
                caller.closed().await;
            }
        };
        let results = tokio::select! {
            biased;
            results = values.write_once(self.writes) => results,
            // Without callers, nothing needs the retries, which would outlast a shutdown.
            () = all_have_left => return,
        };
        let mut results = results.into_iter();
        for (count, caller) in self.callers {
            let own = results.by_ref().take(count).collect();
            // Sending fails if the caller has left.
            let _ = caller.send(own);
        }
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
