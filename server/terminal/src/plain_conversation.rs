//! The device behind a chat without `--data`: it neither encrypts nor keeps messages.
//!
//! Messages of users outside the chat are shown too, with the name of their sender.

use std::{
    collections::{HashMap, VecDeque},
    pin::pin,
};

use bytes::Bytes;
use futures::FutureExt as _;
use switchboard_api::limits::BODY_BYTES_MAX;
use switchboard_core::is_envelope;
use switchboard_device::{Device, Event, Incoming, Outgoing, ReceiptState, new_message_id};
use switchboard_messenger::{MessageKey, MessageState};
use switchboard_output::format::{DeviceName, format_user};
use tokio::{sync::mpsc, time::Instant};

use super::access::{AccessAction, AccessCommand};
use super::chat::{ChatMessage, Console, Conversation, DatabaseCommand};
use super::connection_notice::ConnectionNotice;
use super::encrypted_message::EncryptedMessageCounter;
use super::{DeviceLogin, connect, device_stopped_error};
use crate::error::DeviceError;

pub(super) struct PlainConversation {
    device: Device,
    events: mpsc::Receiver<Event>,
    /// Events that have arrived during a command.
    postponed: VecDeque<Event>,
    user: Bytes,
    to: DeviceName,
    /// The messages that the user has sent, by id.
    sent: HashMap<[u8; 16], ChatMessage>,
    encrypted: EncryptedMessageCounter,
    connection: ConnectionNotice,
    /// The messages that are printed, and do not count as read yet.
    unseen: Vec<MessageKey>,
}

impl PlainConversation {
    pub(super) async fn open(mut login: DeviceLogin, to: DeviceName) -> Result<Self, DeviceError> {
        login.options.window = EncryptedMessageCounter::WINDOW;
        let user = login.options.user.clone();
        let (device, events) = connect(login).await?;
        Ok(Self {
            device,
            events,
            postponed: VecDeque::new(),
            user,
            to,
            sent: HashMap::new(),
            encrypted: EncryptedMessageCounter::default(),
            connection: ConnectionNotice::default(),
            unseen: Vec::new(),
        })
    }

    fn show_message(
        &mut self,
        message: &Incoming,
        console: &mut Console,
    ) -> Result<(), DeviceError> {
        let Incoming { from_user, message_id, body, .. } = message;
        if is_envelope(body) {
            console.notify(&EncryptedMessageCounter::format_notice(message))?;
            return self.encrypted.add();
        }
        let key = MessageKey { from_user: from_user.to_vec(), message_id: *message_id };
        console.print(&ChatMessage::received(key.clone(), body))?;
        self.device.acknowledge(message.seq);
        self.unseen.push(key);
        Ok(())
    }
}

impl Conversation for PlainConversation {
    type Event = Event;

    const HAS_DATABASE: bool = false;

    async fn show_start(&mut self, console: &mut Console) -> Result<(), DeviceError> {
        let to = format_user(&self.to.user);
        console.greet(&format!("connected; type a line to write to {to}, Ctrl-D or /quit to leave"))
    }

    async fn next_event(&mut self) -> Result<Event, DeviceError> {
        if let Some(event) = self.postponed.pop_front() {
            return Ok(event);
        }
        self.events.recv().await.ok_or_else(device_stopped_error)
    }

    async fn show_event(&mut self, event: Event, console: &mut Console) -> Result<(), DeviceError> {
        let mut notify = |notice: Option<String>| notice.map_or(Ok(()), |it| console.notify(&it));
        let (message_id, state, refusal) = match event {
            Event::Accepted { message_id, .. } => (message_id, MessageState::Sent, None),
            // Any user can send a receipt for any id.
            Event::Receipt { message_id, state, by_user, .. } if by_user == self.to.user => {
                match state {
                    ReceiptState::Delivered => (message_id, MessageState::Delivered, None),
                    ReceiptState::Read => (message_id, MessageState::Read, None),
                }
            }
            Event::Refused { message_id, message, .. } => {
                (message_id, MessageState::Refused, Some(message))
            }
            Event::Message(message) => return self.show_message(&message, console),
            Event::Online { .. } => return notify(self.connection.connected()),
            Event::Offline { reason, replaced: true, .. } => {
                let help = "a device has one connection; use another device with --as USER/DEV";
                let error = DeviceError::new(format!("this device connected elsewhere: {reason}"));
                return Err(error.with_help(help));
            }
            Event::Offline { reason, fatal: true, .. } => return Err(DeviceError::new(reason)),
            Event::Offline { reason, .. } => return notify(self.connection.disconnected(&reason)),
            _ => return Ok(()),
        };
        let Some(message) = self.sent.get_mut(&message_id) else { return Ok(()) };
        message.state = state;
        message.refusal = refusal;
        console.show(message).map(drop)
    }

    async fn report_seen(&mut self) -> Result<(), DeviceError> {
        for key in self.unseen.drain(..) {
            self.device.read(&key.from_user.into(), vec![key.message_id]);
        }
        Ok(())
    }

    async fn send(&mut self, text: &str) -> Result<Option<MessageKey>, DeviceError> {
        if text.len() > BODY_BYTES_MAX {
            let error = format!("not sent: a message has at most {BODY_BYTES_MAX} bytes");
            return Err(DeviceError::new(error));
        }
        let message_id = new_message_id();
        let result = self.device.send(Outgoing {
            message_id,
            to_user: self.to.user.clone(),
            to_device: self.to.device.unwrap_or(0),
            ttl_ms: 0,
            body: Bytes::copy_from_slice(text.as_bytes()),
        });
        // A full outbox fails at once. Events report all other results.
        if let Some(Err(error)) = result.now_or_never() {
            return Err(DeviceError::new(format!("not sent: {error}")));
        }
        let key = MessageKey { from_user: self.user.to_vec(), message_id };
        self.sent.insert(message_id, ChatMessage::typed(key.clone(), text));
        Ok(Some(key))
    }

    async fn execute(&mut self, _: DatabaseCommand<'_>) -> Result<Vec<String>, DeviceError> {
        Err(DeviceError::new("not sent: this command needs a chat with --data"))
    }

    async fn protect(
        &mut self,
        action: AccessAction,
        user: Option<Bytes>,
    ) -> Result<String, DeviceError> {
        let command = AccessCommand { user: user.unwrap_or_else(|| self.to.user.clone()), action };
        let mut request = pin!(command.request(&self.device, self.user.clone()));
        // During a flood, the answer is behind events.
        loop {
            tokio::select! {
                summary = &mut request => return Ok(command.format(&summary?)),
                Some(event) = self.events.recv() => self.postponed.push_back(event),
            }
        }
    }

    /// Unsent messages would be lost, so only the user can give up.
    fn give_up_at(&self, _: Instant) -> Option<Instant> {
        None
    }

    async fn close(self, _: usize) -> Result<(), DeviceError> {
        self.device.shutdown().await;
        Ok(())
    }
}
