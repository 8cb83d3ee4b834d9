//! Models the device's connections. Stands in for `ConnectionTask`, and checks what the device
//! receives.

use std::time::Duration;

use bytes::Bytes;
use switchboard_api::{
    device::v1::{Ack, client_frame, server_frame::Frame},
    v1::{ConnectionRef, Message},
};
use switchboard_engine as engine;

use super::{
    super::store::device_ref, ClusterModel, ModelConnection, ModelGateway,
    in_flight::InFlightMessage,
};
use crate::connection::{CloseReason, ConversationAction, ConversationContext, ConversationInput};

impl ClusterModel<'_> {
    /// Makes the device abandon its current connection and connect to `gateway`.
    pub(super) fn connect(&mut self, gateway: usize) {
        let ModelGateway { incarnation, connections, .. } = &self.gateways[gateway];
        self.connections.push(ModelConnection {
            gateway,
            incarnation: *incarnation,
            handle: connections.register(&device_ref(&self.bob), *incarnation),
            conversation: None,
            is_open: true,
            last_seq: 0,
        });
        let connection = self.connections.len() - 1;
        self.current_connection = Some(connection);
        self.in_flight.push(InFlightMessage::Claim { connection });
    }

    pub(super) fn close(&mut self, index: usize) {
        let connection = &mut self.connections[index];
        connection.is_open = false;
        let gateway = &self.gateways[connection.gateway];
        gateway.connections.remove(connection.handle.connection_id);
        self.current_connection.take_if(|current| *current == index);
    }

    /// Makes the device acknowledge everything that it has received on its connection.
    pub(super) fn ack(&mut self) {
        let Some(index) = self.current_connection else { return };
        let up_to_seq = self.connections[index].last_seq;
        if up_to_seq > 0 {
            let ack = client_frame::Frame::Ack(Ack { up_to_seq, ..<_>::default() });
            let context = self.context();
            let mut actions = Vec::new();
            if let Some(conversation) = &mut self.connections[index].conversation {
                conversation.handle_frame(ack, |_| None, context, &mut actions);
            }
            self.execute(index, actions);
            self.process_events(index);
        }
    }

    pub(super) fn send_input(&mut self, index: usize, input: ConversationInput<'static>) {
        self.connections[index].handle.send_input(input);
        self.process_events(index);
    }

    pub(super) fn context(&self) -> ConversationContext {
        // A delay would add no states, because the model already delays or loses each ack in
        // flight.
        ConversationContext {
            now: self.now,
            unix_ms: 1,
            queued_bytes: 0,
            ack_delay: Duration::ZERO,
        }
    }

    fn handle_input(&mut self, index: usize, input: ConversationInput<'_>) {
        let context = self.context();
        let mut actions = Vec::new();
        if let Some(conversation) = &mut self.connections[index].conversation {
            conversation.handle(input, context, &mut actions);
        }
        self.execute(index, actions);
    }

    pub(super) fn process_events_of_gateway(&mut self, gateway: usize) {
        for index in 0..self.connections.len() {
            if self.connections[index].gateway == gateway {
                self.process_events(index);
            }
        }
    }

    /// Does what the connection's task does after an event.
    pub(super) fn process_events(&mut self, index: usize) {
        let connection = &self.connections[index];
        if !connection.is_open || connection.conversation.is_none() {
            return;
        }
        let epoch = connection.handle.epoch();
        for input in connection.handle.take_events().drain_inputs(epoch) {
            match input {
                Ok(input) => self.handle_input(index, input),
                Err(_) => self.close(index),
            }
            if !self.connections[index].is_open {
                return;
            }
        }
        let context = self.context();
        let mut actions = Vec::new();
        let ModelConnection { conversation, handle, .. } = &mut self.connections[index];
        if let Some(conversation) = conversation {
            conversation.poll(context, &mut actions);
            handle.set_delivered_up_to(conversation.delivered_up_to());
        }
        self.execute(index, actions);
        self.now += Duration::from_micros(1);
    }

    fn execute(&mut self, connection: usize, actions: Vec<ConversationAction>) {
        for action in actions {
            match action {
                ConversationAction::Write(Frame::Deliver(deliver)) => {
                    self.show(connection, &deliver.message.expect("a message"));
                }
                ConversationAction::Write(_) => {}
                ConversationAction::Fetch(request) => {
                    self.in_flight.push(InFlightMessage::Fetch { connection, request });
                }
                ConversationAction::Ack { id, item, .. } => {
                    let device = self.bob.clone();
                    let epoch = item.epoch;
                    let up_to_seq = item.up_to_seq;
                    let seqs = item.seqs;
                    let ack = engine::internal::Ack { device, epoch, up_to_seq, seqs };
                    self.in_flight.push(InFlightMessage::Ack { connection, id, ack });
                }
                ConversationAction::RouteReceipts { id, batch } => {
                    self.in_flight.push(InFlightMessage::Receipts { connection, id, batch });
                }
                ConversationAction::SendDirectReceipt(receipt) => {
                    let ModelConnection { gateway, incarnation, ref handle, .. } =
                        self.connections[connection];
                    let gateway_id = self.gateways[gateway].id;
                    let connection_id = handle.connection_id;
                    let answer_to = ConnectionRef { gateway_id, incarnation, connection_id };
                    let item = receipt.to_item(answer_to, Bytes::copy_from_slice);
                    self.in_flight.push(InFlightMessage::Relayed(item));
                }
                ConversationAction::Close(CloseReason::Redirect { .. }) => self.close(connection),
                other => panic!("unexpected action: {other:?}"),
            }
        }
    }

    /// Shows `message` to the user, if connection `index` is the device's current connection.
    fn show(&mut self, index: usize, message: &Message) {
        if self.current_connection != Some(index) {
            return;
        }
        let last_seq = &mut self.connections[index].last_seq;
        if message.seq <= *last_seq {
            let violation = format!("seq {} was written after {last_seq}", message.seq);
            self.report_violation(violation);
            return;
        }
        *last_seq = message.seq;
        self.received.insert(message.seq);
        let number = message.message_id[0];
        if self.shown.contains(&number) {
            return;
        }
        if self.shown.last().is_some_and(|last| *last > number) {
            self.report_violation(format!("message {number} was shown after {:?}", self.shown));
        }
        self.shown.push(number);
    }
}
