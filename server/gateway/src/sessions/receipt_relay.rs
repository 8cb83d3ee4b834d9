//! Hands direct receipts and their answers to the connections of this gateway. They come from other
//! connections of this gateway, or from other gateways through a chat process.

use switchboard_api::v1::{
    ConnectionRef, RelayedItem,
    relayed_item::{self, Content},
};

use crate::connection::{
    AnswerAddress, ConnectionFinder, ConnectionHandle, ConversationInput, DeviceName,
    DirectReceipt, OutgoingReceipt, ReceiptAnswer,
};

/// If no connection takes the receipt, returns the refusal that the caller has to send back.
#[must_use]
pub(crate) fn deliver_receipt(
    connections: &mut ConnectionFinder<'_>,
    outgoing: OutgoingReceipt,
    answer_to: ConnectionRef,
) -> Option<ReceiptAnswer> {
    let answer_to = AnswerAddress { connection: answer_to, message_seq: outgoing.message_seq };
    let is_queued = find(connections, outgoing.to).is_some_and(|connection| {
        *connection.name() == outgoing.device
            && connection.accepts_direct_receipts()
            && connection.queue_direct_receipt(outgoing.receipt, answer_to)
    });
    (!is_queued).then_some(ReceiptAnswer::refusal(answer_to))
}

pub(crate) fn deliver_answer(connections: &mut ConnectionFinder<'_>, answer: ReceiptAnswer) {
    let ReceiptAnswer { to: AnswerAddress { connection, message_seq }, is_acknowledged } = answer;
    if let Some(connection) = find(connections, connection) {
        let input = ConversationInput::DirectReceiptAnswered { message_seq, is_acknowledged };
        connection.send_input(input);
    }
}

/// Delivers a receipt or an answer of another gateway. Returns what [`deliver_receipt`] returns.
#[must_use]
pub(crate) fn deliver_relayed(
    connections: &mut ConnectionFinder<'_>,
    item: &RelayedItem,
) -> Option<ReceiptAnswer> {
    let to = item.to?;
    let message_seq = item.message_seq;
    match item.content.as_ref()? {
        Content::Acknowledged(is_acknowledged) => {
            let to = AnswerAddress { connection: to, message_seq };
            deliver_answer(connections, ReceiptAnswer { to, is_acknowledged: *is_acknowledged });
            None
        }
        Content::Receipt(relayed_item::DirectReceipt { device, receipt, answer_to }) => {
            let receipt = receipt.as_ref()?;
            let receipt = DirectReceipt {
                message_id: receipt.message_id[..].try_into().ok()?,
                state: receipt.state,
                by: DeviceName::new(&receipt.by_user, receipt.by_device),
                at_ms: receipt.at_ms,
            };
            let device = DeviceName::from(device.as_ref()?);
            let outgoing = OutgoingReceipt { to, device, receipt, message_seq };
            deliver_receipt(connections, outgoing, (*answer_to)?)
        }
    }
}

fn find<'a>(
    connections: &'a mut ConnectionFinder<'_>,
    wanted: ConnectionRef,
) -> Option<&'a ConnectionHandle> {
    // A restarted gateway uses the same connection ids again.
    connections.find(wanted.connection_id).filter(|it| it.incarnation == wanted.incarnation)
}
