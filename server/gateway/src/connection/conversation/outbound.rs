//! Passes sends and receipts to chats, and handles the replies. Also makes the *delivered* receipts
//! for acknowledged messages, and passes direct receipts to the device.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use switchboard_api::{
    device::v1::{Error, ReadAccepted, error::Code, receipt::State, server_frame::Frame},
    direct_receipt::is_direct,
};

use super::{
    super::{
        chat_reply::ChatReply,
        direct_receipts::{AnswerAddress, DirectReceipt, OutgoingReceipt, ReceiptAnswer},
        mailbox::DeliveredMessage,
        plain_frame::PlainFrame,
        receipt_queue::{CompletedReceipts, ReceiptPurpose},
        send_queue::SendReplies,
    },
    ActionSink, ConversationAction, ConversationContext, DeviceConversation, write_replies,
};
use crate::{
    cell_health::CellDirectory,
    limits::{CUT_OFF_RETRY_AFTER, WRITE_QUEUE_BYTES_MAX},
    metrics::GatewayMetrics,
};

impl DeviceConversation {
    /// Switches to separate queues for each cell. `parks_sends` comes from the device's Hello.
    pub(crate) fn use_cells(
        &mut self,
        cells: &Arc<impl CellDirectory + 'static>,
        parks_sends: bool,
    ) {
        self.lanes.use_cells(cells);
        self.lanes.device_parks_sends = parks_sends;
    }

    pub(super) fn poll_lanes(&mut self, now: Instant, actions: &mut impl ActionSink) {
        self.lanes.check_cells(now);
        let hands_back = self.lanes.device_parks_sends && !self.is_closed;
        for lane in self.lanes.iter_mut() {
            if lane.is_cut_off() {
                if hands_back {
                    let mut replies = SendReplies::new();
                    lane.sends.hand_back_waiting(now, &mut replies);
                    write_replies(&mut replies, actions);
                    let reads = lane.receipts.take_waiting_reads();
                    for first_id in reads.iter().filter_map(|batch| batch.message_ids.first()) {
                        actions.push(hand_back_read(first_id));
                    }
                }
                continue;
            }
            if !self.is_closed {
                let batch = lane.sends.next_batch(&mut self.last_request_id, now);
                if !batch.is_empty() {
                    actions.push(ConversationAction::RouteSends(batch));
                }
            }
            while let Some((id, batch)) = lane.receipts.next_batch(&mut self.last_request_id, now) {
                actions.push(ConversationAction::RouteReceipts { id, batch });
            }
        }
    }

    pub(super) fn handle_chat_reply(
        &mut self,
        id: u64,
        reply: ChatReply,
        now: Instant,
        actions: &mut impl ActionSink,
    ) {
        let mut replies = SendReplies::new();
        for lane in self.lanes.iter_mut() {
            if lane.sends.handle_reply(id, reply, now, &mut replies) {
                return write_replies(&mut replies, actions);
            }
        }
        let completed =
            self.lanes.iter_mut().find_map(|it| it.receipts.handle_reply(id, reply, now));
        if let Some(completed) = completed {
            self.complete_receipts(completed, actions);
        }
    }

    /// Sends or queues the receipt of a message that the device has acknowledged.
    pub(super) fn handle_acknowledged_message(
        &mut self,
        message: DeliveredMessage,
        context: ConversationContext,
        actions: &mut impl ActionSink,
    ) {
        if !self.acks.push(&message) {
            return;
        }
        let Some(to) = self.sent_receipts.destination(&message) else {
            return self.store_receipt(message, context.unix_ms);
        };
        let receipt = DirectReceipt {
            message_id: message.message_id,
            state: State::Delivered.into(),
            by: self.acks.device().clone(),
            at_ms: context.unix_ms,
        };
        let device = message.from.clone();
        let outgoing = OutgoingReceipt { to, device, receipt, message_seq: message.seq };
        actions.push(ConversationAction::SendDirectReceipt(outgoing));
        self.sent_receipts.push(message, context.unix_ms, context.now);
    }

    fn store_receipt(&mut self, message: DeliveredMessage, at_ms: u64) {
        self.lanes.receipts_to(message.from.user()).push_delivered(message, at_ms);
    }

