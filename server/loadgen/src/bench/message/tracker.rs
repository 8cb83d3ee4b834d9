//! Follows each message from the first attempt to send it until it is both accepted and delivered.

use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use foldhash::HashMap;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::load::device::{DeviceObserver, MessageId, SendRefusal, micros_since};
use crate::load::{LatencySummary, LoadReport, new_latency_histogram};

/// How long accepted messages may take to arrive after the end of the run.
const LATE_DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Polling interval while waiting for late deliveries.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of separately locked partitions of the tracker's data, to reduce lock contention.
const PARTITIONS: usize = 8;

type PartitionedHistogram = [Mutex<Histogram<u64>>; PARTITIONS];

/// The progress of all messages of a run.
pub(super) struct MessageTracker {
    devices: usize,
    /// Microseconds from the first attempt to send a message until it was accepted. Locked to add
    /// one value, or to copy all of them.
    accepted_us: PartitionedHistogram,
    /// Like `accepted_us`, but from the last attempt.
    accepted_since_last_attempt_us: PartitionedHistogram,
    retries: AtomicU64,
    /// Messages that are not both accepted and delivered yet. Locked to change one entry.
    incomplete: [Mutex<HashMap<MessageId, MessageProgress>>; PARTITIONS],
}

/// How an attempt to send a message has ended.
#[derive(Debug)]
pub(super) enum AttemptOutcome {
    Delivered,
    Refused(SendRefusal),
    Disconnected,
}

/// Acceptance and delivery may be observed in either order.
struct MessageProgress {
    sender: usize,
    first_attempt_at: Instant,
    last_attempt_at: Instant,
    is_accepted: bool,
    is_delivered: bool,
    /// Gets the outcome of the current attempt. `None` once the attempt has ended.
    attempt: Option<oneshot::Sender<AttemptOutcome>>,
}

impl MessageProgress {
    fn end_attempt(&mut self, outcome: AttemptOutcome) {
        if let Some(attempt) = self.attempt.take() {
            // The receiver may have timed out.
            let _ = attempt.send(outcome);
        }
    }
}

impl MessageTracker {
    pub(super) fn new(devices: usize) -> MessageTracker {
        let histogram = |_| Mutex::new(new_latency_histogram());
        MessageTracker {
            devices,
            accepted_us: std::array::from_fn(histogram),
            accepted_since_last_attempt_us: std::array::from_fn(histogram),
            retries: AtomicU64::new(0),
            incomplete: std::array::from_fn(|_| Mutex::default()),
        }
    }

    pub(super) fn devices(&self) -> usize {
        self.devices
    }

    /// Records the first attempt to send a message, and returns the receiver of its outcome.
    pub(super) fn begin(&self, id: MessageId, sender: usize) -> oneshot::Receiver<AttemptOutcome> {
        let (attempt, outcome) = oneshot::channel();
        let now = Instant::now();
        let progress = MessageProgress {
            sender,
            first_attempt_at: now,
            last_attempt_at: now,
            is_accepted: false,
            is_delivered: false,
            attempt: Some(attempt),
        };
        self.partition(&id).lock().insert(id, progress);
        outcome
    }

    /// Records a further attempt. Returns `None` if the message has arrived in the meantime.
    pub(super) fn retry(&self, id: &MessageId) -> Option<oneshot::Receiver<AttemptOutcome>> {
        let mut incomplete = self.partition(id).lock();
        let progress = incomplete.get_mut(id).filter(|progress| !progress.is_delivered)?;
        let (attempt, outcome) = oneshot::channel();
        progress.last_attempt_at = Instant::now();
        progress.attempt = Some(attempt);
        self.retries.fetch_add(1, Ordering::Relaxed);
        Some(outcome)
    }

    /// Stops following a message that is refused permanently or cannot be sent.
    pub(super) fn forget(&self, id: &MessageId) {
        self.partition(id).lock().remove(id);
    }

    /// Changes the progress of a message, and removes it if that completes the message.
    fn update(&self, id: &MessageId, change: impl FnOnce(&mut MessageProgress)) {
        let mut incomplete = self.partition(id).lock();
        let Entry::Occupied(mut entry) = incomplete.entry(*id) else { return };
        change(entry.get_mut());
        if entry.get().is_accepted && entry.get().is_delivered {
            entry.remove();
        }
    }

    fn partition(&self, id: &MessageId) -> &Mutex<HashMap<MessageId, MessageProgress>> {
        &self.incomplete[usize::from(id[15]) % PARTITIONS]
    }

    /// Waits for late deliveries, then adds the message statistics to `report`.
    pub(super) async fn complete(&self, report: &mut LoadReport) {
        report.sent_ms = Some(summarize(&self.accepted_us));
        report.taken_ms = Some(summarize(&self.accepted_since_last_attempt_us));
        report.sent_again = Some(self.retries.load(Ordering::Relaxed));
        report.safe_and_lost = Some(self.wait_for_late_deliveries().await);
    }

    /// Waits up to `LATE_DELIVERY_TIMEOUT` for accepted messages to arrive. Returns how many are
    /// still missing.
    async fn wait_for_late_deliveries(&self) -> usize {
        let deadline = Instant::now() + LATE_DELIVERY_TIMEOUT;
        loop {
            let undelivered = |messages: &Mutex<HashMap<MessageId, MessageProgress>>| {
                messages.lock().values().filter(|progress| progress.is_accepted).count()
            };
            let missing = self.incomplete.iter().map(undelivered).sum();
            if missing == 0 || Instant::now() > deadline {
                return missing;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn summarize(partitions: &PartitionedHistogram) -> LatencySummary {
    let mut sum = new_latency_histogram();
    for partition in partitions {
        // Fails only if the histograms have different bounds.
        let _ = sum.add(&*partition.lock());
    }
    LatencySummary::new(&sum)
}

/// Reports the events of one device to the tracker.
pub(super) struct DeviceEvents {
    pub(super) device: usize,
    pub(super) tracker: Arc<MessageTracker>,
}

impl DeviceObserver for DeviceEvents {
    fn on_accepted(&self, id: &MessageId) {
        let MessageTracker { accepted_us, accepted_since_last_attempt_us, .. } = &*self.tracker;
        self.tracker.update(id, |progress| {
            if std::mem::replace(&mut progress.is_accepted, true) {
                return;
            }
            for (histogram, since) in [
                (accepted_us, progress.first_attempt_at),
                (accepted_since_last_attempt_us, progress.last_attempt_at),
            ] {
                histogram[self.device % PARTITIONS].lock().saturating_record(micros_since(since));
            }
        });
    }

    fn on_delivered(&self, id: &MessageId) {
        self.tracker.update(id, |progress| {
            progress.is_delivered = true;
            progress.end_attempt(AttemptOutcome::Delivered);
        });
    }

    fn on_refused(&self, id: &MessageId, refusal: SendRefusal) {
        self.tracker.update(id, |progress| progress.end_attempt(AttemptOutcome::Refused(refusal)));
    }

    fn on_disconnected(&self) {
        for messages in &self.tracker.incomplete {
            for progress in messages.lock().values_mut().filter(|it| it.sender == self.device) {
                progress.end_attempt(AttemptOutcome::Disconnected);
            }
        }
    }
}
