//! Messages to send, in the order of sending.
//!
//! ```text
//! entries: [ in flight on this connection … | to send … ]
//!            0 .. next                        next ..
//! ```
//! Invariants:
//! - `next ≤ entries.len()`.
//! - Messages are sent from the front without gaps. So a gateway gets the messages for each
//!   recipient in order, even if they are sent again.
//! - A message is removed only when a gateway has accepted it or has refused it permanently.
//!
//! An outbox that is stored on disk has to follow the same rules for the order and for removing
//! messages. It need not store `next`, which belongs to the connection.
//!
//! Messages to unreachable recipients stay out of the way of all others. Only the oldest message to
//! such a recipient is repeated, as a *probe* outside the window. When it is accepted or refused
//! permanently, the later ones return to the window. They do so a few at a time, so that new
//! messages to others pass them.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;

use super::{
    Callback,
    event::{Accepted, SendError},
};
use crate::{
    limits::{
        ANSWER_TIMEOUT, BACKLOG_IN_FLIGHT_MAX, IN_FLIGHT_BYTES_MAX, IN_FLIGHT_MAX, OUTBOX_MAX,
        PROBES_IN_FLIGHT_MAX,
    },
    protocol::retry::ProbeBackoff,
};

/// Recipients that a rate limit has paused. Beyond this number, all messages wait.
const PAUSED_RECIPIENTS_MAX: usize = 16;

/// Unreachable recipients. Beyond this number, all messages wait. A gateway closes a connection
/// that has 1,024 paused and unreachable recipients.
const UNREACHABLE_RECIPIENTS_MAX: usize = 800;

/// A message to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outgoing {
    /// Unique among the messages of its sender. See `new_message_id`.
    pub message_id: [u8; 16],
    /// The id of the recipient, 1 to 64 bytes.
    pub to_user: Bytes,
    /// The device of the recipient; 0 for all devices.
    pub to_device: u16,
    /// How long the message waits for the recipient, milliseconds; 0 for the default.
    pub ttl_ms: u64,
    /// The contents, up to 64 KiB. Servers do not interpret them.
    pub body: Bytes,
}

/// How a message is sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SendOptions {
    /// Whether the other devices of the user get a copy.
    pub to_own_devices: bool,
    /// The version of the recipient's device list; 0 if there is no list. If the store has another
    /// version, the message is refused with `DEVICES_CHANGED`. `None`: not checked.
    pub device_list_version: Option<u64>,
}

/// Gets the result of a message.
type ResultCallback = Callback<Result<Accepted, SendError>>;

#[derive(Debug)]
struct OutboxEntry {
    outgoing: Outgoing,
    on_result: ResultCallback,
    options: SendOptions,
    /// Whether the message comes from a messenger.
    is_encrypted: bool,
    /// Whether the message was sent before, on any connection.
    was_sent: bool,
}

/// The messages that no gateway has accepted.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    entries: VecDeque<OutboxEntry>,
    /// The later messages to `paused_recipients`. They return to `entries` at `recipients_resume_at`.
    set_aside: VecDeque<OutboxEntry>,
    paused_recipients: Vec<Bytes>,
    recipients_resume_at: Option<Duration>,
    unreachable: Vec<UnreachableRecipient>,
    /// The encrypted messages that have moved to `unreachable`, until an event reports them.
    pub(crate) postponed: Vec<[u8; 16]>,
    /// The position of the next message to send.
    next: usize,
    in_flight_bytes: usize,
    /// How far the *window* is below [`IN_FLIGHT_MAX`]. The window is the number of messages that
    /// may be in flight. A refusal halves the window, and each accepted message increases it by
    /// one. With a fixed window, a device above its rate limit would send the same messages many
    /// times.
    window_reduction: usize,
    /// Nothing is sent before this time, because a gateway requested a pause.
    paused_until: Option<Duration>,
    /// The time at which the messages in flight are sent again.
    overdue_at: Option<Duration>,
    /// Counts messages that were sent again.
    pub(crate) resends: u64,
}

