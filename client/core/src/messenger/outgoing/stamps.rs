//! Stamps outgoing messages, and holds back those that the recipient's key may not read.

use super::UnsentMessage;
use crate::{
    encryption::{DeviceIdentity, Extension, Stamp},
    messenger::{
        Change, LocalMessage, MessageState, MessengerEvent, MessengerState, contact::Contact,
    },
};

impl UnsentMessage {
    pub(super) fn is_readable_by(&self, recipient: &Contact) -> bool {
        match &self.extension.stamp {
            Some(stamp) => recipient.may_read(&stamp.user_key),
            None => self.transient_until_ms().is_none() || !recipient.has_changed_key(),
        }
    }
}

impl MessengerState {
    /// Whether a message waits for keys of its recipient, or for their confirmation. It may never
    /// leave this device.
    pub(crate) fn is_held_back(&self, message: &LocalMessage) -> bool {
        message.state == MessageState::Waiting
            && self.outgoing.get(&message.conversation).is_some_and(|queue| {
                queue.waiting.iter().any(|it| it.message_id == message.key.message_id)
            })
    }

    /// Appends a message that was just written to its chain.
    pub(super) fn stamp_new_message(
        &mut self,
        to_user: &[u8],
        message_id: [u8; 16],
        expires_at_ms: u64,
    ) {
        let contact = self.contacts.entry(to_user.to_vec()).or_default();
        let stamp = contact.keys.stamp(message_id, contact.key_prefix(), self.now_ms);
        self.output.changes.push(Change::PutRecord(contact.keys.to_record(to_user)));
        self.keep_until_delivered(to_user, message_id, Stamp { expires_at_ms, ..stamp });
    }

    /// Takes the oldest waiting message that the user's present key may read. Later messages pass
    /// one that is held back, because a program may never confirm a key.
    pub(super) fn take_next_permitted(&mut self, user: &[u8]) -> Option<UnsentMessage> {
        let (contact, queue) = (self.contacts.get(user)?, self.outgoing.get_mut(user)?);
        let is_permitted = |it: &UnsentMessage| user == self.user || it.is_readable_by(contact);
        let position = queue.waiting.iter().position(is_permitted);
        let is_holding = !queue.waiting.is_empty() && position != Some(0);
        if !std::mem::replace(&mut queue.is_hold_reported, is_holding) && is_holding {
            self.output.events.push(MessengerEvent::WaitingForConfirmation { user: user.to_vec() });
        }
        queue.waiting.remove(position?)
    }

    /// The extension as it is encrypted for devices of the recipient and of the sender. A message
    /// to all devices counts as written for the recipient's present key from now on.
    pub(super) fn prepare_extension(
        &mut self,
        user: &[u8],
        message: &mut UnsentMessage,
        [recipients, own]: [&[DeviceIdentity]; 2],
    ) -> Extension {
        let mut extension = message.extension.clone();
        let Some(stamp) = &mut extension.stamp else { return extension };
        if !recipients.is_empty() && user != self.user {
            let contact = self.contacts.entry(user.to_vec()).or_default();
            let key = contact.key_prefix();
            let had_old_key = message.to_device.is_some_and(|it| contact.has_outlived_key(it));
            stamp.is_first_for_key |=
                !had_old_key && !stamp.user_key.is_empty() && stamp.user_key != key;
            stamp.user_key = key;
        }
        if message.to_device.is_none() {
            self.record_encryption(user, message.message_id, stamp, recipients);
            message.extension.stamp = Some(stamp.clone());
        }
        let has_own_readers = !own.is_empty() || user == self.user;
        let user_key = if has_own_readers { stamp.user_key.clone() } else { Vec::new() };
        *stamp = Stamp { user_key, repeats: 0, ..stamp.clone() };
        extension
    }
}
