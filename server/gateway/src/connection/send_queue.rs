//! A pure state machine that passes the messages of one device to a chat, in order. A *send* is the
//! frame with which the device sends a message.
//!
//! ```text
//!   Send ─▶ refused before? ─▶ waiting ─▶ in flight ─▶ Accepted or Error
//!                                 ▲           │
//!                            backing off ◀─ failed
//! ```
//! A send stays in this queue until it is answered. The stream to the chat only refers to it.
//!
//! Invariants:
//! - The sends to one recipient leave in their order, and those in flight belong to one batch. So no
//!   send can overtake a failed one.
//! - After a refusal that asks the device to retry, later sends to the same recipient are refused
//!   until the device repeats the refused send. If the device keeps sending other messages to this
//!   recipient, the connection ends.
//! - A repeat of a pending send is not refused, because one reply answers both copies.
//! - Pending sends are bounded in number and bytes, so searches are short. Beyond these bounds, the
//!   device gets OVERLOADED. The bounds do not depend on the load.

#[cfg(test)]
mod model_tests;
mod refused_sends;
#[cfg(test)]
mod tests;

use std::{
    collections::VecDeque,
    hash::BuildHasher as _,
    sync::Arc,
    time::{Duration, Instant},
};

use foldhash::quality::FixedState;
use smallvec::SmallVec;
use switchboard_api::{
    device::v1::{Error, Send, error::Code},
    v1::ItemStatus,
};

use self::refused_sends::RefusedSends;
use super::chat_reply::{ChatReply, ReplyOutcome};
use crate::{
    limits::{
        CUT_OFF_RETRY_AFTER, RETRY_MAX, RETRY_MIN, SEND_BYTES_PENDING_MAX, SEND_RETRY_AFTER,
        SEND_RETRY_AFTER_MAX, SEND_RETRY_TIMEOUT, SENDS_PENDING_MAX,
    },
    seeded_backoff::SeededBackoff,
};

/// An overload has ended for a connection when it may have this many sends in flight again.
const OVERLOAD_END_SENDS: usize = 16;

/// The answer to a device's send.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum SendReply {
    Accepted {
        message_id: [u8; 16],
        at_ms: u64,
        duplicate: bool,
    },
    Error(Error),
    /// The connection has to end, because the order of sends can no longer be kept.
    Close(Code),
}

pub(crate) type SendReplies = SmallVec<[SendReply; 1]>;

/// Sends with their request ids, in the order of sending. The sends to one recipient must stay in one
/// request: if one of them fails, the later ones must fail too.
pub(crate) type SendBatch = Vec<(u64, Arc<Send>)>;

/// A hash of a recipient's name. If two recipients collide, their sends share one order, which
/// does no harm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct RecipientHash(u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SendStage {
    Waiting,
    InFlight {
        id: u64,
    },
    /// Other sends to the recipient are still in flight.
    Failed(ChatReply),
    /// Only the first pending send to a recipient backs off. The others wait behind it.
    BackingOff {
        until: Instant,
    },
}

#[derive(Debug)]
struct PendingSend {
    recipient: RecipientHash,
    stage: SendStage,
    send: Arc<Send>,
    failures: Option<Box<FailureSeries>>,
}

impl PendingSend {
    fn is_in_flight(&self) -> bool {
        matches!(self.stage, SendStage::InFlight { .. })
    }
}

/// The failed attempts of one send.
#[derive(Debug)]
struct FailureSeries {
    since: Instant,
    backoff: SeededBackoff,
}

#[derive(Debug)]
pub(crate) struct SendQueue {
    /// The unanswered sends, in the order of their arrival.
    pending: VecDeque<PendingSend>,
    pending_bytes: usize,
    in_flight: usize,
    refused: RefusedSends,
    overload: OverloadControl,
    seed: u64,
}

