//! Wakes up devices that have messages but are not connected.
//!
//! ```text
//! stored message, device not connected ─▶ Schedule ─▶ look up the push token at the store
//! the store reports a session that has ─▶   ▲              ├─▶ WakeUpQueue ─▶ webhook
//! ended with a message unread               │              └─▶ WakeUpQueue ─▶ one push service
//!                                           └── failed, or queue full ──┘
//! ```
//! A wake-up carries no message, and a lost wake-up only delays messages. So all state is in memory
//! and bounded. When the limit is reached, the wake-ups of new messages are dropped and counted. A
//! report of the store waits instead.
//!
//! Two wake-ups of a device are at least `push.interval_ms` apart, unless the first one failed.
//! Before each wake-up, the device's push token is looked up at the store. If the lookup shows that
//! the device has connected or that its mailbox is empty, no wake-up is sent. So a failed wake-up
//! is repeated only as long as the mailbox has a message.
//!
//! The `events` module posts to a separate webhook, and does not wake up devices.

mod channel_queues;
mod channels;
mod events;
mod http_sender;
mod metrics;
mod native;
mod push_answer;
mod push_token;
mod schedule;
mod shared_schedule;
mod trial;
mod wake_up;
mod web_push;
#[cfg(test)]
mod web_push_tests;
mod webhook;

use std::{sync::Arc, time::Duration};

use ::metrics::Counter;
use switchboard_api::silent_message::is_silent;
use switchboard_api::v1::{
    DeviceRef, ItemStatus, enqueue_request, enqueue_response, message::Kind, stat_request,
    stat_response,
};
use switchboard_sdk::{Client, Lane, PerLane, internal::ClientInternals as _};
use tokio::{sync::Semaphore, task::JoinSet, time::timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::debug;

pub(crate) use self::events::EventWebhook;
use self::{
    channel_queues::{ChannelQueues, open_channels},
    push_token::PushToken,
    schedule::DueDevice,
    shared_schedule::SharedSchedule,
    wake_up::WakeUp,
    web_push::WebPushRequest,
};
pub use self::{
    channels::NotifierStartError,
    native::PushKeyError,
    trial::{WakeUpTrial, try_wake_up},
    web_push::VapidKeyError,
    webhook::{REPLAY_WINDOW_S, SecretsError},
};
use crate::{config::PushConfig, limits::WAKE_UPS_DRAIN_TIMEOUT};

/// Maximum number of devices of one other cell whose look-up is in flight. Further ones are
/// postponed.
const LOOKUP_DEVICES_PER_CELL_MAX: usize = 4_096;

/// The device that tabs stand for.
const PRIMARY_DEVICE: u32 = 1;

/// Schedules wake-ups and sends them in a task.
pub(crate) struct Notifier {
    schedule: Arc<SharedSchedule>,
    tasks: TaskTracker,
}

impl std::fmt::Debug for Notifier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Notifier").finish_non_exhaustive()
    }
}

/// Looks up push tokens and queues wake-ups. The queues close when this value is dropped.
struct WakeUpTask {
    schedule: Arc<SharedSchedule>,
    store: Client,
    web_push_hosts: Vec<String>,
    queues: ChannelQueues,
}

impl Notifier {
    /// Starts a notifier whose tasks run until `stop` is cancelled. Returns `None` if no channel is
    /// configured.
    pub(crate) fn start(
        config: &PushConfig,
        store: Client,
        stop: &CancellationToken,
    ) -> Result<Option<Arc<Self>>, NotifierStartError> {
        let schedule = Arc::new(SharedSchedule::new(config));
        let tasks = TaskTracker::new();
        let Some(queues) = open_channels(config, &schedule, &store, &tasks)? else {
            return Ok(None);
        };
        let background = store.background_tasks().until(stop).tracked_by(&tasks);
        let task = WakeUpTask {
            schedule: schedule.clone(),
            store,
            web_push_hosts: config.web_push_hosts.clone(),
            queues,
        };
        background.start("wake_ups", Arc::new(task), WakeUpTask::run);
        Ok(Some(Arc::new(Self { schedule, tasks })))
    }

    /// Schedules a wake-up for each device that has one of the messages and is not connected. Never
    /// blocks.
    pub(crate) fn schedule_all<'a>(
        &self,
        stored: impl Iterator<Item = (&'a enqueue_request::Item, &'a enqueue_response::Result)>,
    ) {
        let mut devices =
            stored.flat_map(|(item, result)| offline_devices(item, result)).peekable();
        if devices.peek().is_some() {
            self.schedule.add(devices);
        }
    }

    /// Wakes the devices that the store has reported. Returns when the store need not repeat them.
    pub(crate) async fn wake_up_reported(&self, devices: Vec<DeviceRef>) {
        self.schedule.add_reported(devices).await;
    }

    /// Sends all scheduled wake-ups at once, without retries, and ends the tasks.
    pub(crate) async fn finish(&self) {
        self.schedule.finish();
        self.tasks.close();
        if timeout(WAKE_UPS_DRAIN_TIMEOUT, self.tasks.wait()).await.is_err() {
            debug!("shutdown timed out: some wake-ups are not sent");
        }
    }
}

