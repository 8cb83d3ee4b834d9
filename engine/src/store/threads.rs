//! The threads of an embedded store, besides those of its log.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{Receiver, SyncSender},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use super::{
    committer::{Committer, wake_channel},
    upkeep::StoreUpkeep,
};
use crate::{limits::UPKEEP_INTERVAL, shard::Shard};

/// How long an open entry waits for further writes before the log syncs it.
const OPEN_ENTRY_WAIT: Duration = Duration::from_millis(1);
/// How long a thread waits after a panic, before its next step.
const PANIC_PAUSE: Duration = Duration::from_millis(100);

/// Dropping it waits for the threads, because they keep the directory locked.
#[derive(Debug, Default)]
pub(super) struct StoreThreads {
    is_stopping: Arc<AtomicBool>,
    /// Each thread, with the sender that wakes it.
    threads: Vec<(SyncSender<()>, JoinHandle<()>)>,
}

impl StoreThreads {
    /// Calls `step` until the store is dropped, also after a panic.
    fn spawn(
        &mut self,
        name: &str,
        (wake, woken): (SyncSender<()>, Receiver<()>),
        step: impl Fn(&Receiver<()>, &dyn Fn() -> bool) + Send + 'static,
    ) -> io::Result<()> {
        let flag = Arc::clone(&self.is_stopping);
        let is_stopping = move || flag.load(Ordering::Acquire);
        let wake_again = wake.clone();
        let thread = thread::Builder::new().name(name.into()).spawn(move || {
            while !is_stopping() {
                if catch_unwind(AssertUnwindSafe(|| step(&woken, &is_stopping))).is_err() {
                    thread::park_timeout(PANIC_PAUSE);
                    // The step may have taken a wake-up, and left its work undone.
                    let _ = wake_again.try_send(());
                }
            }
        })?;
        self.threads.push((wake, thread));
        Ok(())
    }

    pub(super) fn start_upkeep(&mut self, upkeep: Arc<StoreUpkeep>) -> io::Result<()> {
        self.spawn("store-upkeep", wake_channel(), move |woken, is_stopping| {
            if woken.recv_timeout(UPKEEP_INTERVAL).is_err() {
                upkeep.run_round(is_stopping);
            }
        })
    }

    pub(super) fn start_commits(
        &mut self,
        committer: Arc<Committer>,
        channel: (SyncSender<()>, Receiver<()>),
    ) -> io::Result<()> {
        self.spawn("store-commit", channel, move |woken, _| {
            let _ = woken.recv();
            committer.commit_queued();
        })
    }

    /// Gives each open entry to the log, if no later write has done that. Returns the sender that
    /// announces an open entry.
    pub(super) fn start_closing_entries(
        &mut self,
        shard: Arc<Shard>,
    ) -> io::Result<SyncSender<()>> {
        let (on_open, woken) = wake_channel();
        self.spawn("store-sync", (on_open.clone(), woken), move |woken, _| {
            let _ = woken.recv();
            thread::park_timeout(OPEN_ENTRY_WAIT);
            shard.close_open_entry();
        })?;
        Ok(on_open)
    }

    pub(super) fn stop(&mut self) {
        self.is_stopping.store(true, Ordering::Release);
        for (wake, thread) in self.threads.drain(..) {
            let _ = wake.try_send(());
            // A waker that runs on one of the threads may drop the store.
            if thread.thread().id() != thread::current().id() {
                let _ = thread.join();
            }
        }
    }
}

impl Drop for StoreThreads {
    fn drop(&mut self) {
        self.stop();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[test]
    fn a_thread_repeats_the_step_that_has_panicked() {
        let (sender, steps) = channel();
        let has_panicked = AtomicBool::new(false);
        let (wake, woken) = wake_channel();
        wake.send(()).unwrap();
        let mut threads = StoreThreads::default();
        let step = move |woken: &Receiver<()>, _: &dyn Fn() -> bool| {
            woken.recv().unwrap();
            assert!(has_panicked.swap(true, Ordering::Relaxed), "on purpose");
            sender.send(()).unwrap();
        };
        threads.spawn("fragile", (wake, woken), step).unwrap();
        assert_eq!(steps.recv(), Ok(()));
        threads.stop();
    }
}
