//! tokio's watch channel, with waiters that wake in a fixed order.
//!
//! To reduce lock contention, tokio spreads the waiters of a watch channel over eight lists at
//! random. Which of two replication tasks runs first would then be random too, and only an unstable
//! build of tokio can seed that choice. In this module, the value stays in tokio's channel, but all
//! waiters queue at one [`Notify`], which wakes them in the order of their arrival.

use std::sync::Arc;

use futures::FutureExt;
use openraft::async_runtime::watch::{RecvError, SendError};
use openraft::async_runtime::{Watch, WatchReceiver, WatchSender};
use openraft::{OptionalSend, OptionalSync};
use tokio::sync::{Notify, watch};
use tokio::task::coop::unconstrained;

/// The channel, for openraft's runtime trait.
#[derive(Debug)]
pub struct OrderedWatch;

/// The sending half.
pub struct OrderedSender<T> {
    /// `None` only during the drop: waiters are woken after the inner sender is dropped, so that
    /// they see the channel closed.
    inner: Option<watch::Sender<T>>,
    changes: Arc<Notify>,
}

/// The receiving half.
pub struct OrderedReceiver<T> {
    inner: watch::Receiver<T>,
    changes: Arc<Notify>,
}

impl<T> OrderedReceiver<T> {
    /// Whether all senders are dropped.
    pub(crate) fn is_closed(&self) -> bool {
        self.inner.has_changed().is_err()
    }
}

impl<T> OrderedSender<T> {
    fn inner(&self) -> &watch::Sender<T> {
        self.inner.as_ref().expect("it is taken only by the drop")
    }
}

impl<T> Clone for OrderedSender<T> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), changes: self.changes.clone() }
    }
}

impl<T> Drop for OrderedSender<T> {
    fn drop(&mut self) {
        drop(self.inner.take());
        self.changes.notify_waiters();
    }
}

impl<T> Clone for OrderedReceiver<T> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), changes: self.changes.clone() }
    }
}

impl Watch for OrderedWatch {
    type Sender<T: OptionalSend + OptionalSync> = OrderedSender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = OrderedReceiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = watch::Ref<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(init: T) -> (OrderedSender<T>, OrderedReceiver<T>) {
        let (sender, receiver) = watch::channel(init);
        let changes = Arc::new(Notify::new());
        let sender = OrderedSender { inner: Some(sender), changes: changes.clone() };
        (sender, OrderedReceiver { inner: receiver, changes })
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<OrderedWatch, T> for OrderedSender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        let sent = self.inner().send(value).map_err(|error| SendError(error.0));
        self.changes.notify_waiters();
        sent
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let modified = self.inner().send_if_modified(modify);
        if modified {
            self.changes.notify_waiters();
        }
        modified
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.inner().borrow()
    }

    fn subscribe(&self) -> OrderedReceiver<T> {
        OrderedReceiver { inner: self.inner().subscribe(), changes: self.changes.clone() }
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<OrderedWatch, T> for OrderedReceiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            // Register before the check, so that a change between the check and the wait is
            // noticed.
            let next_change = self.changes.notified();
            tokio::pin!(next_change);
            next_change.as_mut().enable();
            // Without `unconstrained`, a task that has used up its Tokio coop budget would see "no
            // change".
            if let Some(changed) = unconstrained(self.inner.changed()).now_or_never() {
                return changed.map_err(|_| RecvError(()));
            }
            next_change.await;
        }
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.inner.borrow()
    }

    fn borrow_and_update(&mut self) -> watch::Ref<'_, T> {
        self.inner.borrow_and_update()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "current_thread")]
    async fn waiters_wake_in_the_order_of_their_arrival() {
        let (sender, receiver) = OrderedWatch::channel(0);
        let (order, mut woken) = tokio::sync::mpsc::unbounded_channel();
        for waiter in 0..20 {
            let (mut receiver, order) = (receiver.clone(), order.clone());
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
}
