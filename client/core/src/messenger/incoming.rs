//! Decrypts received messages, and stores them.

use switchboard_api::{back_end_copy, silent_message};

use super::{
    Action, Change, LocalMessage, MessageBody, MessageKey, MessageState, MessengerEvent,
    MessengerOutput, MessengerState, ReceivedMessage, SendAttempt, row_work::RowTask,
};
use crate::{
    encryption::{
        Content, ContentKind, DeviceIdentity, Extension, FrankingKey, FrankingTag, MessageHeader,
        OpenError, Stamp, encode_proof, is_envelope, is_for_one_device,
    },
    limits::{RESEND_IDS_MAX, UNSUPPORTED_PER_USER_MAX},
};

/// The content of a message, and the device that has encrypted it.
pub(super) struct DecryptedMessage {
    content: Content,
    extension: Extension,
    franking_key: Option<FrankingKey>,
    sender: DeviceIdentity,
    /// Whether the sending device is in a verified device list. Otherwise, only the server claims
    /// that the device belongs to the user.
    is_sender_verified: bool,
}

impl MessengerState {
    /// Handles a message. Returns the message unhandled if the sender's list of devices has to be
    /// looked up first, because the device is unknown or may have new keys. `is_list_current` means
    /// that the list was looked up after the message had arrived.
    pub(super) fn open(
        &mut self,
        message: ReceivedMessage,
        tag: Option<FrankingTag>,
        is_list_current: bool,
    ) -> Option<ReceivedMessage> {
        if self.access.is_blocked(&message.from_user) {
            self.acknowledge_unreadable(&message);
            return None;
        }
        if !is_envelope(&message.body) {
            self.accept_unencrypted(message);
            return None;
        }
        if self.accept_back_end_copy(&message) {
            return None;
        }
        match self.decrypt(&message) {
            Ok(decrypted) => self.accept_decrypted(message, decrypted, tag),
            // A private amendment goes to all devices of the user, also to the one that has sent it.
            Err(OpenError::NotForThisDevice)
                if message.from_user == self.user
                    && message.from_device == self.device()
                    && silent_message::mark(message.message_id) == message.message_id =>
            {
                self.acknowledge_unreadable(&message)
            }
            Err(_) if self.mailbox.has_handled(&message) => self.acknowledge_unreadable(&message),
            Err(
                OpenError::NoSession
                | OpenError::OtherDevice
                | OpenError::Forged
                | OpenError::NotForThisDevice,
            ) if !is_list_current => return Some(message),
            Err(OpenError::OtherDevice) => {
                let device = message.from_device;
                self.report_unreadable(&message, format!("device {device} was replaced"));
                self.store_and_request_again(message);
            }
            // `Repeated`: the sender's database is an old copy, and has used a key again.
            Err(OpenError::NoSession | OpenError::NotForThisDevice | OpenError::Repeated) => {
                let device = message.from_device;
                let is_listed = self.devices(&message.from_user).any(|listed| listed == device);
                if !is_listed && self.unconfirmed_device(&message).is_none() {
                    let reason =
                        format!("device {device} is not in the list of the user's devices");
                    self.report_unreadable(&message, reason);
                }
                self.store_and_request_again(message);
            }
            Err(OpenError::Forged | OpenError::NotAnEnvelope) => {
                self.acknowledge_unreadable(&message);
                let from_user = message.from_user;
                self.output.events.push(MessengerEvent::Forged { from_user });
            }
            Err(OpenError::Version { .. } | OpenError::Content) => {
                let from_user = message.from_user.clone();
                let count = self.unsupported.iter().filter(|it| it.from_user == from_user).count();
                if count < UNSUPPORTED_PER_USER_MAX || message.seq == 0 {
                    let stored = self.store_unreadable_body(message, MessageState::Unsupported);
                    self.forget_missing(&stored.key);
                    self.unsupported.insert(stored.key);
                } else {
                    self.acknowledge_unreadable(&message);
                }
                self.output.events.push(MessengerEvent::UpdateNeeded { from_user });
            }
        }
        None
    }

