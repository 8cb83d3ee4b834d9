//! What arrives from the gateway.

use switchboard_api::device::v1::{key_response::Response, receipt};

use crate::{
    encryption::FrankingTag,
    messenger::{Action, MessageState, ReceivedMessage, ReceivedReceipt},
    protocol::{DeviceProtocol, Event, Incoming, Login},
    runtime::Runtime,
    store::{Rows, Store},
};

/// See the module documentation.
#[derive(Clone, Debug)]
pub enum Input {
    /// An event of the protocol, and what the gateway has said at the last login.
    Event(Event, Login),
    /// The response to the request about keys with this id.
    Keys(u64, Result<Response, String>),
    /// A message with the store's proof for a report.
    TaggedMessage(Incoming, FrankingTag),
}

impl Input {
    /// Adds what the protocol knows about one of its events.
    #[must_use]
    pub fn from_event(event: Event, protocol: &DeviceProtocol) -> Self {
        if let Event::Message(message) = &event
            && let Some(tag) = protocol.franking_tag(message.seq)
        {
            return Self::TaggedMessage(message.clone(), tag);
        }
        Self::Event(event, protocol.login())
    }
}

impl Runtime {
    pub(super) async fn handle_input<R: Rows>(
        &mut self,
        store: &Store<'_, R>,
        input: Input,
    ) -> Result<(), R::Error> {
        let messenger = &mut self.messenger;
        let now_ms = self.now_ms;
        let (event, login, tag) = match input {
            Input::Event(event, login) => (event, login, None),
            Input::TaggedMessage(message, tag) => {
                (Event::Message(message), Login::default(), Some(tag))
            }
            Input::Keys(id, response) => {
                let output = messenger.receive_keys(id, response, now_ms);
                return self.store_output(store, output).await;
            }
        };
        if matches!(event, Event::Online { .. }) {
            self.has_wrong_number =
                self.is_number_assigned && ![0, login.device].contains(&messenger.device());
        }
        let output = match event {
            Event::Online { .. } | Event::Message(_) if self.has_wrong_number => return Ok(()),
            Event::Online { server_time_ms, epoch, .. } => {
                let output = messenger.compare_clocks(server_time_ms, now_ms);
                self.store_output(store, output).await?;
                (self.is_draining, self.settings_repairs) = (false, <_>::default());
                self.messenger.logged_in(login, epoch, now_ms)
            }
            Event::Offline { .. } => {
                messenger.disconnected();
                return Ok(());
            }
            Event::Message(message) => {
                let message = ReceivedMessage {
                    message_id: message.message_id,
                    from_user: message.from_user.to_vec(),
                    from_device: message.from_device,
                    seq: message.seq,
                    stored_at_ms: message.enqueued_at_ms,
                    body: message.body.to_vec(),
                };
                messenger.receive_tagged(message, tag, now_ms)
            }
            Event::Accepted { message_id, .. } => messenger.accepted(message_id, now_ms),
            Event::Refused { message_id, code, message } => {
                messenger.refused(message_id, code, message, now_ms)
            }
            Event::Receipt { message_id, state, by_user, seq, .. } => {
                let state = match state {
                    receipt::State::Delivered => MessageState::Delivered,
                    receipt::State::Read => MessageState::Read,
                };
                let by_user = by_user.to_vec();
                let key = messenger.receipt_key(message_id);
                // Any user can send a receipt for any id.
                if store.is_in_other_conversation(&key, &by_user).await? {
                    self.effects.actions.push(Action::Acknowledge { seq });
                    return Ok(());
                }
                messenger.receipt(ReceivedReceipt { message_id, by_user, state, seq }, now_ms)
            }
            Event::ReadAccepted { ids } => {
                for id in ids {
                    let Some(from_user) = self.reported.get(&id) else { continue };
                    let output = self.messenger.read_reported(from_user, &[id], now_ms);
                    self.store_output(store, output).await?;
                }
                return Ok(());
            }
            Event::Signal { from_user, from_device, body } => {
                messenger.receive_signal(&from_user, from_device, &body, now_ms)
            }
            Event::AccessChanged { version } => messenger.access_changed(version, now_ms),
            Event::Postponed { ids } => messenger.postponed(&ids, now_ms),
            Event::KeysUnreachable { user } => messenger.keys_unreachable(&user, now_ms),
            Event::KeysLow { .. } => messenger.keys_low(now_ms),
            Event::Drained => {
                self.is_draining = true;
                messenger.drained(now_ms)
            }
            Event::PushTokenRefused { .. } | Event::RenewalFailed { .. } => return Ok(()),
        };
        self.store_output(store, output).await
    }
}
