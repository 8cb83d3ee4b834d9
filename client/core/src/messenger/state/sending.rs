//! The calls that write messages, signals, files and reports, and the gateway's answers to them.

use switchboard_api::{device::v1::error::Code, v1, validate::ValidationError};

use super::MessengerState;
use crate::{
    content::{Attachment, ContentError, NewUpload},
    encryption::{Content, ContentKind, Notice, Stamp, TimerSetting},
    limits::MESSAGE_BYTES_MAX,
    messenger::{
        local_message::{LocalMessage, MessageBody, MessageState, StampedMessage},
        output::{Change, MessengerEvent, MessengerOutput},
        sending::{
            FileDeletions, NOT_ALLOWED, ReportSummary, SendPass, Setback, UnsentMessage, Upload,
            WatchPresenceError, WriteError, delete_file,
        },
    },
};

impl MessengerState {
    /// Writes a message. It is stored at once, and sent as soon as possible.
    ///
    /// # Errors
    /// See [`WriteError`].
    pub fn send(
        &mut self,
        message_id: [u8; 16],
        to_user: &[u8],
        body: MessageBody,
        now_ms: u64,
    ) -> Result<MessengerOutput, WriteError> {
        self.send_with_timer(message_id, to_user, body, None, now_ms)
    }

    pub(crate) fn send_with_timer(
        &mut self,
        message_id: [u8; 16],
        to_user: &[u8],
        body: MessageBody,
        timer: Option<TimerSetting>,
        now_ms: u64,
    ) -> Result<MessengerOutput, WriteError> {
        let length = body.as_bytes().len();
        if length > MESSAGE_BYTES_MAX {
            return Err(WriteError::TooLong { length });
        }
        let message = LocalMessage {
            key: self.own_key(message_id),
            from_device: self.device(),
            conversation: to_user.to_vec(),
            written_at_ms: now_ms,
            is_encrypted: true,
            state: MessageState::Waiting,
            refusal: None,
            body,
        };
        Ok(self.call(now_ms, |this| {
            let Self { io, contacts, outbox, undelivered, signals, .. } = this;
            if message.body.extras().transient_until_ms != 0 {
                outbox.drop_expired(to_user, io);
                outbox.queue_stored(&message, undelivered, io);
            } else {
                let mut stamp = Stamp { timer, ..contacts.extend_chain(to_user, message_id, io) };
                stamp.rewind_timer(io.server_time_ms());
                undelivered.keep(to_user, message_id, stamp, io);
                outbox.queue_stored(&message, undelivered, io);
                contacts.remember_recipient(&message, io);
                signals.end_own_typing(to_user, now_ms);
                io.change(Change::AddMessage(message));
            }
            this.send_waiting(to_user);
        }))
    }

