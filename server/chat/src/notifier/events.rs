//! Events for the operator's back end: devices that connect, disconnect or wait for keys, and
//! messages that are stored for devices that are not connected.
//!
//! One task sends the events in batches, one request after the other, so that the events keep their
//! order. If the queue is full, further events are dropped and counted. Only the store's events wait
//! instead, and the store reports them again until the webhook has taken or refused them.

use std::{path::Path, sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use metrics::{Counter, counter, describe_counter};
use serde::Serialize;
use switchboard_api::v1::{ConnectionChange, DeviceRef, enqueue_request, enqueue_response};
use switchboard_process::{
    http_client::tls_config, tasks::BackgroundTasks, telemetry::LogThrottle,
};
use tokio::{
    sync::mpsc::{self, error::TrySendError},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::warn;
use uuid::Uuid;

use super::{
    NotifierStartError,
    channels::{build_webhook_sender, read_certificates},
    http_sender::{HttpSender, RequestOutcome, RetryOptions},
    offline_devices,
    webhook::{DeviceJson, WebhookSender},
};
use crate::{
    ChatConfig,
    limits::{
        EVENTS_BATCH_MAX, EVENTS_QUEUED_MAX, REQUEST_WARNING_INTERVAL, WAKE_UPS_DRAIN_TIMEOUT,
    },
};

/// Queues events for the webhook without blocking.
pub(crate) struct EventWebhook {
    queue: mpsc::Sender<BackEndEvent>,
    dropped: Counter,
    /// Limits the warnings about dropped events.
    throttle: LogThrottle,
    shutdown: CancellationToken,
    tasks: TaskTracker,
}

struct BackEndEvent {
    kind: &'static str,
    device: DeviceRef,
    at_ms: u64,
    /// Empty unless the event is about a message.
    message_id: Bytes,
    /// The user whose keys the device waits for; empty for other events.
    to: Bytes,
    /// The epoch of the session that has begun or ended; 0 for other events.
    epoch: u64,
    /// Gets a message if the event need not be reported again.
    done: Option<mpsc::Sender<()>>,
}

impl From<ConnectionChange> for BackEndEvent {
    fn from(change: ConnectionChange) -> Self {
        let ConnectionChange { device, connected, at_ms, waits_for_user: to, epoch } = change;
        let kind = match connected {
            _ if !to.is_empty() => "waiting_for_keys",
            true => "connected",
            false => "disconnected",
        };
        let device = device.unwrap_or_default();
        Self { kind, device, at_ms, to, epoch, message_id: Bytes::new(), done: None }
    }
}

#[derive(Serialize)]
struct EventJson<'a> {
    #[serde(rename = "type")]
    kind: &'static str,
    #[serde(flatten)]
    device: DeviceJson<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    message_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    to_base64: Option<String>,
    /// A string, because JavaScript rounds large numbers.
    #[serde(skip_serializing_if = "Option::is_none")]
    epoch: Option<String>,
    at_ms: u64,
}

#[derive(Serialize)]
struct EventsBody<'a> {
    /// All attempts of a request have the same id, so that the receiver can detect duplicates.
    id: &'a str,
    events: Vec<EventJson<'a>>,
}

impl std::fmt::Debug for EventWebhook {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EventWebhook").finish_non_exhaustive()
    }
}

impl EventWebhook {
    /// Starts the task that sends events. Returns `None` if no webhook is configured.
    pub(crate) fn start(
        config: &ChatConfig,
        background: &BackgroundTasks,
    ) -> Result<Option<Arc<Self>>, NotifierStartError> {
        let Some(url) = &config.events.webhook else { return Ok(None) };
        let Some(path) = &config.events.webhook_secret_file else { return Ok(None) };
        describe_metrics();
        let shutdown = CancellationToken::new();
        let tasks = TaskTracker::new();
        let sender = open_sender(config, url, path, shutdown.clone())?;
        let (queue, events) = mpsc::channel(EVENTS_QUEUED_MAX);
        let state = (events, sender, shutdown.clone());
        background.tracked_by(&tasks).start_borrowing(
            "events",
            state,
            |(events, sender, shutdown)| Box::pin(send_events(events, sender, shutdown)),
        );
        let dropped = outcome_counter("dropped");
        let throttle = LogThrottle::new(REQUEST_WARNING_INTERVAL);
        Ok(Some(Arc::new(Self { queue, dropped, throttle, shutdown, tasks })))
    }

    fn push(&self, event: BackEndEvent) {
        if let Err(error) = self.queue.try_send(event) {
            self.dropped.increment(1);
            // The queue closes when the process shuts down.
            if matches!(error, TrySendError::Full(_)) && self.throttle.allows_line() {
                warn!("events lost: `events.webhook` accepts them too slowly");
            }
        }
    }

    /// Adds an event for each device that has connected, has disconnected or waits for keys.
    pub(crate) fn add_connections(&self, changes: Vec<ConnectionChange>) {
        changes.into_iter().for_each(|change| self.push(change.into()));
    }

