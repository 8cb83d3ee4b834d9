//! The task that owns the state of a device. It stores changes before it carries out the actions
//! that follow from them.

mod state;
#[cfg(test)]
mod tests;

use std::{
    collections::VecDeque,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use switchboard_api::device::v1::key_response;
use switchboard_core::{
    MessengerState,
    messenger::{Action, EncryptedMessage, MessengerEvent, MessengerOutput},
};
use switchboard_device::{Code, Device, Event, KeyStatus, Outgoing, SendOptions};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{MissedTickBehavior, interval, sleep},
};

use self::state::PendingEffects;
pub(crate) use self::state::WorkerState;
use crate::{
    error::MessengerError,
    limits::{INPUTS_PER_STEP_MAX, STORAGE_RETRY_PAUSE, TICK_INTERVAL},
};

/// An event for the application.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Update {
    /// An event of a conversation or of the account.
    Messenger(MessengerEvent),
    /// The device is connected.
    Online,
    /// The device is not connected. The fields are those of [`Event::Offline`].
    Offline {
        /// The reason as text.
        reason: String,
        /// The error of the gateway, if it sent one.
        code: Option<Code>,
        /// A newer connection of the same device has replaced this one.
        replaced: bool,
        /// The device connects again only on request.
        fatal: bool,
    },
    /// The device is connected, but its push token was not stored.
    PushTokenRefused {
        /// The reason as text.
        reason: String,
    },
    /// The device has caught up after connecting. It has stored all messages from its mailbox, and
    /// has requested the unreadable ones again. It has also sent all its own messages, except those
    /// to users without keys.
    Drained,
    /// Another process has changed the database. It may have stored messages that were not reported
    /// here.
    Changed,
    /// The database could not be written. Nothing is acknowledged or sent until it can.
    StorageFailed {
        /// The reason as text.
        reason: String,
    },
}

/// Changes the state of the device. The `u64` argument is the current time, Unix milliseconds.
type CallFunction =
    Box<dyn FnOnce(&mut MessengerState, u64) -> Result<MessengerOutput, MessengerError> + Send>;

/// A call of the application.
pub(crate) struct Call {
    pub(crate) run: CallFunction,
    pub(crate) done: oneshot::Sender<Result<(), MessengerError>>,
}

/// An input for the messenger. If storing the resulting changes fails, the input is handled again.
#[derive(Debug)]
enum WorkerInput {
    Connected { status: KeyStatus, server_time_ms: u64 },
    Disconnected,
    Event(Event),
    Keys { id: u64, response: Result<key_response::Response, String> },
    Tick,
    SignalsDue,
}

/// See the module documentation.
pub(crate) struct Worker {
    /// `None` while a thread uses it.
    state: Option<WorkerState>,
    device: Device,
    events: mpsc::Receiver<Event>,
    calls: mpsc::Receiver<Call>,
    responses: mpsc::UnboundedReceiver<WorkerInput>,
    /// Unbounded, because the messenger makes few requests, and each gets one response.
    response_sender: mpsc::UnboundedSender<WorkerInput>,
    updates: mpsc::Sender<Update>,
    /// Updates that wait for room in the channel to the application. While any wait, no event is
    /// taken from the device.
    queued: VecDeque<Update>,
    /// Declared last, so that this field is dropped after the database is closed.
    stop: watch::Receiver<()>,
}

impl Worker {
    pub(crate) fn new(
        state: WorkerState,
        device: Device,
        events: mpsc::Receiver<Event>,
        calls: mpsc::Receiver<Call>,
        updates: mpsc::Sender<Update>,
        stop: watch::Receiver<()>,
    ) -> Self {
        let (response_sender, responses) = mpsc::unbounded_channel();
        let (state, queued) = (Some(state), VecDeque::new());
        Self { state, device, events, calls, responses, response_sender, updates, queued, stop }
    }

