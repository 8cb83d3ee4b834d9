//! Drives a conversation with arbitrary bytes, and checks it against a simple model.
//!
//! The bytes select what happens: frames of a device that follows no rules, pushes that may get
//! lost, and late, failed or missing answers of the store and the chats. Always checked: deliveries
//! are in order and within the window, receipts come before acknowledgements, and request ids are
//! unique.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use bytes::Bytes;
use switchboard_api::{
    device::v1::{Ack, Ping, Read, Send, client_frame, server_frame::Frame},
    v1::{DeviceRef, ItemStatus, Message},
};

use crate::connection::{
    ChatReply, ClaimedSession, ConnectionState, ConversationAction, ConversationContext,
    ConversationInput, DeviceConversation, DeviceName, FetchedPage, PageRequest, ReceiptBatch,
    ReceiptPurpose, ReplyOutcome,
};

/// Maximum number of messages that are stored in a run.
const MESSAGES_MAX: u64 = 400;

/// The remaining bytes of the fuzzer's input. After the last byte, it returns zeros.
struct RemainingInput<'a>(&'a [u8]);

impl RemainingInput<'_> {
    fn next(&mut self) -> u8 {
        let Some((first, rest)) = self.0.split_first() else { return 0 };
        self.0 = rest;
        *first
    }

    fn next_below(&mut self, bound: usize) -> usize {
        usize::from(self.next()) % bound.max(1)
    }
}

/// A conversation, with a model of the device, the store and the chat processes.
struct ConversationFuzzer {
    state: ConnectionState,
    device: DeviceName,
    now: Instant,
    window: usize,
    /// The messages at the store, by seq.
    mailbox: BTreeMap<u64, Message>,
    /// Number of messages stored so far.
    stored: u64,
    /// Seqs written to the device and not acknowledged by it.
    unacked: BTreeSet<u64>,
    /// The highest seq written to the device.
    delivered_up_to: u64,
    /// Seqs whose receipt is durable or refused permanently.
    seqs_with_receipt: BTreeSet<u64>,
    fetches: Vec<PageRequest>,
    /// The request ids of the sends in flight to a chat.
    sends: Vec<u64>,
    receipts: BTreeMap<u64, ReceiptBatch>,
    /// The seqs that each ack request covers.
    acks: BTreeMap<u64, Vec<u64>>,
    last_request_id: u64,
    is_closed: bool,
}

/// Runs a conversation with the sequence of events that `bytes` encodes.
///
/// # Panics
/// If the conversation violates one of its properties.
pub fn run_conversation(bytes: &[u8]) {
    let mut input = RemainingInput(bytes);
    let window = 1 + input.next_below(16);
    let mut fuzzer = ConversationFuzzer::new(window, input.next_below(8));
    fuzzer.poll();
    while !input.0.is_empty() && !fuzzer.is_closed {
        fuzzer.step(&mut input);
    }
    if !fuzzer.is_closed {
        fuzzer.run_to_completion();
    }
}

impl ConversationFuzzer {
    /// Starts with `backlog` messages in the mailbox.
    fn new(window: usize, backlog: usize) -> Self {
        let device = DeviceRef { user: "bob".into(), device: 1 };
        let new_conversation = |tail| {
            let window = u32::try_from(window).unwrap_or(1);
            let session = ClaimedSession { epoch: 1, tail };
            let conversation = DeviceConversation::new(&device, session, window, 7);
            ConnectionState::Active(Box::new(conversation))
        };
        let mut fuzzer = Self {
            state: new_conversation(0),
            device: DeviceName::from(&device),
            now: Instant::now(),
            window,
            mailbox: BTreeMap::new(),
            stored: 0,
            unacked: BTreeSet::new(),
            delivered_up_to: 0,
            seqs_with_receipt: BTreeSet::new(),
            fetches: Vec::new(),
            sends: Vec::new(),
            receipts: BTreeMap::new(),
            acks: BTreeMap::new(),
            last_request_id: 0,
            is_closed: false,
        };
        for _ in 0..backlog {
            fuzzer.store_message();
        }
        fuzzer.state = new_conversation(fuzzer.tail());
        fuzzer
    }

    fn tail(&self) -> u64 {
        self.mailbox.last_key_value().map_or(0, |(seq, _)| *seq)
    }

    fn store_message(&mut self) -> Option<Message> {
        if self.stored >= MESSAGES_MAX {
            return None;
        }
        self.stored += 1;
        let seq = self.stored * 10;
        let message = Message {
            message_id: Bytes::copy_from_slice(&u128::from(seq).to_be_bytes()),
            from: Some(DeviceRef { user: "alice".into(), device: 1 }),
            seq,
            prev_seq: self.tail(),
            ..Message::default()
        };
        self.mailbox.insert(seq, message.clone());
        Some(message)
    }

