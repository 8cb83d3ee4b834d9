//! What a story works with: its user, two apps, and the means to wait and to check.

use std::fmt::Display;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use switchboard_campaign::checks::{Guarantee, PRESENCE_TIMEOUT};
use switchboard_engine::DirectoryError;
use switchboard_engine::directory::DeviceSession;
use tokio::time::sleep;

use crate::timeline::PAUSE_MAX;
use crate::world::{App, World};

const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy)]
pub(super) struct Scene {
    pub(super) world: &'static World,
    /// The name of a new user. It begins with the name of the story.
    pub(super) user: &'static str,
    pub(super) here: &'static App,
    pub(super) there: &'static App,
}

impl Scene {
    pub(super) fn new(world: &'static World, user: &'static str) -> Self {
        let here = rand::random_range(0..2);
        Self { world, user, here: &world.apps[here], there: &world.apps[1 - here] }
    }

    /// Runs a part of the story at the other app. In that part, `here` and `there` are exchanged.
    pub(super) fn run_there<F>(
        self,
        part: impl FnOnce(Self) -> F,
    ) -> impl Future<Output = F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let task =
            self.there.runtime.spawn(part(Self { here: self.there, there: self.here, ..self }));
        async { task.await.expect("a panic ends the run") }
    }

    pub(super) fn have_faults_ended(self) -> bool {
        self.world.timeline.have_faults_ended().load(Ordering::Relaxed)
    }

    /// Records a check. `violation` says what is wrong if the guarantee is not kept.
    pub(super) fn check(self, guarantee: Guarantee, is_kept: bool, violation: impl Display) {
        self.world.journal.check(guarantee, is_kept, || format!("{}: {violation}", self.user));
    }

    /// Makes a call that has to succeed within [`PAUSE_MAX`], unless there is an outage.
    pub(super) async fn call<T, E: Display>(
        self,
        name: &str,
        call: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let began = Instant::now();
        let result = call.await;
        let time = began.elapsed();
        tracing::debug!("{}: `{name}` returns after {time:?}", self.user);
        if self.world.timeline.was_service_due(began) {
            let outcome = result
                .as_ref()
                .map_or_else(|error| format!("fails ({error})"), |_| "succeeds".to_owned());
            let violation = format!("`{name}` {outcome} after {time:.1?}, without an outage");
            self.check(Guarantee::Service, result.is_ok() && time <= PAUSE_MAX, violation);
        }
        result
    }

    /// Repeats a call until the store answers it.
    pub(super) async fn insist<T, F>(self, call: impl Fn() -> F) -> Result<T, DirectoryError>
    where
        F: Future<Output = Result<T, DirectoryError>>,
    {
        loop {
            match call().await {
                Err(DirectoryError::Unavailable { .. }) => sleep(RETRY_PAUSE).await,
                answer => return answer,
            }
        }
    }

    /// Waits until every attempt of an earlier call has reached the store, or is lost.
    pub(super) async fn wait_for_late_attempts(self) {
        self.world.timeline.wait_for_late_attempts().await;
    }

    /// Checks that `observe` returns `Ok` before `calm_max` has passed without faults.
    pub(super) async fn check_eventually<F>(
        self,
        guarantee: Guarantee,
        calm_max: Duration,
        observe: impl Fn() -> F,
    ) where
        F: Future<Output = Result<(), String>>,
    {
        let timeline = &self.world.timeline;
        let deadline = timeline.total_calm() + calm_max;
        loop {
            let is_last_chance = timeline.total_calm() >= deadline;
            match observe().await {
                Ok(()) => return self.check(guarantee, true, ""),
                Err(error) if is_last_chance => {
                    return self.check(guarantee, false, error);
                }
                Err(_) => {}
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// The user's sessions, as the operator sees them. Any host may call this.
    pub(super) async fn locate(self) -> Result<Vec<DeviceSession>, DirectoryError> {
        let locate = async move {
            let directory = self.world.operator.directory();
            self.insist(|| directory.locate(self.user)).await
        };
        self.world.outside.spawn(locate).await.expect("a panic ends the run")
    }

    /// Checks that a user who has left counts as offline, once all late attempts have arrived.
    pub(super) async fn check_offline(self) {
        self.wait_for_late_attempts().await;
        let observe = || async move {
            match self.locate().await {
                Ok(sessions) if sessions.is_empty() => Ok(()),
                located => Err(format!("the user has left, but a look-up finds {located:?}")),
            }
        };
        self.check_eventually(Guarantee::DirectoryAgrees, PRESENCE_TIMEOUT, observe).await;
    }
}

/// A random time of up to `ms_max` milliseconds.
pub(super) fn up_to_ms(ms_max: u64) -> Duration {
    Duration::from_millis(rand::random_range(0..=ms_max))
}
