//! The timer of a connection's task.

use std::{pin::Pin, time::Instant};

use tokio::time::{Sleep, sleep_until};

/// A timer that may ring early. A busy connection postpones its deadline with almost every event.
/// Ringing early is cheaper than changing the timer each time, which takes a lock of the runtime.
#[derive(Debug, Default)]
pub(super) struct ConnectionTimer {
    /// Boxed, so that an idle connection needs no memory for it.
    sleep: Option<Pin<Box<Sleep>>>,
}

impl ConnectionTimer {
    /// Makes the timer ring at `deadline` or earlier. `None` stops it.
    pub(super) fn ring_by(&mut self, deadline: Option<Instant>) {
        match (&mut self.sleep, deadline) {
            (_, None) => self.sleep = None,
            (None, Some(deadline)) => self.sleep = Some(Box::pin(sleep_until(deadline.into()))),
            (Some(sleep), Some(deadline)) if deadline < sleep.deadline().into_std() => {
                sleep.as_mut().reset(deadline.into());
            }
            (Some(_), Some(_)) => {}
        }
    }

    /// Resolves when the timer rings, which stops it. Never resolves while the timer is stopped.
    pub(super) async fn rung(&mut self) {
        match &mut self.sleep {
            Some(sleep) => sleep.await,
            None => std::future::pending().await,
        }
        self.sleep = None;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::clock::now;

    #[tokio::test(start_paused = true)]
    async fn the_timer_rings_at_the_earliest_deadline_and_then_takes_a_later_one() {
        let (start, mut timer) = (now(), ConnectionTimer::default());
        let after = |seconds| start + Duration::from_secs(seconds);
        for seconds in [60, 1, 5] {
            timer.ring_by(Some(after(seconds)));
        }
        timer.rung().await;
        assert_eq!(now(), after(1));
        timer.ring_by(Some(after(5)));
        timer.rung().await;
        assert_eq!(now(), after(5));
    }
}