    fn step(&mut self, input: &mut RemainingInput<'_>) {
        match input.next() % 12 {
            0..2 => {
                let message = self.store_message();
                // One of four pushes is lost.
                if let Some(message) = message
                    && !input.next().is_multiple_of(4)
                {
                    self.handle(ConversationInput::Push { message: &message, receipt_to: None });
                }
            }
            2 => self.handle(ConversationInput::TailAdvanced(self.tail())),
            3..5 => self.complete_fetch(input),
            5 => self.answer_send(input),
            6 => self.answer_receipts(input),
            7 => self.answer_ack(input),
            8 => {
                self.now += Duration::from_millis(1 << input.next_below(16));
                self.poll();
            }
            9..11 => self.acknowledge(input),
            _ => self.handle_frame(arbitrary_frame(input)),
        }
    }

    fn complete_fetch(&mut self, input: &mut RemainingInput<'_>) {
        if self.fetches.is_empty() {
            return;
        }
        let request = self.fetches.swap_remove(input.next_below(self.fetches.len()));
        let page = (!input.next().is_multiple_of(5)).then(|| self.read_page(&request));
        self.handle(ConversationInput::FetchCompleted { id: request.id, page });
    }

    fn read_page(&self, request: &PageRequest) -> FetchedPage {
        let max = usize::try_from(request.messages_max).unwrap_or(1);
        let mut found = self.mailbox.range(request.after_seq + 1..).map(|(_, m)| m.clone());
        let messages = found.by_ref().take(max).collect();
        FetchedPage { messages, more: found.next().is_some(), tail: self.tail() }
    }

    fn answer_send(&mut self, input: &mut RemainingInput<'_>) {
        if !self.sends.is_empty() {
            let id = self.sends.swap_remove(input.next_below(self.sends.len()));
            let reply = arbitrary_reply(input);
            self.handle(ConversationInput::ChatReplied { id, reply });
        }
    }

    fn answer_receipts(&mut self, input: &mut RemainingInput<'_>) {
        let Some((id, batch)) = self.receipts.pop_first() else { return };
        let reply = arbitrary_reply(input);
        if let ReceiptPurpose::AckMailbox(seqs) = &batch.purpose
            && reply.outcome() != ReplyOutcome::Retry
        {
            self.seqs_with_receipt.extend(seqs);
        }
        self.handle(ConversationInput::ChatReplied { id, reply });
    }

    fn answer_ack(&mut self, input: &mut RemainingInput<'_>) {
        let Some((id, seqs)) = self.acks.pop_first() else { return };
        let status =
            if input.next().is_multiple_of(4) { ItemStatus::Unavailable } else { ItemStatus::Ok };
        if status == ItemStatus::Ok {
            for seq in seqs {
                self.mailbox.remove(&seq);
            }
        }
        self.handle(ConversationInput::AckCompleted { id, status });
    }

    fn acknowledge(&mut self, input: &mut RemainingInput<'_>) {
        let unacked: Vec<u64> = self.unacked.iter().copied().collect();
        let ack = match unacked.get(input.next_below(unacked.len())) {
            Some(seq) if input.next().is_multiple_of(2) => {
                Ack { up_to_seq: *seq, ..<_>::default() }
            }
            Some(seq) => Ack { up_to_seq: 0, seqs: vec![*seq], ..<_>::default() },
            // The device may have received these messages on an earlier connection.
            None => Ack { up_to_seq: u64::from(input.next()) * 5, ..<_>::default() },
        };
        self.handle_frame(client_frame::Frame::Ack(ack));
    }

    fn context(&self) -> ConversationContext {
        let ack_delay = Duration::from_millis(crate::limits::ACK_DELAY_MS_MAX);
        ConversationContext { now: self.now, unix_ms: 1, queued_bytes: 0, ack_delay }
    }

    fn handle_frame(&mut self, frame: client_frame::Frame) {
        if let client_frame::Frame::Ack(ack) = &frame {
            self.unacked.retain(|seq| *seq > ack.up_to_seq && !ack.seqs.contains(seq));
        }
        let context = self.context();
        let mut actions = Vec::new();
        self.state.activate(&self.device).handle_frame(frame, |_| None, context, &mut actions);
        self.execute(actions);
        self.poll();
    }

    fn handle(&mut self, input: ConversationInput<'_>) {
        let context = self.context();
        let mut actions = Vec::new();
        self.state.activate(&self.device).handle(input, context, &mut actions);
        self.execute(actions);
        self.poll();
    }

    fn poll(&mut self) {
        let context = self.context();
        let mut actions = Vec::new();
        if let Some(conversation) = self.state.active() {
            conversation.poll(context, &mut actions);
        }
        self.execute(actions);
        self.state.compact();
    }

