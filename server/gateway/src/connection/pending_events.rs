//! The events that the task of a connection has not taken yet.
//!
//! Messages of different senders come over different streams, so a push can overtake its
//! predecessor. Such an *early* push waits here for a moment. Otherwise the connection would fetch
//! both messages and store their receipts, which costs most when the servers are busiest.

use std::{
    cell::RefCell,
    collections::VecDeque,
    time::{Duration, Instant},
};

use smallvec::SmallVec;
use switchboard_api::{
    device::v1::{KeysLow, Signal, error::Code, redirect::Reason, server_frame::Frame},
    v1::{ConnectionRef, Message},
};

use super::{
    close_reason::CloseReason,
    conversation::ConversationInput,
    direct_receipts::{AnswerAddress, DirectReceipt},
};
use crate::{
    limits::PUSHES_QUEUED_MAX,
    tokens::{TokenGrant, TokenRefusal},
};

/// Maximum number of empty inboxes of connections that a thread keeps for reuse.
const SPARE_INBOXES_MAX: usize = 64;

/// An inbox is reused only if its lists take at most this much memory.
const SPARE_INBOX_BYTES_MAX: usize = 16 * 1024;

/// How long a push that has overtaken its predecessor waits for it, before both are fetched.
const EARLY_PUSH_WAIT_MAX: Duration = Duration::from_millis(100);

thread_local! {
    /// Empty inboxes whose lists have grown already. The last one is most likely in the cache.
    static SPARE_INBOXES: RefCell<VecDeque<Box<PendingEvents>>> =
        const { RefCell::new(VecDeque::new()) };
}

/// The inbox of a connection. Pushes and direct receipts have lists of their own, so that the other
/// events stay small.
#[derive(Debug, Default)]
pub(crate) struct PendingEvents {
    pub(super) pushes: Vec<QueuedPush>,
    pub(super) direct_receipts: Vec<(DirectReceipt, AnswerAddress)>,
    pub(crate) events: SmallVec<[ConnectionEvent; 8]>,
    pub(crate) signals: Vec<Signal>,
    /// The highest seq that the mailbox is known to have, apart from `pushes`; 0 if none is known.
    pub(crate) tail: u64,
    /// The result of checking a token that the device has sent to renew its login.
    pub(crate) checked_token: Option<Result<TokenGrant, TokenRefusal>>,
    /// The connection has ended, and takes no further pushes.
    pub(super) is_closed: bool,
    pub(super) early_pushes_due_at: Option<Instant>,
}

/// A message that a chat has pushed for the session with this epoch.
#[derive(Debug)]
pub(super) struct QueuedPush {
    pub(super) epoch: u64,
    pub(super) message: Message,
    pub(super) receipt_to: Option<ConnectionRef>,
}

impl PendingEvents {
    /// Returns an empty inbox. Allocates one if this thread has no spare one.
    pub(super) fn take_spare() -> Box<Self> {
        let spare = SPARE_INBOXES.try_with(|spares| spares.borrow_mut().pop_back());
        spare.ok().flatten().unwrap_or_default()
    }

    /// Drops all events, and keeps their memory for any connection that gets an event from this
    /// thread.
    pub(crate) fn recycle(mut self: Box<Self>) {
        let bytes = self.pushes.capacity() * size_of::<QueuedPush>()
            + self.direct_receipts.capacity() * size_of::<(DirectReceipt, AnswerAddress)>()
            + self.events.capacity() * size_of::<ConnectionEvent>();
        self.clear();
        SPARE_INBOXES.with_borrow_mut(|spares| {
            if bytes <= SPARE_INBOX_BYTES_MAX && spares.len() < SPARE_INBOXES_MAX {
                spares.push_back(self);
            }
        });
    }

    fn clear(&mut self) {
        // All fields are named, so that a new one cannot leak to another connection.
        let Self {
            pushes,
            direct_receipts,
            events,
            signals,
            tail,
            checked_token,
            is_closed,
            early_pushes_due_at,
        } = self;
        pushes.clear();
        direct_receipts.clear();
        events.clear();
        *signals = Vec::new();
        *tail = 0;
        *checked_token = None;
        *is_closed = false;
        *early_pushes_due_at = None;
    }

    pub(super) fn count_events(&self) -> usize {
        self.pushes.len() + self.direct_receipts.len() + self.events.len()
    }

