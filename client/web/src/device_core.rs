//! The state of one device.

use std::{
    collections::HashMap,
    sync::mpsc::{Receiver, Sender, channel},
};

use js_sys::Array;
use switchboard_core::{
    MessengerState,
    messenger::{
        Action, EncryptedMessage, HeldMessages, LocalMessage, MessageBody, MessageState,
        MessengerEvent, MessengerOutput,
    },
    protocol::{Callback, DeviceProtocol, Event, Outgoing, SendError, SendOptions},
};
use wasm_bindgen::prelude::{JsError, JsValue, wasm_bindgen};

use crate::{
    convert::{self, id_from_text, user_from_text},
    input::Input,
    stored_device::StoredDevice,
};

/// Inputs that are handled in one transaction.
const INPUTS_PER_TRANSACTION_MAX: usize = 64;
/// Ids of received messages that are remembered to drop repeats. The database recognises older
/// ones.
const SEEN_IDS_MAX: usize = 4_096;

/// The protocol, encryption and conversations of a device.
///
/// Each transaction has these steps: [`Self::begin`]; [`Self::handle_inputs`] and calls of the
/// application; store what [`Self::take_changes`] returns; [`Self::commit`] or
/// [`Self::roll_back`].
#[wasm_bindgen]
#[derive(Debug)]
pub struct DeviceCore {
    pub(crate) messenger: MessengerState,
    pub(crate) protocol: DeviceProtocol,
    /// The senders of messages that are being reported as read, by message id.
    pub(crate) reported: HashMap<[u8; 16], Vec<u8>>,
    /// The inputs of the current transaction. After a failure, the next one handles them again.
    inputs: Vec<Input>,
    /// Inputs for the next transaction.
    pub(crate) queued: Vec<Input>,
    responses: (Sender<Input>, Receiver<Input>),
    changes: Vec<JsValue>,
    /// What to do after the current transaction.
    actions: Vec<Action>,
    events: Vec<MessengerEvent>,
    /// The held messages at the start of the current transaction.
    held_at_start: HeldMessages,
    /// Whether a transaction has failed, so that the state differs from the database.
    is_stale: bool,
}

#[wasm_bindgen]
impl DeviceCore {
    /// Opens a device. It gets new keys if `stored` is empty.
    #[wasm_bindgen(constructor)]
    pub fn open(user: &str, device: u16, stored: StoredDevice) -> Result<Self, JsError> {
        let user = user_from_text(user);
        let unreported = stored.unreported;
        let messenger = if stored.records.is_empty() {
            MessengerState::new(user, device)
        } else {
            MessengerState::restore(stored.records, stored.unfinished)?
        };
        let mut protocol = DeviceProtocol::new(true, SEEN_IDS_MAX);
        protocol.hold_receipts();
        let mut core = Self {
            messenger,
            protocol,
            reported: HashMap::new(),
            inputs: Vec::new(),
            queued: Vec::new(),
            responses: channel(),
            changes: Vec::new(),
            actions: Vec::new(),
            events: Vec::new(),
            held_at_start: HeldMessages::default(),
            is_stale: false,
        };
        core.report_read(unreported);
        Ok(core)
    }

    /// Resends the read receipts that the store has not accepted.
    fn report_read(&mut self, unreported: Vec<LocalMessage>) {
        for message in unreported {
            let (user, id) = (message.key.from_user, message.key.message_id);
            if self.reported.insert(id, user.clone()).is_none() {
                self.protocol.read(&user.into(), vec![id]);
            }
        }
    }

    /// Begins a transaction. Returns whether [`Self::reload`] has to be called first.
    pub fn begin(&mut self) -> bool {
        if !self.is_stale {
            self.held_at_start = self.messenger.held_messages().clone();
        }
        self.is_stale
    }

    /// Reloads the state from the database after a failed transaction.
    pub fn reload(&mut self, stored: StoredDevice) -> Result<(), JsError> {
        self.messenger.reload(stored.records, stored.unfinished, self.held_at_start.clone())?;
        self.is_stale = false;
        let output = self.messenger.tick(unix_ms());
        self.collect(output);
        Ok(())
    }

    /// Whether [`Self::handle_inputs`] has something to do.
    #[wasm_bindgen(js_name = hasInputs)]
    pub fn has_inputs(&mut self) -> bool {
        self.queued.extend(self.responses.1.try_iter());
        !self.inputs.is_empty() || !self.queued.is_empty() || self.protocol.has_events()
    }