    /// Decrypts a message. Tries the keys of each current or removed device with the sender's
    /// device number.
    pub(super) fn decrypt(
        &mut self,
        message: &ReceivedMessage,
    ) -> Result<DecryptedMessage, OpenError> {
        let ReceivedMessage { message_id, from_user, from_device, stored_at_ms, .. } = message;
        let (message_id, from_device) = (*message_id, *from_device);
        let header = MessageHeader { message_id, from_user, from_device };
        let contact = self.contacts.get(from_user);
        let verified = contact.map_or_else(Vec::new, |it| it.senders(from_device, *stored_at_ms));
        let unconfirmed = self.unconfirmed_device(message).filter(|it| !verified.contains(it));
        let senders = verified.into_iter().map(|sender| (sender, true));
        let mut error = OpenError::NoSession;
        for (sender, is_sender_verified) in senders.chain(unconfirmed.map(|it| (it, false))) {
            match self.keyring.open_extended(&header, &message.body, &sender, &self.user) {
                Ok((content, extension, franking_key)) => {
                    return Ok(DecryptedMessage {
                        content,
                        extension,
                        franking_key,
                        sender,
                        is_sender_verified,
                    });
                }
                Err(OpenError::NoSession) => {}
                Err(OpenError::OtherDevice) => error = OpenError::OtherDevice,
                Err(error) => return Err(error),
            }
        }
        Err(error)
    }

    fn report_unreadable(&mut self, message: &ReceivedMessage, reason: String) {
        let from_user = message.from_user.clone();
        self.output.events.push(MessengerEvent::Unreadable { from_user, reason });
    }

    fn acknowledge(&mut self, seq: u64) {
        if seq != 0 {
            self.output.actions.push(Action::Acknowledge { seq });
        }
    }

    fn acknowledge_unreadable(&mut self, message: &ReceivedMessage) {
        let &ReceivedMessage { seq, message_id, from_device, .. } = message;
        let key = MessageKey { from_user: message.from_user.clone(), message_id };
        self.acknowledge(seq);
        self.add_row_task(RowTask::Unreadable { seq, key, from_device });
    }

    pub(super) fn accept_decrypted(
        &mut self,
        message: ReceivedMessage,
        decrypted: DecryptedMessage,
        tag: Option<FrankingTag>,
    ) {
        let DecryptedMessage { content, mut extension, franking_key, sender, is_sender_verified } =
            decrypted;
        if message.from_user != self.user {
            let proof = franking_key
                .zip(tag)
                .map(|(key, tag)| encode_proof(&key, message.stored_at_ms, &tag));
            extension.stamp = self.to_received_stamp(&message.from_user, extension.stamp, proof);
        }
        if let Some(message_id) = content.repeats
            && let key = (MessageKey { from_user: message.from_user.clone(), message_id })
            && self.is_before_unblock(&key.from_user, content.written_at_ms)
            && !self.has_arrived_unreadable(&key)
        {
            self.acknowledge_unreadable(&message);
            return self.add_row_task(RowTask::Withdraw { key, stamp: None });
        }
        if is_sender_verified {
            self.accept_content(&message, sender, content, extension);
        } else {
            self.accept_unverified(message, sender, content);
        }
    }

    /// Keeps only what another user may say in a stamp. A chain does not lead back into a block.
    fn to_received_stamp(
        &self,
        sender: &[u8],
        stamp: Option<Stamp>,
        proof: Option<Vec<u8>>,
    ) -> Option<Stamp> {
        let stamp = stamp.or_else(|| proof.is_some().then(Stamp::default))?;
        let previous = stamp
            .previous_for(false)
            .filter(|_| !self.is_before_unblock(sender, stamp.previous_at_ms));
        let previous = previous.map(Vec::from).unwrap_or_default();
        Some(Stamp {
            previous,
            proof: proof.unwrap_or_default(),
            expires_at_ms: stamp.expires_at_ms,
            ..Stamp::default()
        })
    }

    /// Handles a message from an unverified device: only the server claims that the device belongs
    /// to this user. Trusts only a `UserKeyTransfer`, which the link secret authenticates. The
    /// server could have forged anything else.
    fn accept_unverified(
        &mut self,
        message: ReceivedMessage,
        sender: DeviceIdentity,
        content: Content,
    ) {
        match content.kind {
            ContentKind::UserKeyTransfer(transfer) => {
                self.acknowledge(message.seq);
                self.accept_user_key(&transfer, sender);
            }
            // If the message is authentic, the user's other devices can send it again.
            ContentKind::Text(_) | ContentKind::Data(_) => {
                self.acknowledge_unreadable(&message);
                let message_id = content.repeats.unwrap_or(message.message_id);
                let body = Vec::new();
                self.store_and_request_again(ReceivedMessage {
                    message_id,
                    seq: 0,
                    body,
                    ..message
                });
            }
            ContentKind::Resend { .. }
            | ContentKind::History(_)
            | ContentKind::ReadNotice { .. }
            | ContentKind::NewDeviceList { .. } => self.acknowledge(message.seq),
        }
    }