impl WakeUpTask {
    async fn run(self: Arc<Self>) {
        let slots = PerLane::new(|_| Semaphore::new(LOOKUP_DEVICES_PER_CELL_MAX));
        let mut in_other_cells = JoinSet::new();
        loop {
            let due = self.schedule.next_due().await;
            if due.is_empty() {
                in_other_cells.join_all().await;
                return;
            }
            while in_other_cells.try_join_next().is_some() {}
            for (lane, due) in self.store.by_lane(due, |due| &due.device.user) {
                if lane == Lane::HOME {
                    self.wake_up(due).await;
                } else if let Ok(slots) = slots.get(lane).try_acquire_many_owned(due.len() as u32) {
                    let task = self.clone();
                    in_other_cells.spawn(async move {
                        task.wake_up(due).await;
                        drop(slots);
                    });
                } else {
                    due.into_iter().for_each(|due| self.postpone_lookup(due));
                }
            }
        }
    }

    fn postpone_lookup(&self, due: DueDevice) {
        self.schedule.retry(due, 1, Duration::ZERO);
        self.schedule.metrics.lookup_failed.increment(1);
    }

    /// Looks up the push tokens of the devices, and queues a wake-up for each device that still
    /// needs one.
    async fn wake_up(&self, devices: Vec<DueDevice>) {
        let results = self.store.stat(build_lookups(&devices)).await;
        let mut doubtful = Vec::new();
        for (due, found) in self.postpone_unanswered(devices, results) {
            let seems_needless =
                found.connected || found.messages == 0 || found.push_token.is_empty();
            // The store has just found the opposite, so the answer may come from a stale replica.
            if seems_needless && self.schedule.is_reported(&due.device) {
                doubtful.push(due);
            } else {
                self.queue_wake_up(due, found);
            }
        }
        if doubtful.is_empty() {
            return;
        }
        let results = self.store.stat_at_leaders(build_lookups(&doubtful)).await;
        for (due, found) in self.postpone_unanswered(doubtful, results) {
            self.queue_wake_up(due, found);
        }
    }

    /// Returns the other devices, each with its result.
    fn postpone_unanswered(
        &self,
        devices: Vec<DueDevice>,
        results: Result<Vec<stat_response::Result>, switchboard_sdk::Error>,
    ) -> Vec<(DueDevice, stat_response::Result)> {
        let results = results.inspect_err(|error| debug!(%error, "push token lookup failed"));
        let mut results = results.unwrap_or_default().into_iter();
        let mut answered = Vec::new();
        for due in devices {
            match results.next() {
                Some(result) if result.status() == ItemStatus::Ok => answered.push((due, result)),
                Some(_) | None => self.postpone_lookup(due),
            }
        }
        answered
    }

    fn skip_wake_up(&self, due: &DueDevice, reason: &Counter) {
        reason.increment(1);
        self.schedule.complete(&due.device);
    }

    fn queue_wake_up(&self, due: DueDevice, found: stat_response::Result) {
        let metrics = &self.schedule.metrics;
        let stat_response::Result { connected, messages, push_token, expires_at_ms, .. } = found;
        if connected || messages == 0 {
            return self.skip_wake_up(&due, &metrics.not_needed);
        }
        let ChannelQueues { webhook, web_push, native } = &self.queues;
        let refused = match PushToken::parse(&push_token, &self.web_push_hosts) {
            PushToken::Missing => return self.skip_wake_up(&due, &metrics.without_token),
            PushToken::Refused => return self.skip_wake_up(&due, &metrics.bad_token),
            PushToken::WebPush { service, subscription } => {
                let Some(queue) = web_push.get(service) else {
                    return self.skip_wake_up(&due, &metrics.no_channel);
                };
                let request =
                    WebPushRequest { due, push_token, subscription, messages, expires_at_ms };
                queue.push(request).err().map(|request| (request.due, &metrics.web_push))
            }
            PushToken::Webhook => {
                let native =
                    native.iter().find(|(sender, _)| sender.device_token(&push_token).is_some());
                let (queue, channel) = match (native, webhook) {
                    (Some((sender, queue)), _) => (queue, metrics.of_native(sender)),
                    (None, Some(queue)) => (queue, &metrics.webhook),
                    (None, None) => return self.skip_wake_up(&due, &metrics.no_channel),
                };
                let wake_up = WakeUp { due, push_token, messages, expires_at_ms };
                queue.push(wake_up).err().map(|wake_up| (wake_up.due, channel))
            }
        };
        // The queue is full, because the webhook or the push service is slow or down.
        if let Some((due, channel)) = refused
            && !self.schedule.retry(due, 1, Duration::ZERO)
        {
            channel.dropped.increment(1);
        }
    }
}

fn build_lookups(devices: &[DueDevice]) -> Vec<stat_request::Item> {
    let item = |due: &DueDevice| {
        let device = Some(due.device.clone());
        stat_request::Item { device, with_push_token: true }
    };
    devices.iter().map(item).collect()
}

