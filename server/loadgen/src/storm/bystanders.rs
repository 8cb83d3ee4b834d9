//! Devices whose gateway survives the storm. Their look-ups and messages show how the storm affects
//! other devices.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_api::device::v1::Hello;
use switchboard_api::v1::{ItemStatus, Read, locate_response};
use switchboard_sdk::Client;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::load::device::{DeviceObserver, LoadDevice, MessageId, SendRefusal, micros_since};
use crate::load::schedule::CallSchedule;
use crate::load::users::{choose_index, prefixed_user, random_id_prefix};
use crate::{LoadError, LoginTokens};

/// Number of bystanders.
const BYSTANDERS: usize = 16;
/// Maximum number of unacknowledged deliveries to each bystander.
const DELIVERY_WINDOW: u32 = 256;
/// A call without an answer after this time counts as failed.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of calls of one kind in flight.
const IN_FLIGHT_MAX: usize = 256;
/// Longest time for which calls are scheduled.
const SCHEDULE_MAX: Duration = Duration::from_secs(3_600);
/// Set in a message's number if its recipient belongs to the crowd.
const TO_CROWD_BIT: u64 = 1 << 63;
/// Bytes of each body.
const BODY_BYTES: usize = 256;
/// Time after which undelivered messages expire.
const TTL_MS: u64 = 600_000;

/// A call that has ended.
#[derive(Debug, Clone, Copy)]
pub(super) struct TimedCall {
    pub(super) due: Instant,
    /// Microseconds from `due` to the end.
    pub(super) latency_us: u64,
    pub(super) has_succeeded: bool,
}

/// The connected bystanders.
pub(super) struct Bystanders {
    store: Client,
    devices: Vec<Arc<LoadDevice>>,
    pending: Arc<PendingMessages>,
    user_prefix: String,
    id_prefix: u64,
    /// The crowd's user name prefix and device count.
    crowd: (String, usize),
    /// Numbers of accepted messages to the crowd. Locked to add a number, or to copy all.
    accepted_messages_to_crowd: Mutex<Vec<u64>>,
}

/// A kind of call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BystanderCall {
    /// Looks up the session of a device that stays connected. Succeeds if the session is found.
    Lookup,
    /// Sends a message to a bystander; succeeds when it has arrived.
    Message,
    /// Sends a message to a device of the crowd; succeeds when it is accepted.
    MessageToCrowd,
}

/// Calls of one kind at a fixed rate.
pub(super) struct PeriodicCalls {
    schedule: CallSchedule,
    /// Locked to add one call, or to take all.
    ended: Arc<Mutex<Vec<TimedCall>>>,
    workers: JoinSet<()>,
}

impl Bystanders {
    /// Connects all bystanders to one gateway.
    pub(super) async fn connect(
        store: Client,
        gateway: &str,
        tokens: &LoginTokens,
        crowd: (String, usize),
    ) -> Result<Bystanders, LoadError> {
        let pending: Arc<PendingMessages> = Arc::default();
        let user_prefix = format!("{}-other", crowd.0);
        let mut devices = Vec::new();
        for number in 0..BYSTANDERS {
            let user = prefixed_user(&user_prefix, number);
            let token = tokens.token(&user)?;
            let window = DELIVERY_WINDOW;
            let hello = Hello { user, device: 1, token, window, ..Hello::default() };
            let connected = LoadDevice::connect(gateway, hello, pending.clone()).await;
            let (device, welcome) = connected.map_err(|source| LoadError::Login {
                device: number,
                gateway: gateway.to_owned(),
                source,
            })?;
            tokens.ensure_token_was_checked(&welcome)?;
            devices.push(device);
        }
        let id_prefix = random_id_prefix();
        let accepted_messages_to_crowd = Mutex::default();
        Ok(Bystanders {
            store,
            devices,
            pending,
            user_prefix,
            id_prefix,
            crowd,
            accepted_messages_to_crowd,
        })
    }

