//! Received messages that are not acknowledged yet, because they cannot be handled at once.
//!
//! A message is held until its sender's device list is known, and until it is certain that the
//! mailbox belongs to this device. All later messages wait behind it, because they may belong to
//! the same conversation. If the sender is unreachable, the messages of other users *pass* it.

use super::{Action, MessageState, MessengerOutput, MessengerState};
use crate::{encryption::FrankingTag, limits::PASSED_MESSAGES_MAX};

/// A message from the mailbox of this device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedMessage {
    /// The id.
    pub message_id: [u8; 16],
    /// The sending user.
    pub from_user: Vec<u8>,
    /// The sending device.
    pub from_device: u16,
    /// The position in the mailbox.
    pub seq: u64,
    /// The time at which the store got the message, Unix milliseconds.
    pub stored_at_ms: u64,
    /// The envelope, or the body of a message that is not encrypted.
    pub body: Vec<u8>,
}

/// A receipt for this device: one of its messages was delivered or read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedReceipt {
    /// The id of the message.
    pub message_id: [u8; 16],
    /// The user who received the message.
    pub by_user: Vec<u8>,
    /// [`MessageState::Delivered`] or [`MessageState::Read`].
    pub state: MessageState,
    /// The number with which the receipt is acknowledged.
    pub seq: u64,
}

/// See the module documentation.
#[derive(Clone, Debug, Default)]
pub struct HeldMessages {
    /// In the order of arrival.
    messages: Vec<HeldMessage>,
    receipts: Vec<ReceivedReceipt>,
}

#[derive(Clone, Debug)]
struct HeldMessage {
    message: ReceivedMessage,
    tag: Option<FrankingTag>,
    /// The id of the last request made before the message arrived. A device list from this request
    /// or an earlier one may not contain the sending device yet.
    last_request: u64,
    /// Whether the list of the sender's devices was requested for this message.
    awaits_list: bool,
}

impl HeldMessages {
    /// Whether nothing waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.receipts.is_empty()
    }

    /// The users who have sent the messages.
    pub(super) fn senders(&self) -> Vec<Vec<u8>> {
        self.messages.iter().map(|held| held.message.from_user.clone()).collect()
    }
}

impl MessengerState {
    /// Handles a received message. The output of this call or of a later one acknowledges it, after
    /// its content is stored.
    pub fn receive(&mut self, message: ReceivedMessage, now_ms: u64) -> MessengerOutput {
        self.receive_tagged(message, None, now_ms)
    }

    pub(crate) fn receive_tagged(
        &mut self,
        message: ReceivedMessage,
        tag: Option<FrankingTag>,
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            messenger.hold(message, tag);
            messenger.open_held();
        })
    }

    /// Handles a receipt, and acknowledges it like a message.
    pub fn receipt(&mut self, receipt: ReceivedReceipt, now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            messenger.held.receipts.push(receipt);
            messenger.open_held();
        })
    }

    pub(super) fn hold(&mut self, message: ReceivedMessage, tag: Option<FrankingTag>) {
        let user = message.from_user.clone();
        let held =
            HeldMessage { message, tag, last_request: self.last_request, awaits_list: false };
        self.held.messages.push(held);
        let is_behind_others = self.held.messages.len() > 1;
        if self.is_online
            && self.may_answer(&user)
            && is_behind_others
            && self.devices(&user).next().is_none()
        {
            // Prefetch the sender's device list while the earlier messages wait.
            self.request_devices(&user);
        }
    }

    /// Handles the held messages in the order of arrival, up to the first one that has to wait.
    pub(super) fn open_held(&mut self) {
        if !self.owns_mailbox() {
            return self.open_messages_of_own_devices();
        }
        self.apply_held_receipts();
        let mut passed = 0;
        while self.owns_mailbox() && passed < self.held.messages.len() {
            let mut held = self.held.messages.remove(passed);
            let (user, seq) = (held.message.from_user.clone(), held.message.seq);
            if self.awaits_access(&user, held.last_request) {
                return self.held.messages.insert(passed, held);
            }
            if !self.held.messages.iter().take(passed).any(|it| it.message.from_user == user) {
                let Some(waiting) = self.try_to_open(held) else { continue };
                held = waiting;
            }
            self.held.messages.insert(passed, held);
            if !self.is_list_unreachable(&user) {
                return self.request_devices(&user);
            }
            self.record_passed(seq);
            passed += 1;
            if passed > PASSED_MESSAGES_MAX {
                let oldest = self.held.messages.remove(0);
                self.record_handled(oldest.message.seq, oldest.message.stored_at_ms);
                self.store_and_request_again(oldest.message);
                passed = 0;
            }
        }
    }

    /// Returns the message if it needs the list of its sender's devices.
    fn try_to_open(&mut self, held: HeldMessage) -> Option<HeldMessage> {
        let contact = self.contacts.get(&held.message.from_user);
        if held.awaits_list && contact.is_some_and(|contact| contact.is_requested) {
            return Some(held);
        }
        let answered = contact.map_or(0, |contact| contact.answered_request);
        let (seq, stored_at_ms) = (held.message.seq, held.message.stored_at_ms);
        let waiting = self.open(held.message, held.tag, answered > held.last_request);
        if waiting.is_none() {
            self.record_handled(seq, stored_at_ms);
        }
        Some(HeldMessage { message: waiting?, awaits_list: true, ..held })
    }

    /// Whether anything is held, apart from the messages of unreachable users.
    pub(crate) fn is_receiving(&self) -> bool {
        !self.held.receipts.is_empty()
            || self.held.messages.iter().any(|it| !self.is_list_unreachable(&it.message.from_user))
    }

    /// Stores and acknowledges the receipts that need not wait.
    pub(super) fn apply_held_receipts(&mut self) {
        for receipt in std::mem::take(&mut self.held.receipts) {
            if !self.owns_mailbox() || self.is_copy_pending(&receipt.by_user, receipt.message_id) {
                self.held.receipts.push(receipt);
                continue;
            }
            let ReceivedReceipt { message_id, by_user, state, seq } = receipt;
            let message_id = self.undelivered.original(message_id);
            self.forget_undelivered(&by_user, message_id);
            self.raise_state(by_user, message_id, state);
            self.output.actions.push(Action::Acknowledge { seq });
        }
    }

    /// While this device is not linked, handles only the messages that the user's other devices
    /// have encrypted for it. Linking needs these messages.
    fn open_messages_of_own_devices(&mut self) {
        for held in std::mem::take(&mut self.held.messages) {
            let is_own = held.message.from_user == self.user;
            let may_link = is_own && self.unconfirmed_list.is_some();
            match may_link.then(|| self.decrypt(&held.message)) {
                Some(Ok(decrypted)) => {
                    self.mailbox.record_early(held.message.seq);
                    self.store_mailbox_memory();
                    self.accept_decrypted(held.message, decrypted, None);
                }
                _ => self.held.messages.push(held),
            }
        }
    }
}