    /// Sends the events of the store. Returns false if some have to be reported again.
    pub(crate) async fn send_connections(&self, changes: Vec<ConnectionChange>) -> bool {
        let mut open = changes.len();
        let (done, mut confirmations) = mpsc::channel(open.max(1));
        for change in changes {
            let event = BackEndEvent { done: Some(done.clone()), ..change.into() };
            if self.queue.send(event).await.is_err() {
                return false;
            }
        }
        drop(done);
        while confirmations.recv().await.is_some() {
            open -= 1;
        }
        open == 0
    }

    /// Adds an event for each message that was stored for an offline device. A repeated message has
    /// one too, because the answer to its first attempt may have been lost.
    pub(crate) fn add_messages<'a>(
        &self,
        stored: impl Iterator<Item = (&'a enqueue_request::Item, &'a enqueue_response::Result)>,
    ) {
        for (item, result) in stored {
            for device in offline_devices(item, result) {
                let at_ms = result.enqueued_at_ms;
                let message_id = item.message_id.clone();
                self.push(BackEndEvent {
                    kind: "message_stored",
                    device,
                    at_ms,
                    message_id,
                    to: Bytes::new(),
                    epoch: 0,
                    done: None,
                });
            }
        }
    }

    /// Sends all queued events, without retries, and ends the task.
    pub(crate) async fn finish(&self) {
        self.shutdown.cancel();
        self.tasks.close();
        if timeout(WAKE_UPS_DRAIN_TIMEOUT, self.tasks.wait()).await.is_err() {
            warn!("shutdown timed out: some events are not sent");
        }
    }
}

fn describe_metrics() {
    describe_counter!("switchboard_chat_events_total", "Events for the back end, by outcome.");
    describe_counter!("switchboard_chat_event_retries_total", "Repeated requests with events.");
}

fn outcome_counter(outcome: &'static str) -> Counter {
    counter!("switchboard_chat_events_total", "outcome" => outcome)
}

fn open_sender(
    config: &ChatConfig,
    url: &str,
    secret_file: &Path,
    shutdown: CancellationToken,
) -> Result<WebhookSender, NotifierStartError> {
    let push = &config.push;
    let retry_options = RetryOptions {
        attempts_max: push.attempts_max,
        timeout: Duration::from_millis(push.timeout_ms),
        backoff_min: push.backoff_min(),
        backoff_max: push.backoff_max(),
    };
    let outcome_if_gone = RequestOutcome::Unauthorized;
    let credentials = "`events.webhook` and `events.webhook_secret_file`";
    let retries = counter!("switchboard_chat_event_retries_total");
    let tls = tls_config(read_certificates(push)?)?;
    let http = HttpSender::new(tls, retry_options, outcome_if_gone, credentials, shutdown, retries);
    build_webhook_sender("events", url, secret_file, http)
}

async fn send_events(
    events: &mut mpsc::Receiver<BackEndEvent>,
    sender: &WebhookSender,
    shutdown: &CancellationToken,
) {
    let sent = outcome_counter("sent");
    let failed = outcome_counter("failed");
    let throttle = LogThrottle::new(REQUEST_WARNING_INTERVAL);
    let mut batch = Vec::new();
    loop {
        tokio::select! {
            count = events.recv_many(&mut batch, EVENTS_BATCH_MAX) => if count == 0 { return },
            () = shutdown.cancelled(), if !events.is_closed() => {
                events.close();
                continue;
            }
        }
        let outcome = sender.send(|id| encode_events(id, &batch)).await;
        if matches!(outcome, RequestOutcome::Failed { .. }) {
            // The store reports its events again.
            batch.retain(|event| event.done.is_none());
        }
        let is_sent = outcome == RequestOutcome::Accepted;
        if !is_sent && !batch.is_empty() && throttle.allows_line() {
            warn!(events = batch.len(), "events lost: `events.webhook` has not accepted them");
        }
        let counter = if is_sent { &sent } else { &failed };
        counter.increment(batch.len() as u64);
        for done in batch.iter().filter_map(|event| event.done.as_ref()) {
            // Fails if the store has stopped waiting.
            let _ = done.try_send(());
        }
        batch.clear();
    }
}

fn encode_events(id: &str, batch: &[BackEndEvent]) -> Option<Bytes> {
    let events = batch.iter().map(|event| EventJson {
        kind: event.kind,
        device: DeviceJson::from(&event.device),
        message_id: Uuid::from_slice(&event.message_id).ok().map(|id| id.to_string()),
        to: std::str::from_utf8(&event.to).ok().filter(|to| !to.is_empty()),
        to_base64: std::str::from_utf8(&event.to).is_err().then(|| STANDARD.encode(&event.to)),
        epoch: (event.epoch != 0).then(|| event.epoch.to_string()),
        at_ms: event.at_ms,
    });
    serde_json::to_vec(&EventsBody { id, events: events.collect() }).ok().map(Bytes::from)
}
