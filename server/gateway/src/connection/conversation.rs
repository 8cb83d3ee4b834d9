//! The protocol with one connected device, as a pure state machine: delivery, acknowledgements,
//! receipts and sends. The connection's task feeds it inputs and executes its actions; tests do the
//! same without I/O.
//!
//! ```text
//!            ┌───────────────── DeviceConversation ────────────────┐
//!   input ─▶ │ Delivery ─ acknowledged ─▶ AckQueue ─▶ ReceiptQueue │ ─▶ actions
//!            │ SendQueue   SentDirectReceipts                      │
//!            │             ReceivedDirectReceipts                  │
//!            └─────────────────────────────────────────────────────┘
//! ```

#[cfg(test)]
mod cell_tests;
mod device_frames;
mod outbound;

use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message as _;
use switchboard_api::{
    device::v1::{self as device, error::Code, redirect::Reason, server_frame::Frame},
    own_copy,
    v1::{ConnectionRef, DeviceRef, ItemStatus, Message, ack_request, message::Kind},
};

use super::{
    ack_queue::AckQueue,
    chat_reply::ChatReply,
    close_reason::CloseReason,
    delivery::{Delivery, DeliveryAction, DeliveryActions, IdleDelivery},
    device_name::DeviceName,
    direct_receipts::{
        AnswerAddress, DirectReceipt, OutgoingReceipt, ReceiptAnswer, ReceivedDirectReceipts,
        SentDirectReceipts,
    },
    mailbox::{ClaimedSession, FetchedPage, PageRequest},
    outbound_lanes::OutboundLanes,
    plain_frame::PlainFrame,
    receipt_queue::ReceiptBatch,
    send_queue::{SendBatch, SendReplies, SendReply},
};

pub(crate) use self::device_frames::ChargedFrame;

/// After its session was replaced, a connection stays open this long to get the replacement notice
/// from the device's new gateway.
const FENCED_WAIT: Duration = Duration::from_secs(1);

/// What a conversation reacts to, besides the frames of its device. Pushes and direct receipts are
/// large, so they are borrowed from the connection's inbox.
#[derive(Debug)]
pub(crate) enum ConversationInput<'a> {
    /// A chat pushed a message for the current session. `receipt_to` is the sender's connection, if it
    /// accepts a direct receipt.
    Push { message: &'a Message, receipt_to: Option<ConnectionRef> },
    /// Another connection has sent a direct receipt for the device.
    DirectReceipt { receipt: &'a DirectReceipt, answer_to: AnswerAddress },
    /// The direct receipt of this message was acknowledged by the sender's device, or refused.
    DirectReceiptAnswered { message_seq: u64, is_acknowledged: bool },
    /// The mailbox is known to extend at least to this seq.
    TailAdvanced(u64),
    /// A fetch was answered, or failed.
    FetchCompleted { id: u64, page: Option<FetchedPage> },
    /// A chat replied to a send or a batch of receipts.
    ChatReplied { id: u64, reply: ChatReply },
    /// The store answered an ack.
    AckCompleted { id: u64, status: ItemStatus },
    /// A frame for the device that does not concern messages, such as the answer to a `KeyRequest`.
    FrameForDevice(Box<Frame>),
}

/// What the caller of a conversation has to do.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ConversationAction {
    /// Write a frame to the device.
    Write(Frame),
    /// Fetch a page of the mailbox from the store.
    Fetch(PageRequest),
    /// Acknowledge messages at the store. With `may_wait`, the store may delay their removal.
    Ack {
        id: u64,
        item: ack_request::Item,
        may_wait: bool,
    },
    /// Pass sends to a chat.
    RouteSends(SendBatch),
    /// Pass receipts to a chat.
    RouteReceipts {
        id: u64,
        batch: ReceiptBatch,
    },
    /// Pass a receipt to the connection of the message's sender.
    SendDirectReceipt(OutgoingReceipt),
    AnswerDirectReceipt(ReceiptAnswer),
    /// Close the connection.
    Close(CloseReason),
}

