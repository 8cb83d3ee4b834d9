//! Encrypts and sends the messages to each user in order, for the current devices of the user.

mod answers;
mod own_copies;
mod sessions;
mod stamps;
mod transient;

use std::collections::{HashSet, VecDeque};

use switchboard_api::limits::BODY_BYTES_MAX;
use thiserror::Error;

use super::{
    Action, Change, EncryptedMessage, LocalMessage, MessageBody, MessageKey, MessageState,
    MessengerEvent, MessengerOutput, MessengerState,
};
use crate::{
    encryption::{Content, ContentKind, DeviceIdentity, Extension, MessageHeader, Notice},
    limits::{MESSAGE_BYTES_MAX, WAITING_REPAIRS_MAX},
};

/// Why a message was not written.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum WriteError {
    /// The text or the data is too long.
    #[error("the message has {length} bytes: at most {MESSAGE_BYTES_MAX}")]
    TooLong {
        /// The length in bytes.
        length: usize,
    },
}

/// The messages to one user that no gateway has accepted.
#[derive(Debug, Default)]
pub(super) struct OutgoingQueue {
    /// Messages to all devices, in the order of writing.
    waiting: VecDeque<UnsentMessage>,
    /// Messages to a single device, such as requests and repeated messages. Each waits for an
    /// encryption session with its target device.
    to_single_devices: Vec<UnsentMessage>,
    /// Encrypted messages that the gateway has not accepted yet. If the devices of the recipient
    /// have changed, the gateway refuses them, and they are encrypted again.
    in_flight: VecDeque<UnsentMessage>,
    /// Whether the application has already received `WaitingForKeys` for this queue.
    is_wait_reported: bool,
    /// The same for `WaitingForConfirmation`.
    is_hold_reported: bool,
    /// The last message that was accepted without its copy.
    late_copy: Option<[u8; 16]>,
}

#[derive(Clone, Debug)]
pub(super) struct UnsentMessage {
    /// A sequence number: later messages have higher numbers.
    order: u64,
    message_id: [u8; 16],
    content: Content,
    extension: Extension,
    /// `None`: all devices of the recipient, and the other devices of the sender. The database has
    /// such a message, with a state.
    to_device: Option<u16>,
    /// For a message in flight: the version of the device list that it was encrypted for.
    list_version: u64,
    /// For a message in flight: how many copies were abandoned before it was encrypted.
    abandoned_before: u64,
    /// For a message in flight: whether it waits for an unreachable recipient, without its copy.
    is_postponed: bool,
}

impl OutgoingQueue {
    /// Puts a refused message back in its place in the order of writing.
    fn return_message(&mut self, message: UnsentMessage) {
        if message.to_device.is_some() {
            return self.to_single_devices.push(message);
        }
        let position = self.waiting.partition_point(|other| other.order < message.order);
        self.waiting.insert(position, message);
    }

    /// Whether the messages in `waiting` must be held back until those in flight are answered, to
    /// keep the order. Messages that were encrypted for an outdated device list will be refused,
    /// and return to `waiting`.
    fn awaits_refusals(&self, list_version: u64) -> bool {
        let next = self.waiting.front().map_or(0, |next| next.order);
        self.in_flight.iter().any(|message| {
            let is_outdated = message.list_version != list_version;
            message.to_device.is_none() && (is_outdated || message.order > next)
        })
    }

    /// Whether any message in this queue waits for the store. `awaits_keys` says whether a key
    /// request for this queue is in flight.
    fn is_active(&self, awaits_keys: bool) -> bool {
        let is_waiting = !self.waiting.is_empty() || !self.to_single_devices.is_empty();
        !self.is_postponed() && (!self.in_flight.is_empty() || (awaits_keys && is_waiting))
    }

