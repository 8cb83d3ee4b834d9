//! Keeps a forked child from using the store of its parent.
//!
//! The child has a copy of the state that no longer changes, and none of the store's threads. Each
//! lock may be held permanently. Its writes would overwrite those of the parent. So a call checks the
//! process before it takes a lock, and the child never frees the store.
//!
//! Even reads are refused, because the child could find a session that the parent has ended.
//!
//! Rejected alternatives:
//! - Detect a fork by the process id. That is a system call in each read.
//! - Hand the store to the child. Both processes go on, and locks that were held at the fork stay
//!   held.

use std::{
    io,
    panic::{self, AssertUnwindSafe},
    sync::Arc,
    thread,
};

use parking_lot::Mutex;

use crate::os;

/// The process that has opened a store.
#[derive(Clone, Copy, Debug)]
pub(super) struct OwnerProcess {
    fork_count: u32,
}

impl OwnerProcess {
    pub(super) fn current() -> io::Result<Self> {
        os::start_counting_forks()?;
        Ok(Self { fork_count: os::fork_count() })
    }

    /// True if the caller runs in a forked child of the owner.
    #[inline]
    pub(super) fn is_forked(self) -> bool {
        os::fork_count() != self.fork_count
    }
}

/// Whether a call may make its thread wait.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CallStyle {
    /// The backend does the whole work before it returns a future, so that future is ready.
    Blocking,
    Async,
}

/// Runs `call` on a thread that may block. It goes on if the future is dropped.
pub(super) async fn unblock<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
    if os::fork_count() == 0 {
        return blocking::unblock(call).await;
    }
    // In a forked child, the pool would wait for the idle threads of the parent.
    let (sender, result) = async_channel::bounded(1);
    let job = move || drop(sender.try_send(panic::catch_unwind(AssertUnwindSafe(call))));
    let job = Arc::new(Mutex::new(Some(job)));
    let run_once = move || {
        if let Some(job) = job.lock().take() {
            job();
        }
    };
    if thread::Builder::new().name("store-call".into()).spawn(run_once.clone()).is_err() {
        run_once();
    }
    match result.recv().await {
        Ok(outcome) => outcome.unwrap_or_else(|payload| panic::resume_unwind(payload)),
        Err(_) => unreachable!("the job sends its outcome, also after a panic"),
    }
}
