//! Inputs for the messenger. If storing the resulting changes fails, the inputs are handled again.

use switchboard_api::device::v1::{key_response::Response, receipt};
use switchboard_core::{
    messenger::{MessageState, MessengerOutput, ReceivedMessage, ReceivedReceipt},
    protocol::{Event, KeyStatus},
};

use crate::DeviceCore;

#[derive(Clone, Debug)]
pub(crate) enum Input {
    Connected { status: KeyStatus, server_time_ms: u64 },
    Disconnected,
    Event(Event),
    Keys { id: u64, response: Result<Response, String> },
    Tick,
    SignalsDue,
}

impl DeviceCore {
    pub(crate) fn handle_input(&mut self, input: Input, now_ms: u64) -> MessengerOutput {
        match input {
            Input::Connected { status, server_time_ms } => {
                let output = self.messenger.compare_clocks(server_time_ms, now_ms);
                self.collect(output);
                self.messenger.connected(status, now_ms)
            }
            Input::Disconnected => {
                self.messenger.disconnected();
                MessengerOutput::default()
            }
            Input::Keys { id, response } => self.messenger.receive_keys(id, response, now_ms),
            Input::SignalsDue => self.messenger.poll_signals(now_ms),
            Input::Tick => self.messenger.tick(now_ms),
            Input::Event(event) => self.handle_event(event, now_ms),
        }
    }

    fn handle_event(&mut self, event: Event, now_ms: u64) -> MessengerOutput {
        match event {
            Event::Message(message) => {
                let message = ReceivedMessage {
                    message_id: message.message_id,
                    from_user: message.from_user.to_vec(),
                    from_device: message.from_device,
                    seq: message.seq,
                    stored_at_ms: message.enqueued_at_ms,
                    body: message.body.to_vec(),
                };
                self.messenger.receive(message, now_ms)
            }
            Event::Accepted { message_id, .. } => self.messenger.accepted(message_id, now_ms),
            Event::Refused { message_id, code, message } => {
                self.messenger.refused(message_id, code, message, now_ms)
            }
            Event::Receipt { message_id, state, by_user, seq, .. } => {
                let state = match state {
                    receipt::State::Delivered => MessageState::Delivered,
                    receipt::State::Read => MessageState::Read,
                };
                let by_user = by_user.to_vec();
                self.messenger.receipt(ReceivedReceipt { message_id, by_user, state, seq }, now_ms)
            }
            Event::ReadAccepted { ids } => {
                let mut output = MessengerOutput::default();
                for id in ids {
                    let Some(user) = self.reported.get(&id) else { continue };
                    let reported = self.messenger.read_reported(user, &[id], now_ms);
                    output.changes.extend(reported.changes);
                    output.actions.extend(reported.actions);
                    output.events.extend(reported.events);
                }
                output
            }
            Event::Signal { from_user, from_device, body } => {
                self.messenger.receive_signal(&from_user, from_device, &body, now_ms)
            }
            Event::Drained => self.messenger.drained(now_ms),
            Event::KeysLow { .. } => self.messenger.keys_low(now_ms),
            _ => MessengerOutput::default(),
        }
    }
}
