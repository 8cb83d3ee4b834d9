//! Decides when calls start.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

/// Longest sleep of the pacing thread, so that it notices the end of the run when calls are rare.
const PACING_SLEEP_MAX: Duration = Duration::from_millis(50);

/// A call that may start.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ScheduledCall {
    /// Sequence number of the call across all workers, from 0.
    pub(crate) number: u64,
    /// The instant from which the latency of the call is measured.
    pub(crate) due: Instant,
}

/// Assigns calls to workers until the end of the run.
#[derive(Debug, Clone)]
pub(crate) struct CallSchedule {
    next_number: Arc<AtomicU64>,
    start: Instant,
    end: Instant,
    /// `None` in a closed loop.
    pacer: Option<Pacer>,
}

/// Makes calls due at a fixed rate.
#[derive(Debug, Clone)]
struct Pacer {
    start: Instant,
    interval: Duration,
    /// One permit for each call that is due and has not started. A dedicated thread adds the
    /// permits, because Tokio's timers have only millisecond resolution.
    overdue: Arc<Semaphore>,
}

impl CallSchedule {
    /// Creates a closed-loop schedule: the first call is due at `start`, and a later one whenever
    /// a worker asks for it.
    pub(crate) fn closed_loop(start: Instant, end: Instant) -> CallSchedule {
        CallSchedule { next_number: Arc::default(), start, end, pacer: None }
    }

    /// Creates an open-loop schedule: one call is due every `interval` from `start` to `end`.
    pub(crate) fn open_loop(start: Instant, end: Instant, interval: Duration) -> CallSchedule {
        let interval = interval.max(Duration::from_nanos(1));
        let overdue = Arc::new(Semaphore::new(0));
        let pacer = Pacer { start, interval, overdue };
        let thread = pacer.clone();
        std::thread::spawn(move || thread.run(end));
        CallSchedule { next_number: Arc::default(), start, end, pacer: Some(pacer) }
    }

    /// Waits until a call is due; `None` after the end of the run. If no worker takes a call,
    /// [`Self::count_overdue`] counts it.
    pub(crate) async fn next(&self) -> Option<ScheduledCall> {
        let Some(pacer) = &self.pacer else {
            let number = self.next_number.fetch_add(1, Ordering::Relaxed);
            let due = if number == 0 { self.start } else { Instant::now() };
            return (due < self.end).then_some(ScheduledCall { number, due });
        };
        pacer.overdue.acquire().await.ok()?.forget();
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        Some(ScheduledCall { number, due: pacer.due_at(number) })
    }

    /// The number of calls that are due and have not started.
    pub(crate) fn count_overdue(&self) -> u64 {
        self.pacer.as_ref().map_or(0, |pacer| pacer.overdue.available_permits() as u64)
    }

    /// True until an open loop has started all its calls, even if the pacing thread is late.
    pub(crate) fn has_calls_left(&self) -> bool {
        let next_number = self.next_number.load(Ordering::Relaxed);
        self.pacer.as_ref().is_some_and(|pacer| pacer.due_at(next_number) <= self.end)
    }

    /// Stops an open loop. Calls that are due but have not started are never started.
    pub(crate) fn close(&self) {
        if let Some(pacer) = &self.pacer {
            pacer.overdue.close();
        }
    }
}

impl Pacer {
    fn due_at(&self, number: u64) -> Instant {
        let nanos = u128::from(number) * self.interval.as_nanos();
        self.start + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }

    fn run(&self, end: Instant) {
        let mut released = 0;
        loop {
            let now = Instant::now();
            let elapsed = now.min(end).saturating_duration_since(self.start);
            let due = u64::try_from(elapsed.as_nanos() / self.interval.as_nanos()).unwrap_or(0) + 1;
            let new = if now >= self.start { due.saturating_sub(released) } else { 0 };
            // Adding permits beyond `Semaphore::MAX_PERMITS` would panic.
            let capacity = Semaphore::MAX_PERMITS - self.overdue.available_permits();
            self.overdue.add_permits(usize::try_from(new).unwrap_or(usize::MAX).min(capacity));
            released += new;
            if now >= end || self.overdue.is_closed() {
                return;
            }
            let pause = self.due_at(released).saturating_duration_since(Instant::now());
            std::thread::sleep(pause.min(PACING_SLEEP_MAX));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn calls_of_an_open_loop_are_due_at_their_rate_however_late_they_start() {
        let start = Instant::now();
        let interval = Duration::from_millis(1);
        let schedule = CallSchedule::open_loop(start, start + Duration::from_millis(20), interval);
        tokio::time::sleep(Duration::from_millis(30)).await;
        for number in 0..20 {
            let call = schedule.next().await.unwrap();
            assert_eq!(call.due, start + interval * number);
        }
        schedule.close();
        assert!(schedule.next().await.is_none());
    }

    #[tokio::test]
    async fn a_closed_loop_ends_with_the_run() {
        let now = Instant::now();
        let schedule = CallSchedule::closed_loop(now, now + Duration::from_secs(600));
        assert_eq!(schedule.next().await.map(|call| call.number), Some(0));
        assert_eq!(schedule.next().await.map(|call| call.number), Some(1));
        let ended = CallSchedule::closed_loop(now - Duration::from_secs(1), now);
        assert!(ended.next().await.is_some(), "every run makes one call");
        assert!(ended.next().await.is_none());
    }
}