    fn accept_content(
        &mut self,
        message: &ReceivedMessage,
        sender: DeviceIdentity,
        content: Content,
        extension: Extension,
    ) {
        self.acknowledge(message.seq);
        let Content { to_user, written_at_ms, repeats, kind } = content;
        let message_id = repeats.unwrap_or(message.message_id);
        let body = match kind {
            ContentKind::Text(text) => MessageBody::Text(text),
            ContentKind::Data(data) => MessageBody::Data(data),
            ContentKind::Resend { mut message_ids } => {
                message_ids.sort_unstable();
                message_ids.dedup();
                message_ids.truncate(RESEND_IDS_MAX);
                let (user, device) = (&message.from_user, message.from_device);
                self.accept_resend_requests(user, device, message_ids);
                return self.accept_notice(user, &sender, extension);
            }
            ContentKind::UserKeyTransfer(transfer) if message.from_user == self.user => {
                return self.accept_user_key(&transfer, sender);
            }
            ContentKind::History(part) if message.from_user == self.user => {
                return self.receive_history(&part, sender.device);
            }
            ContentKind::NewDeviceList { version } if message.from_user == self.user => {
                return self.learn_list_version(version);
            }
            ContentKind::ReadNotice { from_user, message_ids }
                if message.from_user == self.user =>
            {
                return self.accept_read_notice(from_user, message_ids);
            }
            // Only devices of the same user may change the account.
            ContentKind::UserKeyTransfer(_)
            | ContentKind::History(_)
            | ContentKind::ReadNotice { .. }
            | ContentKind::NewDeviceList { .. } => return,
        };
        self.end_typing_of(&message.from_user, message.from_device, written_at_ms);
        let is_own = message.from_user == self.user;
        let key = MessageKey { from_user: message.from_user.clone(), message_id };
        self.learn_attempt(&key, SendAttempt::new(extension.stamp.as_ref(), None));
        // The first text with this key stays, and must not get the proof of another one.
        let is_first = !self
            .output
            .events
            .iter()
            .any(|it| matches!(it, MessengerEvent::Message(it) if it.key == key));
        if let Some(stamp) = extension.stamp.filter(|_| is_first) {
            if is_own && self.learn_written_for(&to_user, &stamp.user_key, false) {
                // Another device of this user may have seen a newer key.
                self.request_changed_devices(&to_user);
            }
            self.store_stamp(key.clone(), stamp);
        }
        self.store_message(LocalMessage {
            key,
            from_device: message.from_device,
            conversation: if is_own { to_user } else { message.from_user.clone() },
            written_at_ms,
            is_encrypted: true,
            state: if is_own { MessageState::Sent } else { MessageState::Unread },
            refusal: None,
            body,
        });
    }

    fn accept_unencrypted(&mut self, message: ReceivedMessage) {
        self.acknowledge(message.seq);
        let body = to_body(message.body);
        let ReceivedMessage { message_id, from_user, from_device, .. } = message;
        self.store_message(LocalMessage {
            conversation: from_user.clone(),
            key: MessageKey { from_user, message_id },
            from_device,
            written_at_ms: message.stored_at_ms,
            is_encrypted: false,
            state: MessageState::Unread,
            refusal: None,
            body,
        });
    }

    /// Stores a message that the back end has sent for this user. Returns false for any other one.
    fn accept_back_end_copy(&mut self, message: &ReceivedMessage) -> bool {
        let copy = back_end_copy::decode(&message.body).filter(|_| message.from_user == self.user);
        let Some(copy) = copy else { return false };
        let Ok(message_id) = copy.message_id.try_into() else { return false };
        self.acknowledge(message.seq);
        self.store_message(LocalMessage {
            key: self.own_key(message_id),
            from_device: message.from_device,
            conversation: copy.to_user,
            written_at_ms: message.stored_at_ms,
            is_encrypted: false,
            state: MessageState::Sent,
            refusal: None,
            body: to_body(copy.body),
        });
        true
    }

