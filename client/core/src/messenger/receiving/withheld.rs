//! Lists the messages that are stored, but hidden until the device has caught up.
//!
//! The notice that a timer has started lies later in the mailbox than its message. So an unread
//! message that disappears is *withheld* until the whole mailbox or backup is read. Later messages
//! of its conversation wait too, to keep their order. If the reading stalls, all of them appear
//! after [`WITHHELD_WAIT_MS`](crate::limits::WITHHELD_WAIT_MS).

use crate::{
    encryption::StoredRecord,
    messenger::{io::MessengerIo, local_message::MessageKey},
};

const RECORD_NAME: &str = "withheld";

#[derive(Debug, PartialEq)]
pub(crate) struct WithheldMessage {
    pub(crate) key: MessageKey,
    pub(crate) conversation: Vec<u8>,
    /// True if the message is from the history or a backup, and so has no event of its own.
    pub(crate) is_history: bool,
}

impl WithheldMessage {
    fn encode(&self, output: &mut Vec<u8>) {
        output.push(self.is_history.into());
        output.extend_from_slice(&self.key.message_id);
        for user in [&self.key.from_user, &self.conversation] {
            output.push(user.len() as u8);
            output.extend_from_slice(user);
        }
    }

    fn decode(input: &mut &[u8]) -> Option<Self> {
        let is_history = *input.split_off_first()? != 0;
        let message_id = *input.split_off(..16)?.first_chunk()?;
        let mut take_user = || {
            let length = usize::from(*input.split_off_first()?);
            Some(input.split_off(..length)?.to_vec())
        };
        let key = MessageKey { from_user: take_user()?, message_id };
        Some(Self { key, conversation: take_user()?, is_history })
    }
}

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct WithheldMessages {
    /// In the order of arrival.
    messages: Vec<WithheldMessage>,
    is_changed: bool,
}

impl WithheldMessages {
    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        record.name == RECORD_NAME
    }

    /// `None` if the record is damaged.
    pub(crate) fn add_record(&mut self, record: &StoredRecord) -> Option<()> {
        let mut input = &record.value[..];
        while !input.is_empty() {
            self.messages.push(WithheldMessage::decode(&mut input)?);
        }
        Some(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    pub(crate) fn contains(&self, key: &MessageKey) -> bool {
        self.messages.iter().rev().any(|message| message.key == *key)
    }

    pub(crate) fn has_conversation(&self, user: &[u8]) -> bool {
        self.messages.iter().rev().any(|message| message.conversation == user)
    }

    pub(crate) fn add(&mut self, message: WithheldMessage) {
        self.messages.push(message);
        self.is_changed = true;
    }

    pub(crate) fn take_all(&mut self) -> Vec<WithheldMessage> {
        self.is_changed |= !self.messages.is_empty();
        std::mem::take(&mut self.messages)
    }

    pub(crate) fn store_changes(&mut self, io: &mut MessengerIo) {
        if !std::mem::take(&mut self.is_changed) {
            return;
        }
        let name = RECORD_NAME.to_owned();
        let mut value = Vec::new();
        self.messages.iter().for_each(|message| message.encode(&mut value));
        if value.is_empty() {
            io.delete_record(name);
        } else {
            io.put_record(StoredRecord { name, value });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_stable() {
        let key = MessageKey { from_user: "al".into(), message_id: [7; 16] };
        let message = WithheldMessage { key, conversation: "bob".into(), is_history: true };
        let mut encoded = Vec::new();
        message.encode(&mut encoded);
        assert_eq!(encoded, [&[1][..], &[7; 16], b"\x02al\x03bob"].concat());
        assert_eq!(WithheldMessage::decode(&mut &encoded[..]), Some(message));
        assert_eq!(WithheldMessage::decode(&mut &encoded[..22]), None);
    }
}