    /// Sends a failed message again. If its recipient has a new key, it waits for the confirmation.
    pub(crate) fn retry(
        &mut self,
        message: &LocalMessage,
        stamp: Option<Stamp>,
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |this| {
            let to_user = &message.conversation;
            let mut stamp = Stamp { repeats: 0, ..stamp.unwrap_or_default() };
            // Only the writing device counts retries, so that a number names one attempt. A device
            // has the number 0 before its first login.
            if [0, this.device()].contains(&message.from_device) {
                stamp.retries = stamp.retries.saturating_add(1);
            }
            this.contacts.learn_written_for(to_user, &stamp.user_key, false, &mut this.io);
            this.undelivered.keep(to_user, message.key.message_id, stamp, &mut this.io);
            this.outbox.queue_stored(message, &this.undelivered, &this.io);
            this.send_waiting(to_user);
        })
    }

    /// Gives up on a message that has not left this device. Does nothing for any other one.
    pub(crate) fn cancel(
        &mut self,
        to_user: &[u8],
        message_id: [u8; 16],
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |this| {
            if this.outbox.cancel(to_user, message_id) {
                this.give_up(to_user, message_id, "cancelled".to_owned());
                this.continue_after_answer();
            }
        })
    }

    pub(crate) fn replace_unsent(&mut self, tombstone: &LocalMessage) {
        self.outbox.replace_unsent(tombstone);
    }

    pub(crate) fn is_held_back(&self, message: &LocalMessage) -> bool {
        self.outbox.is_held_back(message)
    }

    /// Whether this device is trying to deliver a message.
    pub(crate) fn is_delivering(&self, to_user: &[u8], id: [u8; 16]) -> bool {
        self.undelivered.stamp(to_user, id).is_some()
    }

    /// Whether this device still waits for the store. That is the case while it sends messages,
    /// requests messages again, or links another device. Messages to users who have no keys or
    /// are unreachable do not count.
    #[must_use]
    pub fn is_sending(&self) -> bool {
        self.account.is_changing_list()
            || self.contacts.has_look_ups()
            || (self.io.is_online() && !self.knows_blocks())
            || (self.io.is_online() && FileDeletions::is_in_flight(&self.io))
            || self.outbox.is_active(&self.contacts)
    }

    pub(super) fn send_waiting(&mut self, user: &[u8]) {
        let Self { io, access, contacts, account, outbox, undelivered, resends, .. } = self;
        let awaits_late_copy =
            outbox.late_copy(user).is_some_and(|id| resends.is_resending(io.user(), id));
        SendPass { user, awaits_late_copy, outbox, undelivered, account, contacts, access, io }
            .run();
        self.handle_setbacks();
    }

    pub(super) fn send_to_own_devices(&mut self) {
        let user = self.user().to_vec();
        self.send_waiting(&user);
    }

    pub(super) fn send_all_waiting(&mut self) {
        self.request_missing_messages();
        self.outbox.recipients().iter().for_each(|user| self.send_waiting(user));
    }

    pub(super) fn receive_session_keys(&mut self, user: &[u8], response: v1::ClaimKeysResponse) {
        self.contacts.start_sessions(user, response, self.account.keyring_mut(), &mut self.io);
        if user == self.user() {
            // Messages to any user are also encrypted for the other devices of this user.
            self.send_all_waiting();
        } else {
            self.send_waiting(user);
        }
    }

    /// Marks a message as sent, and sends the messages that waited for it. Call it when a gateway
    /// has accepted the message, which is then durable.
    pub fn accepted(&mut self, message_id: [u8; 16], now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |this| {
            let Some((user, message)) = this.outbox.take_in_flight(message_id) else { return };
            let message_id = message.message_id;
            let Self { io, contacts, account, outbox, undelivered, resends, .. } = this;
            if message.to_device.is_none() {
                undelivered.confirm_sent(&user, message_id, io);
            }
            if message.has_lost_copy() {
                for reader in account.devices_with_session(account.user(), contacts) {
                    resends.accept(account.user(), reader.device, &[message_id], contacts, io);
                }
                outbox.set_late_copy(&user, message_id);
            }
            this.end_requests(&message, this.outbox.completes_request(&message));
            if this.read_notices.end(message_id, &mut this.io) {
                this.queue_read_notices();
            }
            if let Some(device) = message.to_device
                && user == this.user()
                && this.setups.confirm_step(
                    device,
                    &message.content.kind,
                    &mut this.access,
                    &mut this.io,
                )
            {
                this.continue_setups();
            }
            this.continue_after_answer();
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
        self.call(now_ms, |this| {
            let Some((user, message)) = this.outbox.take_refused(message_id) else { return };
            let message_id = message.message_id;
            match code {
                Code::DevicesChanged => {
                    this.undelivered.forget_readers(&user, message_id, &mut this.io);
                    this.outbox.return_message(&user, message);
                    this.contacts.request_devices(&user, &mut this.io);
                }
                Code::NotAllowed => this.fail_as_not_allowed(message),
                _ => this.outbox.fail(message, reason),
            }
            this.continue_after_answer();
        })
    }

    pub(crate) fn postponed(&mut self, ids: &[[u8; 16]], now_ms: u64) -> MessengerOutput {
        self.outbox.postpone(ids, &self.io);
        self.call(now_ms, Self::continue_after_answer)
    }

    /// Fails all messages to a user whose keys the store has refused as not allowed.
    pub(super) fn refuse_waiting(&mut self, user: &[u8]) {
        self.contacts.fail_claim(user);
        self.outbox.drop_repairs(user);
        while let Some(message) = self.outbox.take_waiting(user) {
            self.fail_as_not_allowed(message);
        }
        self.continue_after_answer();
    }

    fn fail_as_not_allowed(&mut self, message: UnsentMessage) {
        if message.to_device.is_none() {
            let conversation = message.content.to_user.clone();
            let message_id = message.message_id;
            self.io.emit(MessengerEvent::NotAllowed { conversation, message_id });
        }
        self.outbox.fail(message, NOT_ALLOWED.to_owned());
        self.handle_setbacks();
    }

    /// Resumes the work that was waiting for a gateway's answer: applies held receipts, and sends
    /// waiting messages. The conversation with the oldest waiting message goes first.
    fn continue_after_answer(&mut self) {
        self.handle_setbacks();
        self.apply_held_receipts();
        self.continue_catch_up();
        self.catch_up.continue_answers(&mut self.outbox, &mut self.io);
        self.continue_sharing_unblocks();
        self.outbox.recipients_by_age().iter().for_each(|(_, user)| self.send_waiting(user));
    }

    /// Tells each part which of its messages the outbox has not sent.
    pub(super) fn handle_setbacks(&mut self) {
        for setback in self.outbox.take_setbacks() {
            match setback {
                Setback::AwaitsConfirmedKey(id) => self.resends.postpone(id),
                Setback::Failed { message, reason, completes_request } => {
                    self.end_requests(&message, completes_request);
                    let id = message.message_id;
                    let to_user = &message.content.to_user;
                    match message.to_device {
                        _ if self.read_notices.end(id, &mut self.io) => {}
                        Some(device) if to_user == self.user() => self.setups.repeat_step(device),
                        Some(_) => {}
                        None => self.give_up(to_user, id, reason),
                    }
                }
            }
        }
    }

    /// Ends the requests that an accepted or failed message has answered, and records the request
    /// that it has carried.
    fn end_requests(&mut self, message: &UnsentMessage, completes_request: bool) {
        let Content { to_user, kind, .. } = &message.content;
        self.resends.end(message.message_id, &mut self.io);
        if let (Some(Notice::Withdrawal(it)), Some(device)) =
            (&message.extension.notice, message.to_device)
        {
            self.resends.end_withdrawn(to_user, device, &it.message_id, &mut self.io);
        }
        if completes_request && let ContentKind::Resend { message_ids } = kind {
            self.missing.record_request(to_user, message_ids, &mut self.io);
        }
    }

    /// Marks a message of this device as failed, and tells the user's other devices.
    pub(super) fn give_up(&mut self, to_user: &[u8], message_id: [u8; 16], reason: String) {
        let Self { io, contacts, account, undelivered, resends, .. } = self;
        undelivered.forget(to_user, message_id, io);
        // A stored request outlives this process. The answer to it is a withdrawal.
        for device in account.other_devices(account.user(), contacts) {
            resends.accept(account.user(), device, &[message_id], contacts, io);
        }
        io.change(Change::Refuse { message: io.own_key(message_id), reason: reason.clone() });
        io.emit(MessengerEvent::NotSent { conversation: to_user.to_vec(), message_id, reason });
    }

    /// Tells a user whether this user is typing. Call it with `true` at every key press: few of
    /// these calls send a signal. Typing ends with the next message, or after
    /// [`TYPING_LIFE_MS`](crate::limits::TYPING_LIFE_MS). Does nothing before the first message
    /// between the two users.
    pub fn set_typing(&mut self, to_user: &[u8], is_typing: bool, now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |this| {
            let (signals, mut channel) = this.signal_parts();
            signals.set_typing(to_user, is_typing, &mut channel);
        })
    }

    /// Sets whether this device shows its presence and sees that of others. Two users see each
    /// other only if both allow it, and each has written to the other. The setting is stored, and
    /// is off by default.
    pub fn allow_presence(&mut self, is_allowed: bool, now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |this| {
            let (signals, mut channel) = this.signal_parts();
            signals.allow_presence(is_allowed, &mut channel);
            this.backup.note_change();
        })
    }

    /// The setting of [`Self::allow_presence`].
    #[must_use]
    pub fn is_presence_allowed(&self) -> bool {
        self.signals.is_presence_allowed()
    }

    /// Replaces the users for whom [`MessengerEvent::Presence`] is reported, such as those whose
    /// conversations are open.
    ///
    /// # Errors
    /// See [`WatchPresenceError`].
    pub fn watch_presence(
        &mut self,
        users: Vec<Vec<u8>>,
        now_ms: u64,
    ) -> Result<MessengerOutput, WatchPresenceError> {
        self.signals.watch(users)?;
        Ok(self.poll_signals(now_ms))
    }

    /// When to call [`Self::poll_signals`], Unix milliseconds. Any other call may change this time.
    /// It may be in the past.
    #[must_use]
    pub fn signals_wake_at_ms(&self) -> Option<u64> {
        self.signals.wake_at_ms()
    }

    /// Sends the presence requests that are due, and reports typing and presence that have expired.
    pub fn poll_signals(&mut self, now_ms: u64) -> MessengerOutput {
        self.call(now_ms, |_| {})
    }

    /// The files that are being uploaded, or whose upload was interrupted.
    #[must_use]
    pub fn uploads(&self) -> &[Upload] {
        self.uploads.as_slice()
    }

    pub(crate) fn begin_upload(
        &mut self,
        id: [u8; 16],
        new: NewUpload,
    ) -> Result<Upload, ContentError> {
        self.uploads.begin(id, new, &mut self.io)
    }

    pub(crate) fn take_upload(&mut self, id: [u8; 16]) -> Option<Upload> {
        self.uploads.take(id, &mut self.io)
    }

    pub(crate) fn cancel_upload(&mut self, id: [u8; 16]) {
        self.uploads.cancel(id, &mut self.io);
    }

    pub(crate) fn delete_file(&mut self, file: &Attachment) {
        delete_file(file, &mut self.io);
    }

    /// The number of reports that the store does not have yet.
    #[must_use]
    pub fn unsent_reports(&self) -> usize {
        self.reports.count()
    }

    pub(crate) fn report(
        &mut self,
        id: [u8; 16],
        user: Vec<u8>,
        reason: String,
        messages: &[([u8; 16], Option<StampedMessage>)],
        now_ms: u64,
    ) -> Result<(MessengerOutput, ReportSummary), ValidationError> {
        let summary = self.reports.add(id, user, reason, messages, &mut self.io)?;
        Ok((self.call(now_ms, |this| this.reports.send_next(&mut this.io)), summary))
    }
}
