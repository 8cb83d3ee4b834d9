//! What a connection sends to a chat process, and how it gets the replies.

use std::sync::Arc;

use switchboard_api::{
    device::v1::Send,
    v1::{ConnectionRef, DeviceRef},
};
use switchboard_sdk::{Client, Lane};

use crate::connection::{ChatReply, ConnectionHandle, ConversationInput, ReceiptBatch};

/// Items that are queued, refused, sent and lost together. If they were separated, a send could
/// succeed although an earlier send to the same user failed, and the messages would change their
/// order.
#[derive(Debug)]
pub(crate) struct RouteBatch {
    pub(crate) from: DeviceRef,
    /// The sender's connection, if the sender accepts direct receipts.
    pub(crate) receipt_to: Option<ConnectionRef>,
    pub(crate) items: RouteItems,
}

#[derive(Debug)]
pub(crate) enum RouteItems {
    /// Messages to one user, in the order of sending.
    Sends(Vec<(PendingReply, Send)>),
    Receipts(PendingReply, ReceiptBatch),
}

impl RouteBatch {
    /// `None` if the batch needs two other cells: the recipient's, and the sender's for a copy.
    pub(crate) fn lane(&self, client: &Client) -> Option<Lane> {
        let sends = match &self.items {
            RouteItems::Sends(sends) => sends,
            RouteItems::Receipts(_, batch) => return Some(client.lane_of(&batch.to.0)),
        };
        let copy_to = sends.iter().any(|(_, it)| it.to_own_devices).then_some(&self.from.user[..]);
        let lane = client.lane_of_message(&sends.first()?.1.to_user, copy_to);
        let copy_lane = copy_to.map_or(Lane::HOME, |sender| client.lane_of(sender));
        [Lane::HOME, lane].contains(&copy_lane).then_some(lane)
    }

    /// Whether the batch lets others go first.
    pub(super) fn is_backlog(&self) -> bool {
        match &self.items {
            RouteItems::Sends(sends) => {
                sends.first().is_some_and(|(it, _)| it.connection.is_busy())
            }
            RouteItems::Receipts(pending, _) => pending.connection.is_busy(),
        }
    }

    pub(super) fn item_count(&self) -> usize {
        match &self.items {
            RouteItems::Sends(sends) => sends.len(),
            RouteItems::Receipts(..) => 1,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        match &self.items {
            RouteItems::Sends(sends) => sends.iter().map(|(_, send)| send.body.len()).sum(),
            RouteItems::Receipts(_, batch) => batch.message_ids.len() * 16,
        }
    }

    /// Gives all items the same reply.
    pub(crate) fn reply(self, reply: ChatReply) {
        match self.items {
            RouteItems::Sends(sends) => {
                sends.into_iter().for_each(|(pending, _)| pending.reply(reply));
            }
            RouteItems::Receipts(pending, _) => pending.reply(reply),
        }
    }
}

/// A reply that a connection waits for. Dropping it replies UNAVAILABLE, so each item gets exactly
/// one reply.
#[derive(Debug)]
pub(crate) struct PendingReply {
    connection: Arc<ConnectionHandle>,
    /// The id of the request, which the connection has chosen.
    id: u64,
    is_sent: bool,
}

impl PendingReply {
    pub(crate) fn new(connection: Arc<ConnectionHandle>, id: u64) -> Self {
        Self { connection, id, is_sent: false }
    }

    pub(super) fn reply(mut self, reply: ChatReply) {
        self.send(reply);
    }

    fn send(&mut self, reply: ChatReply) {
        self.is_sent = true;
        self.connection.send_input(ConversationInput::ChatReplied { id: self.id, reply });
    }
}

impl Drop for PendingReply {
    fn drop(&mut self) {
        if !self.is_sent {
            self.send(ChatReply::UNAVAILABLE);
        }
    }
}
