//! The model of one run: a store, a chat, two gateways, and the device of bob, who gets messages
//! from alice.

mod connections;
mod final_checks;
mod in_flight;
mod messages;
mod sender;

use std::{collections::BTreeSet, sync::Arc, time::Instant};

use bytes::Bytes;
use switchboard_api::{
    device::v1::redirect::Reason,
    v1::{ConnectionRef, Message, SessionInfo, deliver_request},
};
use switchboard_engine::{
    self as engine, CommandStatus, DeviceId, MessageKind,
    internal::{Command, Enqueue, Reply},
};

use self::{in_flight::InFlightMessage, sender::ModelSender};
use super::{
    bounds::{ExplorationBounds, InjectedBug},
    store::{ModelStore, device_ref, session_info},
};
use crate::{
    connection::{ConnectionEvent, ConnectionHandle, ConnectionTable, DeviceConversation},
    metrics::GatewayMetrics,
};

/// The window is small, so that runs fill it.
const WINDOW: u32 = 2;

const GATEWAY_NAMES: [&str; 2] = ["one", "two"];

/// One step of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transition {
    /// The chat looks up the recipient before it stores the message: an injected bug.
    LookUp,
    /// The chat stores the next message.
    StoreMessage,
    /// The chat pushes the stored message with this index.
    PushMessage(usize),
    ChatDies,
    /// The device connects to this gateway.
    Connect(usize),
    /// The gateway notices that the device has left this connection.
    DetectDisconnect(usize),
    /// This gateway cannot renew its lease and redirects its devices.
    LoseLease(usize),
    /// The store ends this gateway's incarnation, and the gateway registers again.
    EndIncarnation(usize),
    /// The message with this index arrives at its process.
    Arrive(usize),
    Reconcile,
    /// The device acknowledges everything that it has received on its connection.
    Ack,
    /// The sender's device stores and acknowledges the direct receipts that it has received.
    SenderAck,
    /// The sender's device and gateway crash and start again.
    SenderRestarts,
    /// The direct receipt or answer with this index is lost.
    LoseRelayed(usize),
    ReceiptTimeout,
}

struct ModelGateway {
    id: u32,
    incarnation: u64,
    holds_lease: bool,
    connections: ConnectionTable,
}

struct ModelConnection {
    gateway: usize,
    incarnation: u64,
    handle: Arc<ConnectionHandle>,
    /// `None` until the claim is answered.
    conversation: Option<DeviceConversation>,
    is_open: bool,
    /// The last seq that the device received on this connection.
    last_seq: u64,
}

/// A message that the chat has stored and not pushed yet.
struct UnpushedMessage {
    message: Message,
    sessions: Vec<SessionInfo>,
    receipt_to: Option<ConnectionRef>,
}

pub(super) struct ClusterModel<'a> {
    store: &'a mut ModelStore,
    bug: Option<InjectedBug>,
    /// How many more times each event may happen.
    bounds: ExplorationBounds,
    metrics: GatewayMetrics,
    now: Instant,
    alice: DeviceId,
    bob: DeviceId,
    sender: ModelSender,
    gateways: Vec<ModelGateway>,
    connections: Vec<ModelConnection>,
    in_flight: Vec<InFlightMessage>,
    unpushed: Vec<UnpushedMessage>,
    /// The result of [`Transition::LookUp`].
    looked_up: Option<Vec<SessionInfo>>,
    /// Number of messages stored for bob. They are numbered from 0.
    accepted: u8,
    /// The connection that the device uses.
    current_connection: Option<usize>,
    /// The numbers of the messages that the device has shown to its user.
    shown: Vec<u8>,
    /// The seqs that the device has received.
    received: BTreeSet<u64>,
    newest_epoch: u64,
    has_chat_died: bool,
    violation: Option<String>,
}

