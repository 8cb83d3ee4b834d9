//! Collects the results of a seed from all its threads and tasks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::Mutex;

use super::guarantee::Guarantee;
use super::record::{GuaranteeViolation, InjectedFault, LatencySample, SeedRecord};
use crate::fault_kind::FaultKind;
use crate::limits::{FINDING_CHARS_MAX, FINDINGS_MAX};

/// The record of a running seed. Faults and violations are also printed on standard error.
pub struct SeedJournal {
    started: Instant,
    record: Mutex<SeedRecord>,
    /// Since when the system has been healthy; `None` during an episode.
    calm_since: Mutex<Option<Instant>>,
    /// See [`Self::suspend_service`].
    is_service_suspended: AtomicBool,
}

impl SeedJournal {
    /// The times in the record count from this call.
    #[must_use]
    pub fn new(record: SeedRecord) -> Self {
        let started = Instant::now();
        Self {
            started,
            record: Mutex::new(record),
            calm_since: Mutex::new(Some(started)),
            is_service_suspended: AtomicBool::new(false),
        }
    }

    fn seconds_at(&self, time: Instant) -> f64 {
        time.duration_since(self.started).as_secs_f64()
    }

    /// Notes that faults begin. No message is overdue until the episode has ended.
    pub fn begin_episode(&self) {
        *self.calm_since.lock() = None;
    }

    /// Notes that all faults have ended.
    pub fn end_episode(&self) {
        *self.calm_since.lock() = Some(Instant::now());
        self.is_service_suspended.store(false, Ordering::Relaxed);
    }

    /// Until the end of the episode, sends may wait for any time. A fault calls this unless it
    /// leaves a sound majority of the stores that all gateways and a chat process reach.
    pub(crate) fn suspend_service(&self) {
        self.is_service_suspended.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_service_due(&self) -> bool {
        !self.is_service_suspended.load(Ordering::Relaxed)
    }

    pub(crate) fn calm_since(&self) -> Option<Instant> {
        *self.calm_since.lock()
    }

    /// Records a fault that has just ended.
    pub(crate) fn add_fault(&self, kind: FaultKind, began: Instant, description: String) {
        let seconds @ (from, to) = (self.seconds_at(began), self.seconds_at(Instant::now()));
        let mut record = self.record.lock();
        eprintln!("{}, {from:.1} to {to:.1} s: {description}", record.name());
        record.faults.push(InjectedFault { kind, seconds, description });
    }

    /// Records one check. `violation` describes what is wrong if the guarantee was not kept.
    pub fn check(&self, guarantee: Guarantee, is_kept: bool, violation: impl FnOnce() -> String) {
        self.add_checks(guarantee, 1);
        if !is_kept {
            self.add_violation(guarantee, &violation());
        }
    }

    pub(crate) fn add_checks(&self, guarantee: Guarantee, checks: u64) {
        self.record.lock().tallies.entry(guarantee).or_default().checks += checks;
    }

    /// Records a violation that belongs to no counted check.
    pub fn add_violation(&self, guarantee: Guarantee, description: &str) {
        self.add_violations(guarantee, 1, description);
    }

    pub(crate) fn add_violations(&self, guarantee: Guarantee, count: u64, description: &str) {
        let second = self.seconds_at(Instant::now());
        let mut record = self.record.lock();
        record.tallies.entry(guarantee).or_default().violations += count;
        let is_first = record.findings.iter().all(|finding| finding.guarantee != guarantee);
        if is_first || record.findings.len() < FINDINGS_MAX {
            let description: String = description.chars().take(FINDING_CHARS_MAX).collect();
            let seed = record.name();
            let title = guarantee.title();
            eprintln!("{seed}, {second:.1} s: VIOLATION of \"{title}\": {description}");
            record.findings.push(GuaranteeViolation { guarantee, second, description });
        }
    }

    /// True once any guarantee is broken.
    pub fn has_violations(&self) -> bool {
        !self.record.lock().findings.is_empty()
    }

    /// Adds to a row of the report's counts.
    pub(crate) fn count(&self, name: &str, count: u64) {
        *self.record.lock().counts.entry(name.to_owned()).or_default() += count;
    }

    /// Records the latency of a message that has just been reported as sent.
    pub(crate) fn add_sent_latency(&self, written: Instant) {
        let sample = self.sample_latency(written);
        self.record.lock().sent.push(sample);
    }

    /// Records the latency of a message that has just been shown.
    pub(crate) fn add_shown_latency(&self, written: Instant) {
        let sample = self.sample_latency(written);
        self.record.lock().shown.push(sample);
    }

    fn sample_latency(&self, written: Instant) -> LatencySample {
        LatencySample {
            second: self.seconds_at(written) as f32,
            ms: written.elapsed().as_secs_f32() * 1e3,
            is_calm: self.calm_since().is_some_and(|since| since <= written),
        }
    }

    /// Returns the record. `error` is the reason why the seed has ended early.
    pub fn finish(&self, error: Option<String>) -> SeedRecord {
        let seconds = self.seconds_at(Instant::now());
        SeedRecord { seconds, error, ..self.record.lock().clone() }
    }
}
