//! The queues of wake-ups for each channel, and what happens after an answer.

use std::sync::Arc;

use switchboard_api::v1::forget_push_token_request;
use switchboard_process::telemetry::LogThrottle;
use switchboard_sdk::Client;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

use super::{
    channels::{ChannelSenders, NotifierStartError},
    http_sender::RequestOutcome,
    metrics::ChannelMetrics,
    native::NativeSender,
    push_answer::{ChannelAlarm, PushAnswer},
    schedule::DueDevice,
    shared_schedule::SharedSchedule,
    wake_up::WakeUp,
    wake_up_queue::WakeUpQueue,
    web_push::{WebPushRequest, WebPushSender},
    webhook::{self, WebhookSender},
};
use crate::{
    config::PushConfig,
    limits::{
        NATIVE_PUSHES_IN_FLIGHT_MAX, REQUEST_WARNING_INTERVAL, WEB_PUSHES_IN_FLIGHT_MAX,
        WEBHOOK_REQUESTS_IN_FLIGHT_MAX, WEBHOOK_WAKE_UPS_MAX,
    },
};

/// The queues of the configured channels. Their tasks end when the queues are dropped.
pub(super) struct ChannelQueues {
    pub(super) webhook: Option<WakeUpQueue<WakeUp>>,
    /// One queue for each allowed push service, so that a slow service does not delay the others.
    /// Empty without a VAPID key.
    pub(super) web_push: Vec<WakeUpQueue<WebPushRequest>>,
    pub(super) native: Vec<(Arc<NativeSender>, WakeUpQueue<WakeUp>)>,
}

/// Starts a queue for each configured channel. Returns `None` if there is no channel.
pub(super) fn open_channels(
    config: &PushConfig,
    schedule: &Arc<SharedSchedule>,
    store: &Client,
    tasks: &TaskTracker,
) -> Result<Option<ChannelQueues>, NotifierStartError> {
    let keys = [&config.vapid_key_file, &config.apns.key_file, &config.fcm.service_account_file];
    if config.webhook.is_none() && keys.iter().all(|key| key.is_none()) {
        return Ok(None);
    }
    let ChannelSenders { webhook, web_push, native } = ChannelSenders::open(config, schedule)?;
    let handler = |name, metrics: &ChannelMetrics| {
        Arc::new(AnswerHandler {
            schedule: schedule.clone(),
            store: store.clone(),
            metrics: metrics.clone(),
            alarm: ChannelAlarm::new(name, store.alarms()),
        })
    };
    let metrics = &schedule.metrics;
    let web_push =
        web_push.map(|sender| (Arc::new(sender), handler("web_push", &metrics.web_push)));
    let start_native = |sender: Arc<NativeSender>| {
        let handler = handler(sender.channel(), metrics.of_native(&sender));
        (sender.clone(), start_native_queue(sender, handler, tasks))
    };
    Ok(Some(ChannelQueues {
        webhook: webhook
            .map(|it| start_webhook_queue(it, handler("webhook", &metrics.webhook), tasks)),
        web_push: (config.web_push_hosts.iter())
            .filter_map(|_| web_push.clone())
            .map(|(sender, handler)| start_web_push_queue(sender, handler, tasks))
            .collect(),
        native: native.into_iter().map(Arc::new).map(start_native).collect(),
    }))
}

/// Acts on the answers of one channel.
struct AnswerHandler {
    schedule: Arc<SharedSchedule>,
    store: Client,
    metrics: ChannelMetrics,
    alarm: ChannelAlarm,
}

impl AnswerHandler {
    /// Records the outcome of a wake-up, and reschedules the wake-up if it failed.
    async fn complete(&self, due: DueDevice, push_token: String, answer: &PushAnswer) {
        self.alarm.record(answer);
        if answer.outcome == RequestOutcome::Gone {
            self.forget_push_token(&due, push_token).await;
        }
        self.metrics.count(answer.outcome);
        if let RequestOutcome::Failed { attempts, retry_after } = answer.outcome {
            let is_scheduled = self.schedule.retry(due, attempts, retry_after);
            let counter = if is_scheduled { &self.metrics.retries } else { &self.metrics.dropped };
            counter.increment(1);
        }
    }

    /// Removes an invalid push token from the store. If this fails, the next wake-up of the device
    /// finds the token invalid again, and repeats the removal.
    async fn forget_push_token(&self, due: &DueDevice, push_token: String) {
        let device = Some(due.device.clone());
        let item = forget_push_token_request::Item { device, push_token };
        if let Err(error) = self.store.forget_push_token(vec![item]).await {
            debug!(%error, "invalid push token not removed");
        }
    }
}

fn start_webhook_queue(
    sender: WebhookSender,
    handler: Arc<AnswerHandler>,
    tasks: &TaskTracker,
) -> WakeUpQueue<WakeUp> {
    let sender = Arc::new(sender);
    let send = move |wake_ups: Vec<WakeUp>| {
        let sender = sender.clone();
        let handler = handler.clone();
        async move {
            let outcome = sender.send(|id| webhook::encode_wake_ups(id, &wake_ups)).await;
            let answer = PushAnswer::of_webhook(outcome);
            for wake_up in wake_ups {
                handler.complete(wake_up.due, wake_up.push_token, &answer).await;
            }
        }
    };
    WakeUpQueue::start(tasks, WEBHOOK_REQUESTS_IN_FLIGHT_MAX, WEBHOOK_WAKE_UPS_MAX, send)
}

fn start_web_push_queue(
    sender: Arc<WebPushSender>,
    handler: Arc<AnswerHandler>,
    tasks: &TaskTracker,
) -> WakeUpQueue<WebPushRequest> {
    let send = move |requests: Vec<WebPushRequest>| {
        let sender = sender.clone();
        let handler = handler.clone();
        async move {
            for request in requests {
                let answer = PushAnswer::of_web_push(sender.send(&request).await);
                handler.complete(request.due, request.push_token, &answer).await;
            }
        }
    };
    WakeUpQueue::start(tasks, WEB_PUSHES_IN_FLIGHT_MAX, 1, send)
}

fn start_native_queue(
    sender: Arc<NativeSender>,
    handler: Arc<AnswerHandler>,
    tasks: &TaskTracker,
) -> WakeUpQueue<WakeUp> {
    let throttle = Arc::new(LogThrottle::new(REQUEST_WARNING_INTERVAL));
    let send = move |wake_ups: Vec<WakeUp>| {
        let sender = sender.clone();
        let handler = handler.clone();
        let throttle = throttle.clone();
        async move {
            for wake_up in wake_ups {
                let answer = sender.send(&wake_up).await;
                let is_usual =
                    matches!(answer.outcome, RequestOutcome::Accepted | RequestOutcome::Gone);
                if !is_usual && throttle.allows_line() {
                    warn!(reason = answer.text, "wake-up not accepted");
                }
                handler.complete(wake_up.due, wake_up.push_token, &answer).await;
            }
        }
    };
    WakeUpQueue::start(tasks, NATIVE_PUSHES_IN_FLIGHT_MAX, 1, send)
}
