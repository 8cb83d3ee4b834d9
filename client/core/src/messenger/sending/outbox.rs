//! The messages that no gateway has accepted, in one queue for each recipient.
//!
//! The user's other devices get a copy of each message. The server stores the copy after its
//! message, and keeps the order only within one conversation. So a later message can overtake a
//! copy, and a receipt can arrive before the copy is stored.
//!
//! Any number of messages can overtake one to an unreachable recipient. Such a *postponed* message
//! loses its copy. When it is accepted, the other devices get a *late copy*, as if they had
//! requested the message.

mod pass;

use std::collections::{BTreeMap, HashSet, VecDeque};

use switchboard_api::silent_message;
use thiserror::Error;

pub(crate) use self::pass::SendPass;
use super::undelivered::UndeliveredMessages;
use crate::{
    content::{AmendmentKind, Extras},
    encryption::{Content, ContentKind, Extension, Notice, Stamp},
    limits::{MESSAGE_BYTES_MAX, WAITING_REPAIRS_MAX},
    messenger::{
        account::Account,
        contacts::{Contact, Contacts},
        io::MessengerIo,
        local_message::{LocalMessage, MessageState},
    },
};

pub(crate) const NOT_ALLOWED: &str = "you are not allowed to write to this user";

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

#[derive(Clone, Debug)]
pub(crate) struct UnsentMessage {
    /// A sequence number: later messages have higher numbers.
    order: u64,
    pub(crate) message_id: [u8; 16],
    pub(crate) content: Content,
    pub(crate) extension: Extension,
    /// `None`: all devices of the recipient, and the other devices of the sender. Only such a
    /// message has a row in the database.
    pub(crate) to_device: Option<u16>,
    /// For a message in flight: the version of the device list that it was encrypted for.
    list_version: u64,
    /// For a message in flight: how many copies were abandoned before it was encrypted.
    abandoned_before: u64,
    /// For a message in flight: whether it waits for an unreachable recipient, without its copy.
    is_postponed: bool,
}

impl UnsentMessage {
    /// `Some` for a message that no device stores. Such a message is in no chain, and is never
    /// repeated.
    fn transient_until_ms(&self) -> Option<u64> {
        let ContentKind::Data(data) = &self.content.kind else { return None };
        if self.extension.stamp.is_some() {
            return None;
        }
        Some(Extras::unpack(data).transient_until_ms).filter(|until_ms| *until_ms != 0)
    }

    /// The id under which the gateway gets the message; see [`content_to_send`].
    fn sending_id(&self) -> [u8; 16] {
        if self.to_device.is_none() && self.content.repeats.is_some() {
            silent_message::mark(self.message_id)
        } else {
            self.message_id
        }
    }

    fn is_readable_by(&self, recipient: &Contact) -> bool {
        match &self.extension.stamp {
            Some(stamp) => recipient.may_read(&stamp.user_key),
            None => self.transient_until_ms().is_none() || !recipient.has_changed_key(),
        }
    }

    /// Whether the user's other devices need a late copy once this message is accepted.
    pub(crate) fn has_lost_copy(&self) -> bool {
        self.is_postponed && self.to_device.is_none() && self.transient_until_ms().is_none()
    }
}

/// The tombstone of a deleted text has nothing to read, but the id of the text would wake devices.
/// So it is sent as a repeat of the text, under a silent id.
fn content_to_send(message: &LocalMessage) -> Option<Content> {
    let id = message.key.message_id;
    let is_tombstone = message.amendment().is_some_and(|it| it.kind() == AmendmentKind::Tombstone);
    let repeats = (is_tombstone && silent_message::mark(id) != id).then_some(id);
    Some(Content { repeats, ..message.content()? })
}

/// A message that has left the outbox without being sent. The part that queued it has to learn
/// this.
#[derive(Debug)]
pub(crate) enum Setback {
    Failed {
        message: Box<UnsentMessage>,
        reason: String,
        /// See [`Outbox::completes_request`].
        completes_request: bool,
    },
    /// The repeat with this id must wait until the recipient's key is confirmed.
    AwaitsConfirmedKey([u8; 16]),
}

