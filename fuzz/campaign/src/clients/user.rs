//! The device of a user, with or without encryption, and its events in one form.

use std::path::Path;

use anyhow::Result;
use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt as _, poll_fn};
use switchboard_device::{Device, Event, Outgoing, ReceiptState, new_message_id};
use switchboard_messenger::{
    DatabaseKey, MessageBody, MessageState, Messenger, MessengerEvent, Update,
};
use tokio::sync::mpsc::Receiver;

use super::logins::DeviceLogins;

#[derive(Clone)]
pub(super) enum UserDevice {
    Plain(Device),
    Encrypting(Messenger),
}

/// A message as its recipient sees it.
pub(super) struct ShownMessage {
    pub(super) id: [u8; 16],
    pub(super) from: Vec<u8>,
    pub(super) body: Vec<u8>,
    /// Only devices without encryption see the seq.
    pub(super) seq: Option<u64>,
    pub(super) is_encrypted: bool,
}

pub(super) enum UserEvent {
    Online,
    /// `is_final`: the device does not connect again by itself.
    Offline {
        is_replaced: bool,
        is_final: bool,
    },
    /// Other users can encrypt for this device.
    KeysPublished,
    /// Only devices without encryption see when the message was stored.
    Accepted {
        id: [u8; 16],
        stored_at_ms: Option<u64>,
    },
    Refused {
        id: [u8; 16],
        reason: String,
    },
    Shown(ShownMessage),
    Receipt {
        id: [u8; 16],
        by: Vec<u8>,
        state: ReceiptState,
    },
    /// A sign that encryption does not work.
    Alarm(String),
}

impl UserDevice {
    pub(super) async fn start(
        logins: &DeviceLogins,
        name: &str,
        transport: usize,
        encrypts: bool,
    ) -> Result<(Self, BoxStream<'static, UserEvent>)> {
        let (device, events) = logins.start_device(name, transport)?;
        if !encrypts {
            return Ok(Self::plain(device, events));
        }
        let database = format!("{name}.db");
        let key = DatabaseKey::create();
        let opened = Messenger::open(name, 1, Path::new(&database), &key, (device, events));
        let (messenger, mut updates) = opened.await?;
        let updates = poll_fn(move |context| updates.poll_recv(context));
        let events = updates.flat_map(|it| futures::stream::iter(from_update(it)));
        Ok((Self::Encrypting(messenger), events.boxed()))
    }

    pub(super) fn plain(
        device: Device,
        mut events: Receiver<Event>,
    ) -> (Self, BoxStream<'static, UserEvent>) {
        let events = poll_fn(move |context| events.poll_recv(context));
        let events = events.flat_map(|it| futures::stream::iter(from_device_event(it)));
        (Self::Plain(device), events.boxed())
    }

    pub(super) fn connection(&self) -> &Device {
        match self {
            Self::Plain(device) => device,
            Self::Encrypting(messenger) => messenger.connection(),
        }
    }

    /// Writes a text, and returns its id as soon as the device has it.
    pub(super) async fn write(&self, to: &str, text: String) -> Result<[u8; 16]> {
        match self {
            Self::Plain(device) => {
                let message_id = new_message_id();
                let to_user = to.to_owned().into();
                let body = text.into();
                // The result arrives as an event too.
                drop(device.send(Outgoing { message_id, to_user, to_device: 0, ttl_ms: 0, body }));
                Ok(message_id)
            }
            Self::Encrypting(messenger) => Ok(messenger.send(to, text).await?),
        }
    }

    /// Acknowledges a message, and reports it as read if `is_read` is set.
    pub(super) async fn confirm(&self, message: ShownMessage, is_read: bool) -> Result<()> {
        match self {
            Self::Plain(device) => {
                device.acknowledge(message.seq.unwrap_or_default());
                if is_read {
                    device.read(&Bytes::from(message.from), vec![message.id]);
                }
            }
            Self::Encrypting(messenger) if is_read => {
                messenger.show(message.from, vec![message.id]).await?;
            }
            Self::Encrypting(_) => {}
        }
        Ok(())
    }
}

fn from_device_event(event: Event) -> Option<UserEvent> {
    Some(match event {
        Event::Online { .. } => UserEvent::Online,
        Event::Offline { replaced, fatal, .. } => {
            UserEvent::Offline { is_replaced: replaced, is_final: replaced || fatal }
        }
        Event::Accepted { message_id, at_ms, .. } => {
            UserEvent::Accepted { id: message_id, stored_at_ms: Some(at_ms) }
        }
        Event::Refused { message_id, message, .. } => {
            UserEvent::Refused { id: message_id, reason: message }
        }
        Event::Message(message) => UserEvent::Shown(ShownMessage {
            id: message.message_id,
            from: message.from_user.into(),
            body: message.body.into(),
            seq: Some(message.seq),
            is_encrypted: false,
        }),
        Event::Receipt { message_id, state, by_user, .. } => {
            UserEvent::Receipt { id: message_id, by: by_user.into(), state }
        }
        _ => return None,
    })
}

fn from_update(update: Update) -> Vec<UserEvent> {
    match update {
        Update::Online => vec![UserEvent::Online],
        Update::Offline { replaced, fatal, .. } => {
            vec![UserEvent::Offline { is_replaced: replaced, is_final: replaced || fatal }]
        }
        Update::Messenger(event) => from_messenger_event(event),
        _ => Vec::new(),
    }
}

fn from_messenger_event(event: MessengerEvent) -> Vec<UserEvent> {
    match event {
        MessengerEvent::Linked => vec![UserEvent::KeysPublished],
        MessengerEvent::State { conversation: by, message_id: id, state } => {
            // A messenger does not report *sent* if a receipt has arrived first.
            let accepted = UserEvent::Accepted { id, stored_at_ms: None };
            let receipt = |state| UserEvent::Receipt { id, by, state };
            match state {
                MessageState::Sent => vec![accepted],
                MessageState::Delivered => vec![accepted, receipt(ReceiptState::Delivered)],
                MessageState::Read => vec![accepted, receipt(ReceiptState::Read)],
                _ => Vec::new(),
            }
        }
        MessengerEvent::NotSent { message_id, reason, .. } => {
            vec![UserEvent::Refused { id: message_id, reason }]
        }
        MessengerEvent::Message(message) => vec![UserEvent::Shown(ShownMessage {
            id: message.key.message_id,
            from: message.key.from_user,
            body: match message.body {
                MessageBody::Text(text) => text.into_bytes(),
                MessageBody::Data(_) | MessageBody::Unreadable(_) => Vec::new(),
            },
            seq: None,
            is_encrypted: message.is_encrypted,
        })],
        MessengerEvent::KeyChanged { .. }
        | MessengerEvent::InvalidKeys { .. }
        | MessengerEvent::Unreadable { .. }
        | MessengerEvent::Forged { .. }
        | MessengerEvent::UpdateNeeded { .. }
        | MessengerEvent::NotLinked { .. }
        | MessengerEvent::Removed => vec![UserEvent::Alarm(format!("{event:?}"))],
        _ => Vec::new(),
    }
}
