//! Follows the changes of values, on a thread or as a stream.

use std::{
    fmt,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
        mpsc::{self, Receiver, RecvTimeoutError},
    },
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
    ValueChange, ValueInfo, ValueKey, ValueSubscription,
    limits::{WATCH_CHANGES_MAX, WATCH_EXPIRY_INTERVAL},
};

/// Empty once the store is dropped. The lock makes that wait for a watch that is using the files.
pub(super) type WatchedCommitter = Arc<Mutex<Option<Arc<Committer>>>>;

/// The changes under a prefix, in the order of the writes. It does not keep its store open.
#[derive(Debug)]
pub struct ValueWatch {
    changes: Receiver<(ValueChange, ValueInfo)>,
    /// The length of `changes`. A bounded channel would allocate all its slots at once.
    unread_count: Arc<AtomicUsize>,
    committer: WatchedCommitter,
    owner: OwnerProcess,
    _subscription: ValueSubscription,
}

impl ValueWatch {
    pub(super) fn start(store: &Store, prefix: ValueKey) -> Self {
        let (sender, changes) = mpsc::channel();
        let unread_count = Arc::new(AtomicUsize::new(0));
        let sent_count = unread_count.clone();
        let send = move |change, info| {
            sent_count.fetch_add(1, Ordering::Relaxed) < WATCH_CHANGES_MAX
                && sender.send((change, info)).is_ok()
        };
        let _subscription = store.shard.watch_values(prefix, send);
        Self {
            changes,
            unread_count,
            committer: Arc::clone(&store.for_watches),
            owner: store.committer.owner,
            _subscription,
        }
    }

    /// Waits for the next change. Returns `None` after `timeout`.
    ///
    /// # Errors
    /// [`ValueError::WatchEnded`] after the last change that the watch could keep.
    pub fn wait(&self, timeout: Duration) -> Result<Option<(ValueChange, ValueInfo)>, ValueError> {
        let change = self.receive(timeout)?;
        if change.is_some() {
            self.unread_count.fetch_sub(1, Ordering::Relaxed);
        }
        Ok(change)
    }

    fn receive(
        &self,
        mut timeout: Duration,
    ) -> Result<Option<(ValueChange, ValueInfo)>, ValueError> {
        if self.owner.is_forked() {
            return Err(ValueError::Forked);
        }
        loop {
            if let Ok(change) = self.changes.try_recv() {
                return Ok(Some(change));
            }
            // Only log entries remove expired values, and an idle store writes none.
            if let Some(committer) = &*self.committer.lock() {
                committer.tick_if_due(ExpiryBacklog::Free)?;
            }
            let pause = timeout.min(WATCH_EXPIRY_INTERVAL);
            timeout -= pause;
            match self.changes.recv_timeout(pause) {
                Ok(change) => return Ok(Some(change)),
                Err(RecvTimeoutError::Disconnected) => return Err(ValueError::WatchEnded),
                Err(RecvTimeoutError::Timeout) if timeout.is_zero() => return Ok(None),
                Err(RecvTimeoutError::Timeout) => {}
            }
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

impl ValueEvent {
    #[doc(hidden)]
    #[must_use]
    pub fn new(change: ValueChange, key: Vec<u8>, version: u64) -> Self {
        Self { change, key, version }
    }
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
    /// `events` must end instead of skipping a change.
    #[doc(hidden)]
    pub fn new(events: impl Stream<Item = ValueEvent> + Send + 'static) -> Self {
        Self(Box::pin(events.fuse()))
    }

    pub(super) fn of_store(store: &Store, prefix: ValueKey) -> Self {
        let (sender, changes) = async_channel::unbounded();
        let subscription = store.shard.watch_values(prefix, move |change, info| {
            sender.len() < WATCH_CHANGES_MAX && sender.try_send((change, info)).is_ok()
        });
        let owner = store.committer.owner;
        let mut changes = Box::pin(changes);
        let changes = stream::poll_fn(move |context| {
            if owner.is_forked() { Poll::Ready(None) } else { changes.poll_next_unpin(context) }
        });
        Self::new(changes.map(move |(change, info): (_, ValueInfo)| {
            let _lasts_as_long_as_the_stream = &subscription;
            ValueEvent::new(change, info.key().to_vec(), info.version())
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

impl Stream for AsyncValueWatch {
    type Item = ValueEvent;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<ValueEvent>> {
        self.0.as_mut().poll_next(context)
    }
}