/// The messages to one user that no gateway has accepted.
#[derive(Debug, Default)]
struct OutgoingQueue {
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
    /// Whether the application has already received `WaitingForConfirmation` for this queue.
    is_hold_reported: bool,
    /// The last message that was accepted without its copy.
    late_copy: Option<[u8; 16]>,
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

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// By recipient.
    queues: BTreeMap<Vec<u8>, OutgoingQueue>,
    last_order: u64,
    /// The number of copies that this process has encrypted, and that no device will receive.
    abandoned_copies: u64,
    setbacks: Vec<Setback>,
}

impl Outbox {
    fn entry(&mut self, user: &[u8]) -> &mut OutgoingQueue {
        self.queues.entry(user.to_vec()).or_default()
    }

    pub(crate) fn queue(
        &mut self,
        to_user: &[u8],
        message_id: [u8; 16],
        content: Content,
        to_device: Option<u16>,
        extension: Extension,
        io: &MessengerIo,
    ) {
        self.last_order += 1;
        let message = UnsentMessage {
            order: self.last_order,
            message_id,
            content,
            to_device,
            extension,
            list_version: 0,
            abandoned_before: 0,
            is_postponed: false,
        };
        let queue = self.entry(to_user);
        match to_device {
            None => queue.waiting.push_back(message),
            Some(_)
                if queue.to_single_devices.len() >= WAITING_REPAIRS_MAX && to_user != io.user() =>
            {
                self.fail(message, "too many repairs wait".to_owned());
            }
            Some(_) => queue.to_single_devices.push(message),
        }
    }

    /// Queues a stored message for all devices of its recipient.
    pub(crate) fn queue_stored(
        &mut self,
        message: &LocalMessage,
        undelivered: &UndeliveredMessages,
        io: &MessengerIo,
    ) {
        if let Some(content) = content_to_send(message) {
            let to_user = &message.conversation;
            let id = message.key.message_id;
            let extension = Extension { stamp: undelivered.stamp(to_user, id), notice: None };
            self.queue(to_user, id, content, None, extension, io);
        }
    }

    /// Queues a message to another device of this user. The message is not in the database.
    pub(crate) fn queue_to_own_device(&mut self, device: u16, kind: ContentKind, io: &MessengerIo) {
        let message_id = silent_message::mark(uuid::Uuid::new_v4().into_bytes());
        let content = Content::new(io.user(), io.now_ms(), kind);
        self.queue(io.user(), message_id, content, Some(device), Extension::default(), io);
    }

    /// Queues a request for messages, a notice, or both. A notice travels in a request, because
    /// release 0.2 understands requests.
    pub(crate) fn queue_request(
        &mut self,
        user: &[u8],
        device: u16,
        message_ids: Vec<[u8; 16]>,
        notice: Option<Notice>,
        stamp: Option<Stamp>,
        io: &MessengerIo,
    ) {
        let content = Content::new(user, io.now_ms(), ContentKind::Resend { message_ids });
        let id = silent_message::mark(uuid::Uuid::new_v4().into_bytes());
        self.queue(user, id, content, Some(device), Extension { stamp, notice }, io);
    }

    pub(crate) fn queue_notice(
        &mut self,
        user: &[u8],
        device: u16,
        notice: Notice,
        io: &MessengerIo,
    ) {
        self.queue_request(user, device, Vec::new(), Some(notice), None, io);
    }