    /// Starts calls of one kind, which continue until [`PeriodicCalls::stop`].
    pub(super) fn start_calls(
        self: &Arc<Self>,
        kind: BystanderCall,
        calls_per_second: f64,
    ) -> PeriodicCalls {
        let now = Instant::now();
        let interval = Duration::from_secs_f64(1.0 / calls_per_second);
        let schedule = CallSchedule::open_loop(now, now + SCHEDULE_MAX, interval);
        let ended: Arc<Mutex<Vec<TimedCall>>> = Arc::default();
        let mut workers = JoinSet::new();
        for _ in 0..IN_FLIGHT_MAX {
            let bystanders = self.clone();
            let schedule = schedule.clone();
            let ended = ended.clone();
            workers.spawn(async move {
                while let Some(call) = schedule.next().await {
                    let has_succeeded = bystanders.make_call(kind, call.number).await;
                    let latency_us = micros_since(call.due);
                    ended.lock().push(TimedCall { due: call.due, latency_us, has_succeeded });
                }
            });
        }
        PeriodicCalls { schedule, ended, workers }
    }

    /// Numbers of the accepted messages to the crowd.
    pub(super) fn accepted_messages_to_crowd(&self) -> Vec<u64> {
        self.accepted_messages_to_crowd.lock().clone()
    }

    async fn make_call(&self, kind: BystanderCall, number: u64) -> bool {
        match kind {
            BystanderCall::Lookup => self.look_up(number).await,
            BystanderCall::Message => {
                let recipient = prefixed_user(&self.user_prefix, choose_index(number, BYSTANDERS));
                self.send(number, recipient).await
            }
            BystanderCall::MessageToCrowd => {
                let (prefix, devices) = &self.crowd;
                let recipient = prefixed_user(prefix, choose_index(number, *devices));
                let number = number | TO_CROWD_BIT;
                let is_accepted = self.send(number, recipient).await;
                if is_accepted {
                    self.accepted_messages_to_crowd.lock().push(number);
                }
                is_accepted
            }
        }
    }

    async fn look_up(&self, call: u64) -> bool {
        let users = vec![prefixed_user(&self.user_prefix, choose_index(call, BYSTANDERS))];
        let located = tokio::time::timeout(CALL_TIMEOUT, self.store.locate(users, Read::Lease));
        let Ok(Ok(located)) = located.await else { return false };
        let has_session = |user: &locate_response::Result| {
            user.status() == ItemStatus::Ok && !user.sessions.is_empty()
        };
        located.results.first().is_some_and(has_session)
    }

    async fn send(&self, number: u64, recipient: Bytes) -> bool {
        let id: MessageId = (u128::from(self.id_prefix) << 64 | u128::from(number)).to_be_bytes();
        let device = &self.devices[(number % BYSTANDERS as u64) as usize];
        let (sender, completed) = oneshot::channel();
        self.pending.senders.lock().insert(id, sender);
        let body = Bytes::from_static(&[b'x'; BODY_BYTES]);
        let has_succeeded = device.send(id, recipient, TTL_MS, body).is_ok()
            && matches!(tokio::time::timeout(CALL_TIMEOUT, completed).await, Ok(Ok(())));
        self.pending.senders.lock().remove(&id);
        has_succeeded
    }
}

impl PeriodicCalls {
    /// Stops starting calls, waits for those in flight, and returns the timings of all calls.
    pub(super) async fn stop(mut self) -> Vec<TimedCall> {
        self.schedule.close();
        while self.workers.join_next().await.is_some() {}
        std::mem::take(&mut self.ended.lock())
    }
}

/// Messages in flight.
#[derive(Default)]
struct PendingMessages {
    /// Notified when a message has succeeded: a message to the crowd when it is accepted, any other
    /// message when it is delivered. Locked to add or remove a sender.
    senders: Mutex<HashMap<MessageId, oneshot::Sender<()>>>,
}

impl PendingMessages {
    fn complete(&self, id: &MessageId) {
        if let Some(sender) = self.senders.lock().remove(id) {
            // The receiver may have timed out.
            let _ = sender.send(());
        }
    }
}

impl DeviceObserver for PendingMessages {
    fn on_accepted(&self, id: &MessageId) {
        if is_for_crowd(id) {
            self.complete(id);
        }
    }

    fn on_delivered(&self, id: &MessageId) {
        if !is_for_crowd(id) {
            self.complete(id);
        }
    }

    fn on_refused(&self, id: &MessageId, _: SendRefusal) {
        // Dropping the sender makes the call fail.
        self.senders.lock().remove(id);
    }
}

/// Whether [`TO_CROWD_BIT`] is set in the number, which is the second half of the id.
fn is_for_crowd(id: &MessageId) -> bool {
    id[8] & 0x80 != 0
}