/// Receives the actions of a conversation one by one, so that they need not be collected first.
pub(crate) trait ActionSink {
    fn push(&mut self, action: ConversationAction);

    /// Like [`ConversationAction::Write`].
    fn write_plain(&mut self, frame: PlainFrame<'_>);
}

#[cfg(any(test, feature = "fuzzing"))]
impl ActionSink for Vec<ConversationAction> {
    fn push(&mut self, action: ConversationAction) {
        Vec::push(self, action);
    }

    fn write_plain(&mut self, frame: PlainFrame<'_>) {
        Vec::push(self, ConversationAction::Write(frame.decode()));
    }
}

/// What a conversation needs to know about its surroundings at each call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ConversationContext {
    pub(crate) now: Instant,
    pub(crate) unix_ms: u64,
    /// Bytes that wait to be written to the device.
    pub(crate) queued_bytes: usize,
    /// How long acknowledged messages wait to be removed from the mailbox together.
    pub(crate) ack_delay: Duration,
}

/// The state of a conversation without pending work. A resumed conversation does not reuse request
/// ids, so that a late answer never matches a newer request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct IdleConversation {
    delivery: IdleDelivery,
    last_ack_id: u64,
    last_request_id: u64,
}

#[derive(Debug)]
pub(crate) struct DeviceConversation {
    delivery: Delivery,
    acks: AckQueue,
    sent_receipts: SentDirectReceipts,
    received_receipts: ReceivedDirectReceipts,
    lanes: OutboundLanes,
    /// The id of the last request to a chat.
    last_request_id: u64,
    /// When to close the connection after the store has reported a newer session of the device. A
    /// notice from the gateway of the newer session may close the connection earlier.
    fenced_close_at: Option<Instant>,
    /// The connection is closed. Only receipts and acknowledgements are still completed.
    is_closed: bool,
}

impl DeviceConversation {
    pub(crate) fn new(device: &DeviceRef, session: ClaimedSession, window: u32, seed: u64) -> Self {
        Self {
            delivery: Delivery::new(session, window, seed),
            acks: AckQueue::new(DeviceName::from(device), session.epoch, seed),
            sent_receipts: SentDirectReceipts::default(),
            received_receipts: ReceivedDirectReceipts::new(seed),
            lanes: OutboundLanes::new(seed),
            last_request_id: 0,
            fenced_close_at: None,
            is_closed: false,
        }
    }

    /// Returns the state to resume from, if nothing is pending.
    pub(crate) fn idle_state(&self) -> Option<IdleConversation> {
        // `acks` also holds the messages whose direct receipt has no answer yet.
        let is_idle =
            self.acks.is_empty() && self.received_receipts.is_empty() && self.lanes.is_empty();
        if !is_idle || self.is_closed || self.fenced_close_at.is_some() {
            return None;
        }
        Some(IdleConversation {
            delivery: self.delivery.idle_state()?,
            last_ack_id: self.acks.last_ack_id(),
            last_request_id: self.last_request_id,
        })
    }

    pub(crate) fn resume(idle: IdleConversation, device: DeviceName, seed: u64) -> Self {
        Self {
            acks: AckQueue::resume(device, idle.delivery.epoch, idle.last_ack_id, seed),
            delivery: Delivery::resume(idle.delivery, seed),
            sent_receipts: SentDirectReceipts::default(),
            received_receipts: ReceivedDirectReceipts::new(seed),
            lanes: OutboundLanes::new(seed),
            last_request_id: idle.last_request_id,
            fenced_close_at: None,
            is_closed: false,
        }
    }

    /// The highest seq that was written to the device or skipped.
    pub(crate) fn delivered_up_to(&self) -> u64 {
        self.delivery.delivered_up_to()
    }

    pub(crate) fn unacked_bytes(&self) -> usize {
        self.delivery.unacked_bytes()
    }

