//! What follows from a committed transaction.

use switchboard_api::device::v1::{Error, key_response::Response};

use super::Input;
use crate::{
    messenger::{Action, EncryptedMessage, LocalMessage, MessageKey, MessengerEvent},
    protocol::{Callback, DeviceProtocol, Outgoing, SendError, SendOptions},
};

/// An event for the application. Events of the connection do not wait for a transaction, so the
/// platform takes those from the protocol.
#[derive(Debug, PartialEq, Eq)]
pub enum RuntimeEvent {
    /// An event of a conversation or of the account.
    Messenger(MessengerEvent),
    /// The application has written a message on this device.
    Written(LocalMessage),
    /// The application has shown messages of a user on this device.
    Shown(Vec<u8>, Vec<[u8; 16]>),
    /// The device has stored all messages of its mailbox, and has sent all that it can send.
    Drained,
    /// Another process has changed the database.
    Changed,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub struct Effects {
    /// For the protocol.
    pub actions: Vec<Action>,
    /// For the application.
    pub events: Vec<RuntimeEvent>,
    /// To acknowledge without a *delivered* receipt.
    pub unreadable: Vec<UnreadableMessage>,
    /// The number of the device; 0 until it has one.
    pub device: u16,
}

/// A received message that the device cannot show.
#[derive(Debug)]
#[allow(missing_docs, reason = "the fields are those of a received message")]
pub struct UnreadableMessage {
    pub seq: u64,
    pub key: MessageKey,
    pub from_device: u16,
}

impl Effects {
    /// Passes the actions to the protocol, and returns the events. `on_input` gets each response
    /// about keys, for a later transaction.
    pub fn execute(
        self,
        protocol: &mut DeviceProtocol,
        on_input: &(impl Fn(Input) + Clone + Send + 'static),
    ) -> Vec<RuntimeEvent> {
        protocol.set_stored_device(self.device);
        for UnreadableMessage { seq, key, from_device } in self.unreadable {
            protocol.acknowledge_unreadable(seq, (&key.from_user, from_device), key.message_id);
        }
        for action in self.actions {
            match action {
                Action::Send(message) => {
                    let EncryptedMessage { message_id, to_user, to_device, body, .. } = message;
                    let options = SendOptions {
                        to_own_devices: message.to_own_devices,
                        device_list_version: message.device_list_version,
                    };
                    let to_user = to_user.into();
                    let body = body.into();
                    let outgoing = Outgoing { message_id, to_user, to_device, ttl_ms: 0, body };
                    protocol.send_encrypted(outgoing, options);
                }
                Action::Signal { to_user, body } => {
                    if let Err(error) = protocol.signal(to_user.into(), body.into()) {
                        tracing::warn!(%error, "signal not sent");
                    }
                }
                Action::RequestKeys { id, request } => {
                    let on_input = on_input.clone();
                    let on_response = Callback::new(move |response: Result<_, SendError>| {
                        let response = response.or_else(|error| match error {
                            SendError::Refused { code, message } => Ok(Response::Error(Error {
                                code: code.into(),
                                message,
                                ..<_>::default()
                            })),
                            other => Err(other.to_string()),
                        });
                        on_input(Input::Keys(id, response));
                    });
                    protocol.send_key_request(request, on_response);
                }
                Action::Acknowledge { seq } => protocol.acknowledge(seq),
                Action::ReportRead { from_user, message_ids } => {
                    protocol.read(&from_user.into(), message_ids);
                }
                Action::LoadSent { .. } | Action::LoadHistory { .. } => {
                    debug_assert!(false, "the transaction has loaded them");
                }
            }
        }
        self.events
    }
}