    /// Handles what has arrived from the gateway.
    #[wasm_bindgen(js_name = handleInputs)]
    pub fn handle_inputs(&mut self) {
        self.queued.extend(self.responses.1.try_iter());
        self.inputs.append(&mut self.queued);
        while self.inputs.len() < INPUTS_PER_TRANSACTION_MAX {
            let Some(event) = self.protocol.take_event() else { break };
            self.inputs.push(match event {
                Event::Online { server_time_ms, .. } => {
                    Input::Connected { status: self.protocol.key_status(), server_time_ms }
                }
                Event::Offline { .. } => Input::Disconnected,
                event => Input::Event(event),
            });
        }
        for input in self.inputs.clone() {
            let output = self.handle_input(input, unix_ms());
            self.collect(output);
        }
    }

    pub(crate) fn collect(&mut self, output: MessengerOutput) {
        self.changes.extend(output.changes.iter().map(convert::change_to_js));
        for action in output.actions {
            match convert::to_load_request(&action, self.messenger.user()) {
                Some(load) => self.changes.push(load),
                None => self.actions.push(action),
            }
        }
        self.events.extend(output.events);
    }

    /// Takes the pending database operations: the changes to store, then the requests to load.
    #[wasm_bindgen(js_name = takeChanges, unchecked_return_type = "Change[]")]
    pub fn take_changes(&mut self) -> Array {
        self.changes.drain(..).collect()
    }

    /// Handles the result of `loadSent`. `content` is `None` if the database does not have the
    /// message.
    #[wasm_bindgen(js_name = sentLoaded)]
    pub fn sent_loaded(&mut self, request_id: &[u8], content: Option<Vec<u8>>, state: u8) {
        let Ok(request_id) = request_id.try_into() else { return };
        let state = MessageState::from_number(state).unwrap_or(MessageState::Sent);
        let message = content.and_then(|content| LocalMessage::decode(&content, state));
        let output = self.messenger.send_again(request_id, message.as_ref(), unix_ms());
        self.collect(output);
    }

    /// Handles the result of `loadHistory`: the next messages, and the total number of messages.
    /// The last byte of each message is its state.
    #[wasm_bindgen(js_name = historyLoaded)]
    pub fn history_loaded(&mut self, device: u16, messages: Vec<js_sys::Uint8Array>, total: f64) {
        let decode = |bytes: js_sys::Uint8Array| {
            let bytes = bytes.to_vec();
            let (state, content) = bytes.split_last()?;
            LocalMessage::decode(content, MessageState::from_number(*state)?)
        };
        let messages: Vec<Option<LocalMessage>> = messages.into_iter().map(decode).collect();
        let output = self.messenger.send_history(device, &messages, total as u64, unix_ms());
        self.collect(output);
    }

    /// Carries out the actions of the transaction, and returns the events for the application. Call
    /// it after all changes are stored.
    #[wasm_bindgen(unchecked_return_type = "any[]")]
    pub fn commit(&mut self) -> Array {
        for input in self.inputs.drain(..) {
            if let Input::Event(Event::ReadAccepted { ids }) = input {
                ids.iter().for_each(|id| drop(self.reported.remove(id)));
            }
        }
        for action in std::mem::take(&mut self.actions) {
            self.execute(action);
        }
        self.events.drain(..).filter_map(|event| convert::event_to_js(&event)).collect()
    }

    /// Abandons a transaction that could not be stored. The next transaction handles the inputs
    /// again.
    #[wasm_bindgen(js_name = rollBack)]
    pub fn roll_back(&mut self) {
        self.changes.clear();
        self.actions.clear();
        self.events.clear();
        self.is_stale = true;
    }