impl<'a> ClusterModel<'a> {
    /// `run` is the number of the run. It is part of the user ids, because many runs use the same
    /// store.
    pub(super) fn new(
        store: &'a mut ModelStore,
        bounds: ExplorationBounds,
        bug: Option<InjectedBug>,
        run: u64,
    ) -> Self {
        let gateways = GATEWAY_NAMES.map(|name| {
            let (id, incarnation) = store.register(name);
            let connections = ConnectionTable::default();
            ModelGateway { id, incarnation, holds_lease: true, connections }
        });
        let alice = DeviceId::new(format!("alice-{run}"), 1);
        Self {
            store,
            bug,
            bounds,
            metrics: GatewayMetrics::new(),
            now: Instant::now(),
            sender: ModelSender::connect(&device_ref(&alice), 1),
            alice,
            bob: DeviceId::new(format!("bob-{run}"), 1),
            gateways: gateways.into(),
            connections: Vec::new(),
            in_flight: Vec::new(),
            unpushed: Vec::new(),
            looked_up: None,
            accepted: 0,
            current_connection: None,
            shown: Vec::new(),
            received: BTreeSet::new(),
            newest_epoch: 0,
            has_chat_died: false,
            violation: None,
        }
    }

    /// The transitions that are possible now, in a fixed order.
    pub(super) fn enabled_transitions(&self) -> Vec<Transition> {
        let mut enabled: Vec<Transition> =
            (0..self.in_flight.len()).map(Transition::Arrive).collect();
        if self.bounds.messages > 0 {
            let looks_up_first = self.bug == Some(InjectedBug::LookUpBeforeEnqueue);
            let looks_up = looks_up_first && self.looked_up.is_none();
            enabled.push(if looks_up { Transition::LookUp } else { Transition::StoreMessage });
        }
        enabled.extend((0..self.unpushed.len()).map(Transition::PushMessage));
        if self.bounds.chat_deaths > 0 && !self.unpushed.is_empty() {
            enabled.push(Transition::ChatDies);
        }
        for (index, gateway) in self.gateways.iter().enumerate() {
            if self.bounds.connects[index] > 0 && gateway.holds_lease {
                enabled.push(Transition::Connect(index));
            }
            if !gateway.holds_lease {
                enabled.push(Transition::EndIncarnation(index));
            } else if self.bounds.lease_ends > 0 {
                enabled.push(Transition::LoseLease(index));
            }
        }
        if self.bounds.detected_disconnects > 0 {
            let has_left = |(index, connection): &(usize, &ModelConnection)| {
                connection.is_open
                    && connection.conversation.is_some()
                    && self.current_connection != Some(*index)
            };
            let left = self.connections.iter().enumerate().filter(has_left);
            enabled.extend(left.map(|(index, _)| Transition::DetectDisconnect(index)));
        }
        if let Some(current) = self.current_connection {
            if self.bounds.reconciliations > 0 {
                enabled.push(Transition::Reconcile);
            }
            if self.bounds.acks > 0 && self.connections[current].last_seq > 0 {
                enabled.push(Transition::Ack);
            }
        }
        enabled.extend(self.enabled_receipt_transitions());
        enabled
    }

    pub(super) fn apply(&mut self, transition: Transition) {
        match transition {
            Transition::LookUp => {
                let located = self.store.shard.locate(&self.bob.user);
                self.looked_up = Some(self.live_sessions(&located.sessions));
            }
            Transition::StoreMessage => self.store_message(),
            Transition::PushMessage(index) => self.push_message(index),
            Transition::ChatDies => {
                self.bounds.chat_deaths -= 1;
                self.unpushed.clear();
                self.has_chat_died = true;
            }
            Transition::Connect(gateway) => {
                self.bounds.connects[gateway] -= 1;
                self.connect(gateway);
            }
            Transition::DetectDisconnect(connection) => {
                self.bounds.detected_disconnects -= 1;
                self.close(connection);
                let epoch = self.connections[connection].handle.epoch();
                self.in_flight.push(InFlightMessage::Release { epoch });
            }
            Transition::LoseLease(gateway) => self.lose_lease(gateway),
            Transition::EndIncarnation(gateway) => self.end_incarnation(gateway),
            Transition::Arrive(index) => {
                let message = self.in_flight.remove(index);
                self.receive(message);
            }
            Transition::Reconcile => {
                self.bounds.reconciliations -= 1;
                self.reconcile();
            }
            Transition::Ack => {
                self.bounds.acks -= 1;
                self.ack();
            }
            Transition::SenderAck => self.store_receipts_at_sender(),
            Transition::SenderRestarts => {
                self.bounds.receipt_faults -= 1;
                self.restart_sender();
            }
            Transition::LoseRelayed(index) => {
                self.bounds.receipt_faults -= 1;
                self.in_flight.remove(index);
            }
            Transition::ReceiptTimeout => {
                self.bounds.receipt_faults -= 1;
                self.time_out_receipts();
            }
        }
        if !self.bounds.all_messages_are_slow {
            self.receive_fast_messages();
        }
    }

