//! The changes of values that wait for one watcher.
//!
//! `apply` adds them and never waits. So the queue has room for a burst, and ends beyond that.

use std::{
    collections::VecDeque,
    fmt, mem,
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};

use futures_util::Stream;
use parking_lot::{Condvar, Mutex};

use super::Shard;
use crate::{
    budget::{BackgroundBudget, WatcherLag},
    limits::{WATCH_BYTES_MAX, WATCH_DATA_BYTES, WATCH_LAG_BYTES},
    state::ValueSubscription,
    value::{ValueChange, ValueInfo, ValueKey},
};

/// A watch of a node has this much room, even if other watches have taken all that they share.
const WATCH_ASSURED_BYTES: u64 = 1 << 20;
/// An empty queue of changes keeps the memory for this many.
const WATCH_SLOTS_KEPT: usize = 64;

type QueuedChange = (ValueChange, ValueInfo);

/// Options of [`Shard::queue_changes`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ChangeQueueOptions {
    /// True if only deletions and expiries are wanted.
    pub wants_only_removals: bool,
    /// A further limit. A queue that has one drops its unread changes when it overflows, so that a
    /// watcher that never reads again leaves the room to the others.
    pub shared_limit: Option<SharedChangeLimit>,
    /// Room for the values of changes, beyond [`WATCH_BYTES_MAX`].
    pub(crate) data_bytes_max: u64,
}

/// A limit for the unread changes of several queues together.
#[derive(Clone, Debug)]
pub struct SharedChangeLimit {
    unread_bytes: Arc<AtomicU64>,
    bytes_max: u64,
}

impl SharedChangeLimit {
    /// All queues that share the limit count in `unread_bytes`.
    #[must_use]
    pub fn new(unread_bytes: Arc<AtomicU64>, bytes_max: u64) -> Self {
        Self { unread_bytes, bytes_max }
    }
}

/// The changes under a prefix, in their order. As a `Stream`, it ends instead of skipping a change.
pub struct ChangeQueue {
    channel: Arc<ChangeChannel>,
    _subscription: ValueSubscription,
}

struct ChangeChannel {
    /// Held while one change is added or taken.
    unread: Mutex<UnreadChanges>,
    changed: Condvar,
}

struct UnreadChanges {
    options: ChangeQueueOptions,
    budget: Arc<BackgroundBudget>,
    changes: VecDeque<QueuedChange>,
    bytes: u64,
    lag: WatcherLag,
    /// True if the watcher was far behind after the last change that was added or taken.
    was_behind: bool,
    has_ended: bool,
    waker: Option<Waker>,
}

/// Ends the queue when the shard drops it. The shard may keep it long after the watcher has left.
struct ChangeSender(Weak<ChangeChannel>);

impl Shard {
    /// Queues the changes under `prefix`. The queue also ends where [`Self::watch_values`] does.
    #[must_use]
    pub fn queue_changes(&self, prefix: ValueKey, options: ChangeQueueOptions) -> ChangeQueue {
        let wants_only_removals = options.wants_only_removals;
        let unread = Mutex::new(UnreadChanges::new(options, self.budget.clone()));
        let channel = Arc::new(ChangeChannel { unread, changed: Condvar::new() });
        let sender = ChangeSender(Arc::downgrade(&channel));
        let _subscription = self.watch_values(prefix, move |change, info| {
            let is_removal = matches!(change, ValueChange::Deleted | ValueChange::Expired);
            (wants_only_removals && !is_removal) || sender.send(change, info)
        });
        ChangeQueue { channel, _subscription }
    }
}

impl ChangeSender {
    /// Returns false if the queue is full or gone.
    fn send(&self, change: ValueChange, info: ValueInfo) -> bool {
        self.update_and_wake(|unread| unread.push(change, info)).unwrap_or(false)
    }

    fn update_and_wake<T>(&self, update: impl FnOnce(&mut UnreadChanges) -> T) -> Option<T> {
        let channel = self.0.upgrade()?;
        let mut unread = channel.unread.lock();
        let result = update(&mut unread);
        let waker = unread.waker.take();
        drop(unread);
        channel.changed.notify_all();
        if let Some(waker) = waker {
            waker.wake();
        }
        Some(result)
    }
}

