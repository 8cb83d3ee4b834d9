//! Measures end-to-end delivery between connected devices, through gateways, chats and stores.

use std::{
    collections::hash_map::Entry,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use clap::Args;
use foldhash::HashMap;
use futures::{
    future::LocalBoxFuture,
    stream::{StreamExt as _, TryStreamExt as _, iter},
};
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use switchboard_api::device::v1::Hello;
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use super::{BatchOptions, random_body};
use crate::{
    LoadError, LoginTokens,
    limits::LOAD_DEVICES_MAX,
    load::{
        LatencySummary, LoadCallResult, LoadPlan, LoadReport, LoadSettings, LoadTarget,
        device::{DeviceObserver, LoadDevice, MessageId, SendRefusal, micros_since},
        new_latency_histogram, run_load,
        users::{choose_index, random_id_prefix, user_name},
    },
    options::{GatewayOptions, MessageShape, number},
};

/// A message counts as lost if it is neither refused nor delivered within this time.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of unacknowledged deliveries to each device.
const DELIVERY_WINDOW: u32 = 256;
/// Maximum number of devices that log in at the same time.
const LOGINS_MAX: usize = 64;
/// How long accepted messages may take to arrive after the end of the run.
const LATE_DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Polling interval while waiting for late deliveries.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of separately locked partitions of the tracker's data, to reduce lock contention.
const PARTITIONS: usize = 8;

/// Options of the end-to-end message benchmark.
#[derive(Debug, Clone, Args)]
pub struct MessageOptions {
    /// Where the devices connect.
    #[command(flatten)]
    pub gateways: GatewayOptions,
    /// Number of devices, each of a different user; user names begin with `bench-`
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    #[arg(value_parser = number(2, LOAD_DEVICES_MAX))]
    pub devices: usize,
    /// The messages that the devices send.
    #[command(flatten)]
    pub messages: MessageShape,
}

/// Sends messages between random devices. An item counts as done when its message has arrived.
pub fn bench_message<'a>(
    options: &'a MessageOptions,
    tokens: &'a LoginTokens,
    plan: &'a LoadPlan,
) -> LocalBoxFuture<'a, Result<LoadReport, LoadError>> {
    Box::pin(async move {
        let tracker = Arc::new(MessageTracker::new(options.devices));
        if !plan.quiet {
            eprintln!("connecting {} devices", options.devices);
        }
        let senders = connect_devices(options, tokens, &tracker).await?;
        let result = run_load(senders, 1, plan).await;
        let batch =
            BatchOptions { connections: options.devices, users: options.devices as u64, batch: 1 };
        let settings = LoadSettings {
            size: Some(options.messages.size),
            ..batch.to_settings("message", "message", "device", plan)
        };
        let mut report = LoadReport::new(settings, plan, result);
        tracker.complete(&mut report).await;
        Ok(report)
    })
}

async fn connect_devices(
    options: &MessageOptions,
    tokens: &LoginTokens,
    tracker: &Arc<MessageTracker>,
) -> Result<Vec<Arc<MessageSender>>, LoadError> {
    let id_prefix = random_id_prefix();
    let body_bytes = options.messages.size;
    let ttl_ms = options.messages.ttl.as_millis() as u64;
    let gateways = options.gateways.tcp_addresses()?;
    let connect = |number: usize| {
        let gateway = &gateways[number % gateways.len()];
        let user = user_name(number as u64);
        let token = tokens.token(&user);
        let events = Arc::new(DeviceEvents { device: number, tracker: tracker.clone() });
        let tracker = tracker.clone();
        async move {
            let token = token?;
            let window = DELIVERY_WINDOW;
            let hello = Hello {
                user,
                device: 1,
                token,
                window,
                accepts_direct_receipts: true,
                ..Hello::default()
            };
            let connected = LoadDevice::connect(gateway, hello, events).await;
            let (device, welcome) = connected.map_err(|source| LoadError::Login {
                device: number,
                gateway: gateway.clone(),
                source,
            })?;
            tokens.ensure_token_was_checked(&welcome)?;
            Ok(Arc::new(MessageSender { device, number, id_prefix, ttl_ms, body_bytes, tracker }))
        }
    };
    iter((0..options.devices).map(connect)).buffered(LOGINS_MAX).try_collect().await
}

