//! Models the connection of alice, who gets direct receipts. She is on a gateway of her own.

use std::collections::BTreeSet;

use switchboard_api::{
    device::v1::{Ack, client_frame, server_frame::Frame},
    v1::{ConnectionRef, DeviceRef, RelayedItem},
};

use super::{
    super::{bounds::InjectedBug, store::device_ref},
    ClusterModel, Transition, WINDOW,
    in_flight::InFlightMessage,
};
use crate::{
    connection::{ClaimedSession, ConnectionTable, ConversationAction, DeviceConversation},
    limits::DIRECT_RECEIPT_TIMEOUT,
    sessions::receipt_relay::deliver_relayed,
};

/// No gateway of bob has this id.
pub(super) const SENDER_GATEWAY_ID: u32 = u32::MAX;

pub(super) struct ModelSender {
    connections: ConnectionTable,
    pub(super) connection: ConnectionRef,
    conversation: DeviceConversation,
    /// The seqs and message numbers of the receipts that the device has not stored yet.
    unstored: Vec<(u64, u8)>,
    /// The numbers of the messages whose direct receipt the device has stored.
    stored: BTreeSet<u8>,
}

impl ModelSender {
    /// Connects to a gateway that has just started, so each incarnation has the same connection id.
    pub(super) fn connect(device: &DeviceRef, incarnation: u64) -> Self {
        let connections = ConnectionTable::default();
        let handle = connections.register(device, incarnation);
        handle.set_accepts_direct_receipts(true);
        let connection_id = handle.connection_id;
        let session = ClaimedSession { epoch: 1, tail: 0 };
        Self {
            connections,
            connection: ConnectionRef { gateway_id: SENDER_GATEWAY_ID, incarnation, connection_id },
            conversation: DeviceConversation::new(device, session, WINDOW, incarnation << 32),
            unstored: Vec::new(),
            stored: BTreeSet::new(),
        }
    }
}

impl ClusterModel<'_> {
    /// The transitions for direct receipts. Faults are possible only while a receipt is in flight.
    pub(super) fn enabled_receipt_transitions(&self) -> Vec<Transition> {
        let is_relayed =
            |index: &usize| matches!(self.in_flight[*index], InFlightMessage::Relayed(_));
        let relayed: Vec<usize> = (0..self.in_flight.len()).filter(is_relayed).collect();
        let mut enabled = Vec::new();
        if !self.sender.unstored.is_empty() {
            enabled.push(Transition::SenderAck);
        }
        if self.bounds.receipt_faults > 0 && !(relayed.is_empty() && enabled.is_empty()) {
            enabled.extend([Transition::SenderRestarts, Transition::ReceiptTimeout]);
            enabled.extend(relayed.into_iter().map(Transition::LoseRelayed));
        }
        enabled
    }

    /// The device and its gateway crash, and lose the receipts that the device has not stored.
    pub(super) fn restart_sender(&mut self) {
        let incarnation = self.sender.connection.incarnation + 1;
        let stored = std::mem::take(&mut self.sender.stored);
        let restarted = ModelSender::connect(&device_ref(&self.alice), incarnation);
        self.sender = ModelSender { stored, ..restarted };
    }

    /// The device stores the receipts that it has received, and acknowledges them.
    pub(super) fn store_receipts_at_sender(&mut self) {
        let (seqs, numbers): (Vec<u64>, Vec<u8>) = self.sender.unstored.drain(..).unzip();
        self.sender.stored.extend(numbers);
        self.ack_at_sender(seqs);
    }

    /// Lets so much time pass that all direct receipts without an answer are overdue.
    pub(super) fn time_out_receipts(&mut self) {
        self.now += DIRECT_RECEIPT_TIMEOUT;
        for index in 0..self.connections.len() {
            self.process_events(index);
        }
    }

    pub(super) fn deliver_to_sender(&mut self, item: &RelayedItem) {
        let ModelSender { connections, connection, .. } = &self.sender;
        let refusal = deliver_relayed(&mut connections.finder(), item);
        self.in_flight.extend(refusal.map(|it| InFlightMessage::Relayed(it.to_item())));
        let handle = connections.get(connection.connection_id).expect("a connection");
        for input in handle.take_events().drain_inputs(0) {
            let context = self.context();
            let mut actions = Vec::new();
            self.sender.conversation.handle(input.expect("an input"), context, &mut actions);
            self.execute_at_sender(actions);
        }
    }

    fn ack_at_sender(&mut self, seqs: Vec<u64>) {
        let ack = client_frame::Frame::Ack(Ack { up_to_seq: 0, seqs, ..<_>::default() });
        let context = self.context();
        let mut actions = Vec::new();
        self.sender.conversation.handle_frame(ack, |_| None, context, &mut actions);
        self.execute_at_sender(actions);
    }

    fn execute_at_sender(&mut self, actions: Vec<ConversationAction>) {
        for action in actions {
            match action {
                ConversationAction::Write(Frame::Receipt(receipt)) => {
                    self.sender.unstored.push((receipt.seq, receipt.message_id[0]));
                    if self.bug == Some(InjectedBug::WrittenReceiptsCountAsAcknowledged) {
                        self.ack_at_sender(vec![receipt.seq]);
                    }
                }
                ConversationAction::AnswerDirectReceipt(answer) => {
                    self.in_flight.push(InFlightMessage::Relayed(answer.to_item()));
                }
                other => panic!("unexpected action: {other:?}"),
            }
        }
    }

    /// Whether alice has the receipt of this message on her device or in her mailbox.
    pub(super) fn has_receipt(&self, number: u8) -> bool {
        self.sender.stored.contains(&number)
            || self.store.mailbox_numbers(&self.alice).contains(&number)
    }
}