    /// True if the pushes and direct receipts together have reached their limit.
    pub(super) fn is_full(&self) -> bool {
        self.pushes.len() + self.direct_receipts.len() >= PUSHES_QUEUED_MAX
    }

    pub(super) fn sort_pushes(&mut self) {
        self.pushes.sort_unstable_by_key(|push| (push.message.seq, push.message.prev_seq));
    }

    /// Splits off the first push whose predecessor is neither delivered nor queued, and all pushes
    /// with a higher seq. Returns `None` if there is no such push, or if its wait has ended.
    pub(super) fn split_off_early_pushes(
        &mut self,
        delivered_up_to: u64,
        now: Instant,
    ) -> Option<Box<Self>> {
        self.sort_pushes();
        let mut reached = delivered_up_to;
        let first_early = self.pushes.iter().position(|QueuedPush { message, .. }| {
            // The push of a duplicate names itself as its predecessor.
            let is_early = reached < message.prev_seq && message.prev_seq < message.seq;
            reached = reached.max(message.seq);
            is_early
        })?;
        // If an earlier push is ready, the previous gap has closed. The new gap gets a new
        // deadline.
        let is_same_gap = first_early == 0;
        let due_at = match self.early_pushes_due_at {
            Some(due_at) if is_same_gap => due_at,
            _ => now + EARLY_PUSH_WAIT_MAX,
        };
        if due_at <= now {
            return None;
        }
        let mut early = Self::take_spare();
        early.pushes.extend(self.pushes.drain(first_early..));
        early.early_pushes_due_at = Some(due_at);
        Some(early)
    }

    /// Takes the inputs for the conversation whose session has `epoch`: first the tail, then the
    /// pushes. Direct receipts come last, so that none overtakes the answer to its send. An `Err`
    /// means that the connection must close.
    ///
    /// Call this only once, because pushes and direct receipts stay in their lists.
    pub(crate) fn drain_inputs(
        &mut self,
        epoch: u64,
    ) -> impl Iterator<Item = Result<ConversationInput<'_>, CloseReason>> {
        let tail = (self.tail != 0).then_some(ConversationInput::TailAdvanced(self.tail));
        let pushes = self.pushes.iter().filter(move |push| push.epoch == epoch);
        let pushes = pushes.map(|QueuedPush { message, receipt_to, .. }| ConversationInput::Push {
            message,
            receipt_to: *receipt_to,
        });
        let receipts = self.direct_receipts.iter().map(|(receipt, answer_to)| {
            ConversationInput::DirectReceipt { receipt, answer_to: *answer_to }
        });
        let events = self.events.drain(..).filter_map(move |it| it.into_input(epoch).transpose());
        tail.into_iter().chain(pushes).map(Ok).chain(events).chain(receipts.map(Ok))
    }
}

/// An event for the task of a connection.
#[derive(Debug)]
pub(crate) enum ConnectionEvent {
    /// An input for the conversation. The epoch of the session does not matter.
    Input(ConversationInput<'static>),
    /// Another connection has replaced the session with this epoch. `is_successor_gone` is true if
    /// the newer connection has ended too.
    Replaced { epoch: u64, is_successor_gone: bool },
    /// The login of the session with this epoch was revoked.
    Revoked { epoch: u64 },
    /// The device of the session with this epoch has few one-time keys left.
    KeysLow { epoch: u64, one_time_keys: u32 },
    /// The connection has to end.
    Close(Box<CloseReason>),
}

const _: () = assert!(size_of::<ConnectionEvent>() <= 56, "box what is large");

impl ConnectionEvent {
    pub(crate) fn close(reason: CloseReason) -> Self {
        Self::Close(Box::new(reason))
    }

    /// Asks the device to connect again after `retry_after_ms`.
    pub(crate) fn redirect(reason: Reason, retry_after_ms: u64) -> Self {
        Self::close(CloseReason::Redirect { reason, retry_after_ms })
    }