impl SendQueue {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            pending: VecDeque::new(),
            pending_bytes: 0,
            in_flight: 0,
            refused: RefusedSends::default(),
            overload: OverloadControl::new(seed),
            seed,
        }
    }

    /// Whether no send is pending and no refused send has to be repeated by the device.
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.refused.is_empty()
    }

    /// The refused sends that the device has to repeat, at most one for each recipient.
    #[cfg(test)]
    fn awaited_ids(&self) -> impl Iterator<Item = &bytes::Bytes> {
        self.refused.awaited_ids()
    }

    fn recipient_of(&self, send: &Send) -> RecipientHash {
        RecipientHash(FixedState::with_seed(self.seed).hash_one(&send.to_user[..]))
    }

    fn sends_to(&self, recipient: RecipientHash) -> impl Iterator<Item = &PendingSend> {
        self.pending.iter().filter(move |pending| pending.recipient == recipient)
    }

    fn are_all_in_flight(&self) -> bool {
        self.in_flight == self.pending.len()
    }

    /// Adds a valid send. `rate_limit_pause` returns how long the device has to wait if it has
    /// exceeded its send rate limit. The closure is not called for a repeat of a pending send, or
    /// for a send that is refused to keep the order.
    pub(crate) fn push(
        &mut self,
        send: Arc<Send>,
        rate_limit_pause: impl FnOnce(&Send) -> Option<Duration>,
        now: Instant,
        replies: &mut SendReplies,
    ) {
        let recipient = self.recipient_of(&send);
        if !self.check_turn(&send, recipient, now, replies) {
            return;
        }
        if let Some(pause) = rate_limit_pause(&send) {
            replies.push(self.refused.refuse(&send, Code::RateLimited, pause, now));
            return;
        }
        let bytes = self.pending_bytes + send.body.len();
        if self.pending.len() >= SENDS_PENDING_MAX || bytes > SEND_BYTES_PENDING_MAX {
            let pause = self.overload.retry_after(now);
            replies.push(self.refused.refuse(&send, Code::Overloaded, pause, now));
            return;
        }
        self.pending_bytes = bytes;
        let stage = SendStage::Waiting;
        self.pending.push_back(PendingSend { recipient, stage, send, failures: None });
    }

    /// Returns false for a repeat of a pending send, and for a send that would overtake a refused
    /// one.
    fn check_turn(
        &mut self,
        send: &Send,
        recipient: RecipientHash,
        now: Instant,
        replies: &mut SendReplies,
    ) -> bool {
        if self.sends_to(recipient).any(|pending| pending.send.message_id == send.message_id) {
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
    pub(crate) fn hand_back_new(&mut self, send: &Send, now: Instant, replies: &mut SendReplies) {
        if self.check_turn(send, self.recipient_of(send), now, replies) {
            replies.push(self.refused.refuse(send, Code::Unavailable, CUT_OFF_RETRY_AFTER, now));
        }
    }

    /// Refuses the sends of all recipients who have none in flight.
    pub(crate) fn hand_back_waiting(&mut self, now: Instant, replies: &mut SendReplies) {
        let waiting = self.pending.iter().filter(|pending| !pending.is_in_flight());
        for recipient in Vec::from_iter(waiting.map(|pending| pending.recipient)) {
            if !self.sends_to(recipient).any(PendingSend::is_in_flight) {
                self.hand_back(recipient, Code::Unavailable, CUT_OFF_RETRY_AFTER, now, replies);
            }
        }
    }

    /// True if `send` must go through this queue to keep its order: the queue has pending or
    /// refused sends that it must follow.
    pub(crate) fn orders(&self, send: &Send) -> bool {
        self.sends_to(self.recipient_of(send)).next().is_some() || self.refused.knows(send)
    }

    /// Returns the sends that are due for a chat process, which may be none. Allocates request ids
    /// by incrementing `last_request_id`.
    pub(crate) fn next_batch(&mut self, last_request_id: &mut u64, now: Instant) -> SendBatch {
        // The ids of stored sends are remembered while any send is pending, because the device may
        // repeat a send until it gets the reply.
        if self.pending.is_empty() {
            self.refused.forget_stored(now);
        }
        let mut batch = SendBatch::new();
        if !self.overload.try_resume(now) || self.are_all_in_flight() {
            return batch;
        }
        let first_id = *last_request_id + 1;
        for index in 0..self.pending.len() {
            let stage = &mut self.pending[index].stage;
            if matches!(*stage, SendStage::BackingOff { until } if until <= now) {
                *stage = SendStage::Waiting;
            }
            if self.in_flight < self.overload.in_flight_max() && self.may_join(index, first_id) {
                batch.reserve(self.pending.len() - self.in_flight);
                *last_request_id += 1;
                self.in_flight += 1;
                self.pending[index].stage = SendStage::InFlight { id: *last_request_id };
                batch.push((*last_request_id, self.pending[index].send.clone()));
            }
        }
        batch
    }

    /// Whether the send at `index` waits, and may join the batch whose ids begin at `first_id`.
    fn may_join(&self, index: usize, first_id: u64) -> bool {
        let PendingSend { recipient, stage, .. } = self.pending[index];
        if stage != SendStage::Waiting {
            return false;
        }
        let previous = self.pending.range(..index).rfind(|earlier| earlier.recipient == recipient);
        previous.is_none_or(|it| matches!(it.stage, SendStage::InFlight { id } if id >= first_id))
    }

    /// Handles the reply to a send. Returns false if the request id does not belong to this queue.
    pub(crate) fn handle_reply(
        &mut self,
        request_id: u64,
        reply: ChatReply,
        now: Instant,
        replies: &mut SendReplies,
    ) -> bool {
        let answered = SendStage::InFlight { id: request_id };
        let Some(index) = self.pending.iter().position(|it| it.stage == answered) else {
            return false;
        };
        self.in_flight -= 1;
        self.overload.adapt(reply, now);
        self.refused.note_reply(reply);
        let PendingSend { recipient, stage, send, .. } = &mut self.pending[index];
        let recipient = *recipient;
        match reply.outcome() {
            ReplyOutcome::Stored => {
                self.refused.remember_stored(&send.message_id, now);
                replies.push(SendReply::Accepted {
                    message_id: send.message_id[..].try_into().unwrap_or_default(),
                    at_ms: reply.at_ms,
                    duplicate: reply.status == ItemStatus::Duplicate,
                });
                self.remove(index);
            }
            ReplyOutcome::Rejected => {
                replies.push(SendReply::Error(Error {
                    code: reply.code().into(),
                    message: reply.error_message().to_owned(),
                    retry_after_ms: 0,
                    message_id: send.message_id.clone(),
                }));
                self.remove(index);
            }
            ReplyOutcome::Retry => *stage = SendStage::Failed(reply),
        }
        if !self.are_all_in_flight() {
            self.schedule_retry(recipient, now, replies);
        }
        true
    }

    fn remove(&mut self, index: usize) -> Option<Arc<Send>> {
        let send = self.pending.remove(index)?.send;
        self.pending_bytes -= send.body.len();
        Some(send)
    }

    /// The time at which [`SendQueue::next_batch`] has to be called even without an input.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        if self.are_all_in_flight() {
            // Once the ids of stored sends are forgotten, the connection can be compacted.
            return if self.pending.is_empty() { self.refused.stored_expire_at() } else { None };
        }
        let paused_until = self.overload.paused_until();
        let due_at = |pending: &PendingSend| match pending.stage {
            SendStage::Waiting => paused_until,
            SendStage::BackingOff { until } => Some(until).max(paused_until),
            SendStage::InFlight { .. } | SendStage::Failed(_) => None,
        };
        self.pending.iter().filter_map(due_at).min()
    }

    /// Lets the failed sends to `recipient` back off, once none of its sends is in flight.
    fn schedule_retry(
        &mut self,
        recipient: RecipientHash,
        now: Instant,
        replies: &mut SendReplies,
    ) {
        let mut pause = Duration::ZERO;
        let mut last_failure = None;
        for pending in self.sends_to(recipient) {
            match pending.stage {
                SendStage::InFlight { .. } => return,
                SendStage::Failed(reply) => {
                    pause = pause.max(reply.retry_after());
                    last_failure = Some(reply);
                }
                SendStage::Waiting | SendStage::BackingOff { .. } => {}
            }
        }
        let Some(last_failure) = last_failure else { return };
        let mut sends = self.pending.iter_mut().filter(|pending| pending.recipient == recipient);
        let Some(first) = sends.next() else { return };
        for later in sends {
            later.stage = SendStage::Waiting;
        }
        let failures = first.failures.get_or_insert_with(|| {
            let backoff = SeededBackoff::new(RETRY_MIN, RETRY_MAX, self.seed);
            Box::new(FailureSeries { since: now, backoff })
        });
        if now.saturating_duration_since(failures.since) < SEND_RETRY_TIMEOUT {
            first.stage = SendStage::BackingOff { until: now + failures.backoff.next(pause) };
        } else {
            self.hand_back(recipient, last_failure.code(), pause, now, replies);
        }
    }

    /// Tells the device to repeat its sends to `recipient`. None of them may be in flight.
    fn hand_back(
        &mut self,
        recipient: RecipientHash,
        code: Code,
        pause: Duration,
        now: Instant,
        replies: &mut SendReplies,
    ) {
        let mut sends = Vec::new();
        while let Some(index) = self.pending.iter().position(|it| it.recipient == recipient) {
            sends.extend(self.remove(index));
        }
        // These sends are older than any refused send, so the device has to repeat them first.
        for send in &sends {
            self.refused.stop_awaiting_repeat(&send.to_user);
        }
        for send in sends {
            let pause = pause.max(self.overload.retry_after(now));
            replies.push(self.refused.refuse(&send, code, pause, now));
        }
    }
}

