//! Decides when each device is woken up. Does no I/O and reads no clock.
//!
//! ```text
//!            add                take_due
//! (unknown) ─────▶ Ready ──────────────────▶ Waiting ── interval ends ──▶ (unknown)
//!                    ▲                          │ add, or retry after a failure
//!                    └────── timer ends ── Waiting, then due
//! ```
//! The first message for a device wakes it up at once. All further messages within the interval
//! cause one more wake-up at the end of the interval. A wake-up that failed is repeated after a
//! pause.
//!
//! Invariants:
//! - Two wake-ups of a device are at least one interval apart, unless the first one failed.
//! - Every added device becomes due, unless the outcome was [`ScheduleOutcome::NoRoom`].
//! - The schedule has at most `devices_max` devices. At most half of them wait for a retry, so that
//!   the devices of a failed push service leave room for other devices.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    time::Duration,
};

use switchboard_api::v1::DeviceRef;
use tokio::time::Instant;

/// A timer's deadline, and a counter that distinguishes timers with the same deadline.
type TimerKey = (Instant, u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WakeUpPhase {
    /// The device is due.
    Ready { failures: u32 },
    /// The device waits for its timer. When the timer ends, the device is due if `failures` is
    /// `Some`. If `failures` is `None`, the device is removed from the schedule.
    Waiting { timer: TimerKey, failures: Option<u32> },
}

/// The result of adding a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ScheduleOutcome {
    /// The device is due now.
    Ready,
    /// A wake-up is scheduled for later, and covers this message too.
    Scheduled,
    /// There are too many devices. The message causes no wake-up.
    NoRoom,
}

/// A device to wake up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DueDevice {
    pub(super) device: DeviceRef,
    /// How many attempts have failed since the last success.
    pub(super) failures: u32,
}

/// The devices that are due for a wake-up, and the devices that wait for a timer.
#[derive(Debug)]
pub(super) struct Schedule {
    interval: Duration,
    devices_max: usize,
    phases: HashMap<DeviceRef, WakeUpPhase>,
    /// The devices in phase `Ready`, the longest waiting first.
    ready: VecDeque<DeviceRef>,
    /// The devices in phase `Waiting`.
    timers: BTreeMap<TimerKey, DeviceRef>,
    last_timer: u64,
    /// Number of devices that wait for the retry of a failed wake-up.
    failing: usize,
}

impl Schedule {
    pub(super) fn new(interval: Duration, devices_max: usize) -> Self {
        Self {
            interval,
            devices_max,
            phases: HashMap::new(),
            ready: VecDeque::new(),
            timers: BTreeMap::new(),
            last_timer: 0,
            failing: 0,
        }
    }

    /// Adds a device that has messages but is not connected.
    pub(super) fn add(&mut self, device: DeviceRef) -> ScheduleOutcome {
        if let Some(phase) = self.phases.get_mut(&device) {
            if let WakeUpPhase::Waiting { failures, .. } = phase {
                failures.get_or_insert(0);
            }
            return ScheduleOutcome::Scheduled;
        }
        if self.is_full() {
            return ScheduleOutcome::NoRoom;
        }
        self.ready.push_back(device.clone());
        self.set_phase(device, Some(WakeUpPhase::Ready { failures: 0 }));
        ScheduleOutcome::Ready
    }

    /// True if one more wake-up could be repeated, even if `unfinished` others fail too.
    pub(super) fn has_room_for_retry(&self, unfinished: usize) -> bool {
        self.failing + unfinished < self.devices_max.div_ceil(2)
    }

    /// True if at least a quarter of the schedule is free.
    pub(super) fn has_spare_room(&self) -> bool {
        self.phases.len() < self.devices_max - self.devices_max / 4
    }

    pub(super) fn is_full(&self) -> bool {
        self.phases.len() >= self.devices_max
    }

    /// The number of devices that wait for the retry of a failed wake-up.
    pub(super) fn failing(&self) -> usize {
        self.failing
    }

    /// Makes a device due again at `at`, because its wake-up failed for the `failures`th time.
    pub(super) fn retry(
        &mut self,
        device: DeviceRef,
        failures: u32,
        at: Instant,
    ) -> ScheduleOutcome {
        let phase = self.phases.get(&device);
        if matches!(phase, Some(WakeUpPhase::Ready { .. })) {
            return ScheduleOutcome::Scheduled;
        }
        if (phase.is_none() && self.is_full()) || !self.has_room_for_retry(0) {
            return ScheduleOutcome::NoRoom;
        }
        self.start_timer(device, at, Some(failures));
        ScheduleOutcome::Scheduled
    }

    /// Takes up to `count` devices that are due. Their next wake-up is at least one interval later.
    pub(super) fn take_due(&mut self, now: Instant, count: usize) -> Vec<DueDevice> {
        self.end_timers(now);
        let count = count.min(self.ready.len());
        let due: Vec<_> = self.ready.drain(..count).collect();
        let mut taken = Vec::with_capacity(count);
        for device in due {
            let failures = match self.phases.get(&device) {
                Some(WakeUpPhase::Ready { failures }) => *failures,
                _ => 0,
            };
            self.start_timer(device.clone(), now + self.interval, None);
            taken.push(DueDevice { device, failures });
        }
        taken
    }

