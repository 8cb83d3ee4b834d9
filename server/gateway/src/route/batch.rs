//! What a connection sends to a chat process.

use std::sync::Arc;

use switchboard_api::{device::v1::Send, v1::ConnectionRef};
use switchboard_sdk::{Client, Lane};

use crate::connection::{ChatReply, ConnectionHandle, ConversationInput, ReceiptBatch, SendBatch};

/// Items that are queued, sent and lost together. If they were separated, a send could succeed
/// although an earlier send to the same user failed, and the messages would change their order.
#[derive(Debug)]
pub(crate) struct RouteBatch {
    pub(crate) connection: Arc<ConnectionHandle>,
    /// The sender's connection, if the sender accepts direct receipts.
    pub(crate) receipt_to: Option<ConnectionRef>,
    pub(crate) items: RouteItems,
}

#[derive(Debug)]
pub(crate) enum RouteItems {
    Sends(SendBatch),
    /// Receipts, with the id of their request.
    Receipts(u64, Box<ReceiptBatch>),
}

/// Divides the sends of `sender` among the lanes. The lane is `None` for the sends to a recipient if
/// they need two other cells: the recipient's, and the sender's for a copy.
pub(crate) fn divide_by_lane(
    client: &Client,
    sender: &[u8],
    mut sends: SendBatch,
) -> impl Iterator<Item = (Option<Lane>, SendBatch)> + use<> {
    let mut batches = Vec::<(Option<Lane>, SendBatch)>::new();
    sends.sort_by(|(_, one), (_, other)| one.to_user.cmp(&other.to_user));
    for to_one in sends.chunk_by(|(_, one), (_, other)| one.to_user == other.to_user) {
        let lane = lane_of_sends(client, sender, to_one);
        match batches.iter_mut().find(|(other, _)| *other == lane) {
            Some((_, batch)) => batch.extend_from_slice(to_one),
            None => batches.push((lane, to_one.to_vec())),
        }
    }
    batches.into_iter()
}

fn lane_of_sends(client: &Client, sender: &[u8], to_one: &[(u64, Arc<Send>)]) -> Option<Lane> {
    let copy_to = to_one.iter().any(|(_, send)| send.to_own_devices).then_some(sender);
    let lane = client.lane_of_message(&to_one.first()?.1.to_user, copy_to);
    let copy_lane = copy_to.map_or(Lane::HOME, |sender| client.lane_of(sender));
    [Lane::HOME, lane].contains(&copy_lane).then_some(lane)
}

impl RouteBatch {
    /// Each receipt counts, because each may be a write at the store.
    pub(super) fn item_count(&self) -> usize {
        match &self.items {
            RouteItems::Sends(sends) => sends.len(),
            RouteItems::Receipts(_, batch) => batch.message_ids.len(),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        match &self.items {
            RouteItems::Sends(sends) => sends.iter().map(|(_, send)| send.body.len()).sum(),
            RouteItems::Receipts(_, batch) => batch.message_ids.len() * 16,
        }
    }

    /// Gives all items the same reply.
    pub(crate) fn reply(&self, reply: ChatReply) {
        let replied = |id: u64| ConversationInput::ChatReplied { id, reply };
        match &self.items {
            RouteItems::Sends(sends) => {
                self.connection.send_chat_replies(sends.iter().map(|(id, _)| replied(*id)));
            }
            RouteItems::Receipts(id, _) => self.connection.send_input(replied(*id)),
        }
    }
}
