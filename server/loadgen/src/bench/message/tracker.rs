//! Follows each message from the first attempt to send it until it is both accepted and delivered.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::load::device::{DeviceObserver, MessageId, micros_since};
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
    devices: Vec<DeviceMessages>,
    /// Microseconds from the first attempt to send a message until it was accepted. Locked to add
    /// one value, or to copy all of them.
    accepted_us: PartitionedHistogram,
    /// Like `accepted_us`, but from the last attempt.
    accepted_since_last_attempt_us: PartitionedHistogram,
    retries: AtomicU64,
    /// Messages that are either accepted or delivered, but not both yet. Locked to change one
    /// entry.
    incomplete: [Mutex<HashMap<MessageId, MessageEvent>>; PARTITIONS],
}

/// Acceptance or delivery of a message. They may be observed in either order, and the message is
/// complete after both.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MessageEvent {
    Accepted,
    Delivered,
}

/// Messages to and from one device.
#[derive(Default)]
struct DeviceMessages {
    /// For each expected message to this device, the channel on which its arrival is reported.
    /// Locked to add or remove one message.
    arrivals: Mutex<HashMap<MessageId, oneshot::Sender<()>>>,
    /// Messages of this device that are not accepted yet. Locked to add or remove one message.
    unaccepted: Mutex<HashMap<MessageId, SendAttempts>>,
}

#[derive(Debug, Clone, Copy)]
struct SendAttempts {
    first: Instant,
    last: Instant,
}

impl MessageTracker {
    pub(super) fn new(devices: usize) -> MessageTracker {
        let histogram = |_| Mutex::new(new_latency_histogram());
        MessageTracker {
            devices: std::iter::repeat_with(DeviceMessages::default).take(devices).collect(),
            accepted_us: std::array::from_fn(histogram),
            accepted_since_last_attempt_us: std::array::from_fn(histogram),
            retries: AtomicU64::new(0),
            incomplete: std::array::from_fn(|_| Mutex::default()),
        }
    }

    pub(super) fn devices(&self) -> usize {
        self.devices.len()
    }

    /// Returns a receiver that is notified when the message arrives at the recipient.
    pub(super) fn expect_arrival(&self, id: MessageId, recipient: usize) -> oneshot::Receiver<()> {
        let (sender, arrival) = oneshot::channel();
        self.devices[recipient].arrivals.lock().insert(id, sender);
        arrival
    }

    pub(super) fn forget_arrival(&self, id: &MessageId, recipient: usize) {
        self.devices[recipient].arrivals.lock().remove(id);
    }

    pub(super) fn record_attempt(&self, sender: usize, id: MessageId) {
        let now = Instant::now();
        let mut unaccepted = self.devices[sender].unaccepted.lock();
        unaccepted.entry(id).or_insert(SendAttempts { first: now, last: now }).last = now;
    }

    pub(super) fn record_retry(&self) {
        self.retries.fetch_add(1, Ordering::Relaxed);
    }

    fn record_event(&self, id: &MessageId, event: MessageEvent) {
        let mut incomplete = self.incomplete[usize::from(id[15]) % PARTITIONS].lock();
        match incomplete.get(id) {
            // The same event was recorded before.
            Some(seen) if *seen == event => {}
            Some(_) => drop(incomplete.remove(id)),
            None => drop(incomplete.insert(*id, event)),
        }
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
            let undelivered = |events: &Mutex<HashMap<MessageId, MessageEvent>>| {
                events.lock().values().filter(|event| **event == MessageEvent::Accepted).count()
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
        self.tracker.record_event(id, MessageEvent::Accepted);
        let attempts = self.tracker.devices[self.device].unaccepted.lock().remove(id);
        if let Some(SendAttempts { first, last }) = attempts {
            let MessageTracker { accepted_us, accepted_since_last_attempt_us, .. } = &*self.tracker;
            for (histogram, since) in [(accepted_us, first), (accepted_since_last_attempt_us, last)]
            {
                let mut histogram = histogram[self.device % PARTITIONS].lock();
                histogram.saturating_record(micros_since(since));
            }
        }
    }

    fn on_delivered(&self, id: &MessageId) {
        self.tracker.record_event(id, MessageEvent::Delivered);
        // If the message is a repeat, its arrival has already been reported.
        if let Some(sender) = self.tracker.devices[self.device].arrivals.lock().remove(id) {
            // The receiver may have timed out.
            let _ = sender.send(());
        }
    }
}