impl Outbox {
    /// Adds a message at the end. Returns `on_result` as an error if the outbox is full.
    pub(crate) fn push(
        &mut self,
        outgoing: Outgoing,
        options: SendOptions,
        is_encrypted: bool,
        on_result: ResultCallback,
    ) -> Result<(), ResultCallback> {
        if self.len() >= OUTBOX_MAX {
            return Err(on_result);
        }
        let entry = OutboxEntry { outgoing, on_result, options, is_encrypted, was_sent: false };
        let user = &entry.outgoing.to_user;
        match self.unreachable.iter_mut().find(|it| it.user == user) {
            Some(recipient) => recipient.push(entry, &mut self.postponed),
            None if self.paused_recipients.contains(user) => self.set_aside.push_back(entry),
            None => self.entries.push_back(entry),
        }
        Ok(())
    }

    pub(crate) fn len(&self) -> usize {
        let unreachable: usize = self.unreachable.iter().map(|it| it.entries.len()).sum();
        self.entries.len() + self.set_aside.len() + unreachable
    }

    /// Marks all messages to be sent again on a new connection.
    pub(crate) fn restart(&mut self) {
        self.resume_recipients();
        self.unreachable.iter_mut().for_each(|it| it.schedule_probe(Duration::ZERO));
        self.next = 0;
        self.in_flight_bytes = 0;
        self.paused_until = None;
        self.overdue_at = None;
    }

    /// Returns the next message to send, if one may be sent now, and whether it is encrypted.
    pub(crate) fn next_to_send(&mut self, now: Duration) -> Option<(&Outgoing, SendOptions, bool)> {
        let entry = match self.advance(now) {
            Some(position) => &self.entries[position],
            None => self.take_due_probe(now)?,
        };
        Some((&entry.outgoing, entry.options, entry.is_encrypted))
    }

    /// Takes the next message into the window if there is room, and returns its position.
    fn advance(&mut self, now: Duration) -> Option<usize> {
        if self.recipients_resume_at.is_some_and(|at| at <= now) {
            self.resume_recipients();
        }
        if self.paused_until.is_some_and(|until| now < until) {
            return None;
        }
        self.paused_until = None;
        if self.next >= self.window() {
            return None;
        }
        let next = self.next;
        if next == self.entries.len() {
            self.return_backlog();
        }
        let entry = self.entries.get_mut(next)?;
        let bytes = self.in_flight_bytes.saturating_add(entry.outgoing.body.len());
        if next > 0 && bytes > IN_FLIGHT_BYTES_MAX {
            return None;
        }
        self.in_flight_bytes = bytes;
        self.next = next + 1;
        self.overdue_at.get_or_insert(now + ANSWER_TIMEOUT);
        if std::mem::replace(&mut entry.was_sent, true) {
            self.resends += 1;
        }
        Some(next)
    }

    /// Removes a message that a gateway has accepted or refused permanently. Returns `None` if the
    /// message is no longer in the outbox, because an earlier attempt was answered.
    pub(crate) fn complete(&mut self, message_id: &[u8], now: Duration) -> Option<ResultCallback> {
        let Some(position) = self.find(message_id) else {
            if let Some(entry) = self.take_answered_probe(message_id) {
                self.window_reduction = self.window_reduction.saturating_sub(1);
                return Some(entry.on_result);
            }
            let position =
                self.set_aside.iter().position(|it| it.outgoing.message_id == message_id)?;
            return self.set_aside.remove(position).map(|entry| entry.on_result);
        };
        let entry = self.entries.remove(position)?;
        if position < self.next {
            self.next -= 1;
            self.in_flight_bytes = self.in_flight_bytes.saturating_sub(entry.outgoing.body.len());
        }
        self.overdue_at = (self.next > 0).then(|| now + ANSWER_TIMEOUT);
        self.window_reduction = self.window_reduction.saturating_sub(1);
        Some(entry.on_result)
    }

    /// Postpones a message that a gateway could not accept. It is sent again after `pause`,
    /// together with all messages after it, to keep their order.
    pub(crate) fn postpone(&mut self, message_id: &[u8], now: Duration, pause: Duration) {
        let Some(position) = self.find(message_id) else { return };
        if position < self.next {
            // The gateway also refuses the messages after this one. They are not in flight any more
            // when their refusals arrive, so the window is halved only once.
            self.window_reduction = IN_FLIGHT_MAX - (self.window() / 2).max(1);
        }
        self.rewind_to(position);
        let until = now + pause;
        self.paused_until = Some(self.paused_until.map_or(until, |previous| previous.max(until)));
    }

