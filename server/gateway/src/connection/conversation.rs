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
mod receipts;

use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message as _;
use switchboard_api::{
    device::v1::{
        self as device, client_frame, error::Code, redirect::Reason, server_frame::Frame,
    },
    own_copy,
    v1::{ConnectionRef, DeviceRef, ItemStatus, Message, ack_request, message::Kind},
};

use super::{
    ack_queue::AckQueue,
    chat_reply::ChatReply,
    close_reason::CloseReason,
    delivery::{Delivery, DeliveryAction, IdleDelivery},
    direct_receipts::{AnswerAddress, OutgoingReceipt, ReceivedDirectReceipts, SentDirectReceipts},
    mailbox::{ClaimedSession, FetchedPage, PageRequest},
    outbound_lanes::OutboundLanes,
    receipt_queue::ReceiptBatch,
    send_queue::SendReply,
};
use crate::limits::FENCED_WAIT;

/// What a conversation reacts to.
#[derive(Debug)]
pub(crate) enum ConversationInput {
    /// A frame of the device, after its Hello.
    Frame(client_frame::Frame),
    /// A chat pushed a message for the current session. `receipt_to` is the sender's connection, if it
    /// accepts a direct receipt.
    Push { message: Message, receipt_to: Option<ConnectionRef> },
    /// Another connection has sent a direct receipt for the device.
    DirectReceipt { receipt: device::Receipt, answer_to: AnswerAddress },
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
    FrameForDevice(Frame),
}

