//! Received messages that are not acknowledged yet, because they cannot be handled at once.
//!
//! A message is held until its sender's device list is known, and until it is certain that the
//! mailbox belongs to this device. All later messages wait behind it, because they may belong to
//! the same conversation. If the sender is unreachable, the messages of other users *pass* it.

use super::ReceivedMessage;
use crate::{
    encryption::FrankingTag,
    messenger::{
        access::AccessState,
        account::Account,
        contacts::Contacts,
        io::MessengerIo,
        local_message::MessageState,
        output::Action,
        sending::{Outbox, UndeliveredMessages},
    },
};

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

/// Received messages and receipts that are not acknowledged yet.
#[derive(Clone, Debug, Default)]
pub struct HeldMessages {
    /// In the order of arrival.
    messages: Vec<HeldMessage>,
    receipts: Vec<ReceivedReceipt>,
}

#[derive(Clone, Debug)]
pub(crate) struct HeldMessage {
    pub(crate) message: ReceivedMessage,
    pub(crate) tag: Option<FrankingTag>,
    /// The id of the last request made before the message arrived. A device list from this request
    /// or an earlier one may not contain the sending device yet.
    pub(crate) last_request: u64,
    /// Whether the list of the sender's devices was requested for this message.
    pub(crate) awaits_list: bool,
}

impl HeldMessages {
    /// Whether nothing waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty() && self.receipts.is_empty()
    }

    /// Whether anything is held, apart from the messages of unreachable users.
    pub(crate) fn is_active(&self, contacts: &Contacts) -> bool {
        !self.receipts.is_empty()
            || self.messages.iter().any(|it| !contacts.is_list_unreachable(&it.message.from_user))
    }

    pub(crate) fn hold(
        &mut self,
        message: ReceivedMessage,
        tag: Option<FrankingTag>,
        contacts: &mut Contacts,
        access: &AccessState,
        io: &mut MessengerIo,
    ) {
        let user = &message.from_user;
        let last_request = io.last_request();
        let is_behind_others = !self.messages.is_empty();
        if io.is_online()
            && access.may_answer(user, io)
            && is_behind_others
            && contacts.devices(user).is_empty()
        {
            // Prefetch the sender's device list while the earlier messages wait.
            contacts.request_devices(user, io);
        }
        self.messages.push(HeldMessage { message, tag, last_request, awaits_list: false });
    }

    pub(crate) fn request_senders_devices(&self, contacts: &mut Contacts, io: &mut MessengerIo) {
        self.messages.iter().for_each(|held| contacts.request_devices(&held.message.from_user, io));
    }

    /// Removes the message at a position in the order of arrival.
    pub(crate) fn take(&mut self, position: usize) -> Option<HeldMessage> {
        (position < self.messages.len()).then(|| self.messages.remove(position))
    }

    pub(crate) fn put_back(&mut self, position: usize, message: HeldMessage) {
        self.messages.insert(position, message);
    }

    /// Whether a message of `user` is held before `position`.
    pub(crate) fn has_earlier_from(&self, user: &[u8], position: usize) -> bool {
        self.messages.iter().take(position).any(|it| it.message.from_user == user)
    }

    pub(crate) fn hold_receipt(&mut self, receipt: ReceivedReceipt) {
        self.receipts.push(receipt);
    }

    /// Stores and acknowledges the receipts that need not wait.
    pub(crate) fn apply_receipts(
        &mut self,
        undelivered: &mut UndeliveredMessages,
        outbox: &Outbox,
        account: &Account,
        contacts: &Contacts,
        io: &mut MessengerIo,
    ) {
        for receipt in std::mem::take(&mut self.receipts) {
            if !account.owns_mailbox(contacts)
                || outbox.is_copy_pending(&receipt.by_user, receipt.message_id, account, contacts)
            {
                self.receipts.push(receipt);
                continue;
            }
            let ReceivedReceipt { message_id, by_user, state, seq } = receipt;
            let message_id = undelivered.original(message_id);
            undelivered.forget(&by_user, message_id, io);
            io.raise_sent_state(by_user, message_id, state);
            io.act(Action::Acknowledge { seq });
        }
    }
}