    /// Like [`Self::postpone`], but messages to other users pass: the limit may be that of new
    /// recipients. Returns false if nothing has changed.
    pub(crate) fn pause_recipient(&mut self, message_id: &[u8], until: Duration) -> bool {
        if self.paused_recipients.len() >= PAUSED_RECIPIENTS_MAX {
            return false;
        }
        let Some(first) = self.find(message_id) else { return false };
        let user = self.entries[first].outgoing.to_user.clone();
        self.set_aside_from(first, &user);
        self.paused_recipients.push(user);
        self.recipients_resume_at =
            Some(self.recipients_resume_at.map_or(until, |at| at.min(until)));
        true
    }

    /// Sets the messages to `user` aside, beginning at the position `first`.
    fn set_aside_from(&mut self, first: usize, user: &Bytes) {
        for (position, entry) in std::mem::take(&mut self.entries).into_iter().enumerate().rev() {
            if position < first || entry.outgoing.to_user != user {
                self.entries.push_front(entry);
                continue;
            }
            if position < self.next {
                self.next -= 1;
                self.in_flight_bytes =
                    self.in_flight_bytes.saturating_sub(entry.outgoing.body.len());
            }
            self.set_aside.push_front(entry);
        }
        if self.next == 0 {
            self.overdue_at = None;
        }
    }

    fn resume_recipients(&mut self) {
        while let Some(entry) = self.set_aside.pop_front() {
            self.entries.push_back(entry);
        }
        self.paused_recipients.clear();
        self.recipients_resume_at = None;
    }

    /// Marks all messages in flight to be sent again if an answer is overdue.
    pub(crate) fn restart_if_overdue(&mut self, now: Duration) {
        if self.overdue_at.is_some_and(|at| at <= now) {
            self.rewind_to(0);
        }
    }

    /// Returns when to call [`Outbox::next_to_send`] again if nothing else happens.
    pub(crate) fn wake_at(&self) -> Option<Duration> {
        let has_unsent = self.next < self.entries.len();
        let pause_end = if has_unsent { self.paused_until } else { None };
        // A new connection sends its probes without a timer.
        let probe_at = self.next_probe().map(|(at, _)| at).filter(|at| !at.is_zero());
        [pause_end, self.overdue_at, self.recipients_resume_at, probe_at]
            .into_iter()
            .flatten()
            .min()
    }

    /// Fails all messages, because the device shuts down.
    pub(crate) fn close(&mut self) {
        self.restart();
        let unreachable = self.unreachable.drain(..).flat_map(|it| it.entries);
        for entry in self.entries.drain(..).chain(unreachable) {
            entry.on_result.call(Err(SendError::Closed));
        }
    }

    /// Returns how many messages may be in flight.
    fn window(&self) -> usize {
        IN_FLIGHT_MAX.saturating_sub(self.window_reduction).max(1)
    }

    /// Makes `position` the next message to send, if it was sent before.
    fn rewind_to(&mut self, position: usize) {
        while self.next > position {
            self.next -= 1;
            let bytes = self.entries.get(self.next).map_or(0, |e| e.outgoing.body.len());
            self.in_flight_bytes = self.in_flight_bytes.saturating_sub(bytes);
        }
        if self.next == 0 {
            self.overdue_at = None;
        }
    }

    /// Searches from the front, because gateways answer roughly in the order of sending.
    fn find(&self, message_id: &[u8]) -> Option<usize> {
        self.entries.iter().position(|entry| entry.outgoing.message_id == message_id)
    }

    /// Takes all messages to the recipient of this one out of the window.
    pub(crate) fn mark_unreachable(&mut self, message_id: &[u8]) {
        if self.unreachable.len() >= UNREACHABLE_RECIPIENTS_MAX {
            return;
        }
        let Some(position) = self.find(message_id) else { return };
        let user = self.entries[position].outgoing.to_user.clone();
        self.set_aside_from(0, &user);
        let mut recipient = UnreachableRecipient { user, ..<_>::default() };
        for entry in std::mem::take(&mut self.set_aside) {
            if entry.outgoing.to_user == recipient.user {
                recipient.push(entry, &mut self.postponed);
            } else {
                self.set_aside.push_back(entry);
            }
        }
        if let Some(position) = self.unreachable.iter().position(|it| it.user == recipient.user) {
            recipient.entries.extend(self.unreachable.swap_remove(position).entries);
        }
        self.paused_recipients.retain(|user| *user != recipient.user);
        self.unreachable.push(recipient);
    }