/// Limits how many sends one connection passes on after the store has refused one.
///
/// Without this limit, the store would get all waiting sends again and again, and would spend its
/// time on refusing them.
///
/// An OVERLOADED reply pauses sending and lowers `in_flight_max` to 1. Each send that is stored
/// raises it by 1.
#[derive(Debug)]
struct OverloadControl {
    in_flight_max: usize,
    paused_until: Option<Instant>,
    pause_backoff: SeededBackoff,
    /// The time at which the current overload began. Cleared when `in_flight_max` has recovered to
    /// `OVERLOAD_END_SENDS`.
    overloaded_since: Option<Instant>,
}

impl OverloadControl {
    fn new(seed: u64) -> Self {
        Self {
            in_flight_max: SENDS_PENDING_MAX,
            paused_until: None,
            pause_backoff: SeededBackoff::new(RETRY_MIN, RETRY_MAX, seed),
            overloaded_since: None,
        }
    }

    /// How many sends may be in flight.
    fn in_flight_max(&self) -> usize {
        self.in_flight_max
    }

    fn paused_until(&self) -> Option<Instant> {
        self.paused_until
    }

    /// Ends the pause if its time has passed. Returns whether sends may go to chats.
    fn try_resume(&mut self, now: Instant) -> bool {
        self.paused_until.take_if(|until| *until <= now);
        self.paused_until.is_none()
    }