    /// Expires all timers immediately. Called at shutdown.
    pub(super) fn end_all_intervals(&mut self) {
        if let Some(((end, _), _)) = self.timers.last_key_value() {
            self.end_timers(*end);
        }
    }

    /// Returns when to call [`Schedule::take_due`] next, if no device is added before.
    pub(super) fn next_due_at(&self, now: Instant) -> Option<Instant> {
        if !self.ready.is_empty() {
            return Some(now);
        }
        self.timers.first_key_value().map(|((end, _), _)| *end)
    }

    /// Returns the number of devices in the schedule.
    pub(super) fn len(&self) -> usize {
        self.phases.len()
    }

    fn end_timers(&mut self, now: Instant) {
        while let Some(timer) = self.timers.first_entry().filter(|timer| timer.key().0 <= now) {
            let device = timer.remove();
            let next = match self.phases.get(&device) {
                Some(WakeUpPhase::Waiting { failures: Some(failures), .. }) => {
                    self.ready.push_back(device.clone());
                    Some(WakeUpPhase::Ready { failures: *failures })
                }
                Some(_) | None => None,
            };
            self.set_phase(device, next);
        }
    }

    /// Starts a timer for a device, and stops its previous timer.
    fn start_timer(&mut self, device: DeviceRef, until: Instant, failures: Option<u32>) {
        self.last_timer += 1;
        let timer = (until, self.last_timer);
        self.timers.insert(timer, device.clone());
        self.set_phase(device, Some(WakeUpPhase::Waiting { timer, failures }));
    }

