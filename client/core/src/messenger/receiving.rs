//! Decrypts received messages, and stores them.

mod expiries;
mod held;
mod withheld;

use switchboard_api::back_end_copy;

pub use self::held::{HeldMessages, ReceivedReceipt};
pub(crate) use self::{
    expiries::Expiries,
    held::HeldMessage,
    withheld::{WithheldMessage, WithheldMessages},
};
use super::{
    access::AccessState,
    account::Account,
    contacts::Contacts,
    io::MessengerIo,
    local_message::{LocalMessage, MessageBody, MessageKey, MessageState, SendAttempt},
    output::{Action, Change, MessengerEvent, RowTask},
    repair::MissingMessages,
};
use crate::content::AmendmentKind;
use crate::encryption::{
    Content, DeviceIdentity, Extension, FrankingTag, MessageHeader, OpenError, Stamp, TimerSetting,
    TimerStarts, encode_proof, is_envelope,
};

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

/// The content of a message, and the device that has encrypted it.
pub(crate) struct DecryptedMessage {
    pub(crate) content: Content,
    pub(crate) extension: Extension,
    pub(crate) sender: DeviceIdentity,
    /// Whether the sending device is in a verified device list. Otherwise, only the server claims
    /// that the device belongs to the user.
    pub(crate) is_sender_verified: bool,
}

impl ReceivedMessage {
    /// Turns a stored `Unsupported` message back into a received one, because this release may be
    /// able to read it.
    pub(crate) fn from_unsupported(message: LocalMessage) -> Option<Self> {
        let MessageBody::Unreadable(body) = message.body else { return None };
        Some(Self {
            message_id: message.key.message_id,
            from_user: message.key.from_user,
            from_device: message.from_device,
            // The message was acknowledged when it arrived.
            seq: 0,
            stored_at_ms: message.written_at_ms,
            body,
        })
    }

    fn key(&self) -> MessageKey {
        MessageKey { from_user: self.from_user.clone(), message_id: self.message_id }
    }

    pub(crate) fn acknowledge(&self, io: &mut MessengerIo) {
        if self.seq != 0 {
            io.act(Action::Acknowledge { seq: self.seq });
        }
    }

    /// Acknowledges the message without a *delivered* receipt.
    pub(crate) fn acknowledge_unreadable(&self, io: &mut MessengerIo) {
        let seq = self.seq;
        let key = self.key();
        let from_device = self.from_device;
        self.acknowledge(io);
        io.add_row_task(RowTask::Unreadable { seq, key, from_device });
    }

    pub(crate) fn report_unreadable(&self, reason: String, io: &mut MessengerIo) {
        io.emit(MessengerEvent::Unreadable { from_user: self.from_user.clone(), reason });
    }

    /// Tries the keys of each current or removed device with the sender's device number. `tag` is
    /// the store's proof for a report.
    pub(crate) fn decrypt(
        &self,
        tag: Option<FrankingTag>,
        account: &mut Account,
        contacts: &Contacts,
        access: &AccessState,
    ) -> Result<DecryptedMessage, OpenError> {
        let &Self { message_id, ref from_user, from_device, stored_at_ms, .. } = self;
        let header = MessageHeader { message_id, from_user, from_device };
        let own_user = account.user().to_vec();
        let verified = contacts
            .get(from_user)
            .map_or_else(Vec::new, |it| it.senders(from_device, stored_at_ms));
        let unconfirmed =
            account.unconfirmed_device(from_user, from_device).filter(|it| !verified.contains(it));
        let senders = verified.into_iter().map(|sender| (sender, true));
        let mut error = OpenError::NoSession;
        for (sender, is_sender_verified) in senders.chain(unconfirmed.map(|it| (it, false))) {
            match account.keyring_mut().open_extended(&header, &self.body, &sender, &own_user) {
                Ok((content, mut extension, keys)) => {
                    if *from_user != own_user {
                        let proof = keys.zip(tag).map(|(keys, tag)| {
                            (encode_proof(&keys.franking_key, stored_at_ms, &tag), keys.file_seed)
                        });
                        extension.stamp = self.sanitize_stamp(extension.stamp, proof, access);
                    }
                    return Ok(DecryptedMessage { content, extension, sender, is_sender_verified });
                }
                Err(OpenError::NoSession) => {}
                Err(OpenError::OtherDevice) => error = OpenError::OtherDevice,
                Err(error) => return Err(error),
            }
        }
        Err(error)
    }

