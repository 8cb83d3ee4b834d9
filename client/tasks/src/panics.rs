//! Counts panics, for the alarm and for the pause before a restart.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;

/// How long the alarm lasts after a panic.
pub const TASK_ALARM_DURATION: Duration = Duration::from_secs(600);

/// The pause after a first panic. It doubles with each further panic in a row.
const RESTART_PAUSE_MIN: Duration = Duration::from_millis(100);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(5);
/// A panic after a run of this length counts as a first panic.
const STABLE_RUN_MIN: Duration = Duration::from_secs(60);

/// The time of the last panic, by the name of the task. The lock is held for one access.
#[derive(Debug, Default)]
pub(crate) struct PanicLog(Mutex<BTreeMap<&'static str, Instant>>);

impl PanicLog {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    pub(crate) fn record(&self, task: &'static str) {
        self.0.lock().insert(task, Instant::now());
        tracing::error!(alarm = "task_failed", task, "background task has panicked");
    }

    /// The tasks that have panicked within [`TASK_ALARM_DURATION`].
    pub(crate) fn list_recent(&self) -> Vec<&'static str> {
        let mut panics = self.0.lock();
        panics.retain(|_, panicked_at| panicked_at.elapsed() < TASK_ALARM_DURATION);
        panics.keys().copied().collect()
    }
}

/// The panics of one task in a row.
#[derive(Default)]
pub(crate) struct PanicStreak {
    pub(crate) count: u32,
}

impl PanicStreak {
    /// Counts the panic of a run, and returns the pause before the next run.
    pub(crate) fn add(&mut self, run_duration: Duration) -> Duration {
        if run_duration >= STABLE_RUN_MIN {
            self.count = 0;
        }
        let pause = RESTART_PAUSE_MIN.saturating_mul(2_u32.saturating_pow(self.count));
        self.count = self.count.saturating_add(1);
        pause.min(RESTART_PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_up_to_a_limit_and_begin_again_after_a_stable_run() {
        let mut streak = PanicStreak::default();
        let pauses = Vec::from_iter((0..100).map(|_| streak.add(Duration::ZERO).as_millis()));
        assert_eq!(pauses[..7], [100, 200, 400, 800, 1_600, 3_200, 5_000]);
        assert_eq!(pauses[99], 5_000);
        assert_eq!(streak.add(STABLE_RUN_MIN), RESTART_PAUSE_MIN);
        assert_eq!(streak.count, 1);
    }
}