    /// Queues the messages that another process has written, and drops those that it has sent.
    /// `unfinished` includes all messages in the state [`MessageState::Waiting`], oldest first.
    pub(crate) fn refresh(
        &mut self,
        unfinished: &[LocalMessage],
        undelivered: &UndeliveredMessages,
        io: &MessengerIo,
    ) {
        let stored = unfinished.iter().filter(|it| it.state == MessageState::Waiting);
        let ids: HashSet<[u8; 16]> = stored.clone().map(|it| it.key.message_id).collect();
        let mut known = HashSet::new();
        for queue in self.queues.values_mut() {
            queue.waiting.retain(|message| {
                ids.contains(&message.message_id) || message.transient_until_ms().is_some()
            });
            known.extend(queue.waiting.iter().chain(&queue.in_flight).map(|it| it.message_id));
        }
        stored.clone().filter(|it| it.amendment().is_some()).for_each(|it| self.replace_unsent(it));
        let new = stored.filter(|message| !known.contains(&message.key.message_id));
        new.for_each(|message| self.queue_stored(message, undelivered, io));
    }

    /// Replaces a waiting message with its tombstone, so that a deleted text is never sent.
    pub(crate) fn replace_unsent(&mut self, tombstone: &LocalMessage) {
        if let Some(queue) = self.queues.get_mut(&tombstone.conversation)
            && let Some(unsent) =
                queue.waiting.iter_mut().find(|it| it.message_id == tombstone.key.message_id)
            && let Some(content) = content_to_send(tombstone)
        {
            unsent.content = content;
        }
    }

    /// Drops the transient messages to `user` whose time has passed.
    pub(crate) fn drop_expired(&mut self, user: &[u8], io: &MessengerIo) {
        let now_ms = io.server_time_ms();
        if let Some(queue) = self.queues.get_mut(user) {
            queue
                .waiting
                .retain(|it| it.transient_until_ms().is_none_or(|until_ms| now_ms <= until_ms));
        }
    }

    /// Removes a message that is not encrypted yet. Returns whether there was one.
    pub(crate) fn cancel(&mut self, to_user: &[u8], message_id: [u8; 16]) -> bool {
        let Some(queue) = self.queues.get_mut(to_user) else { return false };
        let position = queue.waiting.iter().position(|it| it.message_id == message_id);
        position.and_then(|position| queue.waiting.remove(position)).is_some()
    }

    pub(crate) fn take_waiting(&mut self, user: &[u8]) -> Option<UnsentMessage> {
        self.queues.get_mut(user)?.waiting.pop_front()
    }

    /// Returns the recipient and the message.
    pub(crate) fn take_in_flight(
        &mut self,
        message_id: [u8; 16],
    ) -> Option<(Vec<u8>, UnsentMessage)> {
        self.queues.iter_mut().find_map(|(user, queue)| {
            let position = queue.in_flight.iter().position(|it| it.sending_id() == message_id)?;
            Some((user.clone(), queue.in_flight.remove(position)?))
        })
    }

    /// Like [`Self::take_in_flight`], for a message that the gateway has refused.
    pub(crate) fn take_refused(
        &mut self,
        message_id: [u8; 16],
    ) -> Option<(Vec<u8>, UnsentMessage)> {
        let (user, message) = self.take_in_flight(message_id)?;
        self.abandoned_copies += u64::from(!message.is_postponed);
        Some((user, message))
    }

    /// Puts a refused message back in its place, to be encrypted again.
    pub(crate) fn return_message(&mut self, user: &[u8], message: UnsentMessage) {
        self.entry(user).return_message(message);
    }

    /// Lets other conversations pass these messages. Messages to the own user still count as in
    /// flight, because they share their encryption sessions with the copies.
    pub(crate) fn postpone(&mut self, ids: &[[u8; 16]], io: &MessengerIo) {
        for (user, queue) in &mut self.queues {
            for message in &mut queue.in_flight {
                if !message.is_postponed && user != io.user() && ids.contains(&message.sending_id())
                {
                    message.is_postponed = true;
                    self.abandoned_copies += 1;
                }
            }
        }
    }

    /// The last message to `user` that was accepted without its copy.
    pub(crate) fn late_copy(&self, user: &[u8]) -> Option<[u8; 16]> {
        self.queues.get(user)?.late_copy
    }

    pub(crate) fn set_late_copy(&mut self, user: &[u8], message_id: [u8; 16]) {
        self.entry(user).late_copy = Some(message_id);
    }

