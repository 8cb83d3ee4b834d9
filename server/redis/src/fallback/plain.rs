//! Sends commands that are one read or one write to the store as such, in batches.
//!
//! Each command runs twice: first to learn its call, and then with the result of that call.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use switchboard_engine::internal::{ValueKey, ValueReply, WriteValue};
use switchboard_node::{DataSelection, ValueCallError, ValueView, data_len};

use crate::{
    keyspace::{INTERRUPTED, Keyspace, ValueSource},
    limits::{RESP_KEYS_PER_READ_MAX, VALUE_BATCH_BYTES_MAX},
    results::{RespResult, check_write},
    server::{RespServer, StepOrder},
    step::RespStep,
};

enum StoreCall {
    Read(ValueKey, DataSelection),
    Write(WriteValue),
}

/// Notes the call of a command, and gives it a result that is known in advance.
struct PreparedSource {
    date_ms: u64,
    call: Option<StoreCall>,
    read: RespResult<Option<ValueView>>,
    written: RespResult<ValueReply>,
}

impl PreparedSource {
    fn new(date_ms: u64) -> Self {
        Self { date_ms, call: None, read: Err(INTERRUPTED), written: Err(INTERRUPTED) }
    }

    fn run(&mut self, server: &RespServer, step: &RespStep) -> Bytes {
        let mut keyspace = Keyspace::new(self, server.reply_bytes_max());
        let mut reply = BytesMut::new();
        step.run(&mut keyspace, &mut reply);
        server.totals.count_reads(keyspace.hits, keyspace.misses);
        reply.freeze()
    }
}

impl ValueSource for PreparedSource {
    fn read(&mut self, key: &ValueKey, selection: &DataSelection) -> RespResult<Option<ValueView>> {
        self.call = Some(StoreCall::Read(key.clone(), selection.clone()));
        self.read.clone()
    }

    fn write(&mut self, write: &mut WriteValue) -> RespResult<ValueReply> {
        self.call = Some(StoreCall::Write(write.clone()));
        self.written.clone()
    }

    fn date_ms(&self) -> u64 {
        self.date_ms
    }

    /// No script runs on this source.
    fn read_time_us(&mut self) -> u64 {
        self.date_ms.saturating_mul(1_000)
    }
}

/// `None` unless the step makes exactly one call. A command on one key that begins with a write makes
/// no further call.
fn find_call(server: &RespServer, step: &RespStep, date_ms: u64) -> Option<StoreCall> {
    let RespStep::Single(call) = step else { return None };
    if !call.is_divisible() || call.keys().nth(1).is_some() {
        return None;
    }
    let mut source = PreparedSource::new(date_ms);
    source.run(server, step);
    source.call.filter(|first| matches!(first, StoreCall::Write(_)) || !call.may_write())
}

/// Returns the replies to the first steps that can share a batch. There may be none.
pub(super) async fn run_first(
    server: &RespServer,
    order: StepOrder,
    steps: &[Arc<RespStep>],
) -> Vec<Bytes> {
    let values = &server.store.values;
    let date_ms = server.store.replicas.meta().date_now_ms();
    let StoreBatch { keys, selection, writes } = collect_batch(server, order, steps, date_ms);
    let mut sources = Vec::new();
    if !keys.is_empty() {
        for read in values.get_values(&keys, &selection).await {
            if matches!(read, Err(ValueCallError::ResponseFull)) {
                break;
            }
            sources.push(PreparedSource {
                read: read.map_err(Into::into),
                ..PreparedSource::new(date_ms)
            });
        }
    } else if !writes.is_empty() {
        let count = writes.len();
        for written in
            values.write_values(writes).await.unwrap_or_else(|error| vec![Err(error); count])
        {
            sources.push(PreparedSource {
                written: check_write(written),
                ..PreparedSource::new(date_ms)
            });
        }
    }
    sources.iter_mut().zip(steps).map(|(source, step)| source.run(server, step)).collect()
}

/// It has reads or writes, but not both.
#[derive(Default)]
struct StoreBatch {
    keys: Vec<ValueKey>,
    selection: DataSelection,
    writes: Vec<WriteValue>,
}

fn collect_batch(
    server: &RespServer,
    order: StepOrder,
    steps: &[Arc<RespStep>],
    date_ms: u64,
) -> StoreBatch {
    let placement = server.store.values.key_placement();
    let shard_of = |step: &RespStep| placement.shard_of(step.first_key());
    let mut batch = StoreBatch::default();
    let mut bytes = 0;
    for step in steps
        .iter()
        .take_while(|step| order == StepOrder::Key || shard_of(step) == shard_of(&steps[0]))
    {
        match find_call(server, step, date_ms) {
            Some(StoreCall::Read(key, selection))
                if batch.writes.is_empty()
                    && batch.keys.len() < RESP_KEYS_PER_READ_MAX
                    && (batch.keys.is_empty() || selection == batch.selection) =>
            {
                batch.keys.push(key);
                batch.selection = selection;
            }
            Some(StoreCall::Write(write))
                if batch.keys.is_empty() && bytes < VALUE_BATCH_BYTES_MAX =>
            {
                bytes += data_len(&write) + write.key.key().len();
                batch.writes.push(write);
            }
            _ => break,
        }
    }
    batch
}