    fn store_message(&mut self, message: LocalMessage) {
        if let until_ms @ 1.. = message.body.extras().transient_until_ms {
            if message.is_encrypted && self.server_time_ms() <= until_ms {
                self.output.events.push(MessengerEvent::Transient(message));
            }
            return;
        }
        self.forget_missing(&message.key);
        self.unsupported.remove(&message.key);
        if message.is_encrypted {
            self.remember_recipient(&message);
        }
        self.output.events.push(MessengerEvent::Message(message.clone()));
        self.output.changes.push(Change::AddMessage(message));
    }

    /// Stores a message that this device cannot read, so that it is not lost.
    fn store_unreadable_body(
        &mut self,
        message: ReceivedMessage,
        state: MessageState,
    ) -> LocalMessage {
        self.acknowledge_unreadable(&message);
        let ReceivedMessage { message_id, from_user, from_device, .. } = message;
        let message = LocalMessage {
            conversation: from_user.clone(),
            key: MessageKey { from_user, message_id },
            from_device,
            written_at_ms: message.stored_at_ms,
            is_encrypted: true,
            state,
            refusal: None,
            body: MessageBody::Unreadable(message.body),
        };
        self.output.changes.push(Change::AddMessage(message.clone()));
        message
    }

    /// Stores a message in the state `Missing`, and requests it again.
    pub(super) fn store_and_request_again(&mut self, message: ReceivedMessage) {
        self.replace_doubtful_keys();
        if is_for_one_device(&message.body)
            || self.room_for_missing(&message.from_user, &message.from_user) == 0
        {
            self.acknowledge_unreadable(&message);
            return self.repair_session(&message.from_user, message.from_device);
        }
        let message = ReceivedMessage { body: Vec::new(), ..message };
        let message = self.store_unreadable_body(message, MessageState::Missing);
        self.add_missing(&message);
        self.request_missing_messages();
        self.send_waiting(&message.key.from_user);
    }

    /// Queues an `Unsupported` message for another attempt to read it, because this release may
    /// support it.
    pub(super) fn hold_for_retry(&mut self, message: LocalMessage) {
        let MessageBody::Unreadable(body) = message.body else { return };
        self.unsupported.insert(message.key.clone());
        let MessageKey { from_user, message_id } = message.key;
        let received = ReceivedMessage {
            message_id,
            from_user,
            from_device: message.from_device,
            // The message was acknowledged when it arrived.
            seq: 0,
            stored_at_ms: message.written_at_ms,
            body,
        };
        self.hold(received, None);
    }

    /// Marks messages from `from_user` as shown. Reports them as read to the sender, and to this
    /// user's other devices.
    pub fn show(
        &mut self,
        from_user: &[u8],
        message_ids: Vec<[u8; 16]>,
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            messenger.send_read_notices(from_user, &message_ids);
            messenger.report_read(from_user, message_ids);
        })
    }

    /// Like [`Self::show`], but the messages stay unread on the other devices of this user. For
    /// programs that handle every message on every device.
    pub fn show_on_this_device(
        &mut self,
        from_user: &[u8],
        message_ids: Vec<[u8; 16]>,
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |messenger| messenger.report_read(from_user, message_ids))
    }

    fn report_read(&mut self, from_user: &[u8], message_ids: Vec<[u8; 16]>) {
        if self.access.is_blocked(from_user) {
            return self.raise_received_state(from_user, &message_ids, MessageState::ReadReported);
        }
        self.raise_received_state(from_user, &message_ids, MessageState::Shown);
        let from_user = from_user.to_vec();
        self.output.actions.push(Action::ReportRead { from_user, message_ids });
    }

    /// Marks messages as `ReadReported`. Call it when the store has accepted their read receipts.
    pub fn read_reported(
        &mut self,
        from_user: &[u8],
        message_ids: &[[u8; 16]],
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            messenger.raise_received_state(from_user, message_ids, MessageState::ReadReported);
        })
    }

    pub(super) fn raise_received_state(
        &mut self,
        user: &[u8],
        message_ids: &[[u8; 16]],
        state: MessageState,
    ) {
        let key = |id: &[u8; 16]| MessageKey { from_user: user.to_vec(), message_id: *id };
        let raise = |message| Change::RaiseState { message, state };
        self.output.changes.extend(message_ids.iter().map(key).map(raise));
    }
}

fn to_body(bytes: Vec<u8>) -> MessageBody {
    String::from_utf8(bytes)
        .map_or_else(|error| MessageBody::Data(error.into_bytes()), MessageBody::Text)
}
