//! The event loops of a server process, about one for each core (`docs/design/servers.md`).
//!
//! A loop is one thread with its own run queue, sockets and timers. A task stays on the loop that it
//! was spawned on, and so do the tasks that it spawns. Waking a task on the same loop needs no system
//! call.
//!
//! ```text
//!  one turn:  poll the sockets ─▶ connections of devices, for a bounded time ─▶ streams and groups
//! ```
//! Connections have a run queue of their own. So under load, a message waits for its connection's turn,
//! where it shares a write with others, and not behind all connections at each of its steps.
//!
//! Loops carry what every message passes: connections, streams and Raft groups. All else stays on the
//! runtime that started the server, so that the renewal of a lease never waits behind a busy loop.
//! In a process without [`EventLoops`], that runtime is the only loop.

mod connection_queue;

use std::{
    future::poll_fn,
    io,
    pin::pin,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use rustix::time::{ClockId, clock_gettime};
use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
};

pub use self::connection_queue::{spawn_connection, spawn_yielding_connection};
use crate::limits::{LOOP_INBOX_INTERVAL, LOOP_SLEEP_MAX, LOOP_TASKS_PER_TURN_MAX};

static LOOPS: OnceLock<Vec<Handle>> = OnceLock::new();
static NEXT_LOOP: AtomicUsize = AtomicUsize::new(0);

/// Owns the loops of this process.
#[derive(Debug)]
pub struct EventLoops(Vec<LoopThread>);

#[derive(Debug)]
struct LoopThread {
    handle: Handle,
    /// Stops the loop. The value says how long it waits for blocking work.
    stop: oneshot::Sender<Duration>,
    thread: JoinHandle<()>,
}

impl EventLoops {
    /// Starts `count` loops, and at least one.
    ///
    /// # Errors
    /// If the system refuses a loop, or if this process has started loops before.
    pub fn start(count: usize) -> io::Result<Self> {
        let loops: Vec<_> = (0..count.max(1)).map(start_loop).collect::<io::Result<_>>()?;
        let handles = loops.iter().map(|it| it.handle.clone()).collect();
        LOOPS.set(handles).map_err(|_| io::Error::other("the event loops were started before"))?;
        Ok(Self(loops))
    }

    /// Drops all tasks. Blocking work that has not ended after `timeout` is abandoned.
    pub fn shutdown(self, timeout: Duration) {
        let stop = |it: LoopThread| it.stop.send(timeout).ok().map(|()| it.thread);
        let stopping: Vec<_> = self.0.into_iter().filter_map(stop).collect();
        // A panic has been printed already.
        stopping.into_iter().for_each(|thread| drop(thread.join()));
    }
}

fn start_loop(number: usize) -> io::Result<LoopThread> {
    let runtime = Builder::new_current_thread()
        .event_interval(LOOP_TASKS_PER_TURN_MAX)
        .global_queue_interval(LOOP_INBOX_INTERVAL)
        .enable_all()
        .build()?;
    // A new timer costs a system call if it is the earliest. With this one, no longer timeout does.
    runtime.spawn(async {
        loop {
            tokio::time::sleep(LOOP_SLEEP_MAX).await;
        }
    });
    let handle = runtime.handle().clone();
    let (stop, stopped) = oneshot::channel();
    // A short Lua script runs on the loop, and may need 2 MiB of stack by itself.
    let builder = thread::Builder::new().name(format!("loop-{number}")).stack_size(4 << 20);
    let thread = builder.spawn(move || {
        let timeout = runtime.block_on(connection_queue::run_until(stopped));
        runtime.shutdown_timeout(timeout.unwrap_or_default());
    })?;
    Ok(LoopThread { handle, stop, thread })
}

/// Returns the loops. There is at least one.
#[must_use]
pub fn all() -> Vec<Handle> {
    LOOPS.get().cloned().unwrap_or_else(|| vec![Handle::current()])
}

/// Whether this process has [`EventLoops`].
#[must_use]
pub fn are_started() -> bool {
    LOOPS.get().is_some()
}

/// The CPU time that each loop has used, in the order of [`all`]. Empty without [`EventLoops`].
pub async fn cpu_times() -> Vec<Duration> {
    let mut times = Vec::new();
    for event_loop in LOOPS.get().into_iter().flatten() {
        let time = event_loop.spawn(async { clock_gettime(ClockId::ThreadCPUTime) }).await;
        times.push(time.ok().and_then(|it| it.try_into().ok()).unwrap_or_default());
    }
    times
}

/// Returns the loop for a new connection or stream. The loops take turns.
#[must_use]
pub fn pick() -> Handle {
    match LOOPS.get() {
        Some(loops) => loops[NEXT_LOOP.fetch_add(1, Ordering::Relaxed) % loops.len()].clone(),
        None => Handle::current(),
    }
}

/// Awaits `accept` on the calling task, and registers the socket that it makes with `event_loop`.
pub async fn accept_for<T>(event_loop: &Handle, accept: impl Future<Output = T>) -> T {
    let mut accept = pin!(accept);
    poll_fn(|context| {
        let _entered = event_loop.enter();
        accept.as_mut().poll(context)
    })
    .await
}
