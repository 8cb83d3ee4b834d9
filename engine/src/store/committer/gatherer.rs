//! Lets the thread that commits wait for further calls, by the [rule](crate::gather) of all logs.

use std::{
    sync::{Arc, mpsc::Receiver},
    time::Duration,
};

use crate::{
    Clock,
    gather::{FinishedCommit, GatherRule, GatherWait},
};

pub(super) struct CallGatherer {
    clock: Arc<dyn Clock>,
    /// Gets a signal when a call is queued.
    arrivals: Receiver<()>,
    rule: GatherRule,
    /// The wait before the next commit, and the end of the last commit on `clock`.
    planned: Option<(GatherWait, Duration)>,
}

impl CallGatherer {
    pub(super) fn new(clock: Arc<dyn Clock>, arrivals: Receiver<()>) -> Self {
        Self { clock, arrivals, rule: GatherRule::default(), planned: None }
    }

    pub(super) fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    /// Notes a commit of `calls`, before they get their replies.
    pub(super) fn note_commit(&mut self, began_at: Duration, calls: usize, waiting: usize) {
        let ended_at = self.now();
        let duration = ended_at.saturating_sub(began_at);
        let commit = FinishedCommit { calls, commands: calls, duration, waiting };
        self.planned = self.rule.plan(commit).map(|wait| (wait, ended_at));
    }

    /// Blocks until the waiting calls should be committed.
    pub(super) fn gather(&mut self, count_waiting: impl Fn() -> usize) {
        let Some((mut wait, committed_at)) = self.planned.take() else { return };
        let mut has_timed_out = false;
        loop {
            let now = self.now().saturating_sub(committed_at);
            match wait.observe(count_waiting(), now) {
                // The timeout also ends the wait if the program's clock stands still.
                Some(left) if !has_timed_out => {
                    has_timed_out = self.arrivals.recv_timeout(left).is_err();
                }
                _ => return self.rule.judge(&wait),
            }
        }
    }
}
