//! Makes the pushes for a stored message.

use switchboard_api::v1::{
    ConnectionRef, ItemStatus, Message, deliver_request::Push, enqueue_request, enqueue_response,
    message::Kind,
};
use switchboard_process::traces::{TraceSpan, TraceStep, TracedItem};

/// One incarnation of a gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct TargetGateway {
    pub(crate) gateway_id: u32,
    pub(crate) incarnation: u64,
}

/// An item with the store's answer to it.
#[derive(Clone, Copy)]
pub(crate) struct StoredItem<'a> {
    pub(crate) item: &'a enqueue_request::Item,
    pub(crate) result: &'a enqueue_response::Result,
    /// The connection that accepts a direct receipt.
    pub(crate) receipt_to: Option<ConnectionRef>,
}

impl<'a> From<(&'a enqueue_request::Item, &'a enqueue_response::Result)> for StoredItem<'a> {
    fn from((item, result): (&'a enqueue_request::Item, &'a enqueue_response::Result)) -> Self {
        Self { item, result, receipt_to: None }
    }
}

/// Items for several gateways, in one list for each.
pub(super) struct ItemsByGateway<T> {
    pub(super) lists: Vec<(TargetGateway, Vec<T>)>,
    expected_items: usize,
}

impl<T> ItemsByGateway<T> {
    pub(super) fn new(expected_items: usize) -> Self {
        Self { lists: Vec::new(), expected_items }
    }

    pub(super) fn list_of(&mut self, gateway: TargetGateway) -> &mut Vec<T> {
        let known = self.lists.iter().position(|(other, _)| *other == gateway);
        let index = known.unwrap_or_else(|| {
            let capacity = self.expected_items / (self.lists.len() + 1);
            self.lists.push((gateway, Vec::with_capacity(capacity)));
            self.lists.len() - 1
        });
        &mut self.lists[index].1
    }
}

/// Adds a push for each session whose device has the message in its mailbox.
///
/// The `prev_seq` of a duplicate is unknown. The message's own seq is sent instead. No gateway
/// expects this value, so the gateway fetches from the mailbox and misses no message.
pub(super) fn add_pushes(pushes: &mut ItemsByGateway<Push>, stored: StoredItem<'_>) {
    let StoredItem { item, result, receipt_to } = stored;
    for session in &result.sessions {
        let Some(device) = &session.device else { continue };
        let stored = result.stored.iter().find(|it| it.device == device.device && it.seq != 0);
        let Some(stored) = stored else { continue };
        let prev_seq = match stored.status() {
            ItemStatus::Ok if result.status() == ItemStatus::Ok => stored.prev_seq,
            ItemStatus::Ok | ItemStatus::Duplicate => stored.seq,
            _ => continue,
        };
        let gateway =
            TargetGateway { gateway_id: session.gateway_id, incarnation: session.incarnation };
        pushes.list_of(gateway).push(Push {
            device: Some(device.clone()),
            connection_id: session.connection_id,
            epoch: session.epoch,
            message: Some(Message {
                message_id: item.message_id.clone(),
                from: item.from.clone(),
                seq: stored.seq,
                enqueued_at_ms: result.enqueued_at_ms,
                expires_at_ms: result.expires_at_ms,
                kind: item.kind,
                body: item.body.clone(),
                prev_seq,
                franking_tag: result.franking_tag.clone(),
                is_muted: result.is_muted,
            }),
            receipt_to,
        });
    }
}

/// Begins the span of a push, if its message is traced.
pub(super) fn begin_span(push: &Push) -> Option<TraceSpan> {
    let message = push.message.as_ref()?;
    let is_receipt = message.kind() == Kind::Receipt;
    let item = TracedItem::in_mailbox(is_receipt, &message.message_id, &message.body)?;
    Some(TraceSpan::begin(TraceStep::Push, item))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use switchboard_api::v1::{DeviceRef, SessionInfo, enqueue_response::Stored};

    use super::*;

    fn session(device: u32, gateway_id: u32) -> SessionInfo {
        SessionInfo {
            device: Some(DeviceRef { user: Bytes::from_static(b"bob"), device }),
            gateway_id,
            incarnation: 3,
            connection_id: 40 + u64::from(device),
            epoch: 50 + u64::from(device),
            connected_at_ms: 1,
        }
    }

    fn stored_for_device(device: u32, seq: u64, status: ItemStatus) -> Stored {
        Stored { device, seq, prev_seq: seq - 1, status: status.into(), is_tab: false }
    }

    fn enqueue_result(status: ItemStatus, stored: Vec<Stored>) -> enqueue_response::Result {
        enqueue_response::Result {
            status: status.into(),
            stored,
            sessions: vec![session(1, 7), session(2, 8), session(3, 9)],
            enqueued_at_ms: 100,
            expires_at_ms: 200,
            ..Default::default()
        }
    }

    fn make_pushes(
        item: &enqueue_request::Item,
        result: &enqueue_response::Result,
    ) -> Vec<(TargetGateway, Push)> {
        let mut pushes = ItemsByGateway::new(1);
        add_pushes(&mut pushes, (item, result).into());
        let lists = pushes.lists.into_iter();
        lists.flat_map(|(gateway, list)| list.into_iter().map(move |it| (gateway, it))).collect()
    }

    fn enqueue_item() -> enqueue_request::Item {
        enqueue_request::Item {
            message_id: Bytes::from_static(&[1; 16]),
            body: Bytes::from_static(b"hello"),
            ..Default::default()
        }
    }

    #[test]
    fn each_session_gets_its_own_seq_unless_the_mailbox_refused_the_message() {
        let result = enqueue_result(
            ItemStatus::Ok,
            vec![
                stored_for_device(2, 20, ItemStatus::Ok),
                stored_for_device(1, 10, ItemStatus::Ok),
                stored_for_device(3, 30, ItemStatus::MailboxFull),
            ],
        );
        let item = enqueue_item();
        let pushes = make_pushes(&item, &result);
        assert_eq!(pushes.len(), 2);
        let (gateway, push) = &pushes[0];
        assert_eq!((gateway.gateway_id, gateway.incarnation), (7, 3));
        assert_eq!((push.connection_id, push.epoch), (41, 51));
        let message = push.message.as_ref().unwrap();
        assert_eq!((message.seq, message.prev_seq, message.enqueued_at_ms), (10, 9, 100));
        assert_eq!(message.body, "hello");
        assert_eq!(pushes[1].1.message.as_ref().unwrap().seq, 20);
    }

    #[test]
    fn a_duplicate_makes_the_gateway_fetch() {
        let result = enqueue_result(
            ItemStatus::Duplicate,
            vec![stored_for_device(1, 10, ItemStatus::Duplicate)],
        );
        let item = enqueue_item();
        let pushes = make_pushes(&item, &result);
        assert_eq!(pushes.len(), 1);
        let message = pushes[0].1.message.as_ref().unwrap();
        assert_eq!((message.seq, message.prev_seq), (10, 10));
    }

    #[test]
    fn acknowledged_messages_are_not_pushed() {
        let item = enqueue_item();
        assert_eq!(make_pushes(&item, &enqueue_result(ItemStatus::Duplicate, Vec::new())).len(), 0);
        assert_eq!(
            make_pushes(&item, &enqueue_result(ItemStatus::Unavailable, Vec::new())).len(),
            0
        );
    }
}