    fn execute(&mut self, action: Action) {
        match action {
            Action::Send(message) => {
                let EncryptedMessage { message_id, to_user, to_device, body, .. } = message;
                let options = SendOptions {
                    to_own_devices: message.to_own_devices,
                    device_list_version: message.device_list_version,
                };
                let (to_user, body) = (to_user.into(), body.into());
                let outgoing = Outgoing { message_id, to_user, to_device, ttl_ms: 0, body };
                // Events report the result.
                self.protocol.send(outgoing, options, Callback::new(|_| ()));
            }
            Action::RequestKeys { id, request } => {
                let responses = self.responses.0.clone();
                let on_response = Callback::new(move |response: Result<_, SendError>| {
                    let response = response.map_err(|error| error.to_string());
                    let _ = responses.send(Input::Keys { id, response });
                });
                self.protocol.send_key_request(request, on_response);
            }
            Action::Signal { to_user, body } => {
                // Signals may be lost.
                let _ = self.protocol.signal(to_user.into(), body.into());
            }
            Action::Acknowledge { seq } => self.protocol.acknowledge(seq),
            Action::ReportRead { from_user, message_ids } => {
                let ids = message_ids.iter().map(|id| (*id, from_user.clone()));
                self.reported.extend(ids);
                self.protocol.read(&from_user.into(), message_ids);
            }
            // `collect` has moved them to the changes.
            Action::LoadSent { .. } | Action::LoadHistory { .. } => {}
        }
    }
}

/// Calls of the application, within a transaction.
#[wasm_bindgen]
impl DeviceCore {
    /// Writes a message. The database must not have a message with this id.
    pub fn send(
        &mut self,
        id: &str,
        to: &str,
        text: Option<String>,
        data: Option<Vec<u8>>,
    ) -> Result<(), JsError> {
        let body = match (text, data) {
            (Some(text), None) => MessageBody::Text(text),
            (None, Some(data)) => MessageBody::Data(data),
            _ => return Err(JsError::new("a message has either a text or data")),
        };
        let output =
            self.messenger.send(id_from_text(id)?, &user_from_text(to), body, unix_ms())?;
        self.collect(output);
        Ok(())
    }

    /// Marks messages from the user `from` as shown, and reports them as read.
    #[wasm_bindgen(js_name = markShown)]
    pub fn mark_shown(&mut self, from: &str, ids: Vec<String>) -> Result<(), JsError> {
        let ids = ids.iter().map(|id| id_from_text(id)).collect::<Result<Vec<_>, _>>()?;
        let output = self.messenger.show(&user_from_text(from), ids, unix_ms());
        self.collect(output);
        Ok(())
    }

    /// Adds a new device of this user to the account. `code` is the text that it shows.
    pub fn link(&mut self, code: &str) -> Result<(), JsError> {
        let output = self.messenger.link(code, unix_ms())?;
        self.collect(output);
        Ok(())
    }

    /// Removes another device of this user.
    #[wasm_bindgen(js_name = removeDevice)]
    pub fn remove_device(&mut self, device: u16) -> Result<(), JsError> {
        let output = self.messenger.remove_device(device, unix_ms())?;
        self.collect(output);
        Ok(())
    }

    /// Accepts the new key of `user`. Call it when the person who uses this device has seen that
    /// the key has changed.
    #[wasm_bindgen(js_name = confirmKey)]
    pub fn confirm_key(&mut self, user: &str) {
        let output = self.messenger.confirm_key(&user_from_text(user), unix_ms());
        self.collect(output);
    }

    /// Gives the user a new key, and removes all other devices.
    #[wasm_bindgen(js_name = resetAccount)]
    pub fn reset_account(&mut self) {
        let output = self.messenger.reset_account(unix_ms());
        self.collect(output);
    }

    /// Retries the work that is waiting for the keys of other users. Call it once or twice a
    /// minute.
    pub fn tick(&mut self) {
        self.queued.push(Input::Tick);
    }

    /// The known devices of a user.
    #[must_use]
    pub fn devices(&self, user: &str) -> Vec<u16> {
        self.messenger.devices(&user_from_text(user)).collect()
    }

    /// Whether the key of a user has changed, and [`Self::confirm_key`] was not called since.
    #[wasm_bindgen(js_name = hasChangedKey)]
    #[must_use]
    pub fn has_changed_key(&self, user: &str) -> bool {
        self.messenger.has_changed_key(&user_from_text(user))
    }

    /// Returns the safety number of this device's user and `user`.
    #[wasm_bindgen(js_name = safetyNumber)]
    #[must_use]
    pub fn safety_number(&self, user: &str) -> Option<String> {
        self.messenger.safety_number(&user_from_text(user)).map(|number| number.to_string())
    }
}

pub(crate) fn unix_ms() -> u64 {
    js_sys::Date::now() as u64
}