    pub(crate) fn fail(&mut self, message: UnsentMessage, reason: String) {
        let completes_request = self.completes_request(&message);
        self.setbacks.push(Setback::Failed {
            message: Box::new(message),
            reason,
            completes_request,
        });
    }

    /// Fails the messages to single devices of `user`.
    pub(crate) fn drop_repairs(&mut self, user: &[u8]) {
        let Some(queue) = self.queues.get_mut(user) else { return };
        for message in std::mem::take(&mut queue.to_single_devices) {
            self.fail(message, NOT_ALLOWED.to_owned());
        }
    }

    pub(crate) fn take_setbacks(&mut self) -> Vec<Setback> {
        std::mem::take(&mut self.setbacks)
    }

    /// The messages to `user` that are in flight, or that wait for a single device.
    fn unanswered(&self, user: &[u8]) -> impl Iterator<Item = &UnsentMessage> {
        let queue = self.queues.get(user).into_iter();
        queue.flat_map(|queue| queue.in_flight.iter().chain(&queue.to_single_devices))
    }

    /// True if a removed message is a request for messages, and the outbox has the same request for
    /// no other device.
    pub(crate) fn completes_request(&self, message: &UnsentMessage) -> bool {
        let Content { to_user, kind, .. } = &message.content;
        matches!(kind, ContentKind::Resend { message_ids } if !message_ids.is_empty())
            && !self.unanswered(to_user).any(|other| other.content.kind == *kind)
    }

    pub(crate) fn has_unsent_notice(&self, user: &[u8]) -> bool {
        self.unanswered(user).any(|message| message.extension.notice.is_some())
    }

    /// Whether a message waits for keys of its recipient, or for their confirmation. It may never
    /// leave this device.
    pub(crate) fn is_held_back(&self, message: &LocalMessage) -> bool {
        message.state == MessageState::Waiting
            && self.queues.get(&message.conversation).is_some_and(|queue| {
                queue.waiting.iter().any(|it| it.message_id == message.key.message_id)
            })
    }

    /// Whether the server may still lack the copy of a message to `user`. If so, receipts for the
    /// message are held back. Once marked as delivered, the message would not be sent again after a
    /// restart, and its copy could be lost.
    pub(crate) fn is_copy_pending(
        &self,
        user: &[u8],
        message_id: [u8; 16],
        account: &Account,
        contacts: &Contacts,
    ) -> bool {
        let Some(queue) = self.queues.get(user) else { return false };
        let Some(contact) = contacts.get(user) else { return false };
        // Without keys that may read it, the message may never be sent again.
        let waiting = queue.waiting.iter().filter(|it| it.is_readable_by(contact));
        let mut unsent = queue.in_flight.iter().chain(waiting);
        !contact.has_no_usable_list()
            && !account.is_only_device(contacts)
            && unsent.any(|it| it.sending_id() == message_id)
    }

    /// Whether any message waits for the store. Messages to users who have no keys or are
    /// unreachable do not count.
    pub(crate) fn is_active(&self, contacts: &Contacts) -> bool {
        let awaits_keys = |contact: Option<&Contact>| {
            contact.is_some_and(|it| it.awaits_keys() && !it.is_unreachable())
        };
        let awaits_own_keys = awaits_keys(contacts.own());
        let mut queues = self.queues.iter();
        queues.any(|(user, queue)| {
            queue.is_active(awaits_own_keys || awaits_keys(contacts.get(user)))
        })
    }

    pub(crate) fn recipients(&self) -> Vec<Vec<u8>> {
        self.queues.keys().cloned().collect()
    }

    /// The recipients of waiting messages, sorted by the sequence number of their oldest message.
    pub(crate) fn recipients_by_age(&self) -> Vec<(u64, Vec<u8>)> {
        let queues = self.queues.iter().filter_map(|(user, queue)| {
            let next = queue.waiting.front().into_iter().chain(queue.to_single_devices.first());
            Some((next.map(|message| message.order).min()?, user.clone()))
        });
        let mut users: Vec<(u64, Vec<u8>)> = queues.collect();
        users.sort_unstable();
        users
    }
}