/// A device that sends to others.
struct MessageSender {
    device: Arc<LoadDevice>,
    number: usize,
    id_prefix: u64,
    ttl_ms: u64,
    body_bytes: usize,
    tracker: Arc<MessageTracker>,
}

impl MessageSender {
    /// Sends a message and waits until it has arrived. If the gateway asks for a retry, the message
    /// is sent again, as often as necessary. On failure, returns the status label under which the
    /// report counts the message.
    async fn send(&self, id: MessageId, recipient: usize) -> Result<(), &'static str> {
        const DISCONNECTED: &str = "DISCONNECTED";
        let body = random_body(self.body_bytes);
        let mut outcome = self.tracker.begin(id, self.number);
        loop {
            let user = user_name(recipient as u64);
            if self.device.send(id, user, self.ttl_ms, body.clone()).is_err() {
                self.tracker.forget(&id);
                return Err(DISCONNECTED);
            }
            let refusal = match timeout(DELIVERY_TIMEOUT, outcome).await.map_err(|_| "LOST")? {
                Ok(AttemptOutcome::Delivered) => return Ok(()),
                Ok(AttemptOutcome::Refused(refusal)) => refusal,
                Ok(AttemptOutcome::Disconnected) | Err(_) => return Err(DISCONNECTED),
            };
            if refusal.retry_after.is_zero() {
                self.tracker.forget(&id);
                return Err(refusal.code);
            }
            sleep(refusal.retry_after).await;
            let Some(next) = self.tracker.retry(&id) else { return Ok(()) };
            outcome = next;
        }
    }
}

impl LoadTarget for MessageSender {
    async fn call(&self, number: u64) -> LoadCallResult {
        let id = (u128::from(self.id_prefix) << 64 | u128::from(number)).to_be_bytes();
        let recipient = choose_index(number, self.tracker.devices());
        let sent = self.send(id, recipient).await;
        let mut result = LoadCallResult::default();
        match sent {
            Ok(()) => result.items_done = 1,
            Err(status) => result.count_refused(status, 1),
        }
        result
    }
}

type PartitionedHistogram = [Mutex<Histogram<u64>>; PARTITIONS];

/// Follows each message from the first attempt to send it until it is both accepted and delivered.
struct MessageTracker {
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
enum AttemptOutcome {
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
    fn new(devices: usize) -> MessageTracker {
        let histogram = |_| Mutex::new(new_latency_histogram());
        MessageTracker {
            devices,
            accepted_us: std::array::from_fn(histogram),
            accepted_since_last_attempt_us: std::array::from_fn(histogram),
            retries: AtomicU64::new(0),
            incomplete: std::array::from_fn(|_| Mutex::default()),
        }
    }

    fn devices(&self) -> usize {
        self.devices
    }

    /// Records the first attempt to send a message, and returns the receiver of its outcome.
    fn begin(&self, id: MessageId, sender: usize) -> oneshot::Receiver<AttemptOutcome> {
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
    fn retry(&self, id: &MessageId) -> Option<oneshot::Receiver<AttemptOutcome>> {
        let mut incomplete = self.partition(id).lock();
        let progress = incomplete.get_mut(id).filter(|progress| !progress.is_delivered)?;
        let (attempt, outcome) = oneshot::channel();
        progress.last_attempt_at = Instant::now();
        progress.attempt = Some(attempt);
        self.retries.fetch_add(1, Ordering::Relaxed);
        Some(outcome)
    }

    /// Stops following a message that is refused permanently or cannot be sent.
    fn forget(&self, id: &MessageId) {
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
    async fn complete(&self, report: &mut LoadReport) {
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
struct DeviceEvents {
    device: usize,
    tracker: Arc<MessageTracker>,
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
