//! The calls for what arrives from the mailbox. Passes each kind of content to its part.

use switchboard_api::silent_message;

use super::MessengerState;
use crate::{
    encryption::{
        Content, ContentKind, DeviceIdentity, Extension, FrankingTag, OpenError, is_for_one_device,
    },
    limits::{PASSED_MESSAGES_MAX, RESEND_IDS_MAX},
    messenger::{
        local_message::{LocalMessage, MessageBody, MessageKey, MessageState},
        output::{MessengerEvent, MessengerOutput, RowTask},
        receiving::{
            DecryptedMessage, HeldMessage, HeldMessages, ReceivedMessage, ReceivedReceipt,
            accept_read_notice, accept_stamp, report_read, store_message,
        },
        sending::ReadNoticeKind,
    },
};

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
        self.call(now_ms, |this| {
            this.held.hold(message, tag, &mut this.contacts, &this.access, &mut this.io);
            this.handle_arrival();
        })
    }

    /// Handles a receipt, and acknowledges it like a message.
    pub fn receipt(&mut self, receipt: ReceivedReceipt, now_ms: u64) -> MessengerOutput {
        self.held.hold_receipt(receipt);
        self.call(now_ms, Self::handle_arrival)
    }

    /// Continues after a message or a receipt has joined the held ones.
    fn handle_arrival(&mut self) {
        if !self.io.is_mailbox_drained() {
            self.extend_withheld_wait();
        }
        self.open_held();
    }

    /// The message that a receipt is about. The id may be that of a repeat.
    pub(crate) fn receipt_key(&self, message_id: [u8; 16]) -> MessageKey {
        self.own_key(self.undelivered.original(message_id))
    }

    /// Received messages that are not acknowledged yet. The gateway does not deliver them a second
    /// time on the same connection.
    #[must_use]
    pub fn held_messages(&self) -> &HeldMessages {
        &self.held
    }

    /// Whether anything is held, apart from the messages of unreachable users.
    pub(crate) fn is_receiving(&self) -> bool {
        self.held.is_active(&self.contacts)
    }

    /// Whether all messages and receipts that were in the mailbox at the login are handled.
    pub(super) fn has_received_all(&self) -> bool {
        self.io.is_mailbox_drained() && self.held.is_empty()
    }

    pub(super) fn apply_held_receipts(&mut self) {
        let Self { io, contacts, account, outbox, undelivered, held, .. } = self;
        held.apply_receipts(undelivered, outbox, account, contacts, io);
    }

    /// Handles the held messages in the order of arrival, up to the first one that has to wait.
    pub(super) fn open_held(&mut self) {
        if !self.account.owns_mailbox(&self.contacts) {
            return self.open_messages_of_own_devices();
        }
        self.apply_held_receipts();
        let mut passed = 0;
        while self.account.owns_mailbox(&self.contacts)
            && let Some(mut held) = self.held.take(passed)
        {
            let user = held.message.from_user.clone();
            let seq = held.message.seq;
            if self.access.delays_message(&user, held.last_request, &mut self.io) {
                return self.held.put_back(passed, held);
            }
            if !self.held.has_earlier_from(&user, passed) {
                let Some(waiting) = self.try_to_open(held) else { continue };
                held = waiting;
            }
            self.held.put_back(passed, held);
            if !self.contacts.is_list_unreachable(&user) {
                return self.contacts.request_devices(&user, &mut self.io);
            }
            self.catch_up.record_passed(seq, &mut self.io);
            passed += 1;
            if passed > PASSED_MESSAGES_MAX
                && let Some(HeldMessage { message: oldest, .. }) = self.held.take(0)
            {
                self.catch_up.record_handled(oldest.seq, oldest.stored_at_ms, &mut self.io);
                self.store_and_request_again(oldest);
                passed = 0;
            }
        }
    }

    /// While this device is not linked, handles only the messages that the user's other devices
    /// have encrypted for it. Linking needs these messages.
    fn open_messages_of_own_devices(&mut self) {
        let mut position = 0;
        while let Some(held) = self.held.take(position) {
            let may_link = held.message.from_user == self.user() && self.account.awaits_link();
            if may_link
                && let Ok(decrypted) =
                    held.message.decrypt(None, &mut self.account, &self.contacts, &self.access)
            {
                self.catch_up.record_early(held.message.seq, &mut self.io);
                self.accept_decrypted(held.message, decrypted);
            } else {
                self.held.put_back(position, held);
                position += 1;
            }
        }
    }

    /// Returns the message if it needs the list of its sender's devices.
    fn try_to_open(&mut self, held: HeldMessage) -> Option<HeldMessage> {
        let contact = self.contacts.get(&held.message.from_user);
        if held.awaits_list && contact.is_some_and(|it| it.is_list_requested()) {
            return Some(held);
        }
        let is_list_current = contact.is_some_and(|it| it.has_list_after(held.last_request));
        let seq = held.message.seq;
        let stored_at_ms = held.message.stored_at_ms;
        let waiting = self.open(held.message, held.tag, is_list_current);
        if waiting.is_none() {
            self.catch_up.record_handled(seq, stored_at_ms, &mut self.io);
        }
        Some(HeldMessage { message: waiting?, awaits_list: true, ..held })
    }

    /// Handles a message. Returns the message unhandled if the sender's list of devices has to be
    /// looked up first, because the device is unknown or may have new keys. `is_list_current` means
    /// that the list was looked up after the message had arrived.
    fn open(
        &mut self,
        message: ReceivedMessage,
        tag: Option<FrankingTag>,
        is_list_current: bool,
    ) -> Option<ReceivedMessage> {
        let Self { io, access, contacts, account, catch_up, missing, .. } = self;
        let user = &message.from_user;
        let device = message.from_device;
        if access.is_blocked(user) {
            message.acknowledge_unreadable(io);
            return None;
        }
        if let Some(unencrypted) = message.read_unencrypted(io.user()) {
            message.acknowledge(io);
            store_message(unencrypted, missing, contacts, io);
            return None;
        }
        match message.decrypt(tag, account, contacts, access) {
            Ok(decrypted) => self.accept_decrypted(message, decrypted),
            // A private amendment goes to all devices of the user, also to the one that has sent
            // it.
            Err(OpenError::NotForThisDevice)
                if user == io.user()
                    && device == account.device()
                    && silent_message::mark(message.message_id) == message.message_id =>
            {
                message.acknowledge_unreadable(io);
            }
            Err(_) if catch_up.has_handled(message.seq, message.stored_at_ms) => {
                message.acknowledge_unreadable(io)
            }
            Err(
                OpenError::NoSession
                | OpenError::OtherDevice
                | OpenError::Forged
                | OpenError::NotForThisDevice,
            ) if !is_list_current => return Some(message),
            Err(OpenError::OtherDevice) => {
                message.report_unreadable(format!("device {device} was replaced"), io);
                self.store_and_request_again(message);
            }
            // `Repeated`: the sender's database is an old copy, and has used a key again.
            Err(OpenError::NoSession | OpenError::NotForThisDevice | OpenError::Repeated) => {
                if !contacts.has_device(user, device)
                    && account.unconfirmed_device(user, device).is_none()
                {
                    let reason =
                        format!("device {device} is not in the list of the user's devices");
                    message.report_unreadable(reason, io);
                }
                self.store_and_request_again(message);
            }
            Err(OpenError::Forged | OpenError::NotAnEnvelope) => {
                message.acknowledge_unreadable(io);
                io.emit(MessengerEvent::Forged { from_user: message.from_user });
            }
            Err(OpenError::Version { .. } | OpenError::Content) => {
                message.store_unsupported(missing, contacts, access, io)
            }
        }
        None
    }

    fn accept_decrypted(&mut self, message: ReceivedMessage, decrypted: DecryptedMessage) {
        let DecryptedMessage { content, extension, sender, is_sender_verified } = decrypted;
        let sent_at_ms = extension.stamp.as_ref().map(|it| it.sent_at_ms).filter(|it| *it != 0);
        if let Some(message_id) = content.repeats
            && let key = (MessageKey { from_user: message.from_user.clone(), message_id })
            && self
                .access
                .is_before_unblock(&key.from_user, sent_at_ms.unwrap_or(content.written_at_ms))
            && !self.missing.has_arrived_unreadable(&key)
        {
            message.acknowledge_unreadable(&mut self.io);
            return self.io.add_row_task(RowTask::Withdraw { key, stamp: None });
        }
        if is_sender_verified {
            self.accept_content(&message, sender, content, extension);
        } else {
            self.accept_unverified(message, sender, content);
        }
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
                message.acknowledge(&mut self.io);
                self.account.accept_user_key(&transfer, sender, &mut self.contacts, &mut self.io);
            }
            // If the message is authentic, the user's other devices can send it again.
            ContentKind::Text(_) | ContentKind::Data(_) => {
                message.acknowledge_unreadable(&mut self.io);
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
            | ContentKind::NewDeviceList { .. } => message.acknowledge(&mut self.io),
        }
    }

    fn accept_content(
        &mut self,
        message: &ReceivedMessage,
        sender: DeviceIdentity,
        content: Content,
        extension: Extension,
    ) {
        let Self { io, contacts, account, missing, .. } = self;
        message.acknowledge(io);
        let stored_at_ms = message.stored_at_ms;
        let Content { to_user, written_at_ms, repeats, kind } = content;
        let user = &message.from_user;
        let device = message.from_device;
        let is_own = user == io.user();
        let body = match kind {
            ContentKind::Text(text) => MessageBody::Text(text),
            ContentKind::Data(data) => MessageBody::Data(data),
            ContentKind::Resend { mut message_ids } => {
                message_ids.sort_unstable();
                message_ids.dedup();
                message_ids.truncate(RESEND_IDS_MAX);
                self.resends.accept(user, device, &message_ids, contacts, io);
                return self.accept_notice(user, &sender, extension, stored_at_ms);
            }
            // Only devices of the same user may send the other kinds.
            _ if !is_own => return,
            ContentKind::UserKeyTransfer(transfer) => {
                return account.accept_user_key(&transfer, sender, contacts, io);
            }
            ContentKind::History(part) => return self.receive_history(&part, sender.device),
            ContentKind::NewDeviceList { version } => {
                return account.learn_list_version(version, contacts, io);
            }
            ContentKind::ReadNotice { from_user, message_ids } => {
                return accept_read_notice(from_user, message_ids, stored_at_ms, missing, io);
            }
        };
        self.signals.end_typing_of(user, device, written_at_ms, io);
        let message = LocalMessage {
            key: MessageKey {
                from_user: user.clone(),
                message_id: repeats.unwrap_or(message.message_id),
            },
            from_device: device,
            conversation: if is_own { to_user } else { user.clone() },
            written_at_ms,
            is_encrypted: true,
            state: if is_own { MessageState::Sent } else { MessageState::Unread },
            refusal: None,
            body,
        };
        if repeats.is_some() {
            io.note_late(&message.key);
        }
        accept_stamp(&message, extension.stamp, stored_at_ms, contacts, io);
        store_message(message, missing, contacts, io);
    }

    /// Stores a message in the state `Missing`, and requests it again.
    fn store_and_request_again(&mut self, message: ReceivedMessage) {
        self.account.replace_doubtful_keys(&self.contacts, &mut self.io);
        let user = &message.from_user;
        if is_for_one_device(&message.body) || self.room_for_missing(user, user) == 0 {
            message.acknowledge_unreadable(&mut self.io);
            return self.repair_session(user, message.from_device);
        }
        let message = ReceivedMessage { body: Vec::new(), ..message };
        let message = message.store_unreadable(MessageState::Missing, &mut self.io);
        self.missing.add(&message);
        self.request_missing_messages();
        self.send_waiting(&message.key.from_user);
    }

    /// Marks messages from `from_user` as shown. Reports them as read to the sender, and to this
    /// user's other devices.
    pub fn show(
        &mut self,
        from_user: &[u8],
        message_ids: Vec<[u8; 16]>,
        now_ms: u64,
    ) -> MessengerOutput {
        self.mark_on_all_devices(from_user, message_ids, self.reports_reads_to(from_user), now_ms)
    }

    /// Ends the state `Unread` on all devices of this user. The sender gets read receipts if
    /// `is_reported`.
    pub(crate) fn mark_on_all_devices(
        &mut self,
        from_user: &[u8],
        message_ids: Vec<[u8; 16]>,
        is_reported: bool,
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |this| {
            for device in this.other_own_devices() {
                this.read_notices.add(
                    device,
                    ReadNoticeKind::Read,
                    from_user,
                    &message_ids,
                    &mut this.io,
                );
            }
            this.queue_read_notices();
            this.send_to_own_devices();
            report_read(from_user, message_ids, is_reported, &mut this.io);
        })
    }

    pub(super) fn queue_read_notices(&mut self) {
        let find_start_ms =
            |key: &MessageKey| self.expiries.server_times_ms(key).map_or(0, |times| times.start);
        self.read_notices.queue_next(find_start_ms, &mut self.outbox, &self.io);
    }

    /// Like [`Self::show`], but the messages stay unread on the other devices of this user. For
    /// programs that handle every message on every device. A message that disappears still has one
    /// timer for all of them.
    pub fn show_on_this_device(
        &mut self,
        from_user: &[u8],
        message_ids: Vec<[u8; 16]>,
        now_ms: u64,
    ) -> MessengerOutput {
        let is_reported = self.reports_reads_to(from_user);
        self.call(now_ms, |this| report_read(from_user, message_ids, is_reported, &mut this.io))
    }

    /// Marks messages as `ReadReported`. Call it when the store has accepted their read receipts.
    pub fn read_reported(
        &mut self,
        from_user: &[u8],
        message_ids: &[[u8; 16]],
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |this| {
            this.io.raise_received_state(from_user, message_ids, MessageState::ReadReported)
        })
    }

    /// Handles a signal. It is ignored unless it is new and a known device has encrypted it.
    pub fn receive_signal(
        &mut self,
        from_user: &[u8],
        from_device: u16,
        body: &[u8],
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |this| {
            if this.contacts.allow_signal(from_user, &this.io) {
                let (signals, mut channel) = this.signal_parts();
                signals.receive(from_user, from_device, body, &mut channel);
            }
        })
    }

    /// Whether `user` is typing, according to the last [`MessengerEvent::Typing`].
    #[must_use]
    pub fn is_typing(&self, user: &[u8]) -> bool {
        self.signals.is_typing(user)
    }

    /// Whether `user` is present, according to the last [`MessengerEvent::Presence`].
    #[must_use]
    pub fn is_present(&self, user: &[u8]) -> bool {
        self.signals.is_present(user)
    }
}