    /// Runs until the device is shut down, or until the application has dropped its handles.
    pub(crate) async fn run(mut self) {
        let mut ticks = interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let (mut inputs, mut calls) = (Vec::new(), VecDeque::new());
            let can_take_events = self.queued.is_empty();
            let signals_at_ms = self.state.as_ref().and_then(WorkerState::signals_wake_at_ms);
            tokio::select! {
                event = self.events.recv(), if can_take_events => {
                    let Some(event) = event else { break };
                    inputs.push(to_input(event, &self.device, &mut self.queued));
                }
                call = self.calls.recv() => {
                    let Some(call) = call else { break };
                    calls.push_back(call);
                }
                Some(response) = self.responses.recv() => inputs.push(response),
                permit = self.updates.reserve(), if !can_take_events => {
                    let Ok(permit) = permit else { break };
                    if let Some(update) = self.queued.pop_front() {
                        permit.send(update);
                    }
                    continue;
                }
                _ = self.stop.changed() => break,
                _ = ticks.tick() => inputs.push(WorkerInput::Tick),
                () = sleep_until_ms(signals_at_ms) => inputs.push(WorkerInput::SignalsDue),
            }
            // All waiting inputs and calls share one transaction, because each transaction costs a
            // sync.
            while inputs.len() + calls.len() < INPUTS_PER_STEP_MAX {
                if let Ok(response) = self.responses.try_recv() {
                    inputs.push(response);
                    continue;
                }
                if let Ok(call) = self.calls.try_recv() {
                    calls.push_back(call);
                    continue;
                }
                if !can_take_events {
                    break;
                }
                let Ok(event) = self.events.try_recv() else { break };
                inputs.push(to_input(event, &self.device, &mut self.queued));
            }
            if !self.handle(inputs, calls).await {
                break;
            }
        }
        for update in self.queued.drain(..) {
            if self.updates.try_send(update).is_err() {
                break;
            }
        }
        self.device.shutdown().await;
    }

    /// Handles inputs and calls: stores their changes, and then carries out their actions. If the
    /// database cannot be written, retries the inputs until it can. Returns false if the worker has
    /// to stop.
    async fn handle(&mut self, mut inputs: Vec<WorkerInput>, mut calls: VecDeque<Call>) -> bool {
        let mut has_failed = false;
        loop {
            let Some(mut state) = self.state.take() else { return false };
            let handled = tokio::task::spawn_blocking(move || {
                let result = state.handle(&inputs, calls);
                (state, inputs, result)
            });
            // Fails only if the thread has panicked.
            let Ok((state, same_inputs, result)) = handled.await else { return false };
            self.state = Some(state);
            match result {
                Ok(PendingEffects { actions, updates, .. }) => {
                    actions.into_iter().for_each(|action| self.execute(action));
                    self.queued.extend(updates);
                    return true;
                }
                Err(error) => {
                    if !std::mem::replace(&mut has_failed, true) {
                        let reason = error.to_string();
                        tracing::warn!(reason, "cannot store messages: trying again");
                        tokio::select! {
                            _ = self.updates.send(Update::StorageFailed { reason }) => {}
                            _ = self.stop.changed() => return false,
                        }
                    }
                    if same_inputs.is_empty() {
                        return true;
                    }
                }
            }
            if self.updates.is_closed() {
                return false;
            }
            (inputs, calls) = (same_inputs, VecDeque::new());
            tokio::select! {
                () = sleep(STORAGE_RETRY_PAUSE) => {}
                _ = self.stop.changed() => return false,
            }
            // New calls join the next attempt. So they fail at once if the database still cannot be
            // written.
            while let Ok(call) = self.calls.try_recv() {
                calls.push_back(call);
            }
        }
    }

    fn execute(&self, action: Action) {
        match action {
            Action::Send(message) => {
                let EncryptedMessage { message_id, to_user, to_device, body, .. } = message;
                let options = SendOptions {
                    to_own_devices: message.to_own_devices,
                    device_list_version: message.device_list_version,
                };
                let (to_user, body, ttl_ms) = (to_user.into(), body.into(), 0);
                let outgoing = Outgoing { message_id, to_user, to_device, ttl_ms, body };
                // Events report the result.
                drop(self.device.send_with(outgoing, options));
            }
            Action::Signal { to_user, body } => {
                if let Err(error) = self.device.signal(to_user.into(), body.into()) {
                    tracing::warn!(%error, "signal not sent");
                }
            }
            Action::RequestKeys { id, request } => {
                let response = self.device.send_key_request(request);
                let responses = self.response_sender.clone();
                tokio::spawn(async move {
                    let response = response.await.map_err(|error| error.to_string());
                    let _ = responses.send(WorkerInput::Keys { id, response });
                });
            }
            Action::Acknowledge { seq } => self.device.acknowledge(seq),
            Action::ReportRead { from_user, message_ids } => {
                self.device.read(&Bytes::from(from_user), message_ids);
            }
            Action::LoadSent { .. } | Action::LoadHistory { .. } => {
                debug_assert!(false, "the transaction has loaded them");
            }
        }
    }
}

/// Converts an event to an input. If the device has connected or disconnected, also queues an
/// update, which tells the application at once.
fn to_input(event: Event, device: &Device, queued: &mut VecDeque<Update>) -> WorkerInput {
    match event {
        Event::Online { server_time_ms, .. } => {
            queued.push_back(Update::Online);
            WorkerInput::Connected { status: device.key_status(), server_time_ms }
        }
        Event::Offline { reason, code, replaced, fatal } => {
            queued.push_back(Update::Offline { reason, code, replaced, fatal });
            WorkerInput::Disconnected
        }
        event => WorkerInput::Event(event),
    }
}

/// Waits until a time in Unix milliseconds. If there is none, waits forever.
async fn sleep_until_ms(at_ms: Option<u64>) {
    match at_ms {
        Some(at_ms) => sleep(Duration::from_millis(at_ms.saturating_sub(unix_ms()))).await,
        None => std::future::pending().await,
    }
}

/// The time of the system. A wrong clock affects only signals and the times that users see.
fn unix_ms() -> u64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}
