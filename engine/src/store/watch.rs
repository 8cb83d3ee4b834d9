//! Follows the changes of values, on a thread or as a stream.

use std::{
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{Stream, StreamExt as _, stream};
use parking_lot::Mutex;

use super::{
    Store, ValueError,
    committer::{Committer, ExpiryBacklog},
    process::OwnerProcess,
};
use crate::{
    limits::{VALUE_WATCH_DATA_BYTES, WATCH_EXPIRY_INTERVAL},
    shard::{ChangeQueue, ChangeQueueOptions},
    value::{ValueChange, ValueInfo, ValueKey},
};

/// `None` once the store is closed. Closing takes the lock, and so waits for a watch that is using the
/// files.
pub(super) type WatchedCommitter = Arc<Mutex<Option<Arc<Committer>>>>;

/// The changes under a prefix, in the order of the writes. It does not keep its store open.
#[derive(Debug)]
pub struct ValueWatch {
    changes: ChangeQueue,
    committer: WatchedCommitter,
    owner: OwnerProcess,
}

impl ValueWatch {
    pub(super) fn start(store: &Store, prefix: ValueKey) -> Self {
        let options =
            ChangeQueueOptions { data_bytes_max: VALUE_WATCH_DATA_BYTES, ..Default::default() };
        Self {
            changes: store.shard.queue_changes(prefix, options),
            committer: Arc::clone(&store.for_watches),
            owner: store.committer.owner,
        }
    }

    /// Waits for the next change. Returns `None` after `timeout`.
    ///
    /// While 72 MiB are unread, further changes come without their values:
    /// [`ValueInfo::into_small_value`] fails for them. After another 64 MiB, the watch ends.
    ///
    /// # Errors
    /// [`ValueError::WatchEnded`] after the last change that the watch could keep.
    pub fn wait(&self, timeout: Duration) -> Result<Option<(ValueChange, ValueInfo)>, ValueError> {
        if self.owner.is_forked() {
            return Err(ValueError::Forked);
        }
        let mut time_left = timeout;
        let mut next = self.changes.wait(Duration::ZERO);
        while next.is_pending() {
            // Only log entries remove expired values, and an idle store writes none.
            if let Some(committer) = &*self.committer.lock() {
                committer.tick_if_due(ExpiryBacklog::Free)?;
            }
            let pause = time_left.min(WATCH_EXPIRY_INTERVAL);
            time_left -= pause;
            next = self.changes.wait(pause);
            if time_left.is_zero() {
                break;
            }
        }
        match next {
            Poll::Ready(None) => Err(ValueError::WatchEnded),
            Poll::Ready(change) => Ok(change),
            Poll::Pending => Ok(None),
        }
    }
}

/// A change that an [`AsyncValueWatch`] reports.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ValueEvent {
    /// What has happened.
    pub change: ValueChange,
    /// The key within its namespace.
    pub key: Vec<u8>,
    /// The version that was written, touched or removed.
    pub version: u64,
}

/// Builds an event that a backend reports.
#[must_use]
pub fn value_event(change: ValueChange, key: Vec<u8>, version: u64) -> ValueEvent {
    ValueEvent { change, key, version }
}

/// Does not print the key, which is often a secret.
impl fmt::Debug for ValueEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ValueEvent({:?}, version {})", self.change, self.version)
    }
}

/// The changes under a prefix, in the order of the writes to each key. It is also a `Stream`, which ends
/// where [`Self::wait`] fails. It does not keep its store open.
pub struct AsyncValueWatch(Pin<Box<dyn Stream<Item = ValueEvent> + Send>>);

impl fmt::Debug for AsyncValueWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AsyncValueWatch")
    }
}

impl AsyncValueWatch {
    pub(super) fn of_store(store: &Store, prefix: ValueKey) -> Self {
        let mut changes = store.shard.queue_changes(prefix, ChangeQueueOptions::default());
        let owner = store.committer.owner;
        let changes = stream::poll_fn(move |context| {
            if owner.is_forked() { Poll::Ready(None) } else { changes.poll_next_unpin(context) }
        });
        value_watch(changes.map(|(change, info): (_, ValueInfo)| {
            value_event(change, info.key().to_vec(), info.version())
        }))
    }

    /// Waits for the next change. An expiry is reported within two seconds. No change is lost if the
    /// future is dropped.
    ///
    /// # Errors
    /// [`ValueError::WatchEnded`] after the last change that the watch could keep.
    pub async fn wait(&mut self) -> Result<ValueEvent, ValueError> {
        self.0.next().await.ok_or(ValueError::WatchEnded)
    }
}

/// Builds the watch of a backend. `events` must end instead of skipping a change.
pub fn value_watch(events: impl Stream<Item = ValueEvent> + Send + 'static) -> AsyncValueWatch {
    AsyncValueWatch(Box::pin(events.fuse()))
}

impl Stream for AsyncValueWatch {
    type Item = ValueEvent;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<ValueEvent>> {
        self.0.as_mut().poll_next(context)
    }
}
