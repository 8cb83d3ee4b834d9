//! Passes work to one task. Unlike a channel, an idle inbox has no buffer.

use std::{future::poll_fn, task::Poll};

use futures::task::AtomicWaker;
use parking_lot::Mutex;

/// A value that any task can change, and on which one task waits, with any number of its futures.
#[derive(Default)]
pub(crate) struct TaskInbox<T> {
    /// The lock is held for one closure.
    value: Mutex<T>,
    task: AtomicWaker,
}

impl<T> TaskInbox<T> {
    /// Changes the value, and wakes the task.
    pub(crate) fn update<R>(&self, change: impl FnOnce(&mut T) -> R) -> R {
        let result = self.access(change);
        self.wake();
        result
    }

    pub(crate) fn wake(&self) {
        self.task.wake();
    }

    /// For reads, and for changes that no future waits for.
    pub(crate) fn access<R>(&self, access: impl FnOnce(&mut T) -> R) -> R {
        access(&mut self.value.lock())
    }

    /// Calls `take` now and after each update, until it is ready.
    pub(crate) fn wait<R>(
        &self,
        mut take: impl FnMut(&mut T) -> Poll<R>,
    ) -> impl Future<Output = R> {
        poll_fn(move |context| {
            self.task.register(context.waker());
            self.access(&mut take)
        })
    }
}