    fn execute(&mut self, actions: Vec<ConversationAction>) {
        for action in actions {
            match action {
                ConversationAction::Write(Frame::Deliver(deliver)) => {
                    self.check_delivery(&deliver.message.expect("a delivery has a message"));
                }
                ConversationAction::Write(_) => {}
                ConversationAction::Fetch(request) => {
                    assert!(self.fetches.is_empty(), "two fetches in flight");
                    self.fetches.push(request);
                }
                ConversationAction::Ack { id, item, .. } => {
                    self.check_ack(id, item.up_to_seq, &item.seqs);
                }
                ConversationAction::RouteSends(sends) => {
                    for (id, _) in sends {
                        self.check_request_id(id);
                        self.sends.push(id);
                    }
                }
                ConversationAction::RouteReceipts { id, batch } => {
                    self.check_request_id(id);
                    self.receipts.insert(id, batch);
                }
                ConversationAction::SendDirectReceipt(_)
                | ConversationAction::AnswerDirectReceipt(_) => {
                    panic!("a direct receipt, although no sender has asked for one");
                }
                ConversationAction::Close(_) => self.is_closed = true,
            }
        }
    }

    fn check_request_id(&mut self, id: u64) {
        assert!(id > self.last_request_id, "request id {id} is not unique");
        self.last_request_id = id;
    }

    fn check_delivery(&mut self, message: &Message) {
        if message.seq > self.delivered_up_to {
            self.delivered_up_to = message.seq;
            self.unacked.insert(message.seq);
        } else {
            let is_resend = self.unacked.contains(&message.seq);
            assert!(is_resend, "{} was written again after its ack", message.seq);
        }
        assert!(self.unacked.len() <= self.window, "more deliveries than the window allows");
    }

    fn check_ack(&mut self, id: u64, up_to_seq: u64, seqs: &[u64]) {
        let is_covered = |seq: &u64| *seq <= up_to_seq || seqs.contains(seq);
        let covered: Vec<u64> = self.mailbox.keys().copied().filter(is_covered).collect();
        for seq in &covered {
            assert!(!self.unacked.contains(seq), "the device has not acknowledged {seq}");
            assert!(self.seqs_with_receipt.contains(seq), "the receipt of {seq} is not durable");
        }
        self.acks.insert(id, covered);
    }

    /// Answers every request until the mailbox is empty. The conversation may stay active, because
    /// it may await the repeat of a refused send.
    fn run_to_completion(&mut self) {
        self.handle(ConversationInput::TailAdvanced(self.tail()));
        for _ in 0..100_000 {
            if self.is_closed || self.mailbox.is_empty() {
                return;
            }
            self.now += Duration::from_secs(1);
            self.poll();
            if let Some(request) = self.fetches.pop() {
                let page = Some(self.read_page(&request));
                self.handle(ConversationInput::FetchCompleted { id: request.id, page });
            }
            if let Some(id) = self.sends.pop() {
                let reply =
                    ChatReply { status: ItemStatus::Ok, at_ms: 1, ..ChatReply::UNAVAILABLE };
                self.handle(ConversationInput::ChatReplied { id, reply });
            }
            // These bytes select a successful answer.
            self.answer_receipts(&mut RemainingInput(&[0]));
            self.answer_ack(&mut RemainingInput(&[1]));
            if let Some(up_to_seq) = self.unacked.last().copied() {
                let ack = Ack { up_to_seq, ..<_>::default() };
                self.handle_frame(client_frame::Frame::Ack(ack));
            }
        }
        panic!("{} messages were never delivered and removed", self.mailbox.len());
    }
}

fn arbitrary_reply(input: &mut RemainingInput<'_>) -> ChatReply {
    let status = match input.next() % 6 {
        0..3 => ItemStatus::Ok,
        3 => ItemStatus::Duplicate,
        4 => ItemStatus::Unavailable,
        _ => ItemStatus::MailboxFull,
    };
    ChatReply { status, at_ms: 1, retry_after_ms: u64::from(input.next()), is_memory_full: false }
}

fn arbitrary_frame(input: &mut RemainingInput<'_>) -> client_frame::Frame {
    let message_id = |input: &mut RemainingInput<'_>| {
        let length = if input.next().is_multiple_of(16) { 3 } else { 16 };
        Bytes::from(vec![input.next(); length])
    };
    match input.next() % 8 {
        0..5 => client_frame::Frame::Send(Send {
            message_id: message_id(input),
            to_user: Bytes::from(vec![b'a' + input.next() % 4; 3]),
            to_device: u32::from(input.next() % 3),
            body: Bytes::from(vec![0; input.next_below(64)]),
            ..Send::default()
        }),
        5 => client_frame::Frame::Read(Read {
            to_user: "alice".into(),
            message_ids: (0..input.next_below(4)).map(|_| message_id(input)).collect(),
        }),
        6 => client_frame::Frame::Ping(Ping { nonce: 1 }),
        _ => client_frame::Frame::Ack(Ack {
            up_to_seq: 0,
            seqs: (0..input.next_below(4)).map(|_| u64::from(input.next()) * 1_000).collect(),
            ..Ack::default()
        }),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(300))]
        #[test]
        fn arbitrary_bytes_are_handled(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
            super::run_conversation(&bytes);
        }
    }
}
