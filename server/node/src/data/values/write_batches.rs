//! Joins the writes that an event loop has read from all its connections in one turn.
//!
//! A batch takes one request id, makes one proposal or one call to the leader, and is counted once.
//! It has the writes of one shard only, so that an election delays no other shard.

use std::{
    collections::{HashMap, hash_map::Entry},
    sync::Arc,
    thread::{self, ThreadId},
};

use parking_lot::Mutex;
use switchboard_api::{limits::ITEMS_PER_BATCH_MAX, v1::ValueWrite};
use tokio::sync::oneshot;
use tonic::Status;

use super::{Values, write::WriteResult};
use crate::limits::VALUE_BATCH_BYTES_MAX;

type WriteResults = Result<Vec<WriteResult>, Status>;

/// The batches that still take writes, by thread and shard. Each has a task that is about to send it.
/// The lock is held to add the writes of one caller, or to remove one batch.
pub(super) type OpenBatches = Mutex<HashMap<(ThreadId, u32), WriteBatch>>;

#[derive(Default)]
pub(super) struct WriteBatch {
    writes: Vec<ValueWrite>,
    bytes: usize,
    /// Each caller with the number of its writes, in their order.
    callers: Vec<(usize, oneshot::Sender<WriteResults>)>,
}

impl Values {
    /// Adds writes of one shard to the current batch. They stay together and in order.
    pub(super) fn join_batch(
        self: &Arc<Self>,
        shard: u32,
        mut writes: Vec<ValueWrite>,
    ) -> oneshot::Receiver<WriteResults> {
        let bytes = |it: &ValueWrite| it.data.len() + it.key.as_ref().map_or(0, |it| it.key.len());
        let (count, bytes) = (writes.len(), writes.iter().map(bytes).sum::<usize>());
        let (place, (caller, results)) = ((thread::current().id(), shard), oneshot::channel());
        let mut open = self.open_batches.lock();
        let entry = open.entry(place);
        let is_new = matches!(entry, Entry::Vacant(_));
        let batch = entry.or_default();
        let is_full = batch.writes.len() + count > ITEMS_PER_BATCH_MAX
            || batch.bytes + bytes > VALUE_BATCH_BYTES_MAX;
        let full = (is_full && !is_new).then(|| std::mem::take(batch));
        batch.writes.append(&mut writes);
        batch.bytes += bytes;
        batch.callers.push((count, caller));
        drop(open);
        if is_new || full.is_some() {
            let values = self.clone();
            // A new task runs after the connections that are ready now.
            tokio::spawn(async move {
                let batch = full.or_else(|| values.open_batches.lock().remove(&place));
                batch.unwrap_or_default().send(&values).await;
            });
        }
        results
    }
}

impl WriteBatch {
    async fn send(mut self, values: &Values) {
        let all_have_left = async {
            for (_, caller) in &mut self.callers {
                caller.closed().await;
            }
        };
        let results = tokio::select! {
            biased;
            results = values.write_through_leaders(self.writes) => results,
            // Without callers, nothing needs the retries, which would outlast a shutdown.
            () = all_have_left => return,
        };
        let mut results = results.map(Vec::into_iter);
        for (count, caller) in self.callers {
            let own = results.as_mut().map(|all| all.take(count).collect());
            // Sending fails if the caller has left.
            let _ = caller.send(own.map_err(|status| status.clone()));
        }
    }
}
