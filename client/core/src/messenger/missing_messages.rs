//! Asks senders to resend the messages that this device could not decrypt.

use super::{LocalMessage, MessageKey, MessengerState};
use crate::{
    encryption::{Content, ContentKind},
    limits::MISSING_MESSAGE_AGE_MAX_MS,
};

/// A message that this device could not decrypt.
#[derive(Debug)]
pub(super) struct MissingMessage {
    /// A sequence number: messages that were stored later have higher numbers.
    order: u64,
    from_device: u16,
    /// The time at which the store got the message, Unix milliseconds.
    stored_at_ms: u64,
    /// Whether this process has requested it.
    is_requested: bool,
}

impl MessengerState {
    /// Remembers a message in the state [`MessageState::Missing`](super::MessageState).
    pub(super) fn add_missing(&mut self, message: &LocalMessage) {
        self.last_order += 1;
        let (order, from_device) = (self.last_order, message.from_device);
        let stored_at_ms = message.written_at_ms;
        self.missing.entry(message.key.clone()).or_insert(MissingMessage {
            order,
            from_device,
            stored_at_ms,
            is_requested: false,
        });
    }

    /// Queues the requests for missing messages. Each process requests a message once, because the
    /// devices that get a request store it. Old messages are not requested: the devices that had
    /// them may be lost.
    pub(super) fn request_missing_messages(&mut self) {
        // Only a linked device knows the other devices of its user.
        if !self.is_online || !self.is_linked() {
            return;
        }
        let mut due = Vec::new();
        for (key, missing) in &mut self.missing {
            let age_ms = self.server_clock.now_ms().saturating_sub(missing.stored_at_ms);
            if !missing.is_requested && age_ms <= MISSING_MESSAGE_AGE_MAX_MS {
                missing.is_requested = true;
                due.push((missing.order, key.clone(), missing.from_device));
            }
        }
        due.sort_unstable();
        for (_, key, from_device) in due {
            self.request_again(key, from_device);
        }
    }

    /// Starts a new encryption session with the sender of a message, and asks for the message
    /// again. All devices of the sending user are asked, because the original device may be lost.
    fn request_again(&mut self, key: MessageKey, from_device: u16) {
        let MessageKey { from_user, message_id } = key;
        let contact = self.contacts.entry(from_user.clone()).or_default();
        contact.with_lost_session.insert(from_device);
        let mut devices: Vec<u16> = self.devices(&from_user).collect();
        if devices.is_empty() {
            devices.push(from_device);
        }
        for device in devices {
            let kind = ContentKind::Resend { message_ids: vec![message_id] };
            let content = Content::new(&from_user[..], self.now_ms, kind);
            self.queue_to_device(&from_user, device, content);
        }
    }
}
