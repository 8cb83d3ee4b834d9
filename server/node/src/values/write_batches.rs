//! Joins the writes of many callers.

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::Arc,
    thread::{self, ThreadId},
};

use parking_lot::Mutex;
use switchboard_api::limits::ITEMS_PER_BATCH_MAX;
use switchboard_engine::internal::{Command, ValueReply, WriteValue};
use tokio::{runtime, sync::oneshot};

use super::{NodeValues, error::ValueResult, write::data_len};
use crate::limits::VALUE_BATCH_BYTES_MAX;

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

impl NodeValues {
    /// Adds writes of one shard to the current batch. They stay together and in order.
    pub(super) fn join_batch(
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
}
