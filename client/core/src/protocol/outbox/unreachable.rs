//! Keeps the messages to unreachable recipients out of the way of all others.
//!
//! Only the oldest message to such a recipient is repeated, as a *probe* outside the window. When
//! it is accepted or refused permanently, the later ones return to the window. They do so a few at a
//! time, so that new messages to others pass them.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;

use super::{Outbox, OutboxEntry};
use crate::{
    limits::{
        ANSWER_TIMEOUT, BACKLOG_IN_FLIGHT_MAX, PROBES_IN_FLIGHT_MAX, UNREACHABLE_RECIPIENTS_MAX,
    },
    protocol::retry::ProbeBackoff,
};

#[derive(Debug, Default)]
pub(super) struct UnreachableRecipient {
    pub(super) user: Bytes,
    /// All messages to the user, in order. There is at least one.
    pub(super) entries: VecDeque<OutboxEntry>,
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
    pub(super) fn push(&mut self, mut entry: OutboxEntry, postponed: &mut Vec<[u8; 16]>) {
        if entry.is_encrypted {
            entry.options.to_own_devices = false;
            postponed.push(entry.outgoing.message_id);
        }
        self.entries.push_back(entry);
    }

    pub(super) fn schedule_probe(&mut self, at: Duration) {
        (self.probe_at, self.is_probing) = (at, false);
    }
}

impl Outbox {
    /// Takes all messages to the recipient of this one out of the window.
    pub(crate) fn mark_unreachable(&mut self, message_id: &[u8]) {
        let has_room = self.unreachable.len() < UNREACHABLE_RECIPIENTS_MAX;
        let Some(position) = self.find(message_id).filter(|_| has_room) else { return };
        let user = self.entries[position].outgoing.to_user.clone();
        self.set_aside_from(0, &user);
        let mut recipient = UnreachableRecipient { user, ..<_>::default() };
        for entry in std::mem::take(&mut self.set_aside) {
            match entry.outgoing.to_user == recipient.user {
                true => recipient.push(entry, &mut self.postponed),
                false => self.set_aside.push_back(entry),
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
    pub(super) fn take_answered_probe(&mut self, message_id: &[u8]) -> Option<OutboxEntry> {
        let (recipient, position) = self.unreachable.iter().enumerate().find_map(|(at, it)| {
            Some((at, it.entries.iter().position(|it| it.outgoing.message_id == message_id)?))
        })?;
        self.take_waiting(recipient, position)
    }

    /// Moves the next message to a recipient who is back into the window. Behind many other messages, it
    /// does so only for one at a time.
    pub(super) fn return_backlog(&mut self) -> Option<()> {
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
        (waiting.is_back, waiting.is_probing) = (true, false);
        let entry = waiting.entries.remove(position);
        if waiting.entries.is_empty() {
            self.unreachable.swap_remove(recipient);
        }
        entry
    }

    /// The time of the next probe, and the position of its recipient.
    pub(super) fn next_probe(&self) -> Option<(Duration, usize)> {
        let has_room =
            self.unreachable.iter().filter(|it| it.is_probing).count() < PROBES_IN_FLIGHT_MAX;
        let recipients = self.unreachable.iter().enumerate();
        recipients
            .filter(|(_, it)| !it.is_back && (has_room || it.is_probing))
            .map(|(at, it)| (it.probe_at, at))
            .min()
    }

    pub(super) fn take_due_probe(&mut self, now: Duration) -> Option<&OutboxEntry> {
        let (_, position) = self.next_probe().filter(|(at, _)| *at <= now)?;
        let recipient = &mut self.unreachable[position];
        (recipient.probe_at, recipient.is_probing) = (now + ANSWER_TIMEOUT, true);
        self.resends += 1;
        recipient.entries.front()
    }
}
