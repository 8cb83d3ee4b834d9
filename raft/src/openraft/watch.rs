//! The watch channel for openraft's tasks.
//!
//! openraft passes each entry through several such channels, and its tasks poll them at every
//! wake-up. Tokio's channel is made for many waiters: each change visits eight lists, and each
//! poll enters one and leaves it again. It also picks that list at random, which no simulation
//! could repeat. Here a receiver keeps one slot for its waker, and a change wakes the slots in order.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker};

use openraft::async_runtime::watch::{RecvError, SendError};
use openraft::async_runtime::{Watch, WatchReceiver, WatchSender};
use openraft::{OptionalSend, OptionalSync};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use slab::Slab;
use smallvec::SmallVec;

/// The channel, for openraft's runtime trait.
#[derive(Debug)]
pub struct OrderedWatch;

/// The sending half.
pub struct OrderedSender<T> {
    channel: Arc<Channel<T>>,
}

/// The receiving half.
pub struct OrderedReceiver<T> {
    channel: Arc<Channel<T>>,
    position: ReceiverPosition,
}

struct Channel<T> {
    value: RwLock<T>,
    changes: Changes,
}

/// The part of a channel that does not depend on its value, and so is compiled only once.
struct Changes {
    /// Grows only under the write lock of the value.
    version: AtomicU64,
    senders: AtomicUsize,
    receivers: AtomicUsize,
    /// A slot for each receiver that has ever waited. A sender takes this lock after its change, and
    /// a receiver looks for a change while it holds the lock. So no wake-up is lost.
    wakers: Mutex<Slab<Option<Waker>>>,
}

struct ReceiverPosition {
    seen_version: u64,
    waker_slot: Option<usize>,
}

impl Changes {
    fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    fn is_closed(&self) -> bool {
        self.senders.load(Ordering::Acquire) == 0
    }

    fn wake_receivers(&self) {
        let mut due = SmallVec::<[Waker; 8]>::new();
        due.extend(self.wakers.lock().iter_mut().filter_map(|(_, slot)| slot.take()));
        due.into_iter().for_each(Waker::wake);
    }

    fn poll_change(
        &self,
        position: &mut ReceiverPosition,
        task: &Context<'_>,
    ) -> Poll<Result<(), RecvError>> {
        let mut wakers = self.wakers.lock();
        // The last value is reported before the end, so the end has to be read first.
        let is_closed = self.is_closed();
        let version = self.version();
        if version != position.seen_version {
            position.seen_version = version;
            return Poll::Ready(Ok(()));
        }
        if is_closed {
            return Poll::Ready(Err(RecvError(())));
        }
        let slot = *position.waker_slot.get_or_insert_with(|| wakers.insert(None));
        match &mut wakers[slot] {
            Some(waker) => waker.clone_from(task.waker()),
            empty => *empty = Some(task.waker().clone()),
        }
        Poll::Pending
    }
}

impl Watch for OrderedWatch {
    type Sender<T: OptionalSend + OptionalSync> = OrderedSender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = OrderedReceiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(init: T) -> (OrderedSender<T>, OrderedReceiver<T>) {
        let changes = Changes {
            version: 0.into(),
            senders: 1.into(),
            receivers: 0.into(),
            wakers: Mutex::default(),
        };
        let channel = Arc::new(Channel { value: RwLock::new(init), changes });
        let receiver = OrderedReceiver::new(&channel, 0);
        (OrderedSender { channel }, receiver)
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<OrderedWatch, T> for OrderedSender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.channel.changes.receivers.load(Ordering::Relaxed) == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            *current = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.channel.value.write();
        if !modify(&mut value) {
            return false;
        }
        self.channel.changes.version.fetch_add(1, Ordering::Release);
        drop(value);
        self.channel.changes.wake_receivers();
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.channel.value.read()
    }

    fn subscribe(&self) -> OrderedReceiver<T> {
        OrderedReceiver::new(&self.channel, self.channel.changes.version())
    }
}

impl<T> Clone for OrderedSender<T> {
    fn clone(&self) -> Self {
        self.channel.changes.senders.fetch_add(1, Ordering::Relaxed);
        Self { channel: self.channel.clone() }
    }
}

impl<T> Drop for OrderedSender<T> {
    fn drop(&mut self) {
        if self.channel.changes.senders.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.channel.changes.wake_receivers();
        }
    }
}