    /// Changes or removes the phase of a device. Stops its timer, and updates `failing`.
    fn set_phase(&mut self, device: DeviceRef, next: Option<WakeUpPhase>) {
        let is_failing = |phase: &WakeUpPhase| match phase {
            WakeUpPhase::Ready { failures } => *failures > 0,
            WakeUpPhase::Waiting { failures, .. } => failures.is_some_and(|failures| failures > 0),
        };
        self.failing += usize::from(next.as_ref().is_some_and(is_failing));
        let previous = match next {
            Some(phase) => self.phases.insert(device, phase),
            None => self.phases.remove(&device),
        };
        self.failing -= usize::from(previous.as_ref().is_some_and(is_failing));
        if let Some(WakeUpPhase::Waiting { timer, .. }) = previous {
            self.timers.remove(&timer);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(30);

    fn device(n: u32) -> DeviceRef {
        DeviceRef { user: Bytes::from_static(b"bob"), device: n }
    }

    /// Takes the devices that are due, and returns the number and the failure count of each.
    fn take_due_devices(schedule: &mut Schedule, now: Instant) -> Vec<(u32, u32)> {
        let due = schedule.take_due(now, 10).into_iter();
        due.map(|due| (due.device.device, due.failures)).collect()
    }

    #[test]
    fn a_burst_causes_one_wake_up_now_and_one_after_the_interval() {
        let mut schedule = Schedule::new(INTERVAL, 10);
        let start = Instant::now();
        assert_eq!(schedule.add(device(1)), ScheduleOutcome::Ready);
        assert_eq!(schedule.add(device(1)), ScheduleOutcome::Scheduled);
        assert_eq!(take_due_devices(&mut schedule, start), [(1, 0)]);
        for second in 1..30 {
            assert_eq!(schedule.add(device(1)), ScheduleOutcome::Scheduled);
            assert!(
                take_due_devices(&mut schedule, start + Duration::from_secs(second)).is_empty()
            );
        }
        assert_eq!(schedule.next_due_at(start), Some(start + INTERVAL));
        assert_eq!(take_due_devices(&mut schedule, start + INTERVAL), [(1, 0)]);
        assert!(take_due_devices(&mut schedule, start + 2 * INTERVAL).is_empty());
        assert_eq!((schedule.len(), schedule.next_due_at(start)), (0, None));
    }

    #[test]
    fn a_failed_wake_up_is_repeated_before_the_interval_ends() {
        let mut schedule = Schedule::new(INTERVAL, 10);
        let start = Instant::now();
        let second = |n| start + Duration::from_secs(n);
        schedule.add(device(1));
        assert_eq!(take_due_devices(&mut schedule, start), [(1, 0)]);
        assert_eq!(schedule.retry(device(1), 1, second(2)), ScheduleOutcome::Scheduled);
        assert!(take_due_devices(&mut schedule, second(1)).is_empty());
        assert_eq!(take_due_devices(&mut schedule, second(2)), [(1, 1)]);
        // The device is removed from the schedule before the second failure is known.
        assert!(take_due_devices(&mut schedule, second(40)).is_empty());
        assert_eq!(schedule.len(), 0);
        assert_eq!(schedule.retry(device(1), 2, second(50)), ScheduleOutcome::Scheduled);
        assert_eq!(take_due_devices(&mut schedule, second(50)), [(1, 2)]);
        assert!(take_due_devices(&mut schedule, second(100)).is_empty());
        assert_eq!((schedule.len(), schedule.failing), (0, 0));
    }

    #[test]
    fn failing_devices_leave_room_for_others() {
        let mut schedule = Schedule::new(INTERVAL, 4);
        let start = Instant::now();
        let next_day = start + Duration::from_secs(86_400);
        for n in 1..=4 {
            assert_eq!(schedule.add(device(n)), ScheduleOutcome::Ready);
        }
        assert_eq!(take_due_devices(&mut schedule, start).len(), 4);
        let outcomes = (1..=4).map(|n| schedule.retry(device(n), 1, next_day));
        assert_eq!(outcomes.filter(|outcome| *outcome == ScheduleOutcome::NoRoom).count(), 2);
        assert!(take_due_devices(&mut schedule, start + INTERVAL).is_empty());
        assert_eq!(schedule.add(device(5)), ScheduleOutcome::Ready);
        assert_eq!(schedule.add(device(6)), ScheduleOutcome::Ready);
        assert_eq!(take_due_devices(&mut schedule, start + INTERVAL), [(5, 0), (6, 0)]);
        assert_eq!(take_due_devices(&mut schedule, next_day), [(1, 1), (2, 1)]);
    }

    #[test]
    fn a_device_without_room_is_not_added() {
        let mut schedule = Schedule::new(INTERVAL, 2);
        let start = Instant::now();
        assert_eq!(schedule.add(device(1)), ScheduleOutcome::Ready);
        assert_eq!(schedule.add(device(2)), ScheduleOutcome::Ready);
        assert_eq!(schedule.add(device(3)), ScheduleOutcome::NoRoom);
        assert_eq!(take_due_devices(&mut schedule, start), [(1, 0), (2, 0)]);
        assert_eq!(schedule.add(device(3)), ScheduleOutcome::NoRoom);
        assert!(take_due_devices(&mut schedule, start + INTERVAL).is_empty());
        assert_eq!(schedule.add(device(3)), ScheduleOutcome::Ready);
    }

    #[test]
    fn devices_with_messages_are_due_when_all_intervals_end() {
        let mut schedule = Schedule::new(INTERVAL, 10);
        let start = Instant::now();
        schedule.add(device(1));
        schedule.add(device(2));
        assert_eq!(take_due_devices(&mut schedule, start).len(), 2);
        schedule.add(device(2));
        schedule.end_all_intervals();
        assert_eq!(take_due_devices(&mut schedule, start), [(2, 0)]);
    }

    #[derive(Debug, Clone)]
    enum ScheduleStep {
        Add(u32),
        Retry(u32),
        TakeDue(usize),
        /// Moves the clock forward by this number of seconds.
        AdvanceClock(u64),
    }

    fn arbitrary_step() -> impl Strategy<Value = ScheduleStep> {
        prop_oneof![
            (0..6_u32).prop_map(ScheduleStep::Add),
            (0..6_u32).prop_map(ScheduleStep::Retry),
            (0..4_usize).prop_map(ScheduleStep::TakeDue),
            (0..40_u64).prop_map(ScheduleStep::AdvanceClock),
        ]
    }

    proptest! {
        #[test]
        fn wake_ups_are_an_interval_apart_and_no_device_is_lost(
            steps in prop::collection::vec(arbitrary_step(), 0..200),
        ) {
            let mut schedule = Schedule::new(INTERVAL, 4);
            let mut now = Instant::now();
            // For each device, `last_taken` is the time of its last wake-up, unless that wake-up
            // has failed. `pending` says whether the device was added after its last wake-up.
            let mut last_taken = HashMap::<u32, Instant>::new();
            let mut pending = HashMap::<u32, bool>::new();
            for step in steps {
                let added = match step {
                    ScheduleStep::Add(n) => Some((n, schedule.add(device(n)))),
                    ScheduleStep::Retry(n) => {
                        let outcome = schedule.retry(device(n), 1, now + INTERVAL / 5);
                        if outcome != ScheduleOutcome::NoRoom {
                            last_taken.remove(&n);
                        }
                        Some((n, outcome))
                    }
                    ScheduleStep::TakeDue(count) => {
                        for DueDevice { device, .. } in schedule.take_due(now, count) {
                            let previous = last_taken.insert(device.device, now);
                            prop_assert!(previous.is_none_or(|then| now >= then + INTERVAL));
                            prop_assert_eq!(pending.insert(device.device, false), Some(true));
                        }
                        None
                    }
                    ScheduleStep::AdvanceClock(seconds) => {
                        now += Duration::from_secs(seconds);
                        None
                    }
                };
                if let Some((n, outcome)) = added {
                    *pending.entry(n).or_default() |= outcome != ScheduleOutcome::NoRoom;
                }
                prop_assert!(schedule.len() <= 4 && schedule.failing <= 2);
                prop_assert_eq!(schedule.timers.len() + schedule.ready.len(), schedule.len());
            }
            now += INTERVAL;
            for taken in schedule.take_due(now, usize::MAX) {
                pending.insert(taken.device.device, false);
            }
            prop_assert!(pending.values().all(|is_pending| !is_pending));
        }
    }
}