    /// Keeps only the fields of a stamp that another user may set. Drops the link to a previous
    /// message that was written during a block.
    fn sanitize_stamp(
        &self,
        stamp: Option<Stamp>,
        proof: Option<(Vec<u8>, Vec<u8>)>,
        access: &AccessState,
    ) -> Option<Stamp> {
        let stamp = stamp.or_else(|| proof.is_some().then(Stamp::default))?;
        let (proof, file_proof) = proof.unwrap_or_default();
        let was_blocked = access.is_before_unblock(&self.from_user, stamp.previous_at_ms);
        let previous = if was_blocked { None } else { stamp.previous_for(false) };
        Some(Stamp {
            previous: previous.map(Vec::from).unwrap_or_default(),
            proof,
            file_proof,
            expires_at_ms: stamp.expires_at_ms,
            timer: stamp.timer,
            sent_at_ms: stamp.sent_at_ms,
            chain_id: stamp.chain_id,
            rank: stamp.rank,
            ..Stamp::default()
        })
    }

    /// The message as a row of the sender's conversation.
    fn to_local(&self, is_encrypted: bool, state: MessageState, body: MessageBody) -> LocalMessage {
        LocalMessage {
            key: self.key(),
            from_device: self.from_device,
            conversation: self.from_user.clone(),
            written_at_ms: self.stored_at_ms,
            is_encrypted,
            state,
            refusal: None,
            body,
        }
    }

    /// Reads a message that is not encrypted, or the copy of one that the back end has sent for
    /// this user. `None` for an encrypted message.
    pub(crate) fn read_unencrypted(&self, own_user: &[u8]) -> Option<LocalMessage> {
        if !is_envelope(&self.body) {
            return Some(self.to_local(false, MessageState::Unread, to_body(self.body.clone())));
        }
        if self.from_user != own_user {
            return None;
        }
        let copy = back_end_copy::decode(&self.body)?;
        let mut message = self.to_local(false, MessageState::Sent, to_body(copy.body));
        message.key.message_id = copy.message_id.try_into().ok()?;
        message.conversation = copy.to_user;
        Some(message)
    }

    /// Acknowledges and stores a message that this device cannot read, so that it is not lost.
    pub(crate) fn store_unreadable(
        mut self,
        state: MessageState,
        io: &mut MessengerIo,
    ) -> LocalMessage {
        self.acknowledge_unreadable(io);
        let body = MessageBody::Unreadable(std::mem::take(&mut self.body));
        let message = self.to_local(true, state, body);
        io.change(Change::AddMessage(message.clone()));
        message
    }

    /// Keeps a message of a newer release for a later update, if there is room.
    pub(crate) fn store_unsupported(
        self,
        missing: &mut MissingMessages,
        contacts: &Contacts,
        access: &AccessState,
        io: &mut MessengerIo,
    ) {
        let from_user = self.from_user.clone();
        let bytes = self.body.len();
        if self.seq == 0
            || missing.has_room_for_unsupported(&from_user, bytes, contacts, access, io)
        {
            missing.add_unsupported(&self.store_unreadable(MessageState::Unsupported, io), io);
        } else {
            self.acknowledge_unreadable(io);
        }
        io.emit(MessengerEvent::UpdateNeeded { from_user });
    }
}

fn to_body(bytes: Vec<u8>) -> MessageBody {
    String::from_utf8(bytes)
        .map_or_else(|error| MessageBody::Data(error.into_bytes()), MessageBody::Text)
}