    /// Handles a temporary refusal, if the message is a probe.
    pub(crate) fn postpone_probe(&mut self, message_id: &[u8], now: Duration, pause: Duration) {
        let probes = self.unreachable.len();
        for recipient in &mut self.unreachable {
            if recipient.entries[0].outgoing.message_id == message_id {
                let pause = recipient.backoff.next_pause(pause, probes);
                recipient.schedule_probe(now + pause);
            }
        }
    }

    /// Removes an answered message to an unreachable recipient, who is back then.
    fn take_answered_probe(&mut self, message_id: &[u8]) -> Option<OutboxEntry> {
        let (recipient, position) = self.unreachable.iter().enumerate().find_map(|(at, it)| {
            Some((at, it.entries.iter().position(|it| it.outgoing.message_id == message_id)?))
        })?;
        self.take_waiting(recipient, position)
    }

    /// Moves the next message to a recipient who is back into the window. Behind many other messages, it
    /// does so only for one at a time.
    fn return_backlog(&mut self) -> Option<()> {
        let may_return =
            |it: &UnreachableRecipient| it.is_back && !self.paused_recipients.contains(&it.user);
        let recipient = self.unreachable.iter().position(may_return)?;
        let is_returning =
            |it: &OutboxEntry| it.outgoing.to_user == self.unreachable[recipient].user;
        if self.entries.len() >= BACKLOG_IN_FLIGHT_MAX
            && self.entries.iter().rev().any(is_returning)
        {
            return None;
        }
        self.take_waiting(recipient, 0).map(|entry| self.entries.push_back(entry))
    }

    fn take_waiting(&mut self, recipient: usize, position: usize) -> Option<OutboxEntry> {
        let waiting = &mut self.unreachable[recipient];
        waiting.is_back = true;
        waiting.is_probing = false;
        let entry = waiting.entries.remove(position);
        if waiting.entries.is_empty() {
            self.unreachable.swap_remove(recipient);
        }
        entry
    }

    /// The time of the next probe, and the position of its recipient.
    fn next_probe(&self) -> Option<(Duration, usize)> {
        let has_room =
            self.unreachable.iter().filter(|it| it.is_probing).count() < PROBES_IN_FLIGHT_MAX;
        let recipients = self.unreachable.iter().enumerate();
        recipients
            .filter(|(_, it)| !it.is_back && (has_room || it.is_probing))
            .map(|(at, it)| (it.probe_at, at))
            .min()
    }

    fn take_due_probe(&mut self, now: Duration) -> Option<&OutboxEntry> {
        let (_, position) = self.next_probe().filter(|(at, _)| *at <= now)?;
        let recipient = &mut self.unreachable[position];
        recipient.probe_at = now + ANSWER_TIMEOUT;
        recipient.is_probing = true;
        self.resends += 1;
        recipient.entries.front()
    }
}

#[derive(Debug, Default)]
struct UnreachableRecipient {
    user: Bytes,
    /// All messages to the user, in order. There is at least one.
    entries: VecDeque<OutboxEntry>,
    probe_at: Duration,
    is_probing: bool,
    /// The probe was answered, and the other messages are returning to the window.
    is_back: bool,
    backoff: ProbeBackoff,
}

impl UnreachableRecipient {
    /// The copy of an encrypted message would be overtaken so often that no device could read it.
    /// So it is left out, and the id is added to `postponed` for the messenger, which sends a new
    /// copy.
    fn push(&mut self, mut entry: OutboxEntry, postponed: &mut Vec<[u8; 16]>) {
        if entry.is_encrypted {
            entry.options.to_own_devices = false;
            postponed.push(entry.outgoing.message_id);
        }
        self.entries.push_back(entry);
    }