    /// Converts the event to an input for the conversation whose session has `epoch`. Returns
    /// `None` if the event is for an earlier session, and `Err` if the connection must close.
    pub(crate) fn into_input<'a>(
        self,
        epoch: u64,
    ) -> Result<Option<ConversationInput<'a>>, CloseReason> {
        match self {
            Self::Input(input) => Ok(Some(input)),
            Self::Replaced { epoch: event_epoch, .. } if event_epoch != epoch => Ok(None),
            Self::Replaced { is_successor_gone, .. } => {
                // If the replacing connection has already ended, the device would be left offline.
                // So it is told to reconnect.
                let reason = if is_successor_gone { Reason::LeaseLost } else { Reason::Replaced };
                Err(CloseReason::Redirect { reason, retry_after_ms: 0 })
            }
            Self::Revoked { epoch: event_epoch } if event_epoch != epoch => Ok(None),
            Self::Revoked { .. } => {
                let message = "the login was revoked";
                Err(CloseReason::error(Code::Unauthenticated, message, Duration::ZERO))
            }
            Self::KeysLow { epoch: event_epoch, one_time_keys } => {
                let notice = Box::new(Frame::KeysLow(KeysLow { one_time_keys }));
                Ok((event_epoch == epoch).then_some(ConversationInput::FrameForDevice(notice)))
            }
            Self::Close(reason) => Err(*reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::{ChatReply, DeviceName};

    fn push(pending: &mut PendingEvents, prev_seq: u64, seq: u64) {
        let message = Message { prev_seq, seq, ..Message::default() };
        pending.pushes.push(QueuedPush { epoch: 7, message, receipt_to: None });
    }

    #[test]
    fn an_early_push_waits_for_its_predecessor_and_holds_up_no_other_event() {
        let mut pending = PendingEvents::default();
        let now = Instant::now();
        push(&mut pending, 10, 20);
        push(&mut pending, 30, 40);
        pending.events.push(ConnectionEvent::Revoked { epoch: 7 });
        let mut early = pending.split_off_early_pushes(10, now).unwrap();
        assert_eq!((pending.pushes.len(), pending.events.len(), early.pushes.len()), (1, 1, 1));
        push(&mut early, 20, 30);
        assert!(early.split_off_early_pushes(20, now).is_none());
        assert_eq!(early.pushes.len(), 2);
    }

    #[test]
    fn later_pushes_do_not_prolong_the_wait_for_a_lost_one() {
        let mut pending = PendingEvents::default();
        let now = Instant::now();
        push(&mut pending, 20, 30);
        let mut early = pending.split_off_early_pushes(10, now).unwrap();
        push(&mut early, 30, 40);
        let mut early = early.split_off_early_pushes(10, now + EARLY_PUSH_WAIT_MAX / 2).unwrap();
        assert!(early.split_off_early_pushes(10, now + EARLY_PUSH_WAIT_MAX).is_none());
        assert_eq!(early.pushes.len(), 2);
    }

    fn add_receipt(pending: &mut PendingEvents) {
        let by = DeviceName::default();
        let receipt = DirectReceipt { message_id: [1; 16], state: 0, by, at_ms: 1 };
        let answer_to = AnswerAddress { connection: ConnectionRef::default(), message_seq: 1 };
        pending.direct_receipts.push((receipt, answer_to));
    }

    #[test]
    fn a_direct_receipt_does_not_overtake_the_answer_to_a_send() {
        let mut pending = PendingEvents::default();
        let replied = ConversationInput::ChatReplied { id: 1, reply: ChatReply::UNAVAILABLE };
        pending.events.push(ConnectionEvent::Input(replied));
        add_receipt(&mut pending);
        let mut inputs = pending.drain_inputs(7);
        assert!(matches!(inputs.next(), Some(Ok(ConversationInput::ChatReplied { .. }))));
        assert!(matches!(inputs.next(), Some(Ok(ConversationInput::DirectReceipt { .. }))));
    }

    #[test]
    fn a_recycled_inbox_is_empty_and_keeps_only_small_lists() {
        let mut pending = PendingEvents::take_spare();
        push(&mut pending, 10, 20);
        add_receipt(&mut pending);
        pending.events.push(ConnectionEvent::Revoked { epoch: 7 });
        pending.tail = 30;
        pending.is_closed = true;
        pending.recycle();

        let mut reused = PendingEvents::take_spare();
        assert!(reused.pushes.capacity() > 0 && !reused.is_closed);
        assert_eq!(reused.drain_inputs(7).count(), 0);

        reused.pushes.reserve(PUSHES_QUEUED_MAX);
        reused.recycle();
        assert!(PendingEvents::take_spare().pushes.capacity() < PUSHES_QUEUED_MAX);
    }

    #[test]
    fn the_push_of_a_duplicate_does_not_wait() {
        let mut pending = PendingEvents::default();
        push(&mut pending, 30, 30);
        assert!(pending.split_off_early_pushes(10, Instant::now()).is_none());
    }
}
