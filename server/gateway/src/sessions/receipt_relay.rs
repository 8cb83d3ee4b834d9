//! Hands direct receipts and their answers to the connections of this gateway. They come from other
//! connections of this gateway, or from other gateways through a chat process.

use switchboard_api::v1::{
    ConnectionRef, RelayedItem,
    relayed_item::{Content, DirectReceipt},
};

use crate::connection::{AnswerAddress, ConnectionTable, ConversationInput, OutgoingReceipt};

/// Builds the item for a direct receipt whose answer goes to the connection `answer_to`.
pub(crate) fn build_receipt(outgoing: OutgoingReceipt, answer_to: ConnectionRef) -> RelayedItem {
    let OutgoingReceipt { to, device, receipt, message_seq } = outgoing;
    let direct =
        DirectReceipt { device: Some(device), receipt: Some(receipt), answer_to: Some(answer_to) };
    RelayedItem { to: Some(to), message_seq, content: Some(Content::Receipt(direct)) }
}

/// Builds the answer to a direct receipt.
pub(crate) fn build_answer(answer_to: AnswerAddress, is_acknowledged: bool) -> RelayedItem {
    RelayedItem {
        to: Some(answer_to.connection),
        message_seq: answer_to.message_seq,
        content: Some(Content::Acknowledged(is_acknowledged)),
    }
}

/// Hands an item to its connection. If the item is a receipt that no connection takes, returns the
/// refusal that the caller has to send back.
#[must_use]
pub(crate) fn deliver_relayed(
    connections: &ConnectionTable,
    item: RelayedItem,
) -> Option<RelayedItem> {
    let (to, message_seq) = (item.to?, item.message_seq);
    // A restarted gateway uses the same connection ids again.
    let connection =
        connections.get(to.connection_id).filter(|it| it.incarnation == to.incarnation);
    match item.content? {
        Content::Acknowledged(is_acknowledged) => {
            let answer = ConversationInput::DirectReceiptAnswered { message_seq, is_acknowledged };
            connection?.send_input(answer);
            None
        }
        Content::Receipt(DirectReceipt { device, receipt, answer_to }) => {
            let (device, receipt) = (device?, receipt?);
            let answer_to = AnswerAddress { connection: answer_to?, message_seq };
            let is_queued = connection.is_some_and(|connection| {
                connection.is_for(&device)
                    && connection.accepts_direct_receipts()
                    && connection.queue_direct_receipt(receipt, answer_to)
            });
            (!is_queued).then(|| build_answer(answer_to, false))
        }
    }
}
