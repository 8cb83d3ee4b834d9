//! Shares the schedule of wake-ups between the tasks of the notifier.

use std::time::Duration;

use parking_lot::Mutex;
use switchboard_api::v1::DeviceRef;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

use super::{
    metrics::NotifierMetrics,
    schedule::{DueDevice, Schedule, ScheduleOutcome},
};
use crate::{
    config::PushConfig,
    limits::{LOOKUP_DEVICES_MAX, RECONNECT_GRACE},
};

/// A schedule behind a lock, with a signal for the task that sends wake-ups.
pub(super) struct SharedSchedule {
    /// Shared by the tasks that store messages and the tasks that send wake-ups. The lock is held
    /// only briefly.
    schedule: Mutex<Schedule>,
    changed: Notify,
    /// A device that has lost its connection is not woken up within this time, because it may
    /// connect again.
    reconnect_grace: Duration,
    /// The first and the longest pause after a failed wake-up.
    pauses: (Duration, Duration),
    pub(super) metrics: NotifierMetrics,
    /// Cancelled when the process shuts down. From then on, failed wake-ups are not repeated.
    pub(super) shutdown: CancellationToken,
}

impl SharedSchedule {
    pub(super) fn new(config: &PushConfig) -> Self {
        Self {
            schedule: Mutex::new(Schedule::new(config.interval(), config.devices_max)),
            changed: Notify::new(),
            reconnect_grace: RECONNECT_GRACE.min(config.interval()),
            pauses: (config.backoff_min(), config.backoff_max()),
            metrics: NotifierMetrics::new(),
            shutdown: CancellationToken::new(),
        }
    }

    /// Adds devices that have messages and no session.
    pub(super) fn add(&self, devices: impl Iterator<Item = DeviceRef>) {
        let mut is_any_ready = false;
        let mut schedule = self.schedule.lock();
        for device in devices {
            let outcome = schedule.add(device);
            self.metrics.count_scheduled(outcome);
            is_any_ready |= outcome == ScheduleOutcome::Ready;
        }
        drop(schedule);
        if is_any_ready {
            self.changed.notify_one();
        }
    }

    /// Adds devices that have lost their connection. Their wake-ups are delayed by
    /// `reconnect_grace`, so that they can reconnect first.
    pub(super) fn add_disconnected(&self, devices: impl Iterator<Item = DeviceRef>) {
        let at = Instant::now() + self.reconnect_grace;
        let mut schedule = self.schedule.lock();
        for device in devices {
            self.metrics.count_scheduled(schedule.add_later(device, at));
        }
        drop(schedule);
        self.changed.notify_one();
    }

    /// Schedules a failed wake-up again, after a pause that grows with each failure and is at least
    /// `retry_after`. Each retry looks up the device at the store again, so the retries end when
    /// the messages of the device expire. Returns false if the wake-up is not repeated, because the
    /// schedule has too many devices or the process shuts down.
    pub(super) fn retry(&self, due: DueDevice, new_failures: u32, retry_after: Duration) -> bool {
        let (first, longest) = self.pauses;
        let doublings = due.failures.saturating_add(new_failures).saturating_sub(1).min(31);
        let pause = first.saturating_mul(1 << doublings).min(longest);
        let pause = pause.mul_f64(rand::random_range(0.5..=1.0)).max(retry_after);
        let failures = due.failures.saturating_add(new_failures);
        let mut schedule = self.schedule.lock();
        if self.shutdown.is_cancelled() {
            return false;
        }
        let outcome = schedule.retry(due.device, failures, Instant::now() + pause);
        drop(schedule);
        self.changed.notify_one();
        outcome != ScheduleOutcome::NoRoom
    }

    /// Waits for devices that are due. Returns an empty list when the process shuts down and no
    /// device is left.
    pub(super) async fn next_due(&self) -> Vec<DueDevice> {
        loop {
            let now = Instant::now();
            let (due, next_due_at, is_shutting_down) = {
                let mut schedule = self.schedule.lock();
                let due = schedule.take_due(now, LOOKUP_DEVICES_MAX);
                self.metrics.devices.set(schedule.len() as f64);
                (due, schedule.next_due_at(now), self.shutdown.is_cancelled())
            };
            if !due.is_empty() || is_shutting_down {
                return due;
            }
            tokio::select! {
                () = self.changed.notified() => {}
                () = self.shutdown.cancelled() => {}
                () = sleep_until(next_due_at.unwrap_or(now)), if next_due_at.is_some() => {}
            }
        }
    }

    /// Makes all devices with messages due now, for a last wake-up before the process ends.
    pub(super) fn finish(&self) {
        let mut schedule = self.schedule.lock();
        schedule.end_all_intervals();
        // Cancel while the lock is still held, so that no retry is added after `end_all_intervals`.
        self.shutdown.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_wake_up_that_fails_during_the_shutdown_is_not_repeated() {
        let schedule = SharedSchedule::new(&PushConfig::default());
        let retry = |device| {
            let device = DeviceRef { user: "bob".into(), device };
            schedule.retry(DueDevice { device, failures: 0 }, 1, Duration::ZERO)
        };
        assert!(retry(1));
        schedule.finish();
        assert!(!retry(2));
        let last = schedule.next_due().await;
        assert_eq!(last.iter().map(|due| due.device.device).collect::<Vec<_>>(), [1]);
        assert!(schedule.next_due().await.is_empty());
    }
}