impl<T> OrderedReceiver<T> {
    fn new(channel: &Arc<Channel<T>>, seen_version: u64) -> Self {
        channel.changes.receivers.fetch_add(1, Ordering::Relaxed);
        let position = ReceiverPosition { seen_version, waker_slot: None };
        Self { channel: channel.clone(), position }
    }

    /// Whether all senders are dropped.
    #[cfg(feature = "simulation")]
    pub(crate) fn is_closed(&self) -> bool {
        self.channel.changes.is_closed()
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<OrderedWatch, T> for OrderedReceiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        poll_fn(|task| self.channel.changes.poll_change(&mut self.position, task))
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.channel.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.channel.value.read();
        self.position.seen_version = self.channel.changes.version();
        value
    }
}

impl<T> Clone for OrderedReceiver<T> {
    fn clone(&self) -> Self {
        Self::new(&self.channel, self.position.seen_version)
    }
}

impl<T> Drop for OrderedReceiver<T> {
    fn drop(&mut self) {
        let changes = &self.channel.changes;
        changes.receivers.fetch_sub(1, Ordering::Relaxed);
        if let Some(slot) = self.position.waker_slot {
            let waker = changes.wakers.lock().remove(slot);
            // The last reference to a task may own another receiver, which takes the lock too.
            drop(waker);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn each_change_is_reported_once_and_the_last_one_before_the_end() {
        let (sender, mut receiver) = OrderedWatch::channel(0);
        assert!(!sender.send_if_modified(|_| false));
        assert_eq!(receiver.changed().now_or_never(), None);
        sender.send(1).expect("there is a receiver");
        assert_eq!(sender.subscribe().changed().now_or_never(), None);
        assert_eq!(receiver.clone().changed().now_or_never(), Some(Ok(())));
        assert_eq!(*receiver.borrow_and_update(), 1);
        assert_eq!(receiver.changed().now_or_never(), None);
        sender.send(2).expect("there is a receiver");
        drop(sender);
        assert_eq!(receiver.changed().now_or_never(), Some(Ok(())));
        assert_eq!(receiver.changed().now_or_never(), Some(Err(RecvError(()))));
    }

    #[tokio::test(flavor = "current_thread")]
    async fn waiters_wake_in_the_order_of_their_arrival() {
        let (sender, receiver) = OrderedWatch::channel(0);
        let (order, mut woken) = tokio::sync::mpsc::unbounded_channel();
        for waiter in 0..20 {
            let mut receiver = receiver.clone();
            let order = order.clone();
            tokio::spawn(async move {
                receiver.changed().await.expect("a change");
                order.send(waiter).expect("the receiver exists");
            });
        }
        tokio::task::yield_now().await;
        sender.send(1).expect("there are receivers");
        for waiter in 0..20 {
            assert_eq!(woken.recv().await, Some(waiter));
        }
    }

    #[tokio::test(flavor = "current_thread")]
    async fn dropping_the_last_sender_wakes_all_waiters() {
        let (sender, mut receiver) = OrderedWatch::channel(0);
        let second = sender.clone();
        let waiting = tokio::spawn(async move { receiver.changed().await });
        tokio::task::yield_now().await;
        drop(sender);
        tokio::task::yield_now().await;
        assert!(!waiting.is_finished());
        drop(second);
        assert_eq!(waiting.await.expect("no panic"), Err(RecvError(())));
    }

    #[test]
    fn a_receiver_that_is_dropped_while_it_waits_leaves_no_waker_behind() {
        let (sender, mut receiver) = OrderedWatch::channel(0);
        assert_eq!(receiver.changed().now_or_never(), None);
        drop(receiver);
        assert!(sender.channel.changes.wakers.lock().is_empty());
        assert!(sender.send(1).is_err());
    }

    #[test]
    fn a_receiver_on_another_thread_misses_no_change() {
        let (ping, mut pinged) = OrderedWatch::channel(0);
        let (pong, mut ponged) = OrderedWatch::channel(0);
        let echo = std::thread::spawn(move || {
            while futures::executor::block_on(pinged.changed()).is_ok() {
                pong.send(*pinged.borrow_watched()).expect("the receiver exists");
            }
        });
        for number in 1..=2_000 {
            ping.send(number).expect("the receiver exists");
            futures::executor::block_on(ponged.changed()).expect("an answer");
            assert_eq!(*ponged.borrow_watched(), number);
        }
        drop(ping);
        echo.join().expect("no panic");
    }
}