/// Returns the devices that have the message in their mailbox but no session. An open tab counts as a
/// session of the primary device.
///
/// A message answered DUPLICATE counts too: if the store's answer to the first attempt was lost, no
/// wake-up has been scheduled yet. Receipts, silent messages and those of a muted
/// sender wake up no device.
fn offline_devices<'a>(
    item: &'a enqueue_request::Item,
    result: &'a enqueue_response::Result,
) -> impl Iterator<Item = DeviceRef> + 'a {
    let is_content = item.kind() == Kind::Content;
    let user = if is_content { item.to.as_ref().map(|to| &to.user) } else { None };
    let from_user = item.from.as_ref().map_or(&[][..], |from| &from.user);
    let user =
        user.filter(|user| !result.is_muted && !is_silent(&item.message_id, from_user, user));
    let is_stored = |stored: &&enqueue_response::Stored| {
        matches!(stored.status(), ItemStatus::Ok | ItemStatus::Duplicate) && stored.seq != 0
    };
    user.into_iter().flat_map(move |user| {
        let stored = result.stored.iter().filter(is_stored);
        stored
            .filter(|stored| !stored.is_tab && !is_online(result, stored.device))
            .map(|stored| DeviceRef { user: user.clone(), device: stored.device })
    })
}

fn is_online(result: &enqueue_response::Result, number: u32) -> bool {
    let has_session = |number: u32| {
        let mut devices = result.sessions.iter().filter_map(|session| session.device.as_ref());
        devices.any(|device| device.device == number)
    };
    let has_open_tab = || result.stored.iter().any(|it| it.is_tab && has_session(it.device));
    has_session(number) || (number == PRIMARY_DEVICE && has_open_tab())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use switchboard_api::v1::{SessionInfo, enqueue_response::Stored};

    use super::*;

    fn stored_for(device: u32, is_tab: bool) -> Stored {
        Stored { device, seq: 1, prev_seq: 0, status: ItemStatus::Ok.into(), is_tab }
    }

    fn devices_to_wake_up(kind: Kind, status: ItemStatus) -> Vec<u32> {
        let user = Bytes::from_static(b"bob");
        let device = |device| Some(DeviceRef { user: user.clone(), device });
        let item = enqueue_request::Item { to: device(0), kind: kind.into(), ..Default::default() };
        let stored = |device, seq, status: ItemStatus| Stored {
            device,
            seq,
            prev_seq: 0,
            status: status.into(),
            is_tab: false,
        };
        let result = enqueue_response::Result {
            status: status.into(),
            stored: vec![
                stored(1, 10, status),
                stored(2, 20, status),
                stored(3, 30, ItemStatus::MailboxFull),
                stored(4, 0, status),
                stored(5, 50, status),
            ],
            sessions: vec![SessionInfo { device: device(2), ..Default::default() }],
            ..Default::default()
        };
        offline_devices(&item, &result).map(|device| device.device).collect()
    }

    #[test]
    fn devices_with_the_message_and_without_a_session_are_woken_up() {
        assert_eq!(devices_to_wake_up(Kind::Content, ItemStatus::Ok), [1, 5]);
        assert_eq!(devices_to_wake_up(Kind::Content, ItemStatus::Duplicate), [1, 5]);
        assert_eq!(devices_to_wake_up(Kind::Content, ItemStatus::Unavailable), [0; 0]);
    }

    #[test]
    fn only_the_own_user_can_send_a_message_that_wakes_up_no_device() {
        let wake_ups = |from: &'static str, id: [u8; 16]| {
            let device = |user: &'static str| Some(DeviceRef { user: user.into(), device: 1 });
            let from = device(from);
            let to = device("bob");
            let message_id = id.to_vec().into();
            let item = enqueue_request::Item { from, to, message_id, ..Default::default() };
            let stored = stored_for(1, false);
            let result = enqueue_response::Result { stored: vec![stored], ..Default::default() };
            offline_devices(&item, &result).count()
        };
        let silent = switchboard_api::silent_message::id([7; 16]);
        assert_eq!(wake_ups("bob", silent), 0);
        assert_eq!((wake_ups("alice", silent), wake_ups("bob", [7; 16])), (1, 1));
    }

    #[test]
    fn a_tab_is_never_offline_and_stands_for_the_primary_device_while_its_gateway_lives() {
        let device = |device| Some(DeviceRef { user: "bob".into(), device });
        let item = enqueue_request::Item { to: device(0), ..Default::default() };
        let stored = vec![stored_for(1, false), stored_for(2, false), stored_for(700, true)];
        let mut result = enqueue_response::Result { stored, ..Default::default() };
        assert!(offline_devices(&item, &result).map(|it| it.device).eq([1, 2]));
        result.sessions.push(SessionInfo { device: device(700), ..Default::default() });
        assert!(offline_devices(&item, &result).map(|it| it.device).eq([2]));
    }

    #[test]
    fn a_receipt_wakes_up_no_device() {
        assert_eq!(devices_to_wake_up(Kind::Receipt, ItemStatus::Ok), [0; 0]);
    }
}
