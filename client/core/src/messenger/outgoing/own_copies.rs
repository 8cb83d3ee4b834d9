//! Makes sure that the user's other devices get a readable copy of each sent message.
//!
//! The server stores a copy after its message, and keeps the order only within one conversation.
//! So a later message can overtake a copy, and a receipt can arrive before the copy is stored.

use crate::{limits::ENCRYPTED_AHEAD_MAX, messenger::MessengerState};

impl MessengerState {
    /// Whether another message may be encrypted now. A copy in flight becomes unreadable if too
    /// many later messages overtake it; see [`ENCRYPTED_AHEAD_MAX`].
    pub(super) fn may_encrypt(&self) -> bool {
        let in_flight = self.outgoing.values().filter_map(|queue| queue.in_flight.front());
        let oldest = in_flight.map(|message| message.encrypted_before).min();
        self.is_only_device()
            || oldest.is_none_or(|oldest| self.encrypted_messages - oldest < ENCRYPTED_AHEAD_MAX)
    }

    /// Whether the server may still lack the copy of a message to `user`. If so, receipts for the
    /// message are held back. Once marked as delivered, the message would not be sent again after a
    /// restart, and its copy could be lost.
    pub(in crate::messenger) fn is_copy_pending(&self, user: &[u8], message_id: [u8; 16]) -> bool {
        let (Some(queue), Some(contact)) = (self.outgoing.get(user), self.contacts.get(user))
        else {
            return false;
        };
        // Without keys that may read it, the message may never be sent again.
        let waiting = queue.waiting.iter().filter(|it| it.is_readable_by(contact));
        let mut unsent = queue.in_flight.iter().chain(waiting);
        !contact.has_no_usable_list
            && !self.is_only_device()
            && unsent.any(|it| it.message_id == message_id)
    }

    /// Resumes the work that was waiting for a gateway's answer: applies held receipts, and sends
    /// waiting messages. The conversation with the oldest waiting message goes first.
    pub(super) fn continue_after_answer(&mut self) {
        self.apply_held_receipts();
        self.continue_catch_up();
        self.continue_heads_answers();
        self.continue_sharing_unblocks();
        let queues = self.outgoing.iter().filter_map(|(user, queue)| {
            let next = queue.waiting.front().into_iter().chain(queue.to_single_devices.first());
            Some((next.map(|message| message.order).min()?, user.clone()))
        });
        let mut users: Vec<(u64, Vec<u8>)> = queues.collect();
        users.sort_unstable();
        users.iter().for_each(|(_, user)| self.send_waiting(user));
    }
}
