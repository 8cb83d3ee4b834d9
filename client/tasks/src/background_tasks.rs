//! The background tasks of one server or client.

use std::{fmt, panic::AssertUnwindSafe, sync::Arc};

use futures::{FutureExt as _, future::BoxFuture};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    panics::{PanicLog, PanicStreak},
    threads::THREAD_PANICS,
};

#[cfg(test)]
mod tests;

/// An essential task is stuck after this many panics in a row.
const STUCK_AFTER_PANICS: u32 = 5;

/// Starts tasks on the current runtime, and starts them again after a panic. A task that returns has
/// finished its work.
///
/// Methods such as [`Self::until`] return a copy that starts its tasks in another way. All copies share
/// one alarm.
#[derive(Clone, Debug, Default)]
pub struct BackgroundTasks {
    panics: Arc<PanicLog>,
    stuck: watch::Sender<Option<StuckTask>>,
    stop: CancellationToken,
    tracker: TaskTracker,
    is_graceful: bool,
    is_essential: bool,
}

/// An essential task that cannot go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StuckTask {
    name: &'static str,
}

impl fmt::Display for StuckTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name;
        write!(f, "the essential task `{name}` has panicked {STUCK_AFTER_PANICS} times in a row")
    }
}

impl BackgroundTasks {
    /// The tasks of the copy are dropped when `stop` is cancelled.
    #[must_use]
    pub fn until(&self, stop: &CancellationToken) -> Self {
        Self { stop: stop.clone(), ..self.clone() }
    }

    /// `tracker` waits for the tasks of the copy.
    #[must_use]
    pub fn tracked_by(&self, tracker: &TaskTracker) -> Self {
        Self { tracker: tracker.clone(), ..self.clone() }
    }

    /// The copy has a [stop](Self::stop) of its own, which concerns only its tasks.
    #[must_use]
    pub fn new_scope(&self) -> Self {
        self.until(&CancellationToken::new()).tracked_by(&TaskTracker::new())
    }

    /// The tasks of the copy are not dropped at the stop, but must then return by themselves. A task
    /// that pauses after a panic runs one last time.
    #[must_use]
    pub fn graceful(&self) -> Self {
        Self { is_graceful: true, ..self.clone() }
    }

    /// The tasks of the copy are [reported](Self::wait_for_stuck_task) if they cannot go on. The
    /// manual lists each of them.
    #[must_use]
    pub fn essential(&self) -> Self {
        Self { is_essential: true, ..self.clone() }
    }

    /// Starts a task. Each run gets a clone of `state`.
    pub fn start<S, F>(&self, name: &'static str, state: S, run: impl Fn(S) -> F + Send + 'static)
    where
        S: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        self.start_borrowing(name, state, move |state| Box::pin(run(state.clone())));
    }

    /// Starts a task whose `state` outlasts a panic, such as the receiver of a queue.
    pub fn start_borrowing<S: Send + 'static>(
        &self,
        name: &'static str,
        state: S,
        run: impl Fn(&mut S) -> BoxFuture<'_, ()> + Send + 'static,
    ) {
        self.start_recovering(name, state, run, |_| {});
    }

    /// Like [`Self::start_borrowing`]. After a panic, `recover` fails the work that was in flight.
    ///
    /// A guard inside the task could do the same, but a panic in that guard would abort the process.
    pub fn start_recovering<S: Send + 'static>(
        &self,
        name: &'static str,
        state: S,
        run: impl Fn(&mut S) -> BoxFuture<'_, ()> + Send + 'static,
        recover: fn(&mut S),
    ) {
        self.spawn(name, Box::new(TaskWithState { state, run, recover }));
    }

    /// Starts work that its owner repeats anyway. A panic only raises the alarm.
    pub fn start_once(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        self.start_borrowing(name, Some(work.boxed()), |work| {
            work.take().unwrap_or_else(|| Box::pin(async {}))
        });
    }

    /// Not generic, so that all tasks share this code, and an optimized crate compiles it.
    fn spawn(&self, name: &'static str, mut task: Box<dyn RestartableTask>) {
        let this = self.clone();
        self.tracker.spawn(async move {
            let running = this.repeat_after_panics(name, &mut *task);
            if this.is_graceful {
                running.await;
            } else {
                this.stop.run_until_cancelled(running).await;
            }
        });
    }

    async fn repeat_after_panics(&self, name: &'static str, task: &mut dyn RestartableTask) {
        let mut streak = PanicStreak::default();
        loop {
            let started_at = Instant::now();
            if AssertUnwindSafe(async { task.run().await }).catch_unwind().await.is_ok() {
                return;
            }
            self.panics.record(name);
            // The alarm stands already, and the next run may succeed all the same.
            drop(std::panic::catch_unwind(AssertUnwindSafe(|| task.recover())));
            if self.stop.is_cancelled() {
                return;
            }
            let pause = streak.add(started_at.elapsed());
            if self.is_essential && streak.count == STUCK_AFTER_PANICS {
                self.stuck.send_replace(Some(StuckTask { name }));
            }
            self.stop.run_until_cancelled(sleep(pause)).await;
            if self.stop.is_cancelled() && !self.is_graceful {
                return;
            }
        }
    }

    /// The token that stops the tasks.
    #[must_use]
    pub fn stop_token(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// The tracker that waits for the tasks.
    #[must_use]
    pub fn tracker(&self) -> &TaskTracker {
        &self.tracker
    }

    /// Stops the tasks, and waits until they have ended.
    pub async fn stop(&self) {
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }

    /// The text of the alarm `task_failed`, while it stands.
    #[must_use]
    pub fn explain_panics(&self) -> Option<String> {
        let tasks = [self.panics.list_recent(), THREAD_PANICS.list_recent()].concat();
        if tasks.is_empty() {
            return None;
        }
        Some(format!(
            "a background task has panicked, and was started again (`{}`): report this bug with \
             the log, and restart the process if the alarm stays",
            tasks.join("`, `")
        ))
    }

    /// Resolves while an essential task is stuck. That task still starts again after each panic.
    pub async fn wait_for_stuck_task(&self) -> StuckTask {
        let mut changes = self.stuck.subscribe();
        loop {
            if let Some(task) = *changes.borrow_and_update() {
                return task;
            }
            // This value has the sender, so the wait cannot fail.
            let _ = changes.changed().await;
        }
    }

    /// Notes that the server goes on. The task is reported again only after a stable run.
    pub fn tolerate_stuck_task(&self) {
        self.stuck.send_replace(None);
    }
}

/// Hides the types of a task.
trait RestartableTask: Send {
    fn run(&mut self) -> BoxFuture<'_, ()>;
    fn recover(&mut self);
}

struct TaskWithState<S, R> {
    state: S,
    run: R,
    recover: fn(&mut S),
}

impl<S: Send, R: Fn(&mut S) -> BoxFuture<'_, ()> + Send> RestartableTask for TaskWithState<S, R> {
    fn run(&mut self) -> BoxFuture<'_, ()> {
        (self.run)(&mut self.state)
    }

    fn recover(&mut self) {
        (self.recover)(&mut self.state);
    }
}
