//! The threads of an embedded store, besides those of its log.

use std::{
    io,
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
use crate::{Shard, limits::UPKEEP_INTERVAL};

/// How long an open entry waits for further writes before the log syncs it.
const OPEN_ENTRY_WAIT: Duration = Duration::from_millis(1);

/// Dropping it waits for the threads, because they keep the directory locked.
#[derive(Debug, Default)]
pub(super) struct StoreThreads {
    is_stopping: Arc<AtomicBool>,
    /// Each thread, with the sender that wakes it.
    threads: Vec<(SyncSender<()>, JoinHandle<()>)>,
}

impl StoreThreads {
    /// Calls `step` until the store is dropped.
    fn spawn(
        &mut self,
        name: &str,
        (wake, woken): (SyncSender<()>, Receiver<()>),
        step: impl Fn(&Receiver<()>, &dyn Fn() -> bool) + Send + 'static,
    ) -> io::Result<()> {
        let flag = Arc::clone(&self.is_stopping);
        let is_stopping = move || flag.load(Ordering::Acquire);
        let thread = thread::Builder::new().name(name.into()).spawn(move || {
            while !is_stopping() {
                step(&woken, &is_stopping);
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
