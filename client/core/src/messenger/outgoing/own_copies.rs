//! Makes sure that the user's other devices get a readable copy of each sent message.
//!
//! The server stores a copy after its message, and keeps the order only within one conversation.
//! So a later message can overtake a copy, and a receipt can arrive before the copy is stored.
//!
//! Any number of messages can overtake one to an unreachable recipient. Such a *postponed* message
//! loses its copy. When it is accepted, the other devices get it as if they had requested it.

use super::UnsentMessage;
use crate::{
    limits::{ENCRYPTED_AHEAD_MAX, ENCRYPTED_AHEAD_RESERVE},
    messenger::{MessengerOutput, MessengerState},
};

impl MessengerState {
    /// Whether another message to `user` may be encrypted now. A copy in flight becomes unreadable if
    /// its reader has to skip too many later ones; see [`ENCRYPTED_AHEAD_MAX`].
    pub(super) fn may_encrypt(&self, user: &[u8]) -> bool {
        if self.is_only_device() {
            return true;
        }
        let (mut in_flight, mut abandoned) = (0, 0);
        for queue in self.outgoing.values() {
            for message in queue.in_flight.iter().filter(|it| !it.is_postponed) {
                in_flight += 1;
                abandoned = abandoned.max(self.abandoned_copies - message.abandoned_before);
            }
        }
        let is_busy = self.outgoing.get(user).is_some_and(|queue| !queue.in_flight.is_empty());
        let reserve = if is_busy { ENCRYPTED_AHEAD_RESERVE } else { 0 };
        in_flight + abandoned + reserve < ENCRYPTED_AHEAD_MAX
    }

    /// Lets other conversations pass these messages. Those to the own user still count as in flight,
    /// because they share their encryption sessions with the copies.
    pub(crate) fn postponed(&mut self, ids: &[[u8; 16]], now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            for (user, queue) in &mut messenger.outgoing {
                for message in &mut queue.in_flight {
                    if !message.is_postponed
                        && *user != messenger.user
                        && ids.contains(&message.message_id)
                    {
                        message.is_postponed = true;
                        messenger.abandoned_copies += 1;
                    }
                }
            }
            messenger.continue_after_answer();
        })
    }

    pub(super) fn send_late_copy(&mut self, user: &[u8], message: &UnsentMessage) {
        if !message.is_postponed
            || message.to_device.is_some()
            || message.transient_until_ms().is_some()
        {
            return;
        }
        let own_user = self.user.clone();
        for reader in self.devices_with_session(&own_user) {
            self.accept_resend_requests(&own_user, reader.device, vec![message.message_id]);
        }
        if let Some(queue) = self.outgoing.get_mut(user) {
            queue.late_copy = Some(message.message_id);
        }
    }

    /// Whether the copy of the next message to `user` would overtake a late one.
    pub(super) fn awaits_late_copy(&self, user: &[u8]) -> bool {
        let late_copy = self.outgoing.get(user).and_then(|queue| queue.late_copy);
        late_copy.is_some_and(|id| self.is_resending_to_own_device(id))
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
