//! A pure state machine that passes the messages of one device to a chat, in order. A *send* is the
//! frame with which the device sends a message.
//!
//! ```text
//!   Send ─▶ refused before? ─▶ queue of the recipient ─▶ batch in flight ─▶ Accepted or Error
//!                                        ▲──────── retry ───────┘
//! ```
//! Invariants:
//! - At most one batch is in flight for each recipient, so no send can overtake a failed one.
//!   Failed sends return to the front of the queue, in order.
//! - After a refusal that asks the device to retry, later sends to the same recipient are refused
//!   until the device repeats the refused send. If the device keeps sending other messages to this
//!   recipient, the connection ends.
//! - A repeat of a pending send is not refused, because one reply answers both copies.
//! - If a recipient has waiting sends but none in flight, it is in `retries` until its retry time,
//!   and then in `ready`. So due work is found without a scan over all recipients.
//! - Pending sends are bounded in number and bytes. Beyond these bounds, the device gets
//!   OVERLOADED.

#[cfg(test)]
mod model_tests;
mod overload;
mod refused_sends;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use bytes::Bytes;
use foldhash::HashMap;
use switchboard_api::{
    device::v1::{Error, Send, error::Code},
    v1::ItemStatus,
};

use self::{overload::OverloadControl, refused_sends::RefusedSends};
use super::chat_reply::{ChatReply, ReplyOutcome};
use crate::{
    limits::{
        CUT_OFF_RETRY_AFTER, RETRY_MAX, RETRY_MIN, SEND_BYTES_PENDING_MAX, SEND_RETRY_TIMEOUT,
    },
    seeded_backoff::SeededBackoff,
};

/// The answer to a device's send.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum SendReply {
    Accepted {
        message_id: Bytes,
        at_ms: u64,
        duplicate: bool,
    },
    Error(Error),
    /// The connection has to end, because the order of sends can no longer be kept.
    Close(Code),
}

#[derive(Debug)]
struct InFlightSend {
    id: u64,
    send: Send,
    reply: Option<ChatReply>,
}

/// The sends to one user.
#[derive(Debug)]
struct RecipientQueue {
    in_flight: Vec<InFlightSend>,
    waiting: VecDeque<Send>,
    /// The time at which the current series of failed attempts began. `None` if the last attempt
    /// succeeded.
    failing_since: Option<Instant>,
    retry_backoff: SeededBackoff,
}

#[derive(Debug)]
pub(crate) struct SendQueue {
    recipients: HashMap<Bytes, RecipientQueue>,
    /// Recipients whose sends can go to a chat, in the order in which they became ready.
    ready: VecDeque<Bytes>,
    /// Recipients whose sends failed, by the time of their retry.
    retries: BTreeSet<(Instant, Bytes)>,
    /// The recipient of each send in flight, by request id.
    in_flight: HashMap<u64, Bytes>,
    /// Number of unanswered sends.
    pending: usize,
    pending_bytes: usize,
    refused: RefusedSends,
    overload: OverloadControl,
    seed: u64,
}

