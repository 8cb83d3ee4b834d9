//! Handles the frames of a device.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use switchboard_api::{
    device::v1::{
        self as device, Error, client_frame, error::Code, receipt::State, server_frame::Frame,
    },
    v1::{DeviceRef, ItemStatus},
    validate,
};

use super::{
    super::{
        close_reason::CloseReason,
        delivery::DeliveryActions,
        receipt_queue::{ReceiptBatch, ReceiptPurpose},
        send_queue::SendReplies,
    },
    ActionSink, ConversationAction, ConversationContext, DeviceConversation, close_invalid,
    outbound::hand_back_read,
    write_replies,
};

/// Maximum number of read receipt batches that are not durable yet.
const READ_BATCHES_PENDING_MAX: usize = 64;

/// A frame that counts against the budgets of its user.
#[derive(Clone, Copy)]
pub(crate) enum ChargedFrame<'a> {
    Send(&'a device::Send),
    Read(&'a device::Read),
}

impl DeviceConversation {
    /// Handles a frame after the Hello. `rate_limit_pause` returns how long the device has to wait if
    /// it has exceeded a rate or a budget.
    pub(crate) fn handle_frame(
        &mut self,
        frame: client_frame::Frame,
        rate_limit_pause: impl FnOnce(ChargedFrame<'_>) -> Option<Duration>,
        context: ConversationContext,
        actions: &mut impl ActionSink,
    ) {
        match frame {
            client_frame::Frame::Send(send) => {
                self.handle_send(Arc::new(send), rate_limit_pause, context, actions);
            }
            client_frame::Frame::Read(read) => {
                self.handle_read(read, rate_limit_pause, context, actions);
            }
            client_frame::Frame::Ack(ack) => self.handle_ack(ack, context, actions),
            client_frame::Frame::Ping(ping) => {
                let pong = device::Pong { nonce: ping.nonce };
                actions.push(ConversationAction::Write(Frame::Pong(pong)));
            }
            client_frame::Frame::Goodbye(_) => {
                actions.push(ConversationAction::Close(CloseReason::DeviceGone));
            }
            // `ConnectionTask` handles these frames itself.
            client_frame::Frame::Renew(_)
            | client_frame::Frame::KeyRequest(_)
            | client_frame::Frame::Signal(_) => {}
            client_frame::Frame::Hello(_) => {
                let message = "unexpected Hello: the device is logged in on this connection";
                let reason = CloseReason::error(Code::Protocol, message, Duration::ZERO);
                actions.push(ConversationAction::Close(reason));
            }
        }
    }

    fn handle_ack(
        &mut self,
        mut ack: device::Ack,
        context: ConversationContext,
        actions: &mut impl ActionSink,
    ) {
        if let Err(fault) = validate::ack(&ack) {
            return actions.push(close_invalid(fault.to_string()));
        }
        self.acknowledge_direct_receipts(&mut ack.seqs, actions);
        ack.unreadable_seqs.retain(|seq| self.delivery.mark_unreadable(*seq));
        ack.seqs.append(&mut ack.unreadable_seqs);
        let mut delivery_actions = DeliveryActions::new();
        self.delivery.handle_ack(ack.up_to_seq, &ack.seqs, context.now, &mut delivery_actions);
        self.execute(&mut delivery_actions, context, actions);
    }

    fn handle_send(
        &mut self,
        send: Arc<device::Send>,
        rate_limit_pause: impl FnOnce(ChargedFrame<'_>) -> Option<Duration>,
        context: ConversationContext,
        actions: &mut impl ActionSink,
    ) {
        if let Err(fault) = validate::send(self.acks.device().user(), &send) {
            // An error without a message id concerns the whole connection, so the connection is
            // closed.
            if send.message_id.is_empty() {
                actions.push(close_invalid(fault.to_string()));
                return;
            }
            let code = match fault.status() {
                ItemStatus::TooLarge => Code::TooLarge,
                _ => Code::Invalid,
            };
            actions.push(ConversationAction::Write(Frame::Error(Error {
                code: code.into(),
                message: fault.to_string(),
                retry_after_ms: 0,
                message_id: send.message_id.clone(),
            })));
            return;
        }
        let mut replies = SendReplies::new();
        self.lanes.push_send(
            self.acks.device().user(),
            send,
            |send| rate_limit_pause(ChargedFrame::Send(send)),
            context.now,
            &mut replies,
        );
        write_replies(&mut replies, actions);
    }

    fn handle_read(
        &mut self,
        read: device::Read,
        rate_limit_pause: impl FnOnce(ChargedFrame<'_>) -> Option<Duration>,
        context: ConversationContext,
        actions: &mut impl ActionSink,
    ) {
        if let Err(fault) = validate::read(&read) {
            actions.push(close_invalid(fault.to_string()));
            return;
        }
        let message_ids: Vec<[u8; 16]> =
            read.message_ids.iter().filter_map(|id| id.as_ref().try_into().ok()).collect();
        let Some(first_id) = message_ids.first() else { return };
        if self.lanes.hands_back_reads_to(&read.to_user) {
            return actions.push(hand_back_read(first_id));
        }
        let receipts = self.lanes.receipts_to(&read.to_user);
        let is_full = receipts.read_batches() >= READ_BATCHES_PENDING_MAX;
        let pause = if is_full {
            Some(Duration::from_secs(1))
        } else {
            rate_limit_pause(ChargedFrame::Read(&read))
        };
        if let Some(pause) = pause {
            // The error names the first message; the device repeats the whole frame.
            actions.push(ConversationAction::Write(Frame::Error(Error {
                code: Code::RateLimited.into(),
                message: "too many read receipts; repeat them later".to_owned(),
                retry_after_ms: u64::try_from(pause.as_millis()).unwrap_or(u64::MAX).max(1),
                message_id: Bytes::copy_from_slice(first_id),
            })));
            return;
        }
        let to = DeviceRef { user: read.to_user, device: 0 };
        let purpose = ReceiptPurpose::ConfirmRead;
        let batch = ReceiptBatch::new(&to, State::Read, message_ids, context.unix_ms, purpose);
        receipts.push(batch);
    }
}
