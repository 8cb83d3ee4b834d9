//! Handles the gateway's answers to messages.

use switchboard_api::device::v1::error::Code;

use super::UnsentMessage;
use crate::messenger::{MessengerEvent, MessengerOutput, MessengerState};

const NOT_ALLOWED: &str = "you are not allowed to write to this user";

impl MessengerState {
    /// Marks a message as sent, and sends the messages that waited for it. Call it when a gateway
    /// has accepted the message, which is then durable.
    pub fn accepted(&mut self, message_id: [u8; 16], now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            let Some((user, message)) = messenger.take_in_flight(message_id) else { return };
            messenger.confirm_sent(&message);
            messenger.send_late_copy(&user, &message);
            messenger.end_resend_request(message_id);
            messenger.end_request(&message);
            if messenger.end_read_notice(message_id) {
                messenger.queue_read_notices();
            }
            if let Some(device) = message.to_device.filter(|_| user == messenger.user) {
                messenger.confirm_setup(device, &message.content.kind);
            }
            messenger.continue_after_answer();
        })
    }

    /// Handles a gateway's permanent refusal of a message. After `DevicesChanged`, the message is
    /// encrypted again for the recipient's current devices. With any other code, it fails.
    pub fn refused(
        &mut self,
        message_id: [u8; 16],
        code: Code,
        reason: String,
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            let Some((user, message)) = messenger.take_in_flight(message_id) else { return };
            messenger.abandoned_copies += u64::from(!message.is_postponed);
            match code {
                Code::DevicesChanged => {
                    messenger.forget_readers(&user, message_id);
                    messenger.outgoing.entry(user.clone()).or_default().return_message(message);
                    messenger.request_devices(&user);
                }
                Code::NotAllowed => messenger.fail_as_not_allowed(&message),
                _ => messenger.fail_message(&message, reason),
            }
            messenger.continue_after_answer();
        })
    }

    fn fail_as_not_allowed(&mut self, message: &UnsentMessage) {
        if message.to_device.is_none() {
            let (conversation, message_id) = (message.content.to_user.clone(), message.message_id);
            self.output.events.push(MessengerEvent::NotAllowed { conversation, message_id });
        }
        self.fail_message(message, NOT_ALLOWED.to_owned());
    }

    /// Fails all that waits for keys of a user, after the store has refused them as not allowed.
    pub(in crate::messenger) fn refuse_waiting(&mut self, user: &[u8]) {
        self.contacts.entry(user.to_vec()).or_default().is_claiming = false;
        self.drop_repairs(user);
        while let Some(message) = self.outgoing.get_mut(user).and_then(|it| it.waiting.pop_front())
        {
            self.fail_as_not_allowed(&message);
        }
        self.continue_after_answer();
    }

    pub(super) fn drop_repairs(&mut self, user: &[u8]) {
        let Some(queue) = self.outgoing.get_mut(user) else { return };
        for message in std::mem::take(&mut queue.to_single_devices) {
            self.fail_message(&message, NOT_ALLOWED.to_owned());
        }
    }

    fn take_in_flight(&mut self, message_id: [u8; 16]) -> Option<(Vec<u8>, UnsentMessage)> {
        self.outgoing.iter_mut().find_map(|(user, queue)| {
            let position = queue.in_flight.iter().position(|it| it.message_id == message_id)?;
            Some((user.clone(), queue.in_flight.remove(position)?))
        })
    }
}
