//! Messages that no device stores. They are in no chain, and are never repeated.

use super::UnsentMessage;
use crate::{
    content::Extras,
    encryption::ContentKind,
    messenger::{LocalMessage, MessengerState},
};

impl UnsentMessage {
    pub(super) fn transient_until_ms(&self) -> Option<u64> {
        let (ContentKind::Data(data), None) = (&self.content.kind, &self.extension.stamp) else {
            return None;
        };
        Some(Extras::unpack(data).transient_until_ms).filter(|until_ms| *until_ms != 0)
    }
}

impl MessengerState {
    pub(super) fn send_transient(&mut self, message: &LocalMessage) {
        let now_ms = self.server_time_ms();
        if let Some(queue) = self.outgoing.get_mut(&message.conversation) {
            queue
                .waiting
                .retain(|it| it.transient_until_ms().is_none_or(|until_ms| now_ms <= until_ms));
        }
        self.queue_stored(message);
        self.send_waiting(&message.conversation);
    }
}
