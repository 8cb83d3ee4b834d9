//! Lets the thread that commits wait for further calls, by the [rule](crate::log::gather) of all logs.

use std::{
    sync::{Arc, mpsc::Receiver},
    time::Duration,
};

use crate::{
    log::gather::{FinishedCommit, GatherRule, GatherWait},
    time::Clock,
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

    /// Notes a commit of `calls`, before their `callers` get the replies.
    pub(super) fn note_commit(
        &mut self,
        began_at: Duration,
        calls: usize,
        callers: usize,
        waiting: usize,
    ) {
        let ended_at = self.now();
        let duration = ended_at.saturating_sub(began_at);
        let commit = FinishedCommit { calls, commands: callers, duration, waiting };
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

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::{store::committer::wake_channel, time::ManualClock};

    /// Returns a gatherer that waits for one more call, after two callers have taken turns.
    fn begin_trial(arrivals: Receiver<()>) -> CallGatherer {
        let clock = Arc::new(ManualClock::at_unix_ms(1_000));
        let mut gatherer = CallGatherer::new(clock.clone(), arrivals);
        while gatherer.planned.is_none() {
            let began_at = gatherer.now();
            clock.advance(Duration::from_millis(3));
            gatherer.note_commit(began_at, 1, 1, 1);
        }
        gatherer
    }

    #[test]
    fn a_wait_ends_when_the_answered_caller_is_back() {
        let (on_arrival, arrivals) = wake_channel();
        let waiting = Cell::new(0);
        begin_trial(arrivals).gather(|| {
            on_arrival.try_send(()).expect("the last signal was taken");
            waiting.set(waiting.get() + 1);
            waiting.get()
        });
        assert_eq!(waiting.get(), 2);
    }

    #[test]
    fn a_wait_ends_although_no_call_arrives_and_the_clock_stands_still() {
        let (_on_arrival, arrivals) = wake_channel();
        let mut gatherer = begin_trial(arrivals);
        gatherer.gather(|| 1);
        assert!(gatherer.planned.is_none());
    }
}