    /// The first property that was violated.
    pub(super) fn violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    fn report_violation(&mut self, violation: String) {
        self.violation.get_or_insert(violation);
    }

    fn receive_fast_messages(&mut self) {
        while let Some(index) = self.in_flight.iter().position(InFlightMessage::is_fast) {
            let message = self.in_flight.remove(index);
            self.receive(message);
        }
    }

    /// Filters out the sessions of ended incarnations, as a store node does.
    fn live_sessions(&self, sessions: &[engine::Session]) -> Vec<SessionInfo> {
        let is_hidden = |session: &engine::Session| {
            self.bug != Some(InjectedBug::EndedSessionsReturned)
                && self.store.has_ended(session.gateway_id, session.incarnation)
        };
        sessions.iter().filter(|session| !is_hidden(session)).map(session_info).collect()
    }

    fn store_message(&mut self) {
        self.bounds.messages = self.bounds.messages.saturating_sub(1);
        let number = self.accepted;
        let enqueue = Enqueue {
            to_user: self.bob.user.clone(),
            to_device: 0,
            message_id: [number; 16],
            from: self.alice.clone(),
            ttl_ms: 0,
            kind: MessageKind::Content,
            body: Bytes::from(vec![number; 20]),
        };
        let Reply::Enqueued(reply) = self.store.commit(&Command::Enqueue(enqueue.clone())) else {
            panic!("unexpected reply to an enqueue");
        };
        assert_eq!((reply.status, reply.stored.len()), (CommandStatus::Ok, 1));
        self.accepted += 1;
        let looked_up = self.looked_up.take();
        let sessions = looked_up.unwrap_or_else(|| self.live_sessions(&reply.sessions));
        for session in &sessions {
            if self.store.has_ended(session.gateway_id, session.incarnation) {
                self.report_violation(format!(
                    "look-up returned {session:?} of an ended incarnation"
                ));
            }
            if self.bug.is_none() && session.epoch != self.newest_epoch {
                self.report_violation(format!("look-up returned {session:?}: not the newest one"));
            }
        }
        let message = Message {
            message_id: Bytes::copy_from_slice(&enqueue.message_id),
            from: Some(device_ref(&self.alice)),
            seq: reply.stored[0].seq,
            prev_seq: reply.stored[0].prev_seq,
            enqueued_at_ms: reply.enqueued_at_ms,
            expires_at_ms: reply.expires_at_ms,
            body: enqueue.body,
            ..Message::default()
        };
        let receipt_to = (number < self.bounds.direct_receipts).then_some(self.sender.connection);
        self.unpushed.push(UnpushedMessage { message, sessions, receipt_to });
    }

    fn push_message(&mut self, index: usize) {
        let UnpushedMessage { message, sessions, receipt_to } = self.unpushed.remove(index);
        for session in sessions {
            self.in_flight.push(InFlightMessage::Push {
                gateway_id: session.gateway_id,
                push: deliver_request::Push {
                    device: session.device,
                    connection_id: session.connection_id,
                    epoch: session.epoch,
                    message: Some(message.clone()),
                    receipt_to,
                },
            });
        }
    }

    fn lose_lease(&mut self, gateway: usize) {
        self.bounds.lease_ends -= 1;
        self.gateways[gateway].holds_lease = false;
        self.gateways[gateway].connections.for_each(|connection| {
            connection.send_event(ConnectionEvent::redirect(Reason::LeaseLost, 0));
        });
        self.process_events_of_gateway(gateway);
    }

    fn end_incarnation(&mut self, gateway: usize) {
        let ModelGateway { id, incarnation, .. } = self.gateways[gateway];
        self.store.end_incarnation(id, incarnation);
        let (_, incarnation) = self.store.register(GATEWAY_NAMES[gateway]);
        self.gateways[gateway].incarnation = incarnation;
        self.gateways[gateway].holds_lease = true;
    }

    /// All gateways compare the tail of the mailbox with what they have delivered.
    fn reconcile(&mut self) {
        let tail = self.store.shard.stat(&self.bob).tail;
        for index in 0..self.connections.len() {
            let ModelConnection { handle, is_open, .. } = &self.connections[index];
            if *is_open && handle.epoch() != 0 && tail > handle.delivered_up_to() {
                handle.advance_tail(tail);
                self.process_events(index);
            }
        }
    }
}