    /// Stops deliveries and sends, because the connection has closed. Pending receipts and
    /// acknowledgements are still completed.
    pub(crate) fn close(&mut self) {
        self.is_closed = true;
    }

    /// Whether the store has applied all acknowledgements, or refuses them because the device has a
    /// newer session.
    pub(crate) fn has_applied_acks(&self) -> bool {
        self.acks.is_empty() || self.fenced_close_at.is_some()
    }

    pub(crate) fn handle(
        &mut self,
        input: ConversationInput<'_>,
        context: ConversationContext,
        actions: &mut impl ActionSink,
    ) {
        self.set_capacity(context);
        let now = context.now;
        let mut delivery_actions = DeliveryActions::new();
        match input {
            ConversationInput::Push { message, receipt_to } => {
                if self.delivery.handle_push(message, receipt_to, now, &mut delivery_actions) {
                    self.deliver(message, context, actions);
                }
            }
            ConversationInput::DirectReceipt { receipt, answer_to } => {
                self.write_direct_receipt(receipt, answer_to, context, actions);
            }
            ConversationInput::DirectReceiptAnswered { message_seq, is_acknowledged } => {
                self.handle_direct_receipt_answer(message_seq, is_acknowledged);
            }
            ConversationInput::TailAdvanced(tail) => self.delivery.advance_tail(tail),
            ConversationInput::FetchCompleted { id, page: Some(page) } => {
                self.delivery.handle_page(id, page, now, &mut delivery_actions);
            }
            ConversationInput::FetchCompleted { id, page: None } => {
                self.delivery.handle_fetch_failure(id, now);
            }
            ConversationInput::ChatReplied { id, reply } => {
                self.handle_chat_reply(id, reply, now, actions);
            }
            ConversationInput::FrameForDevice(frame) => {
                actions.push(ConversationAction::Write(*frame));
            }
            ConversationInput::AckCompleted { id, status } => {
                if self.acks.handle_status(id, status, now) {
                    self.fenced_close_at = Some(now + FENCED_WAIT);
                }
            }
        }
        self.execute(&mut delivery_actions, context, actions);
    }

    /// Passes the actions that are due to `actions`. Must be called after handling inputs, and at
    /// [`DeviceConversation::wake_at`].
    pub(crate) fn poll(&mut self, context: ConversationContext, actions: &mut impl ActionSink) {
        let now = context.now;
        if !self.is_closed {
            self.set_capacity(context);
            let mut delivery_actions = DeliveryActions::new();
            self.delivery.poll(now, &mut delivery_actions);
            self.execute(&mut delivery_actions, context, actions);
        }
        self.poll_direct_receipts(context, actions);
        self.poll_lanes(now, actions);
        if let Some(close_at) = self.fenced_close_at {
            if close_at <= now {
                // No replacement notice has arrived. The newer session probably comes from another
                // login of this device, and the answer to that login was lost. So the device must
                // reconnect.
                let reason = Reason::LeaseLost;
                let redirect = CloseReason::Redirect { reason, retry_after_ms: 0 };
                actions.push(ConversationAction::Close(redirect));
            }
            return;
        }
        // After the connection has closed, a new login may fence the session at any time.
        let delay = if self.is_closed { Duration::ZERO } else { context.ack_delay };
        if let Some((id, item)) = self.acks.next_ack(self.delivery.lowest_unacked(), delay, now) {
            actions.push(ConversationAction::Ack {
                id,
                item,
                may_wait: self.acks.may_last_ack_wait(),
            });
        }
    }

    /// The time at which [`DeviceConversation::poll`] has to be called even without an input.
    pub(crate) fn wake_at(&self) -> Option<Instant> {
        let acknowledging = [
            self.lanes.wake_at(self.is_closed),
            self.sent_receipts.wake_at(),
            self.acks.wake_at(),
            self.fenced_close_at,
        ];
        let serving = if self.is_closed { None } else { self.delivery.wake_at() };
        acknowledging.into_iter().flatten().chain(serving).min()
    }

