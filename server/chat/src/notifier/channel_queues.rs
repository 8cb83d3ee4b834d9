//! The queues of wake-ups for each channel, and what happens after an answer.

use std::{future::Future, sync::Arc};

use switchboard_api::alarm;
use switchboard_api::v1::forget_push_token_request;
use switchboard_process::{
    tasks::{BackgroundTasks, spawn_tracked},
    telemetry::LogThrottle,
};
use switchboard_sdk::{Client, internal::ClientInternals as _};
use tokio::sync::{
    Semaphore,
    mpsc::{self, error::TrySendError},
};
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
    web_push::{WebPushRequest, WebPushSender},
    webhook::{self, WebhookSender},
};
use crate::{
    config::PushConfig,
    limits::{
        REQUEST_WARNING_INTERVAL, WAKE_UPS_QUEUED_MAX, WEB_PUSHES_IN_FLIGHT_MAX,
        WEBHOOK_WAKE_UPS_MAX,
    },
};

/// Maximum number of unfinished requests to the webhook, including those that wait for a retry.
const WEBHOOK_REQUESTS_IN_FLIGHT_MAX: usize = 16;

/// Maximum number of unfinished requests to APNs, and to FCM.
const NATIVE_PUSHES_IN_FLIGHT_MAX: usize = 100;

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
    tracker: &TaskTracker,
) -> Result<Option<ChannelQueues>, NotifierStartError> {
    let keys = [&config.vapid_key_file, &config.apns.key_file, &config.fcm.service_account_file];
    if config.webhook.is_none() && keys.iter().all(|key| key.is_none()) {
        return Ok(None);
    }
    let ChannelSenders { webhook, web_push, native } = ChannelSenders::open(config, schedule)?;
    let tasks = &store.background_tasks().tracked_by(tracker);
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
        web_push.map(|sender| (Arc::new(sender), handler(alarm::WEB_PUSH, &metrics.web_push)));
    let start_native = |sender: Arc<NativeSender>| {
        let handler = handler(sender.channel(), metrics.of_native(&sender));
        (sender.clone(), start_native_queue(sender, handler, tasks))
    };
    Ok(Some(ChannelQueues {
        webhook: webhook
            .map(|it| start_webhook_queue(it, handler(alarm::WEBHOOK, &metrics.webhook), tasks)),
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
        } else {
            self.schedule.complete(&due.device);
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
    tasks: &BackgroundTasks,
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
    tasks: &BackgroundTasks,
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
    tasks: &BackgroundTasks,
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

/// A bounded queue of wake-ups for one channel, and the task that sends them. Queuing never blocks.
pub(super) struct WakeUpQueue<T> {
    sender: mpsc::Sender<T>,
}

impl<T: Send + 'static> WakeUpQueue<T> {
    /// Starts a task that calls `send` with up to `batch_max` wake-ups, for at most `in_flight_max`
    /// batches at a time. The task ends when the queue is dropped and empty.
    pub(super) fn start<F>(
        tasks: &BackgroundTasks,
        in_flight_max: usize,
        batch_max: usize,
        send: impl Fn(Vec<T>) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (sender, queue) = mpsc::channel(WAKE_UPS_QUEUED_MAX);
        let permits = Arc::new(Semaphore::new(in_flight_max));
        let state = (queue, permits, send, tasks.tracker().clone());
        tasks.start_borrowing("wake_up_queue", state, move |(queue, permits, send, tracker)| {
            Box::pin(async move {
                // A batch is taken only when it can be sent. So batches grow while the server is slow.
                while let Ok(permit) = permits.clone().acquire_owned().await {
                    let mut batch = Vec::new();
                    if queue.recv_many(&mut batch, batch_max).await == 0 {
                        return;
                    }
                    let request = send(batch);
                    spawn_tracked(tracker, async move {
                        request.await;
                        drop(permit);
                    });
                }
            })
        });
        Self { sender }
    }

    /// Adds a wake-up, or returns it if the queue is full.
    pub(super) fn push(&self, wake_up: T) -> Result<(), T> {
        self.sender.try_send(wake_up).map_err(TrySendError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    const IN_FLIGHT_MAX: usize = 16;

    #[tokio::test]
    async fn the_queue_sends_batches_refuses_wake_ups_when_full_and_is_emptied_at_the_end() {
        let tasks = TaskTracker::new();
        let gate = Arc::new(Semaphore::new(0));
        let batches = Arc::new(AtomicUsize::new(0));
        let items = Arc::new(AtomicUsize::new(0));
        let gate_copy = gate.clone();
        let batch_counter = batches.clone();
        let item_counter = items.clone();
        let background = BackgroundTasks::default().tracked_by(&tasks);
        let queue =
            WakeUpQueue::start(&background, IN_FLIGHT_MAX, 100, move |batch: Vec<usize>| {
                let gate = gate_copy.clone();
                let batch_counter = batch_counter.clone();
                let item_counter = item_counter.clone();
                async move {
                    batch_counter.fetch_add(1, Ordering::Relaxed);
                    item_counter.fetch_add(batch.len(), Ordering::Relaxed);
                    let _ = gate.acquire().await;
                }
            });
        // Each of these wake-ups becomes a batch of its own.
        for n in 0..IN_FLIGHT_MAX {
            assert!(queue.push(n).is_ok());
            while batches.load(Ordering::Relaxed) <= n {
                tokio::task::yield_now().await;
            }
        }
        let queued = (0..=WAKE_UPS_QUEUED_MAX).filter(|n| queue.push(*n).is_ok()).count();
        assert_eq!(queued, WAKE_UPS_QUEUED_MAX);
        gate.close();
        drop(queue);
        tasks.close();
        tasks.wait().await;
        assert_eq!(items.load(Ordering::Relaxed), IN_FLIGHT_MAX + WAKE_UPS_QUEUED_MAX);
        let full_batches = batches.load(Ordering::Relaxed) - IN_FLIGHT_MAX;
        assert_eq!(full_batches, WAKE_UPS_QUEUED_MAX.div_ceil(100));
    }
}
