//! Queued writes whose futures were dropped. They are still committed, and later calls must not overtake
//! them.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicBool, Ordering},
};

use futures_channel::oneshot::Receiver;
use futures_util::future::{BoxFuture, FutureExt as _, Shared};
use parking_lot::{Mutex, MutexGuard};

use crate::{
    command::{Command, Reply, ValueOperation},
    store::StoreError,
    value::ValueKey,
};

pub(in crate::store) type CallResult = Result<Vec<Reply>, StoreError>;

/// Ready when a write is finished. Any number of calls can wait for it.
type WriteEnd = Shared<BoxFuture<'static, ()>>;

struct QueuedWrite {
    /// `None` if the write changes several values.
    key: Option<ValueKey>,
    end: WriteEnd,
}

#[derive(Default)]
pub(in crate::store) struct DroppedWrites {
    /// The lock is held to add a write, or to find one.
    writes: Mutex<VecDeque<QueuedWrite>>,
    /// False if `writes` is empty. It saves most calls the lock.
    has_writes: AtomicBool,
}

impl DroppedWrites {
    /// Queues a command with `enqueue`, and waits for its result.
    pub(super) async fn track(
        &self,
        command: Command,
        enqueue: impl FnOnce(Command) -> Receiver<CallResult>,
    ) -> CallResult {
        let key = match command.value_writes() {
            [write] if write.operation != ValueOperation::DeleteAll => Some(write.key.clone()),
            _ => None,
        };
        let mut awaited = AwaitedWrite { dropped: self, key, result: None };
        let result = awaited.result.insert(enqueue(command)).await;
        awaited.result = None;
        result.unwrap_or(Err(StoreError::Closed))
    }

    #[inline]
    pub(super) fn has_unfinished(&self) -> bool {
        self.has_writes.load(Ordering::Acquire) && !self.lock_and_trim().is_empty()
    }

    /// True if an unfinished write may change `key`.
    #[inline]
    pub(in crate::store) fn may_change(&self, key: &ValueKey) -> bool {
        self.has_unfinished() && !self.list_unfinished(Some(key)).is_empty()
    }

    /// Waits for the writes that may change `key`, or with `None` for all writes.
    pub(in crate::store) async fn wait(&self, key: Option<&ValueKey>) {
        if self.has_unfinished() {
            for end in self.list_unfinished(key) {
                end.await;
            }
        }
    }

    /// Forgets the finished writes at the front.
    #[cold]
    fn lock_and_trim(&self) -> MutexGuard<'_, VecDeque<QueuedWrite>> {
        let mut writes = self.writes.lock();
        while let Some(end) = writes.front().map(|oldest| oldest.end.clone()) {
            // A poll can wake other calls, and their wakers may use the store.
            if MutexGuard::unlocked(&mut writes, || end.now_or_never()).is_none() {
                break;
            }
            writes.pop_front_if(|oldest| oldest.end.peek().is_some());
        }
        self.has_writes.store(!writes.is_empty(), Ordering::Release);
        writes
    }

    fn list_unfinished(&self, key: Option<&ValueKey>) -> Vec<WriteEnd> {
        let writes = self.lock_and_trim();
        let overlaps = |write: &&QueuedWrite| {
            key.is_none() || write.key.is_none() || write.key.as_ref() == key
        };
        writes.iter().filter(overlaps).map(|write| write.end.clone()).collect()
    }

    fn add(&self, write: QueuedWrite) {
        let mut writes = self.lock_and_trim();
        writes.push_back(write);
        self.has_writes.store(true, Ordering::Release);
    }
}

struct AwaitedWrite<'a> {
    dropped: &'a DroppedWrites,
    key: Option<ValueKey>,
    /// `None` once the write is finished.
    result: Option<Receiver<CallResult>>,
}

impl Drop for AwaitedWrite<'_> {
    fn drop(&mut self) {
        if let Some(result) = self.result.take() {
            let end = result.map(drop).boxed().shared();
            self.dropped.add(QueuedWrite { key: self.key.take(), end });
        }
    }
}
