//! Executes the actions of a conversation: writes frames, asks the store, and passes sends and receipts
//! to a chat process or to other connections.

use std::sync::Arc;

use switchboard_api::{
    device::v1::{ServerFrame, server_frame::Frame},
    v1::ConnectionRef,
};
use switchboard_sdk::Lane;

use super::{read_throttle::ReadThrottle, traces::ConnectionTraces};
use crate::{
    clock::now,
    connection::{
        ActionSink, ChatReply, CloseReason, ConnectionFinder, ConversationAction, OutgoingReceipt,
        PlainFrame, ReceiptAnswer, SendBatch,
    },
    gateway::RegisteredConnection,
    metrics::GatewayMetrics,
    route::{ChatStream, RouteBatch, RouteItems, divide_by_lane},
    sessions::receipt_relay::{deliver_answer, deliver_receipt},
    transport::DeviceSocket,
};

/// The parts of a connection that its actions change.
pub(super) struct ConnectionIo {
    pub(super) socket: DeviceSocket,
    pub(super) throttle: ReadThrottle,
    pub(super) traces: ConnectionTraces,
    /// The stream to a chat. The connection uses the same stream until the stream ends.
    pub(super) chat_stream: Option<Arc<ChatStream>>,
}

impl ConnectionIo {
    pub(super) fn new(socket: DeviceSocket) -> Self {
        Self {
            socket,
            throttle: ReadThrottle::default(),
            traces: ConnectionTraces::default(),
            chat_stream: None,
        }
    }
}

/// Executes actions until one of them ends the connection. Later actions are ignored.
pub(super) struct ActionExecutor<'a> {
    pub(super) io: &'a mut ConnectionIo,
    registration: &'a RegisteredConnection,
    connections: ConnectionFinder<'a>,
    /// The number of messages and receipts that were written.
    delivered: u64,
    close_reason: Option<CloseReason>,
}

impl ActionSink for ActionExecutor<'_> {
    #[inline]
    fn push(&mut self, action: ConversationAction) {
        if self.close_reason.is_some() {
            return;
        }
        let RegisteredConnection { gateway, handle, .. } = self.registration;
        match action {
            ConversationAction::Write(frame) => self.write(frame),
            ConversationAction::Fetch(request) => {
                gateway.metrics.fetches.increment(1);
                gateway.store.fetch(handle.clone(), request);
            }
            ConversationAction::Ack { id, item, may_wait } => {
                self.io.traces.observe_store_ack(id, &item);
                if may_wait {
                    gateway.ack_schedule.count_ack(now());
                }
                gateway.store.ack(handle, id, item, may_wait);
            }
            ConversationAction::RouteSends(sends) => self.route_sends(sends),
            ConversationAction::RouteReceipts { id, batch } => {
                let lane = gateway.store.client().lane_of(&batch.to_user);
                self.route(Some(lane), RouteItems::Receipts(id, Box::new(batch)));
            }
            ConversationAction::SendDirectReceipt(receipt) => self.send_direct_receipt(receipt),
            ConversationAction::AnswerDirectReceipt(answer) => self.send_answer(answer),
            ConversationAction::Close(reason) => self.close_reason = Some(reason),
        }
    }

    fn write_plain(&mut self, frame: PlainFrame<'_>) {
        if self.close_reason.is_some() {
            return;
        }
        self.io.traces.observe_plain_write(frame);
        self.io.throttle.count_written_plain(frame);
        if !matches!(frame, PlainFrame::Accepted { .. }) {
            self.delivered += 1;
        }
        if self.io.socket.queue_encoded(frame.encoded_len(), |out| frame.encode(out)).is_err() {
            self.close_reason = Some(CloseReason::DeviceGone);
        }
    }
}

impl<'a> ActionExecutor<'a> {
    pub(super) fn new(io: &'a mut ConnectionIo, registration: &'a RegisteredConnection) -> Self {
        let connections = registration.gateway.connections.finder();
        Self { io, registration, connections, delivered: 0, close_reason: None }
    }

    /// Fails if an action has ended the connection.
    pub(super) fn check_open(&mut self) -> Result<(), CloseReason> {
        match self.close_reason.take() {
            Some(reason) => Err(reason),
            None => Ok(()),
        }
    }

    fn write(&mut self, frame: Frame) {
        self.io.traces.observe_write(&frame);
        self.io.throttle.count_written(&frame);
        match &frame {
            Frame::Receipt(_) => self.delivered += 1,
            Frame::Error(error) => GatewayMetrics::count_refusal(error.code().as_str_name()),
            _ => {}
        }
        if self.io.socket.queue(&ServerFrame { frame: Some(frame) }).is_err() {
            self.close_reason = Some(CloseReason::DeviceGone);
        }
    }

    fn route_sends(&mut self, sends: SendBatch) {
        let RegisteredConnection { gateway, handle, .. } = self.registration;
        let client = gateway.store.client();
        if !client.has_other_cells() {
            return self.route(Some(Lane::HOME), RouteItems::Sends(sends));
        }
        for (lane, sends) in divide_by_lane(client, handle.user(), sends) {
            self.route(lane, RouteItems::Sends(sends));
        }
    }

    fn route(&mut self, lane: Option<Lane>, items: RouteItems) {
        let connection = self.registration.handle.clone();
        let receipt_to = connection.accepts_direct_receipts().then(|| self.connection_ref());
        let batch = RouteBatch { connection, receipt_to, items };
        match self.live_chat_stream() {
            Some(stream) => stream.submit_in(lane, batch),
            None => batch.reply(ChatReply { retry_after_ms: 100, ..ChatReply::UNAVAILABLE }),
        }
    }

    /// Receipts and answers for other gateways go through a chat process, whose streams are open
    /// anyway, so that gateways need no streams to each other.
    fn send_direct_receipt(&mut self, receipt: OutgoingReceipt) {
        self.registration.gateway.metrics.direct_receipts.increment(1);
        let answer_to = self.connection_ref();
        if receipt.to.gateway_id == answer_to.gateway_id {
            if let Some(refusal) = deliver_receipt(&mut self.connections, receipt, answer_to) {
                self.send_answer(refusal);
            }
        } else if let Some(stream) = self.live_chat_stream() {
            stream.relay_receipt(receipt, answer_to);
        }
    }

    fn send_answer(&mut self, answer: ReceiptAnswer) {
        if answer.to.connection.gateway_id == self.registration.gateway_id {
            deliver_answer(&mut self.connections, answer);
        } else if let Some(stream) = self.live_chat_stream() {
            stream.relay_answer(answer);
        }
    }

    fn live_chat_stream(&mut self) -> Option<&Arc<ChatStream>> {
        let RegisteredConnection { gateway, handle, .. } = self.registration;
        if !self.io.chat_stream.as_ref().is_some_and(|stream| stream.is_live()) {
            self.io.chat_stream = gateway.chat_streams.pick(handle.connection_id);
        }
        self.io.chat_stream.as_ref()
    }

    fn connection_ref(&self) -> ConnectionRef {
        let RegisteredConnection { gateway_id, handle, .. } = self.registration;
        ConnectionRef {
            gateway_id: *gateway_id,
            incarnation: handle.incarnation,
            connection_id: handle.connection_id,
        }
    }
}

impl Drop for ActionExecutor<'_> {
    fn drop(&mut self) {
        if self.delivered > 0 {
            self.registration.gateway.metrics.delivered.increment(self.delivered);
        }
    }
}