    fn set_capacity(&mut self, context: ConversationContext) {
        let unacked = self.delivery.unacked_len();
        let ack_capacity =
            self.acks.free_capacity(self.lanes.exempt_acks()).saturating_sub(unacked);
        self.delivery.set_capacity(context.queued_bytes, ack_capacity);
    }

    fn execute(
        &mut self,
        delivery_actions: &mut DeliveryActions,
        context: ConversationContext,
        actions: &mut impl ActionSink,
    ) {
        for action in delivery_actions.drain(..) {
            match action {
                DeliveryAction::Deliver(message) => self.deliver(&message, context, actions),
                DeliveryAction::Fetch(request) => actions.push(ConversationAction::Fetch(request)),
                DeliveryAction::BacklogDelivered => {
                    let frame = Frame::Drained(device::Drained {});
                    actions.push(ConversationAction::Write(frame));
                }
                DeliveryAction::Acknowledged(message) => {
                    self.handle_acknowledged_message(message, context, actions);
                }
            }
        }
    }

    fn deliver(
        &mut self,
        message: &Message,
        context: ConversationContext,
        actions: &mut impl ActionSink,
    ) {
        if message.kind() != Kind::Content {
            return self.deliver_stored_receipt(message, context, actions);
        }
        let device = self.acks.device();
        let own_sender = message.from.as_ref().filter(|from| from.user == device.user());
        let original_id =
            if own_sender.is_some() { own_copy::original(&message.message_id) } else { None };
        let Some(original_id) = original_id else {
            return actions.write_plain(PlainFrame::Deliver { message, own_copy: false });
        };
        // Copies are for the user's other devices, not for the device that sent the message.
        if own_sender.is_some_and(|from| from.device == device.device) {
            return self.skip(message.seq, context, actions);
        }
        let message_id = Bytes::copy_from_slice(&original_id);
        let original = Message { message_id, ..message.clone() };
        actions.write_plain(PlainFrame::Deliver { message: &original, own_copy: true });
    }

    fn deliver_stored_receipt(
        &mut self,
        message: &Message,
        context: ConversationContext,
        actions: &mut impl ActionSink,
    ) {
        let seq = message.seq;
        match device::Receipt::decode(message.body.clone()) {
            Ok(receipt) => {
                let frame = Frame::Receipt(device::Receipt { seq, ..receipt });
                actions.push(ConversationAction::Write(frame));
            }
            Err(error) => {
                tracing::error!(seq, %error, "dropped a receipt that cannot be decoded");
                self.skip(seq, context, actions);
            }
        }
    }

    /// Acknowledges a message without delivering it to the device.
    fn skip(&mut self, seq: u64, context: ConversationContext, actions: &mut impl ActionSink) {
        let mut delivery_actions = DeliveryActions::new();
        self.delivery.handle_ack(0, &[seq], context.now, &mut delivery_actions);
        self.execute(&mut delivery_actions, context, actions);
    }
}

fn write_replies(replies: &mut SendReplies, actions: &mut impl ActionSink) {
    for reply in replies.drain(..) {
        match reply {
            SendReply::Accepted { ref message_id, at_ms, duplicate } => {
                actions.write_plain(PlainFrame::Accepted { message_id, at_ms, duplicate });
            }
            SendReply::Error(error) => actions.push(ConversationAction::Write(Frame::Error(error))),
            SendReply::Close(code) => {
                let message =
                    "the order of messages cannot be kept on this connection; connect again";
                let reason = CloseReason::error(code, message, Duration::from_secs(1));
                actions.push(ConversationAction::Close(reason));
            }
        }
    }
}

fn close_invalid(message: String) -> ConversationAction {
    ConversationAction::Close(CloseReason::error(Code::Invalid, message, Duration::ZERO))
}