impl Drop for ChangeSender {
    fn drop(&mut self) {
        self.update_and_wake(|unread| unread.has_ended = true);
    }
}

impl UnreadChanges {
    fn new(options: ChangeQueueOptions, budget: Arc<BackgroundBudget>) -> Self {
        Self {
            options,
            budget,
            changes: VecDeque::new(),
            bytes: 0,
            lag: WatcherLag::default(),
            was_behind: false,
            has_ended: false,
            waker: None,
        }
    }

    fn push(&mut self, change: ValueChange, mut info: ValueInfo) -> bool {
        if self.bytes + info.0.size().memory > self.options.data_bytes_max.max(WATCH_DATA_BYTES) {
            info.0 = info.0.without_data();
        }
        if self.is_full() {
            self.drop_changes_if_shared();
            return false;
        }
        self.set_bytes(self.bytes + info.0.size().memory);
        self.changes.push_back((change, info));
        // The watcher may be busy with an earlier change for a moment.
        if !self.was_behind && self.is_behind() {
            self.was_behind = true;
            self.lag.hold_expiry(&self.budget);
        }
        true
    }

    fn pop(&mut self) -> Poll<Option<QueuedChange>> {
        let Some((change, info)) = self.changes.pop_front() else {
            return if self.has_ended { Poll::Ready(None) } else { Poll::Pending };
        };
        self.set_bytes(self.bytes - info.0.size().memory);
        self.was_behind = self.is_behind();
        if self.was_behind && !self.has_ended {
            self.lag.hold_expiry(&self.budget);
        }
        if self.changes.is_empty() {
            self.lag.end();
            self.changes.shrink_to(WATCH_SLOTS_KEPT);
        }
        Poll::Ready(Some((change, info)))
    }

    fn is_full(&self) -> bool {
        self.bytes >= WATCH_BYTES_MAX + self.options.data_bytes_max || self.exceeds_shared_limit(1)
    }

    fn is_behind(&self) -> bool {
        self.bytes >= WATCH_LAG_BYTES
            || self.exceeds_shared_limit(WATCH_BYTES_MAX / WATCH_LAG_BYTES)
    }

    /// True if this queue and all queues together have more than their limits, divided by `divisor`.
    fn exceeds_shared_limit(&self, divisor: u64) -> bool {
        let Some(shared) = &self.options.shared_limit else { return false };
        self.bytes >= WATCH_ASSURED_BYTES / divisor
            && shared.unread_bytes.load(Relaxed) >= shared.bytes_max / divisor
    }

    fn set_bytes(&mut self, bytes: u64) {
        let before = mem::replace(&mut self.bytes, bytes);
        if let Some(shared) = &self.options.shared_limit {
            // The sum wraps around, so this also subtracts.
            shared.unread_bytes.fetch_add(bytes.wrapping_sub(before), Relaxed);
        }
    }

    fn drop_changes_if_shared(&mut self) {
        if self.options.shared_limit.is_some() {
            self.set_bytes(0);
            let changes = mem::take(&mut self.changes);
            // Freeing them takes too long for `apply`.
            self.budget.queue_chore(Box::new(move |_| drop(changes)));
        }
    }
}

impl Drop for UnreadChanges {
    fn drop(&mut self) {
        self.set_bytes(0);
    }
}

impl ChangeQueue {
    /// Like `poll_next`, but blocks the calling thread for up to `timeout`.
    pub(crate) fn wait(&self, timeout: Duration) -> Poll<Option<QueuedChange>> {
        let mut unread = self.channel.unread.lock();
        if !timeout.is_zero() {
            let is_idle = |it: &mut UnreadChanges| it.changes.is_empty() && !it.has_ended;
            self.channel.changed.wait_while_for(&mut unread, is_idle, timeout);
        }
        unread.pop()
    }
}

impl Stream for ChangeQueue {
    type Item = QueuedChange;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<QueuedChange>> {
        let mut unread = self.channel.unread.lock();
        let next = unread.pop();
        if next.is_pending() {
            unread.waker = Some(context.waker().clone());
        }
        next
    }
}

impl fmt::Debug for ChangeQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ChangeQueue")
    }
}
