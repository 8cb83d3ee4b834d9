//! Makes the *delivered* receipts for acknowledged messages, and passes direct receipts to the
//! device.

use bytes::Bytes;
use switchboard_api::{
    device::v1::{Error, ReadAccepted, receipt::State, server_frame::Frame},
    direct_receipt::is_direct,
};

use super::{
    super::{
        direct_receipts::{AnswerAddress, DirectReceipt, OutgoingReceipt, ReceiptAnswer},
        mailbox::DeliveredMessage,
        plain_frame::PlainFrame,
        receipt_queue::{CompletedReceipts, ReceiptPurpose},
    },
    ActionSink, ConversationAction, ConversationContext, DeviceConversation,
};
use crate::{limits::WRITE_QUEUE_BYTES_MAX, metrics::GatewayMetrics};

impl DeviceConversation {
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
            self.received_receipts.take_all().for_each(|answer_to| actions.push(refuse(answer_to)));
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
        match can_write.then(|| self.received_receipts.push(answer_to)).flatten() {
            Some(seq) => actions.write_plain(PlainFrame::Receipt { receipt, seq }),
            None => actions.push(refuse(answer_to)),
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
    pub(super) fn complete_receipts(
        &mut self,
        completed: CompletedReceipts,
        actions: &mut impl ActionSink,
    ) {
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

fn refuse(answer_to: AnswerAddress) -> ConversationAction {
    ConversationAction::AnswerDirectReceipt(ReceiptAnswer::refusal(answer_to))
}
