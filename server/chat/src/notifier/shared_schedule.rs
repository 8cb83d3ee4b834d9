//! Shares the schedule of wake-ups between the tasks of the notifier.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use switchboard_api::v1::DeviceRef;
use tokio::{
    sync::{Notify, mpsc},
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    metrics::NotifierMetrics,
    schedule::{DueDevice, Schedule, ScheduleOutcome},
};
use crate::{
    config::PushConfig,
    limits::{LOOKUP_DEVICES_MAX, WAKE_UPS_QUEUED_MAX},
};

/// How often a report of the store checks whether the schedule has room again.
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// A report is confirmed if none of its wake-ups ends for this time. The schedule keeps the rest, so
/// that a failed push service does not hold up the next report.
const REPORT_STALL_MAX: Duration = Duration::from_secs(3);

/// A schedule behind a lock, with a signal for the task that sends wake-ups.
pub(super) struct SharedSchedule {
    /// Shared by the tasks that store messages and the tasks that send wake-ups. The lock is held
    /// only briefly.
    schedule: Mutex<Schedule>,
    /// The unfinished wake-ups that the store has asked for, each with the signal for its report. The
    /// lock is held for one access, and is taken after that of `schedule`.
    reported: Mutex<HashMap<DeviceRef, mpsc::Sender<()>>>,
    changed: Notify,
    interval: Duration,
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
            reported: Mutex::default(),
            changed: Notify::new(),
            interval: config.interval(),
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

    /// Adds the devices that the store has reported, and waits for room instead of dropping any. Returns
    /// when their wake-ups are finished or postponed. Until then, the store would repeat them.
    pub(super) async fn add_reported(&self, devices: Vec<DeviceRef>) {
        let (on_finished, mut finished) = mpsc::channel(1);
        let began_at = Instant::now();
        for device in devices {
            while !self.try_add_reported(&device, &on_finished, began_at) {
                sleep(ROOM_CHECK_INTERVAL).await;
            }
        }
        drop(on_finished);
        while let Ok(Some(())) = timeout(REPORT_STALL_MAX, finished.recv()).await {}
    }

    fn try_add_reported(
        &self,
        device: &DeviceRef,
        on_finished: &mpsc::Sender<()>,
        report_began_at: Instant,
    ) -> bool {
        let mut schedule = self.schedule.lock();
        let mut reported = self.reported.lock();
        let fits_queue = reported.len() < schedule.failing() + WAKE_UPS_QUEUED_MAX;
        let could_be_repeated = schedule.has_room_for_retry(reported.len());
        // New messages cannot wait, so reports leave room for them. After an interval, earlier reports
        // have left the schedule, unless their push service fails. That must not stop the others.
        let has_room = if report_began_at.elapsed() < self.interval {
            schedule.has_spare_room() && fits_queue && could_be_repeated
        } else {
            !schedule.is_full() && (fits_queue || could_be_repeated)
        };
        if !has_room {
            return false;
        }
        let outcome = schedule.add(device.clone());
        self.metrics.count_scheduled(outcome);
        if outcome == ScheduleOutcome::Ready {
            reported.insert(device.clone(), on_finished.clone());
            self.changed.notify_one();
        }
        true
    }

    /// True if the store has asked for the unfinished wake-up of `device`.
    pub(super) fn is_reported(&self, device: &DeviceRef) -> bool {
        self.reported.lock().contains_key(device)
    }

    /// Notes that the wake-up of `device` was sent, or will not be sent.
    pub(super) fn complete(&self, device: &DeviceRef) {
        if let Some(on_finished) = self.reported.lock().remove(device) {
            // Fails if the report has a signal already, or has stopped waiting.
            let _ = on_finished.try_send(());
        }
    }

    /// Schedules a failed wake-up again, after a pause that grows with each failure and is at least
    /// `retry_after`. Each retry looks up the device at the store again, so the retries end when
    /// the messages of the device expire. Returns false if the wake-up is not repeated, because the
    /// schedule has too many devices or the process shuts down.
    pub(super) fn retry(&self, due: DueDevice, new_failures: u32, retry_after: Duration) -> bool {
        let (first, longest) = self.pauses;
        let DueDevice { device, failures } = due;
        let failures = failures.saturating_add(new_failures);
        let doublings = failures.saturating_sub(1).min(31);
        let pause = first.saturating_mul(1 << doublings).min(longest);
        let pause = pause.mul_f64(rand::random_range(0.5..=1.0)).max(retry_after);
        let mut schedule = self.schedule.lock();
        let at = Instant::now() + pause;
        let is_repeated = !self.shutdown.is_cancelled()
            && schedule.retry(device.clone(), failures, at) != ScheduleOutcome::NoRoom;
        drop(schedule);
        if is_repeated {
            self.changed.notify_one();
        } else {
            self.complete(&device);
        }
        is_repeated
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
    use futures::poll;

    use super::*;

    fn devices(numbers: std::ops::Range<u32>) -> Vec<DeviceRef> {
        numbers.map(|device| DeviceRef { user: "bob".into(), device }).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_report_is_confirmed_when_its_wake_ups_are_finished_or_stall() {
        let schedule = SharedSchedule::new(&PushConfig::default());
        let mut report = Box::pin(schedule.add_reported(devices(1..3)));
        assert!(poll!(&mut report).is_pending());
        for due in schedule.next_due().await {
            assert!(poll!(&mut report).is_pending());
            schedule.complete(&due.device);
        }
        assert!(poll!(&mut report).is_ready());

        let began_at = Instant::now();
        schedule.add_reported(devices(3..4)).await;
        assert_eq!(began_at.elapsed(), REPORT_STALL_MAX);
        assert_eq!(schedule.next_due().await.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_report_larger_than_the_schedule_loses_no_wake_up() {
        let schedule = SharedSchedule::new(&PushConfig { devices_max: 8, ..PushConfig::default() });
        let send = async {
            let mut woken = Vec::new();
            while woken.len() < 50 {
                for due in schedule.next_due().await {
                    schedule.complete(&due.device);
                    woken.push(due.device);
                }
            }
            woken
        };
        let ((), woken) = tokio::join!(schedule.add_reported(devices(0..50)), send);
        assert_eq!(woken, devices(0..50));
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_push_service_delays_a_report_by_one_interval() {
        let config = PushConfig { devices_max: 8, ..PushConfig::default() };
        let schedule = SharedSchedule::new(&config);
        for device in devices(0..4) {
            assert!(schedule.retry(DueDevice { device, failures: 0 }, 1, 100 * config.interval()));
        }
        let began_at = Instant::now();
        let ((), due) = tokio::join!(schedule.add_reported(devices(4..5)), schedule.next_due());
        assert_eq!(due[0].device.device, 4);
        assert!((config.interval()..2 * config.interval()).contains(&began_at.elapsed()));
    }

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
