//! Handles the frames of a device.

use std::time::Duration;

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
        delivery::DeliveryAction,
        receipt_queue::{ReceiptBatch, ReceiptPurpose},
    },
    ConversationAction, ConversationContext, DeviceConversation, close_invalid,
    outbound::hand_back_read,
    reply_action,
};
use crate::limits::READ_BATCHES_PENDING_MAX;

impl DeviceConversation {
    pub(super) fn handle_frame(
        &mut self,
        frame: client_frame::Frame,
        rate_limit_pause: &mut dyn FnMut() -> Option<Duration>,
        context: ConversationContext,
        delivery_actions: &mut Vec<DeliveryAction>,
        actions: &mut Vec<ConversationAction>,
    ) {
        match frame {
            client_frame::Frame::Send(send) => {
                self.handle_send(send, rate_limit_pause, context, actions);
            }
            client_frame::Frame::Read(read) => {
                self.handle_read(read, rate_limit_pause, context, actions);
            }
            client_frame::Frame::Ack(mut ack) => match validate::ack(&ack) {
                Ok(()) => {
                    self.acknowledge_direct_receipts(&mut ack.seqs, actions);
                    ack.unreadable_seqs.retain(|seq| self.delivery.mark_unreadable(*seq));
                    ack.seqs.append(&mut ack.unreadable_seqs);
                    self.delivery.handle_ack(
                        ack.up_to_seq,
                        &ack.seqs,
                        context.now,
                        delivery_actions,
                    );
                }
                Err(fault) => actions.push(close_invalid(fault.to_string())),
            },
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

    fn handle_send(
        &mut self,
        send: device::Send,
        rate_limit_pause: &mut dyn FnMut() -> Option<Duration>,
        context: ConversationContext,
        actions: &mut Vec<ConversationAction>,
    ) {
        if let Err(fault) = validate::send(&self.acks.device().user, &send) {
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
                message_id: send.message_id,
            })));
            return;
        }
        let mut replies = Vec::new();
        self.lanes.push_send(
            &self.acks.device().user,
            send,
            rate_limit_pause,
            context.now,
            &mut replies,
        );
        actions.extend(replies.into_iter().map(reply_action));
    }

    fn handle_read(
        &mut self,
        read: device::Read,
        rate_limit_pause: &mut dyn FnMut() -> Option<Duration>,
        context: ConversationContext,
        actions: &mut Vec<ConversationAction>,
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
        let pause = if is_full { Some(Duration::from_secs(1)) } else { rate_limit_pause() };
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
