//! The run queues of the connections on one event loop: one for *busy* connections, which have much
//! to do, and one for all others. So a backlog does not delay a person's message.
//!
//! Each queue is strictly first in, first out, whichever thread wakes a task. So under load, each
//! connection collects events for a whole round, and handles them with one read and one write. Tokio's
//! queues prefer the tasks that their own thread has woken, which doubles the writes.

use std::{
    cell::OnceCell,
    collections::VecDeque,
    future::poll_fn,
    pin::pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Instant,
};

use async_task::{Builder, Runnable};
use parking_lot::Mutex;
use tokio::task::LocalSet;

use crate::limits::{LOOP_CALM_TURNS_MAX, LOOP_CONNECTION_BATCHES_MAX, LOOP_CONNECTION_TIME};

thread_local! {
    /// The connection tasks that are ready to run on this thread. Any thread may add one.
    static READY: OnceCell<Arc<Mutex<ReadyTasks<Runnable>>>> = const { OnceCell::new() };
}

/// Needs no bound of its own, because it has each task at most once.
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
    let (runnable, handle) = Builder::new().propagate_panic(true).spawn(|()| task, schedule);
    handle.detach();
    runnable.schedule();
}

/// Gives the connections their part of each turn of this thread's runtime, until `stopped` resolves.
pub(super) async fn run_until<T>(stopped: impl Future<Output = T>) -> T {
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