/// Stores the stamp of a decrypted message, and learns from it which key the message was written
/// for. `stored_at_ms` is when the store got the message.
pub(crate) fn accept_stamp(
    message: &LocalMessage,
    stamp: Option<Stamp>,
    stored_at_ms: u64,
    contacts: &mut Contacts,
    io: &mut MessengerIo,
) {
    let LocalMessage { key, conversation, .. } = message;
    io.learn_attempt(key, SendAttempt::new(stamp.as_ref(), None));
    let Some(mut stamp) = stamp else { return };
    // The first text with this key stays, and must not get the proof of another one.
    if io.has_emitted_message(key) {
        return;
    }
    let started_at_ms = stamp.timer_started_at_ms().unwrap_or(stored_at_ms);
    // No time of another user decides when the message disappears here.
    let deadline_ms = std::mem::take(&mut stamp.expires_at_ms);
    if message.amendment().is_some_and(|it| it.kind() != AmendmentKind::Tombstone) {
        stamp.timer = None;
    } else if stamp.timer.is_none() && deadline_ms != 0 {
        let written_at_ms = message.written_at_ms;
        stamp.timer = Some(TimerSetting::from_deadline(deadline_ms, written_at_ms, stored_at_ms));
    }
    stamp.rewind_timer(io.server_time_ms());
    if key.from_user == io.user() {
        stamp.start_timer(started_at_ms.min(stored_at_ms));
    }
    if key.from_user == io.user()
        && contacts.learn_written_for(conversation, &stamp.user_key, false, io)
    {
        // Another device of this user may have seen a newer key.
        contacts.request_changed_devices(conversation, io);
    }
    io.store_stamp(key.clone(), stamp);
}

/// Stores and reports a readable message. A transient message is only reported.
pub(crate) fn store_message(
    message: LocalMessage,
    missing: &mut MissingMessages,
    contacts: &mut Contacts,
    io: &mut MessengerIo,
) {
    if let until_ms @ 1.. = message.body.extras().transient_until_ms {
        if message.is_encrypted && io.server_time_ms() <= until_ms {
            io.emit(MessengerEvent::Transient(message));
        }
        return;
    }
    missing.fill(&message.key, io);
    if message.is_encrypted {
        contacts.remember_recipient(&message, io);
    }
    io.emit(MessengerEvent::Message(message.clone()));
    io.change(Change::AddMessage(message));
}

/// Marks messages as read because another device of this user has shown them. That device sends the
/// read receipts.
pub(crate) fn accept_read_notice(
    conversation: Vec<u8>,
    mut message_ids: Vec<[u8; 16]>,
    stored_at_ms: u64,
    missing: &MissingMessages,
    io: &mut MessengerIo,
) {
    // Release 0.4 sends no starts of timers, so the time of its notice stands for them.
    for &message_id in &message_ids {
        let key = MessageKey { from_user: conversation.clone(), message_id };
        let started_at_ms = stored_at_ms;
        io.add_row_task(RowTask::ContinueTimer { key, started_at_ms, is_awaited: false });
    }
    // Do not mark an unreadable message as read: its readable version could then no longer replace
    // it.
    message_ids.retain(|id| {
        !missing.contains(&MessageKey { from_user: conversation.clone(), message_id: *id })
    });
    if !message_ids.is_empty() {
        io.raise_received_state(&conversation, &message_ids, MessageState::ReadReported);
        io.emit(MessengerEvent::ReadOnOtherDevice { conversation, message_ids });
    }
}

/// Continues the timers that another device of this user has started. None has started after the
/// store got the notice, whatever the clock of that device says.
pub(crate) fn accept_timer_starts(notice: TimerStarts, stored_at_ms: u64, io: &mut MessengerIo) {
    for start in notice.starts {
        let Ok(message_id) = start.message_id.try_into() else { continue };
        let key = MessageKey { from_user: start.from_user, message_id };
        let started_at_ms = start.at_ms.min(stored_at_ms);
        io.add_row_task(RowTask::ContinueTimer { key, started_at_ms, is_awaited: true });
    }
}

/// Marks messages as shown, and sends their read receipts if `is_reported`.
pub(crate) fn report_read(
    from_user: &[u8],
    message_ids: Vec<[u8; 16]>,
    is_reported: bool,
    io: &mut MessengerIo,
) {
    if !is_reported {
        return io.raise_received_state(from_user, &message_ids, MessageState::ReadReported);
    }
    io.raise_received_state(from_user, &message_ids, MessageState::Shown);
    io.act(Action::ReportRead { from_user: from_user.to_vec(), message_ids });
}