    fn schedule_probe(&mut self, at: Duration) {
        self.probe_at = at;
        self.is_probing = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outbox(messages: u8) -> Outbox {
        let mut outbox = Outbox::default();
        for n in 0..messages {
            let outgoing = Outgoing {
                message_id: [n; 16],
                to_user: Bytes::from_static(b"bob"),
                to_device: 0,
                ttl_ms: 0,
                body: Bytes::from_static(b"hello"),
            };
            outbox.push(outgoing, SendOptions::default(), false, Callback::new(|_| ())).unwrap();
        }
        outbox
    }

    fn send_all(outbox: &mut Outbox, now: Duration) -> Vec<u8> {
        std::iter::from_fn(|| outbox.next_to_send(now).map(|(o, ..)| o.message_id[0])).collect()
    }

    #[test]
    fn all_messages_are_sent_again_in_order_after_a_reconnect() {
        let now = Duration::from_secs(1);
        let mut outbox = outbox(4);
        assert_eq!(send_all(&mut outbox, now), [0, 1, 2, 3]);
        assert!(outbox.complete(&[1; 16], now).is_some());
        outbox.restart();
        assert_eq!(send_all(&mut outbox, now), [0, 2, 3]);
        assert_eq!(outbox.resends, 3);
    }

    #[test]
    fn messages_after_a_postponed_one_are_postponed_too() {
        let now = Duration::from_secs(1);
        let mut outbox = outbox(4);
        send_all(&mut outbox, now);
        outbox.postpone(&[2; 16], now, Duration::from_secs(1));
        assert_eq!(send_all(&mut outbox, now), Vec::<u8>::new());
        // Answers are accepted even if the message is no longer in flight.
        assert!(outbox.complete(&[3; 16], now).is_some());
        assert_eq!(outbox.wake_at(), Some(now + Duration::from_secs(1)));
        assert_eq!(send_all(&mut outbox, now + Duration::from_secs(1)), [2]);
    }

    #[test]
    fn the_number_of_messages_in_flight_is_bounded() {
        let now = Duration::from_secs(1);
        let mut outbox = outbox(200);
        assert_eq!(send_all(&mut outbox, now).len(), IN_FLIGHT_MAX);
        outbox.complete(&[5; 16], now);
        assert_eq!(send_all(&mut outbox, now).len(), 1);
    }

    #[test]
    fn a_device_above_its_rate_limit_resends_few_messages() {
        let mut now = Duration::from_secs(1);
        let mut outbox = outbox(200);
        let pause = Duration::from_millis(10);
        let mut accepted = 0;
        // The gateway accepts the first message of each window and refuses the others.
        while outbox.len() > 0 {
            let sent = send_all(&mut outbox, now);
            for (position, id) in sent.iter().enumerate() {
                if position == 0 {
                    assert!(outbox.complete(&[*id; 16], now).is_some());
                    accepted += 1;
                } else {
                    outbox.postpone(&[*id; 16], now, pause);
                }
            }
            now += pause;
        }
        assert_eq!(accepted, 200);
        assert!(outbox.resends < 3 * 200, "{} resends", outbox.resends);
    }

    #[test]
    fn a_refusal_halves_the_window_and_accepted_messages_widen_it() {
        let mut now = Duration::from_secs(1);
        let mut outbox = outbox(255);
        let first = send_all(&mut outbox, now);
        for id in &first {
            outbox.postpone(&[*id; 16], now, Duration::from_millis(1));
        }
        now += Duration::from_millis(1);
        assert_eq!(send_all(&mut outbox, now).len(), IN_FLIGHT_MAX / 2);
        for id in 0..64 {
            outbox.complete(&[id; 16], now);
        }
        assert_eq!(send_all(&mut outbox, now).len(), IN_FLIGHT_MAX);
    }

    #[test]
    fn messages_are_sent_again_when_an_answer_is_overdue() {
        let now = Duration::from_secs(1);
        let mut outbox = outbox(2);
        send_all(&mut outbox, now);
        outbox.restart_if_overdue(now);
        assert_eq!(send_all(&mut outbox, now), Vec::<u8>::new());
        let later = now + ANSWER_TIMEOUT;
        outbox.restart_if_overdue(later);
        assert_eq!(send_all(&mut outbox, later), [0, 1]);
    }
}
