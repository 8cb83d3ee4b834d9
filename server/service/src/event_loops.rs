//! The event loops of a server process, about one for each core (`docs/design/cluster.md#servers`).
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
//!
//! Rejected alternatives:
//! - Work stealing. It wakes a second thread for nearly every step of a message.
//! - One run queue for connections and streams. Peak throughput falls to a third.
//! - Always delay frames, to send several in one socket write. It saves CPU time only under
//!   overload.
//! - A shorter path for messages when all servers share a process (`switchboard dev`). It could
//!   save only 3 %, and would duplicate the code for ordering and overload control.

use std::{
    cell::OnceCell,
    collections::VecDeque,
    future::poll_fn,
    io,
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll, Waker},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use async_task::Runnable;
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use tokio::{
    runtime::{Builder, Handle},
    sync::oneshot,
    task::LocalSet,
};

/// How long an event loop runs connections in one turn.
/// A longer time makes larger log entries, and lets each wait longer.
const LOOP_CONNECTION_TIME: Duration = Duration::from_millis(4);
/// Batches of connections in one turn. Tokio ends a batch after 61 connections.
const LOOP_CONNECTION_BATCHES_MAX: u32 = 8;
/// After so many turns of calm connections, a busy one has its turn.
const LOOP_CALM_TURNS_MAX: u32 = 8;
/// Tasks of streams and Raft groups that run in one turn.
const LOOP_TASKS_PER_TURN_MAX: u32 = 256;
/// Of this many such tasks, one is a task that another thread has woken.
const LOOP_INBOX_INTERVAL: u32 = 2;
/// The longest sleep of an idle event loop.
const LOOP_SLEEP_MAX: Duration = Duration::from_secs(1);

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
        for thread in stopping {
            drop(thread.join());
        }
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
        let timeout = runtime.block_on(run_until(stopped));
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

thread_local! {
    /// The connection tasks that are ready to run on this thread. Any thread may add one.
    static READY: OnceCell<Arc<Mutex<ReadyTasks<Runnable>>>> = const { OnceCell::new() };
}

/// The run queues of the connections on one event loop: one for *busy* connections, which have much
/// to do, and one for all others. So a backlog does not delay a person's message.
///
/// Each queue is strictly first in, first out, whichever thread wakes a task. So under load, each
/// connection collects events for a whole round, and handles them with one read and one write. Tokio's
/// queues prefer the tasks that their own thread has woken, which doubles the writes.
///
/// A queue needs no bound of its own, because it has each task at most once.
struct ReadyTasks<T> {
    calm: VecDeque<T>,
    busy: VecDeque<T>,
    /// The calm tasks that were taken since the last busy one.
    calm_turns: u32,
    /// Set while the loop waits for a task.
    runner: Option<Waker>,
    turn_ends_at: Instant,
    /// Set instead of `runner` while the connections wait for the next turn of the loop.
    paused: Option<Waker>,
}

impl<T> ReadyTasks<T> {
    fn new() -> Self {
        Self {
            calm: VecDeque::new(),
            busy: VecDeque::new(),
            calm_turns: 0,
            runner: None,
            turn_ends_at: Instant::now(),
            paused: None,
        }
    }

    fn push(&mut self, task: T, is_busy: bool) {
        if is_busy { &mut self.busy } else { &mut self.calm }.push_back(task);
    }

    fn pop(&mut self) -> Option<T> {
        if !self.busy.is_empty() && (self.calm.is_empty() || self.calm_turns >= LOOP_CALM_TURNS_MAX)
        {
            self.calm_turns = 0;
            return self.busy.pop_front();
        }
        self.calm_turns = self.calm_turns.saturating_add(1);
        self.calm.pop_front()
    }
}

/// Spawns a task of a device's connection on the current loop, or else on the current runtime.
pub fn spawn_connection(task: impl Future<Output = ()> + Send + 'static) {
    spawn_yielding_connection(task, || false);
}

/// Like [`spawn_connection`]. Whenever the task is woken while `is_busy`, it lets others go first.
pub fn spawn_yielding_connection(
    task: impl Future<Output = ()> + Send + 'static,
    is_busy: impl Fn() -> bool + Send + Sync + 'static,
) {
    let Some(ready) = READY.with(|ready| ready.get().cloned()) else {
        return drop(tokio::spawn(task));
    };
    let schedule = move |runnable| {
        let is_busy = is_busy();
        let mut ready = ready.lock();
        ready.push(runnable, is_busy);
        let runner = ready.runner.take();
        drop(ready);
        if let Some(runner) = runner {
            runner.wake();
        }
    };
    // A panic goes to the detached handle, so it ends only its own task.
    let (runnable, handle) =
        async_task::Builder::new().propagate_panic(true).spawn(|()| task, schedule);
    handle.detach();
    runnable.schedule();
}

/// Gives the connections their part of each turn of this thread's runtime, until `stopped` resolves.
async fn run_until<T>(stopped: impl Future<Output = T>) -> T {
    let ready = Arc::new(Mutex::new(ReadyTasks::new()));
    READY.with(|cell| drop(cell.set(ready.clone())));
    // A `LocalSet` renews Tokio's budget of operations at each poll, and needs no turn of the runtime
    // for that. The budget stops a connection whose socket is never empty.
    let set = LocalSet::new();
    let tasks = ready.clone();
    set.spawn_local(poll_fn(move |context| run_one(&tasks, context)));
    let mut batch = pin!(set.run_until(stopped));
    poll_fn(|context| {
        let paused = {
            let mut ready = ready.lock();
            ready.turn_ends_at = Instant::now() + LOOP_CONNECTION_TIME;
            ready.paused.take()
        };
        if let Some(paused) = paused {
            paused.wake();
        }
        for _ in 0..LOOP_CONNECTION_BATCHES_MAX {
            let polled = batch.as_mut().poll(context);
            let ready = ready.lock();
            if ready.paused.is_some() && polled.is_pending() {
                break;
            }
            if polled.is_ready() || ready.runner.is_some() {
                return polled;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

fn run_one(ready: &Mutex<ReadyTasks<Runnable>>, context: &Context<'_>) -> Poll<()> {
    let task = ready.lock().pop();
    if let Some(task) = task {
        task.run();
    }
    let mut ready = ready.lock();
    if ready.calm.is_empty() && ready.busy.is_empty() {
        ready.runner = Some(context.waker().clone());
    } else if Instant::now() >= ready.turn_ends_at {
        ready.paused = Some(context.waker().clone());
    } else {
        context.waker().wake_by_ref();
    }
    Poll::Pending
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calm_connections_pass_busy_ones_and_do_not_starve_them() {
        let mut ready = ReadyTasks::new();
        (0..2).for_each(|_| ready.push('b', true));
        (0..LOOP_CALM_TURNS_MAX + 2).for_each(|_| ready.push('c', false));
        let order = String::from_iter(std::iter::from_fn(|| ready.pop()));
        assert_eq!(order, "c".repeat(LOOP_CALM_TURNS_MAX as usize) + "bccb");
    }
}
