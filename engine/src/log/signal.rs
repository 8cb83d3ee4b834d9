//! A condition variable for the threads of the log, which sleep most of the time.
//!
//! The one of `parking_lot` links each sleeping thread into a global table. A forked child inherits
//! those links, and reuses the memory of the threads. A log that the child opens could then hang or
//! crash. The condition variable of the standard library has no such table.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{self, Condvar, PoisonError};
use std::time::Duration;

use parking_lot::MutexGuard;

/// Announces changes of the data behind one mutex.
#[derive(Default)]
pub(super) struct ChangeSignal {
    /// Saves a notification its system call while no thread waits. A waiter sets it before it unlocks
    /// the data, so the thread that changes the data next sees it.
    has_waiters: AtomicBool,
    /// Counts the notifications that have found a waiter.
    notifications: sync::Mutex<u64>,
    notified: Condvar,
}

impl ChangeSignal {
    pub(super) fn notify_all(&self) {
        if self.has_waiters.load(Ordering::Relaxed) {
            let mut notifications = self.lock();
            self.has_waiters.store(false, Ordering::Relaxed);
            *notifications += 1;
            drop(notifications);
            self.notified.notify_all();
        }
    }

    /// Unlocks `guard` until the next notification.
    pub(super) fn wait<T>(&self, guard: &mut MutexGuard<'_, T>) {
        let seen = self.add_waiter();
        MutexGuard::unlocked(guard, || {
            drop(self.notified.wait_while(self.lock(), |count| *count == seen));
        });
    }

    /// Like [`Self::wait`], for at most `timeout`. Returns true if no notification came.
    pub(super) fn wait_for<T>(&self, guard: &mut MutexGuard<'_, T>, timeout: Duration) -> bool {
        let seen = self.add_waiter();
        MutexGuard::unlocked(guard, || {
            let woken =
                self.notified.wait_timeout_while(self.lock(), timeout, |count| *count == seen);
            let (_notifications, result) = woken.unwrap_or_else(PoisonError::into_inner);
            result.timed_out()
        })
    }

    pub(super) fn wait_while<T>(
        &self,
        guard: &mut MutexGuard<'_, T>,
        must_wait: impl Fn(&T) -> bool,
    ) {
        while must_wait(guard) {
            self.wait(guard);
        }
    }

    /// Returns the number of notifications so far.
    fn add_waiter(&self) -> u64 {
        let notifications = self.lock();
        self.has_waiters.store(true, Ordering::Relaxed);
        *notifications
    }

    fn lock(&self) -> sync::MutexGuard<'_, u64> {
        self.notifications.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
