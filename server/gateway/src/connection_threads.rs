//! The threads that own the TCP connections of devices (ADR 0027).
//!
//! Each thread has a Tokio runtime of its own, with its own epoll instance and timers. A connection
//! stays on one thread from its accept to its end, so its memory stays in one core's cache. The
//! streams to chats and to the store run on the runtime of the process. They therefore never wait
//! in a run queue behind thousands of connections.

use std::{
    io,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

use tokio::runtime::{Builder, Handle};
use tokio_util::sync::CancellationToken;

#[derive(Debug)]
pub(crate) struct ConnectionThreads {
    /// Never empty.
    runtimes: Vec<Handle>,
    next: AtomicUsize,
}

impl ConnectionThreads {
    /// Starts one thread for each worker of the current runtime. The threads drop their tasks and
    /// exit when `stop` is cancelled, or when the current runtime shuts down.
    pub(crate) fn start(stop: &CancellationToken) -> io::Result<Self> {
        let stop = stop.child_token();
        let stop_on_drop = stop.clone().drop_guard();
        let start_thread = |_| {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let (handle, stop) = (runtime.handle().clone(), stop.clone());
            let run = move || runtime.block_on(stop.cancelled());
            thread::Builder::new().name("connections".into()).spawn(run).map(|_| handle)
        };
        let threads = Handle::current().metrics().num_workers();
        let runtimes = (0..threads).map(start_thread).collect::<io::Result<_>>()?;
        tokio::spawn(async move {
            stop.cancelled().await;
            drop(stop_on_drop);
        });
        Ok(Self { runtimes, next: AtomicUsize::new(0) })
    }

    /// Returns the runtime for the next connection. The threads take turns.
    pub(crate) fn pick(&self) -> &Handle {
        &self.runtimes[self.next.fetch_add(1, Ordering::Relaxed) % self.runtimes.len()]
    }
}

#[cfg(test)]
mod tests {
    use std::{future::pending, sync::mpsc};

    use super::*;

    #[test]
    fn each_worker_gets_a_thread_that_ends_with_the_runtime() {
        let runtime = Builder::new_multi_thread().worker_threads(3).build().unwrap();
        let start = async { ConnectionThreads::start(&CancellationToken::new()) };
        let threads = runtime.block_on(start).unwrap();
        let (sender, ids) = mpsc::channel();
        for sender in [sender.clone(), sender.clone(), sender] {
            threads.pick().spawn(async move {
                sender.send(thread::current().id()).unwrap();
                pending::<()>().await;
            });
        }
        let distinct: std::collections::HashSet<_> = ids.iter().take(3).collect();
        assert_eq!(distinct.len(), 3);
        drop(runtime);
        assert!(ids.recv().is_err(), "the tasks are dropped");
    }
}