/// What the caller of a conversation has to do.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ConversationAction {
    /// Write a frame to the device.
    Write(Frame),
    /// Fetch a page of the mailbox from the store.
    Fetch(PageRequest),
    /// Acknowledge messages at the store. With `may_wait`, the store may delay their removal.
    Ack { id: u64, item: ack_request::Item, may_wait: bool },
    /// Pass sends to a chat as one batch. All are for the same user, and their order must not
    /// change.
    RouteSends(Vec<(u64, device::Send)>),
    /// Pass receipts to a chat.
    RouteReceipts { id: u64, batch: ReceiptBatch },
    /// Pass a receipt to the connection of the message's sender.
    SendDirectReceipt(OutgoingReceipt),
    /// Tell the connection that has sent a direct receipt whether the device has acknowledged it.
    AnswerDirectReceipt { answer_to: AnswerAddress, is_acknowledged: bool },
    /// Close the connection.
    Close(CloseReason),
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
    pub(crate) fn new(device: DeviceRef, session: ClaimedSession, window: u32, seed: u64) -> Self {
        Self {
            delivery: Delivery::new(session, window, seed),
            acks: AckQueue::new(device, session.epoch, seed),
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

    pub(crate) fn resume(idle: IdleConversation, device: DeviceRef, seed: u64) -> Self {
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

    /// Whether a message was stored during this session but has not reached the device.
    pub(crate) fn has_missed_messages(&self) -> bool {
        self.delivery.has_missed_messages(&self.acks.device().user)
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

    /// Handles an input. `rate_limit_pause` returns how long the device has to wait if it has
    /// exceeded its send rate limit.
    pub(crate) fn handle(
        &mut self,
        input: ConversationInput,
        rate_limit_pause: &mut dyn FnMut() -> Option<Duration>,
        context: ConversationContext,
        actions: &mut Vec<ConversationAction>,
    ) {
        self.set_capacity(context);
        let now = context.now;
        let mut delivery_actions = Vec::new();
        match input {
            ConversationInput::Frame(frame) => {
                self.handle_frame(frame, rate_limit_pause, context, &mut delivery_actions, actions);
            }
            ConversationInput::Push { message, receipt_to } => {
                self.delivery.handle_push(message, receipt_to, now, &mut delivery_actions);
            }
            ConversationInput::DirectReceipt { receipt, answer_to } => {
                actions.push(self.write_direct_receipt(receipt, answer_to, context));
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
                actions.push(ConversationAction::Write(frame));
            }
            ConversationInput::AckCompleted { id, status } => {
                if self.acks.handle_status(id, status, now) {
                    self.fenced_close_at = Some(now + FENCED_WAIT);
                }
            }
        }
        self.execute(delivery_actions, context, actions);
    }

    /// Appends the actions that are due to `actions`. Must be called after handling inputs, and at
    /// [`DeviceConversation::wake_at`].
    pub(crate) fn poll(
        &mut self,
        context: ConversationContext,
        actions: &mut Vec<ConversationAction>,
    ) {
        let now = context.now;
        if !self.is_closed {
            self.set_capacity(context);
            let mut delivery_actions = Vec::new();
            self.delivery.poll(now, &mut delivery_actions);
            self.execute(delivery_actions, context, actions);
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
        let serving = self.delivery.wake_at().filter(|_| !self.is_closed);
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
        delivery_actions: Vec<DeliveryAction>,
        context: ConversationContext,
        actions: &mut Vec<ConversationAction>,
    ) {
        for action in delivery_actions {
            match action {
                DeliveryAction::Deliver(message) => self.deliver(message, context, actions),
                DeliveryAction::Fetch(request) => actions.push(ConversationAction::Fetch(request)),
                DeliveryAction::BacklogDelivered => {
                    let frame = Frame::Drained(device::Drained {});
                    actions.push(ConversationAction::Write(frame));
                }
                DeliveryAction::Acknowledged(messages) => {
                    for message in messages {
                        self.handle_acknowledged_message(message, context, actions);
                    }
                }
            }
        }
    }

    fn deliver(
        &mut self,
        message: Message,
        context: ConversationContext,
        actions: &mut Vec<ConversationAction>,
    ) {
        let device = self.acks.device();
        // Copies are for the user's other devices, not for the device that sent the message.
        if is_own_copy(&message, device) && message.from.as_ref() == Some(device) {
            self.skip(message.seq, context, actions);
            return;
        }
        let seq = message.seq;
        match message_frame(message, device) {
            Ok(frame) => actions.push(ConversationAction::Write(frame)),
            Err(error) => {
                tracing::error!(seq, %error, "dropped a receipt that cannot be decoded");
                self.skip(seq, context, actions);
            }
        }
    }

    /// Acknowledges a message without delivering it to the device.
    fn skip(
        &mut self,
        seq: u64,
        context: ConversationContext,
        actions: &mut Vec<ConversationAction>,
    ) {
        let mut delivery_actions = Vec::new();
        self.delivery.handle_ack(0, &[seq], context.now, &mut delivery_actions);
        self.execute(delivery_actions, context, actions);
    }
}

/// Whether `message` is a copy of a message that a device of the same user has sent.
fn is_own_copy(message: &Message, device: &DeviceRef) -> bool {
    message.kind() == Kind::Content
        && message.from.as_ref().is_some_and(|from| from.user == device.user)
        && own_copy::original(&message.message_id).is_some()
}

/// Builds the frame that delivers a message or a receipt to `device`.
fn message_frame(mut message: Message, device: &DeviceRef) -> Result<Frame, prost::DecodeError> {
    if message.kind() == Kind::Content {
        let own_copy = is_own_copy(&message, device);
        if own_copy && let Some(original) = own_copy::original(&message.message_id) {
            message.message_id = Bytes::copy_from_slice(&original);
        }
        return Ok(Frame::Deliver(device::Deliver { message: Some(message), own_copy }));
    }
    let receipt = device::Receipt::decode(message.body)?;
    Ok(Frame::Receipt(device::Receipt { seq: message.seq, ..receipt }))
}

fn reply_action(reply: SendReply) -> ConversationAction {
    match reply {
        SendReply::Accepted { message_id, at_ms, duplicate } => {
            let accepted = device::Accepted { message_id, at_ms, duplicate };
            ConversationAction::Write(Frame::Accepted(accepted))
        }
        SendReply::Error(error) => ConversationAction::Write(Frame::Error(error)),
        SendReply::Close(code) => {
            let message = "the order of messages cannot be kept on this connection; connect again";
            let reason = CloseReason::error(code, message, Duration::from_secs(1));
            ConversationAction::Close(reason)
        }
    }
}

fn close_invalid(message: String) -> ConversationAction {
    ConversationAction::Close(CloseReason::error(Code::Invalid, message, Duration::ZERO))
}
