//! Passes sends and receipts to a chat process, and direct receipts to other connections.

use std::sync::Arc;

use switchboard_api::{
    device::v1 as device,
    v1::{ConnectionRef, RelayedItem},
};

use super::ConnectionTask;
use crate::{
    connection::{ChatReply, OutgoingReceipt, ReceiptBatch},
    route::{ChatStream, PendingReply, RouteBatch, RouteItems},
    sessions::receipt_relay::{build_receipt, deliver_relayed},
};

impl ConnectionTask {
    pub(super) fn route_sends(&mut self, sends: Vec<(u64, device::Send)>) {
        let handle = self.handle();
        let with_reply = |(id, send)| (PendingReply::new(handle.clone(), id), send);
        let sends = sends.into_iter().map(with_reply).collect();
        self.route(RouteItems::Sends(sends));
    }

    pub(super) fn route_receipts(&mut self, id: u64, batch: ReceiptBatch) {
        let reply = PendingReply::new(self.handle().clone(), id);
        self.route(RouteItems::Receipts(reply, batch));
    }

    pub(super) fn send_direct_receipt(&mut self, outgoing: OutgoingReceipt) {
        self.gateway().metrics.direct_receipts.increment(1);
        self.relay(build_receipt(outgoing, self.connection_ref()));
    }

    /// Passes an item to its connection. Items for other gateways go through a chat process, whose
    /// streams are open anyway, so that gateways need no streams to each other.
    pub(super) fn relay(&mut self, item: RelayedItem) {
        let gateway_id = self.connection_ref().gateway_id;
        if item.to.is_some_and(|to| to.gateway_id == gateway_id) {
            if let Some(refusal) = deliver_relayed(&self.gateway().connections, item) {
                self.relay(refusal);
            }
        } else if let Some(stream) = self.live_chat_stream() {
            stream.relay(item);
        }
    }

    fn route(&mut self, items: RouteItems) {
        let receipt_to = self.handle().accepts_direct_receipts().then(|| self.connection_ref());
        let batch = RouteBatch { from: self.handle().device_ref(), receipt_to, items };
        let lane = batch.lane(self.gateway().store.client());
        match self.live_chat_stream() {
            Some(stream) => stream.submit_in(lane, batch),
            None => batch.reply(ChatReply { retry_after_ms: 100, ..ChatReply::UNAVAILABLE }),
        }
    }

    fn live_chat_stream(&mut self) -> Option<&Arc<ChatStream>> {
        if !self.chat_stream.as_ref().is_some_and(|stream| stream.is_live()) {
            self.chat_stream = self.gateway().chat_streams.pick(self.handle().connection_id);
        }
        self.chat_stream.as_ref()
    }

    fn connection_ref(&self) -> ConnectionRef {
        ConnectionRef {
            gateway_id: self.gateway().lease.borrow().gateway_id,
            incarnation: self.handle().incarnation,
            connection_id: self.handle().connection_id,
        }
    }
}