impl SendQueue {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            recipients: HashMap::default(),
            ready: VecDeque::new(),
            retries: BTreeSet::new(),
            in_flight: HashMap::default(),
            pending: 0,
            pending_bytes: 0,
            refused: RefusedSends::default(),
            overload: OverloadControl::new(seed),
            seed,
        }
    }

    /// Whether no send is pending and no refused send has to be repeated by the device.
    pub(crate) fn is_empty(&self) -> bool {
        self.recipients.is_empty() && self.in_flight.is_empty() && self.refused.is_empty()
    }

    /// The refused sends that the device has to repeat, at most one for each recipient.
    #[cfg(test)]
    fn awaited_ids(&self) -> impl Iterator<Item = &Bytes> {
        self.refused.awaited_ids()
    }

    /// Adds a valid send. `rate_limit_pause` returns how long the device has to wait if it has
    /// exceeded its send rate limit. The closure is not called for a repeat of a pending send, or
    /// for a send that is refused to keep the order.
    pub(crate) fn push(
        &mut self,
        send: Send,
        rate_limit_pause: impl FnOnce() -> Option<Duration>,
        now: Instant,
        replies: &mut Vec<SendReply>,
    ) {
        if !self.check_turn(&send, now, replies) {
            return;
        }
        if let Some(pause) = rate_limit_pause() {
            replies.push(self.refused.refuse(&send, Code::RateLimited, pause, now));
            return;
        }
        let bytes = self.pending_bytes + send.body.len();
        if self.pending >= self.overload.pending_max() || bytes > SEND_BYTES_PENDING_MAX {
            let pause = self.overload.retry_after(now);
            replies.push(self.refused.refuse(&send, Code::Overloaded, pause, now));
            return;
        }
        let seed = self.seed;
        let recipient =
            self.recipients.entry(send.to_user.clone()).or_insert_with(|| RecipientQueue {
                // Usually only one send to a recipient is pending.
                in_flight: Vec::with_capacity(1),
                waiting: VecDeque::with_capacity(1),
                failing_since: None,
                retry_backoff: SeededBackoff::new(RETRY_MIN, RETRY_MAX, seed),
            });
        self.pending += 1;
        self.pending_bytes = bytes;
        if recipient.in_flight.is_empty() && recipient.waiting.is_empty() {
            self.ready.push_back(send.to_user.clone());
        }
        recipient.waiting.push_back(send);
    }

    /// Returns false for a repeat of a pending send, and for a send that would overtake a refused
    /// one.
    fn check_turn(&mut self, send: &Send, now: Instant, replies: &mut Vec<SendReply>) -> bool {
        if self.is_pending(send) {
            // The device repeats a pending send: one reply answers both copies.
            self.refused.expect_repeats(now);
            return false;
        }
        if let Err(refusal) = self.refused.check_order(send, now) {
            replies.push(refusal);
            return false;
        }
        true
    }

    /// Refuses a send for a cell that is cut off.
    pub(crate) fn hand_back_new(
        &mut self,
        send: &Send,
        now: Instant,
        replies: &mut Vec<SendReply>,
    ) {
        if self.check_turn(send, now, replies) {
            replies.push(self.refused.refuse(send, Code::Unavailable, CUT_OFF_RETRY_AFTER, now));
        }
    }

    /// Refuses the sends of all recipients who have none in flight.
    pub(crate) fn hand_back_waiting(&mut self, now: Instant, replies: &mut Vec<SendReply>) {
        let retries = std::mem::take(&mut self.retries).into_iter().map(|(_, user)| user);
        for user in retries.chain(std::mem::take(&mut self.ready)) {
            self.hand_back(&user, Code::Unavailable, CUT_OFF_RETRY_AFTER, now, replies);
        }
    }

    /// True if `send` must go through this queue to keep its order: the queue has pending or
    /// refused sends that it must follow.
    pub(crate) fn orders(&self, send: &Send) -> bool {
        self.recipients.contains_key(&send.to_user) || self.refused.knows(send)
    }

    fn is_pending(&self, send: &Send) -> bool {
        let Some(recipient) = self.recipients.get(&send.to_user) else { return false };
        let in_flight = recipient.in_flight.iter().map(|item| &item.send);
        in_flight.chain(&recipient.waiting).any(|pending| pending.message_id == send.message_id)
    }

    /// Returns the `Send` frames that are due for a chat process, in one batch for each recipient.
    /// Allocates request ids by incrementing `last_request_id`. A batch must not be split: if one
    /// of its sends fails, all later sends of the batch must fail too.
    pub(crate) fn next_batches(
        &mut self,
        last_request_id: &mut u64,
        now: Instant,
        batches: &mut Vec<Vec<(u64, Send)>>,
    ) {
        // The ids of stored sends are remembered while any send is pending, because the device may
        // repeat a send until it gets the reply.
        if self.recipients.is_empty() {
            self.refused.forget_stored(now);
        }
        if !self.overload.try_resume(now) {
            return;
        }
        while self.retries.first().is_some_and(|(at, _)| *at <= now) {
            self.ready.extend(self.retries.pop_first().map(|(_, user)| user));
        }
        while self.in_flight.len() < self.overload.in_flight_max()
            && let Some(user) = self.ready.pop_front()
        {
            let Some(recipient) = self.recipients.get_mut(&user) else { continue };
            // If `in_flight_max` cuts the batch short, the remaining sends become ready when this
            // batch completes.
            let mut batch = Vec::with_capacity(recipient.waiting.len());
            while self.in_flight.len() < self.overload.in_flight_max()
                && let Some(send) = recipient.waiting.pop_front()
            {
                *last_request_id += 1;
                let id = *last_request_id;
                self.in_flight.insert(id, user.clone());
                batch.push((id, send.clone()));
                recipient.in_flight.push(InFlightSend { id, send, reply: None });
            }
            batches.push(batch);
        }
    }

    /// Handles the reply to a send. Returns false if the request id does not belong to this queue.
    pub(crate) fn handle_reply(
        &mut self,
        request_id: u64,
        reply: ChatReply,
        now: Instant,
        replies: &mut Vec<SendReply>,
    ) -> bool {
        let Some(user) = self.in_flight.remove(&request_id) else { return false };
        self.overload.adapt(reply, now);
        let Some(recipient) = self.recipients.get_mut(&user) else { return true };
        let Some(item) = recipient.in_flight.iter_mut().find(|item| item.id == request_id) else {
            return true;
        };
        item.reply = Some(reply);
        let message_id = item.send.message_id.clone();
        match reply.outcome() {
            ReplyOutcome::Stored => {
                self.refused.remember_stored(&message_id, now);
                replies.push(SendReply::Accepted {
                    message_id,
                    at_ms: reply.at_ms,
                    duplicate: reply.status == ItemStatus::Duplicate,
                });
            }
            ReplyOutcome::Rejected => replies.push(SendReply::Error(Error {
                code: reply.code().into(),
                message: reply.error_message().to_owned(),
                retry_after_ms: 0,
                message_id,
            })),
            ReplyOutcome::Retry => {}
        }
        if recipient.in_flight.iter().all(|item| item.reply.is_some()) {
            self.complete_batch(&user, now, replies);
        }
        true
    }

    /// The time at which [`SendQueue::next_batches`] has to be called even without an input.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        let retry_at = self.retries.first().map(|(at, _)| *at);
        let send_at = match self.overload.paused_until() {
            None => retry_at,
            Some(paused_until) if !self.ready.is_empty() => Some(paused_until),
            Some(paused_until) => retry_at.map(|at| at.max(paused_until)),
        };
        // Once the ids of stored sends are forgotten, the connection can be compacted.
        let forget_at = self.refused.stored_expire_at().filter(|_| self.recipients.is_empty());
        send_at.into_iter().chain(forget_at).min()
    }

    /// Completes the batch for `user` once all its sends have a reply, and schedules the failed
    /// sends for a retry.
    fn complete_batch(&mut self, user: &Bytes, now: Instant, replies: &mut Vec<SendReply>) {
        let Some(recipient) = self.recipients.get_mut(user) else { return };
        let mut pause = Duration::ZERO;
        let mut last_reply = ChatReply::UNAVAILABLE;
        let mut failed = Vec::new();
        for item in recipient.in_flight.drain(..) {
            let reply = item.reply.unwrap_or(ChatReply::UNAVAILABLE);
            if reply.outcome() == ReplyOutcome::Retry {
                pause = pause.max(reply.retry_after());
                last_reply = reply;
                failed.push(item.send);
            } else {
                self.pending -= 1;
                self.pending_bytes -= item.send.body.len();
                recipient.failing_since = None;
                recipient.retry_backoff.reset();
            }
        }
        if failed.is_empty() {
            if recipient.waiting.is_empty() {
                self.recipients.remove(user);
            } else {
                self.ready.push_back(user.clone());
            }
            return;
        }
        for send in failed.into_iter().rev() {
            recipient.waiting.push_front(send);
        }
        let failing_since = *recipient.failing_since.get_or_insert(now);
        if now.saturating_duration_since(failing_since) < SEND_RETRY_TIMEOUT {
            let retry_at = now + recipient.retry_backoff.next(pause);
            self.retries.insert((retry_at, user.clone()));
            return;
        }
        self.hand_back(user, last_reply.code(), pause, now, replies);
    }

    /// Tells the device to repeat its sends to `user`. None of them may be in flight.
    fn hand_back(
        &mut self,
        user: &Bytes,
        code: Code,
        pause: Duration,
        now: Instant,
        replies: &mut Vec<SendReply>,
    ) {
        let Some(recipient) = self.recipients.remove(user) else { return };
        // These sends are older than any refused send, so the device has to repeat them first.
        self.refused.stop_awaiting_repeat(user);
        for send in recipient.waiting {
            self.pending -= 1;
            self.pending_bytes -= send.body.len();
            let pause = pause.max(self.overload.retry_after(now));
            replies.push(self.refused.refuse(&send, code, pause, now));
        }
    }
}