    fn is_postponed(&self) -> bool {
        self.in_flight.front().is_some_and(|message| message.is_postponed)
    }
}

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
        self.send_expiring(message_id, to_user, body, 0, now_ms)
    }

    pub(crate) fn send_expiring(
        &mut self,
        message_id: [u8; 16],
        to_user: &[u8],
        body: MessageBody,
        expires_at_ms: u64,
        now_ms: u64,
    ) -> Result<MessengerOutput, WriteError> {
        let length = body.as_bytes().len();
        if length > MESSAGE_BYTES_MAX {
            return Err(WriteError::TooLong { length });
        }
        let message = LocalMessage {
            key: MessageKey { from_user: self.user.clone(), message_id },
            from_device: self.device(),
            conversation: to_user.to_vec(),
            written_at_ms: now_ms,
            is_encrypted: true,
            state: MessageState::Waiting,
            refusal: None,
            body,
        };
        Ok(self.call(now_ms, |messenger| {
            if message.body.extras().transient_until_ms != 0 {
                return messenger.send_transient(&message);
            }
            messenger.stamp_new_message(to_user, message_id, expires_at_ms);
            messenger.queue_stored(&message);
            messenger.remember_recipient(&message);
            messenger.signals.end_own_typing(to_user, now_ms);
            messenger.output.changes.push(Change::AddMessage(message));
            messenger.send_waiting(to_user);
        }))
    }

    /// Queues a stored message for its recipient.
    pub(super) fn queue_stored(&mut self, message: &LocalMessage) {
        if let Some(content) = message.content() {
            let (to_user, id) = (&message.conversation, message.key.message_id);
            let extension = Extension { stamp: self.undelivered.stamp(to_user, id), notice: None };
            self.queue(to_user, id, content, None, extension);
        }
    }

    /// Queues the messages that another process has written, and drops those that it has sent.
    /// `stored` has all messages in the state [`MessageState::Waiting`], in the order of writing.
    pub(super) fn refresh_waiting<'a>(
        &mut self,
        stored: impl Iterator<Item = &'a LocalMessage> + Clone,
    ) {
        let ids: HashSet<[u8; 16]> = stored.clone().map(|it| it.key.message_id).collect();
        let mut known = HashSet::new();
        for queue in self.outgoing.values_mut() {
            queue.waiting.retain(|message| {
                ids.contains(&message.message_id) || message.transient_until_ms().is_some()
            });
            known.extend(queue.waiting.iter().chain(&queue.in_flight).map(|it| it.message_id));
        }
        stored.clone().filter(|it| it.amendment().is_some()).for_each(|it| self.replace_unsent(it));
        let new = stored.filter(|message| !known.contains(&message.key.message_id));
        new.for_each(|message| self.queue_stored(message));
    }

    /// Keeps a text that was deleted before it left from leaving.
    pub(crate) fn replace_unsent(&mut self, tombstone: &LocalMessage) {
        if let Some(queue) = self.outgoing.get_mut(&tombstone.conversation)
            && let Some(unsent) =
                queue.waiting.iter_mut().find(|it| it.message_id == tombstone.key.message_id)
            && let Some(content) = tombstone.content()
        {
            unsent.content = content;
        }
    }

    /// Queues a message to one device. The message is not in the database.
    pub(super) fn queue_to_device(&mut self, to_user: &[u8], to_device: u16, content: Content) {
        let message_id = *uuid::Uuid::new_v4().as_bytes();
        self.queue(to_user, message_id, content, Some(to_device), Extension::default());
    }

    pub(super) fn queue(
        &mut self,
        to_user: &[u8],
        message_id: [u8; 16],
        content: Content,
        to_device: Option<u16>,
        extension: Extension,
    ) {
        self.last_order += 1;
        let order = self.last_order;
        let message = UnsentMessage {
            order,
            message_id,
            content,
            to_device,
            extension,
            list_version: 0,
            abandoned_before: 0,
            is_postponed: false,
        };
        let queue = self.outgoing.entry(to_user.to_vec()).or_default();
        match to_device {
            None => queue.waiting.push_back(message),
            Some(_)
                if queue.to_single_devices.len() >= WAITING_REPAIRS_MAX && to_user != self.user =>
            {
                self.fail_message(&message, "too many repairs wait".to_owned());
            }
            Some(_) => queue.to_single_devices.push(message),
        }
    }

    pub(super) fn send_all_waiting(&mut self) {
        self.request_missing_messages();
        let users: Vec<Vec<u8>> = self.outgoing.keys().cloned().collect();
        users.iter().for_each(|user| self.send_waiting(user));
    }

    /// Encrypts and sends the waiting messages to a user. If the list of devices or keys are
    /// missing, requests them instead.
    pub(super) fn send_waiting(&mut self, user: &[u8]) {
        if self.access.is_blocked(user) {
            self.drop_repairs(user);
        }
        let Some(queue) = self.outgoing.get(user).filter(|it| !it.is_postponed()) else { return };
        let is_empty = queue.waiting.is_empty()
            && (queue.to_single_devices.is_empty() || !self.may_repair(user));
        // If the list of the user's devices has changed, this device may have been removed.
        let may_write = self.is_linked() && self.owns_mailbox();
        if is_empty || !self.is_online || !may_write {
            return;
        }
        let contact = self.contacts.entry(user.to_vec()).or_default();
        if contact.is_requested || contact.is_claiming {
            return;
        }
        if contact.has_no_usable_list {
            return self.report_waiting_for_keys(user);
        }
        if contact.devices().is_empty() {
            return self.request_devices(user);
        }
        let own_user = self.user.clone();
        let is_waiting_for_own = user != own_user && self.claim_missing_sessions(&own_user);
        if self.claim_missing_sessions(user) || is_waiting_for_own {
            return;
        }
        let (recipients, own) =
            (self.devices_with_session(user), self.devices_with_session(&own_user));
        self.send_to_single_devices(user, &recipients);
        let list_version = self.contacts.get(user).map_or(0, |contact| contact.version());
        let Some(queue) = self.outgoing.get_mut(user) else { return };
        if queue.waiting.is_empty() || queue.awaits_refusals(list_version) {
            return;
        }
        if recipients.is_empty() {
            if user != own_user {
                // The known devices may have no keys because others have replaced them.
                self.look_up_hourly(user);
                return self.report_waiting_for_keys(user);
            }
            // The user has no other device, so every device already has the message.
            for message in std::mem::take(&mut queue.waiting) {
                self.confirm_sent(&message);
            }
            return;
        }
        queue.is_wait_reported = false;
        while self.may_encrypt(user)
            && !self.awaits_late_copy(user)
            && let Some(message) = self.take_next_permitted(user)
        {
            self.encrypt_and_send(user, message, &recipients, &own);
        }
    }

    /// Sends the messages to single devices. If there is no session with the device, the message
    /// waits. It fails if the device was removed, and a request also if the device has no keys.
    fn send_to_single_devices(&mut self, user: &[u8], readers: &[DeviceIdentity]) {
        let Some(queue) = self.outgoing.get_mut(user) else { return };
        for message in std::mem::take(&mut queue.to_single_devices) {
            let device = message.to_device.unwrap_or(0);
            if self.awaits_confirmed_key(user, &message.content, message.extension.stamp.as_ref()) {
                self.postpone_resend(message.message_id);
            } else if self.may_encrypt(user)
                && self.may_repair(user)
                && readers.iter().any(|reader| reader.device == device)
            {
                self.encrypt_and_send(user, message, readers, &[]);
            } else if !self.has_other_device(user, device) {
                self.fail_message(&message, "the device was removed".to_owned());
            } else if matches!(message.content.kind, ContentKind::Resend { .. })
                && readers.iter().all(|reader| reader.device != device)
                && self.contacts.get(user).is_some_and(|it| it.without_keys.contains(&device))
            {
                self.fail_message(&message, "the device has no keys".to_owned());
            } else if let Some(queue) = self.outgoing.get_mut(user) {
                queue.to_single_devices.push(message);
            }
        }
    }

    /// Whether a user has a device with this number, apart from this device.
    fn has_other_device(&self, user: &[u8], number: u16) -> bool {
        let devices = self.contacts.get(user).map_or(&[][..], |contact| contact.devices());
        devices.iter().any(|it| it.device == number && !self.is_this_device(user, it))
    }

    /// Marks a message as `Sent` if it is in the database. Called when the message is durable at
    /// the store, or when no other device needs it.
    fn confirm_sent(&mut self, message: &UnsentMessage) {
        if message.to_device.is_none() {
            let conversation = message.content.to_user.clone();
            self.record_acceptance(&conversation, message.message_id);
            self.raise_state(conversation, message.message_id, MessageState::Sent);
        }
    }

    fn report_waiting_for_keys(&mut self, user: &[u8]) {
        let Some(queue) = self.outgoing.get_mut(user) else { return };
        // Only messages of the application are reported.
        if !queue.waiting.is_empty() && !std::mem::replace(&mut queue.is_wait_reported, true) {
            self.output.events.push(MessengerEvent::WaitingForKeys { user: user.to_vec() });
        }
    }

    fn encrypt_and_send(
        &mut self,
        user: &[u8],
        mut message: UnsentMessage,
        recipients: &[DeviceIdentity],
        own: &[DeviceIdentity],
    ) {
        let own_user = self.user.clone();
        let from_device = self.device();
        let UnsentMessage { message_id, to_device, .. } = message;
        let header = MessageHeader { message_id, from_user: &own_user, from_device };
        let to_one: Vec<DeviceIdentity> =
            recipients.iter().filter(|it| Some(it.device) == to_device).copied().collect();
        let is_to_self = user == own_user;
        let is_copy = is_to_self && message.content.to_user != own_user;
        let readers = match to_device {
            Some(_) if is_copy => [&[][..], &to_one],
            Some(_) => [&to_one, &[][..]],
            None => [recipients, own],
        };
        let extension = self.prepare_extension(user, &mut message, readers);
        let is_for_one = to_device.is_some();
        // A device that cannot decrypt such an envelope leaves no gap for it.
        let has_no_row = is_for_one || message.transient_until_ms().is_some();
        let sealed =
            self.keyring.seal_extended(&header, &message.content, &extension, readers, has_no_row);
        let body = match sealed {
            Ok(body) if body.len() <= BODY_BYTES_MAX => body,
            Ok(body) => {
                let length = body.len();
                let reason = format!(
                    "the encrypted message has {length} bytes: the limit is {BODY_BYTES_MAX}"
                );
                return self.fail_message(&message, reason);
            }
            Err(error) => return self.fail_message(&message, error.to_string()),
        };
        let list_version = self.contacts.get(user).map_or(0, |contact| contact.version());
        if is_for_one {
            self.charge_repair(user, 1 + body.len() as u32 / 1024);
        }
        self.output.actions.push(Action::Send(EncryptedMessage {
            message_id,
            to_user: user.to_vec(),
            to_device: to_device.unwrap_or(0),
            body,
            to_own_devices: to_device.is_none() && !is_to_self && !own.is_empty(),
            device_list_version: to_device.is_none().then_some(list_version),
        }));
        let queue = self.outgoing.entry(user.to_vec()).or_default();
        let abandoned_before = self.abandoned_copies;
        queue.in_flight.push_back(UnsentMessage {
            list_version,
            abandoned_before,
            is_postponed: false,
            ..message
        });
    }

    fn fail_message(&mut self, message: &UnsentMessage, reason: String) {
        self.end_resend_request(message.message_id);
        if self.end_read_notice(message.message_id) {
            return;
        }
        if let Some(device) = message.to_device.filter(|_| message.content.to_user == self.user) {
            self.repeat_setup(device);
        }
        self.end_request(message);
        if message.to_device.is_none() {
            self.give_up(&message.content.to_user, message.message_id, reason);
        }
    }

    /// Remembers a request for missing messages, unless it is still on its way to another device.
    fn end_request(&mut self, message: &UnsentMessage) {
        if let (Some(Notice::Withdrawal(it)), Some(device)) =
            (&message.extension.notice, message.to_device)
        {
            self.end_withdrawn_requests(&message.content.to_user, device, &it.message_id);
        }
        let Content { to_user, kind: kind @ ContentKind::Resend { message_ids }, .. } =
            &message.content
        else {
            return;
        };
        let queue = self.outgoing.get(to_user).into_iter();
        let mut unsent =
            queue.flat_map(|queue| queue.in_flight.iter().chain(&queue.to_single_devices));
        if !message_ids.is_empty() && !unsent.any(|other| other.content.kind == *kind) {
            self.record_request(to_user, message_ids);
        }
    }

    pub(super) fn has_unsent_notice(&self, user: &[u8]) -> bool {
        let queue = self.outgoing.get(user).into_iter();
        let mut unsent =
            queue.flat_map(|queue| queue.in_flight.iter().chain(&queue.to_single_devices));
        unsent.any(|message| message.extension.notice.is_some())
    }

    /// Gives up on a message that has not left this device. Does nothing for any other one.
    pub(crate) fn cancel(
        &mut self,
        to_user: &[u8],
        message_id: [u8; 16],
        now_ms: u64,
    ) -> MessengerOutput {
        self.call(now_ms, |messenger| {
            let Some(queue) = messenger.outgoing.get_mut(to_user) else { return };
            let position = queue.waiting.iter().position(|it| it.message_id == message_id);
            if position.and_then(|position| queue.waiting.remove(position)).is_some() {
                messenger.give_up(to_user, message_id, "cancelled".to_owned());
                messenger.continue_after_answer();
            }
        })
    }

    /// Raises the state of a message of this device, and reports it.
    pub(super) fn raise_state(
        &mut self,
        conversation: Vec<u8>,
        message_id: [u8; 16],
        state: MessageState,
    ) {
        let message = MessageKey { from_user: self.user.clone(), message_id };
        self.output.changes.push(Change::RaiseState { message, state });
        let event = MessengerEvent::State { conversation, message_id, state };
        self.output.events.push(event);
    }

    /// Whether this device still waits for the store. That is the case while it sends messages,
    /// requests messages again, or links another device. Messages to users who have no keys or
    /// are unreachable do not count.
    #[must_use]
    pub fn is_sending(&self) -> bool {
        let awaits_keys = |user: &[u8]| {
            self.contacts
                .get(user)
                .is_some_and(|it| (it.is_requested || it.is_claiming) && !it.is_unreachable)
        };
        let awaits_own_keys = awaits_keys(&self.user);
        let mut queues = self.outgoing.iter();
        self.is_changing_list
            || self.look_ups.iter().any(|user| !self.is_list_unreachable(user))
            || (self.is_online && !self.knows_blocks())
            || queues.any(|(user, queue)| queue.is_active(awaits_own_keys || awaits_keys(user)))
    }
}
