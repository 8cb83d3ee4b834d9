//! Handles the messages of the model when they arrive.

use bytes::Bytes;
use switchboard_api::v1::{DeliverRequest, FetchRequest, ItemStatus, deliver_request};
use switchboard_engine::{
    self as engine, CommandStatus, MessageKind,
    internal::{Claim, Command, Enqueue, Release, Reply},
};

use super::{
    super::{
        bounds::InjectedBug,
        store::{device_ref, session_info},
    },
    ClusterModel, ModelConnection, WINDOW,
    in_flight::InFlightMessage,
    sender::SENDER_GATEWAY_ID,
};
use crate::{
    connection::{
        ChatReply, ClaimedSession, ConversationInput, DeviceConversation, FetchedPage, PageRequest,
        ReceiptBatch,
    },
    sessions::delivery_service::{self, DeliveryFollowUps},
};

impl ClusterModel<'_> {
    pub(super) fn receive(&mut self, message: InFlightMessage) {
        match message {
            InFlightMessage::Claim { connection } => self.claim(connection),
            InFlightMessage::Claimed { connection, claimed } => {
                self.complete_claim(connection, &claimed);
            }
            InFlightMessage::Push { gateway_id, push } => {
                let request = DeliverRequest { pushes: vec![push], ..DeliverRequest::default() };
                self.deliver(gateway_id, request);
            }
            InFlightMessage::Replaced { session } => {
                let replaced = vec![deliver_request::Replaced {
                    device: session.device,
                    connection_id: session.connection_id,
                    epoch: session.epoch,
                    gone: false,
                }];
                let request = DeliverRequest { replaced, ..DeliverRequest::default() };
                self.deliver(session.gateway_id, request);
            }
            InFlightMessage::Fetch { connection, request } => self.fetch(connection, &request),
            InFlightMessage::Page { connection, id, page } => {
                let page = Some(page);
                self.send_input(connection, ConversationInput::FetchCompleted { id, page });
            }
            InFlightMessage::Ack { connection, id, ack } => self.apply_ack(connection, id, ack),
            InFlightMessage::Acked { connection, id, status } => {
                self.send_input(connection, ConversationInput::AckCompleted { id, status });
            }
            InFlightMessage::Receipts { connection, id, batch } => {
                self.store_receipts(connection, id, &batch);
            }
            InFlightMessage::ReceiptsStored { connection, id } => {
                let reply =
                    ChatReply { status: ItemStatus::Ok, at_ms: 1, ..ChatReply::UNAVAILABLE };
                self.send_input(connection, ConversationInput::ChatReplied { id, reply });
            }
            InFlightMessage::Relayed(item) => match item.to.expect("a connection").gateway_id {
                SENDER_GATEWAY_ID => self.deliver_to_sender(&item),
                gateway_id => {
                    let request =
                        DeliverRequest { relayed: vec![item], ..DeliverRequest::default() };
                    self.deliver(gateway_id, request);
                }
            },
            InFlightMessage::Release { epoch } => {
                self.store.commit(&Command::Release(Release { device: self.bob.clone(), epoch }));
            }
        }
    }

    fn claim(&mut self, index: usize) {
        let ModelConnection { gateway, incarnation, handle, .. } = &self.connections[index];
        let gateway_id = self.gateways[*gateway].id;
        if self.store.has_ended(gateway_id, *incarnation) {
            self.close(index);
            return;
        }
        let claim = Claim {
            device: self.bob.clone(),
            gateway_id,
            incarnation: *incarnation,
            connection_id: handle.connection_id,
            push_token: Bytes::new(),
        };
        let Reply::Claimed(claimed) = self.store.commit(&Command::Claim(claim)) else {
            panic!("unexpected reply to a claim");
        };
        assert!(claimed.epoch > self.newest_epoch);
        self.newest_epoch = claimed.epoch;
        self.in_flight.push(InFlightMessage::Claimed { connection: index, claimed });
    }

    fn complete_claim(&mut self, index: usize, claimed: &engine::internal::ClaimReply) {
        if let Some(session) = &claimed.replaced
            && !self.store.has_ended(session.gateway_id, session.incarnation)
        {
            self.in_flight.push(InFlightMessage::Replaced { session: session_info(session) });
        }
        let connection = &mut self.connections[index];
        let gateway = &self.gateways[connection.gateway];
        connection.handle.set_epoch(claimed.epoch);
        let is_lease_valid = gateway.holds_lease && gateway.incarnation == connection.incarnation;
        if !connection.is_open || !is_lease_valid {
            self.close(index);
            return;
        }
        if self.bug == Some(InjectedBug::PushesDroppedDuringClaim) {
            connection.handle.take_events();
        }
        let session = ClaimedSession { epoch: claimed.epoch, tail: claimed.tail };
        let conversation =
            DeviceConversation::new(&device_ref(&self.bob), session, WINDOW, claimed.epoch);
        connection.conversation = Some(conversation);
        self.process_events(index);
    }

    /// Hands a request of a chat or of another gateway to the delivery service. When the request
    /// arrives, the gateway may have a new incarnation, whose connections have other epochs.
    fn deliver(&mut self, gateway_id: u32, request: DeliverRequest) {
        let index = self.gateways.iter().position(|gateway| gateway.id == gateway_id);
        let Some(index) = index else { return };
        let mut follow_ups = DeliveryFollowUps::default();
        let connections = &self.gateways[index].connections;
        delivery_service::handle_request(connections, &self.metrics, request, &mut follow_ups);
        let release = |session: switchboard_api::v1::release_request::Item| {
            InFlightMessage::Release { epoch: session.epoch }
        };
        self.in_flight.extend(follow_ups.sessions_to_release.into_iter().map(release));
        self.process_events_of_gateway(index);
    }

    fn fetch(&mut self, connection: usize, request: &PageRequest) {
        let stored_up_to = self.newest_epoch.max(self.store.shard.stat(&self.bob).tail);
        let last_received = self.received.last().copied().unwrap_or(0);
        if request.min_position > stored_up_to.max(last_received) {
            self.report_violation(format!("{request:?} names a position that does not exist"));
        }
        let fetch_request = FetchRequest {
            after_seq: request.after_seq,
            messages_max: request.messages_max,
            bytes_max: request.bytes_max,
            ..FetchRequest::default()
        };
        let response = self.store.fetch(&self.bob, &fetch_request);
        let messages = response.messages;
        let more = response.more;
        let tail = response.tail;
        let page = FetchedPage { messages, more, tail };
        self.in_flight.push(InFlightMessage::Page { connection, id: request.id, page });
    }

    fn apply_ack(&mut self, connection: usize, id: u64, mut ack: engine::internal::Ack) {
        let before = self.store.mailbox_seqs(&self.bob);
        let numbers_before = self.store.mailbox_numbers(&self.bob);
        let epoch = ack.epoch;
        if self.bug == Some(InjectedBug::AcksNotFenced) {
            ack.epoch = 0;
        }
        let Reply::Acked(reply) = self.store.commit(&Command::Ack(ack)) else {
            panic!("unexpected reply to an ack");
        };
        let after = self.store.mailbox_seqs(&self.bob);
        let removed: Vec<u64> = before.into_iter().filter(|seq| !after.contains(seq)).collect();
        if epoch != self.newest_epoch && !removed.is_empty() {
            self.report_violation(format!("an ack with an older epoch removed {removed:?}"));
        }
        if removed.iter().any(|seq| !self.received.contains(seq)) {
            let received = &self.received;
            let violation = format!("removed {removed:?}, but the device received {received:?}");
            self.report_violation(violation);
        }
        let remaining = self.store.mailbox_numbers(&self.bob);
        let is_safe = |number: &u8| remaining.contains(number) || self.has_receipt(*number);
        if let Some(number) = numbers_before.iter().find(|number| !is_safe(number)) {
            self.report_violation(format!("message {number} was removed without a receipt"));
        }
        let status = match reply.status {
            CommandStatus::Ok => ItemStatus::Ok,
            CommandStatus::Fenced => ItemStatus::Fenced,
            other => panic!("unexpected status of an ack: {other:?}"),
        };
        self.in_flight.push(InFlightMessage::Acked { connection, id, status });
    }

    /// Stores receipts as a chat does.
    fn store_receipts(&mut self, connection: usize, id: u64, batch: &ReceiptBatch) {
        for message_id in &batch.message_ids {
            let enqueue = Enqueue {
                to_user: batch.to_user.clone(),
                to_device: u16::try_from(batch.to_device).expect("a device id"),
                message_id: *message_id,
                from: self.bob.clone(),
                ttl_ms: 0,
                kind: MessageKind::Receipt,
                body: Bytes::new(),
            };
            self.store.commit(&Command::Enqueue(enqueue));
        }
        self.in_flight.push(InFlightMessage::ReceiptsStored { connection, id });
    }
}