    /// Handles the answer to the direct receipt of the message `seq`.
    pub(super) fn handle_direct_receipt_answer(&mut self, seq: u64, is_acknowledged: bool) {
        let Some(sent) = self.sent_receipts.take(seq) else { return };
        if is_acknowledged {
            self.acks.complete_receipts(&[seq]);
        } else {
            GatewayMetrics::count_stored_direct_receipt("refused");
            self.store_receipt(sent.message, sent.at_ms);
        }
    }

    /// Queues the direct receipts whose answer is overdue, so that they are stored. A closed
    /// connection waits for no answer, and refuses the receipts that its device has not acknowledged.
    pub(super) fn poll_direct_receipts(
        &mut self,
        context: ConversationContext,
        actions: &mut impl ActionSink,
    ) {
        if self.is_closed {
            for answer_to in self.received_receipts.take_all() {
                actions.push(refuse(answer_to));
            }
        }
        while let Some(sent) = self.sent_receipts.take_overdue(context.now, self.is_closed) {
            let reason = if self.is_closed { "closed" } else { "timeout" };
            GatewayMetrics::count_stored_direct_receipt(reason);
            self.store_receipt(sent.message, sent.at_ms);
        }
    }

    /// Writes a direct receipt to the device, or refuses it if the session has ended or the device
    /// does not keep up.
    pub(super) fn write_direct_receipt(
        &mut self,
        receipt: &DirectReceipt,
        answer_to: AnswerAddress,
        context: ConversationContext,
        actions: &mut impl ActionSink,
    ) {
        let has_session = !self.is_closed && self.fenced_close_at.is_none();
        let can_write = has_session && context.queued_bytes < WRITE_QUEUE_BYTES_MAX;
        if can_write && let Some(seq) = self.received_receipts.push(answer_to) {
            actions.write_plain(PlainFrame::Receipt { receipt, seq });
        } else {
            actions.push(refuse(answer_to));
        }
    }

    /// Removes the seqs of direct receipts from the `seqs` of an Ack frame, and answers them.
    pub(super) fn acknowledge_direct_receipts(
        &mut self,
        seqs: &mut Vec<u64>,
        actions: &mut impl ActionSink,
    ) {
        for seq in seqs.extract_if(.., |seq| is_direct(*seq)) {
            if let Some(to) = self.received_receipts.take(seq) {
                let answer = ReceiptAnswer { to, is_acknowledged: true };
                actions.push(ConversationAction::AnswerDirectReceipt(answer));
            }
        }
    }

    /// Handles receipts that are durable, or refused permanently.
    fn complete_receipts(&mut self, completed: CompletedReceipts, actions: &mut impl ActionSink) {
        let CompletedReceipts { purpose, message_ids, rejection } = completed;
        match purpose {
            // The messages are acknowledged even if their receipts were refused. Otherwise they
            // would stay in the mailbox.
            ReceiptPurpose::AckMailbox(seqs) => {
                if rejection.is_some() {
                    GatewayMetrics::count_dropped("receipt", seqs.len());
                }
                self.acks.complete_receipts(&seqs);
            }
            ReceiptPurpose::ConfirmRead => {
                let message_ids: Vec<Bytes> =
                    message_ids.iter().map(|id| Bytes::copy_from_slice(id)).collect();
                actions.push(ConversationAction::Write(match rejection {
                    None => Frame::ReadAccepted(ReadAccepted { message_ids }),
                    Some(reply) => Frame::Error(Error {
                        code: reply.code().into(),
                        message: reply.error_message().to_owned(),
                        retry_after_ms: 0,
                        message_id: message_ids.into_iter().next().unwrap_or_default(),
                    }),
                }));
            }
        }
    }
}

/// Tells the device to repeat a `Read` frame later. The error identifies the frame by its first
/// message id.
pub(super) fn hand_back_read(first_id: &[u8; 16]) -> ConversationAction {
    ConversationAction::Write(Frame::Error(Error {
        code: Code::Unavailable.into(),
        message: "the sender's servers cannot be reached; repeat the receipts later".to_owned(),
        retry_after_ms: CUT_OFF_RETRY_AFTER.as_millis() as u64,
        message_id: Bytes::copy_from_slice(first_id),
    }))
}

fn refuse(answer_to: AnswerAddress) -> ConversationAction {
    ConversationAction::AnswerDirectReceipt(ReceiptAnswer::refusal(answer_to))
}