    /// Returns how long the device should wait before it repeats a refused send. The time is
    /// random: one to two times as long as the overload has lasted. It is at least
    /// `SEND_RETRY_AFTER` and at most `SEND_RETRY_AFTER_MAX`.
    fn retry_after(&mut self, now: Instant) -> Duration {
        let since = self.overloaded_since.unwrap_or(now);
        let lasted = now.saturating_duration_since(since);
        self.pause_backoff
            .shorten_randomly((2 * lasted).clamp(2 * SEND_RETRY_AFTER, SEND_RETRY_AFTER_MAX))
    }

    /// Adapts the limits to the reply for one send.
    fn adapt(&mut self, reply: ChatReply, now: Instant) {
        match reply.status {
            ItemStatus::Overloaded => {
                self.in_flight_max = 1;
                self.overloaded_since.get_or_insert(now);
                let backoff = &mut self.pause_backoff;
                self.paused_until.get_or_insert_with(|| now + backoff.next(reply.retry_after()));
            }
            ItemStatus::Ok | ItemStatus::Duplicate => {
                self.in_flight_max = (self.in_flight_max + 1).min(SENDS_PENDING_MAX);
                if self.in_flight_max >= OVERLOAD_END_SENDS {
                    self.overloaded_since = None;
                }
                self.pause_backoff.reset();
            }
            _ => {}
        }
    }
}
