//! Runs [`Delivery`] against a model of a mailbox, with random sequences of operations.
//!
//! Checked properties: on each connection, messages are delivered in order, apart from resends; no
//! message in the mailbox is skipped; the window is never exceeded; only messages that the device
//! acknowledged are removed; in the end every message in the mailbox has been delivered.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use proptest::prelude::*;

use super::{
    tests::{message, push_message},
    *,
};

const WINDOW: u32 = 4;

#[derive(Debug, Clone)]
enum DeliveryOp {
    /// Stores a message and pushes it now, later or never.
    StoreMessage(PushFate),
    /// Delivers the delayed push at this index.
    DeliverDelayedPush(usize),
    /// The store reads the requested page.
    ReadPage,
    /// The gateway receives the page, or the fetch fails.
    CompleteFetch { fails: bool },
    /// The device acknowledges all messages that it received on this connection.
    AckAll,
    /// The device acknowledges one message that it received on this connection.
    AckOne(usize),
    /// The device acknowledges a message of the mailbox, perhaps before its delivery.
    AckEarly(usize),
    /// The device acknowledges `u64::MAX`.
    AckEverything,
    /// The store applies the oldest acknowledgement.
    ApplyAck,
    /// A message of the mailbox expires.
    ExpireMessage(usize),
    /// The gateway learns the tail of the mailbox.
    Reconcile,
    /// Time advances to the next `wake_at`.
    AdvanceTime,
    /// The write queue becomes full or empty.
    SetQueueFull(bool),
    /// The device connects again.
    Reconnect,
}

#[derive(Debug, Clone, Copy)]
enum PushFate {
    Immediate,
    Delayed,
    Lost,
}

fn arbitrary_op() -> impl Strategy<Value = DeliveryOp> {
    let fate =
        prop_oneof![Just(PushFate::Immediate), Just(PushFate::Delayed), Just(PushFate::Lost)];
    prop_oneof![
        6 => fate.prop_map(DeliveryOp::StoreMessage),
        3 => (0..8_usize).prop_map(DeliveryOp::DeliverDelayedPush),
        4 => Just(DeliveryOp::ReadPage),
        4 => prop::bool::weighted(0.2).prop_map(|fails| DeliveryOp::CompleteFetch { fails }),
        2 => Just(DeliveryOp::AckAll),
        2 => (0..4_usize).prop_map(DeliveryOp::AckOne),
        1 => (0..8_usize).prop_map(DeliveryOp::AckEarly),
        1 => Just(DeliveryOp::AckEverything),
        3 => Just(DeliveryOp::ApplyAck),
        1 => (0..8_usize).prop_map(DeliveryOp::ExpireMessage),
        2 => Just(DeliveryOp::Reconcile),
        2 => Just(DeliveryOp::AdvanceTime),
        1 => any::<bool>().prop_map(DeliveryOp::SetQueueFull),
        1 => Just(DeliveryOp::Reconnect),
    ]
}

/// A store with one mailbox, a device, and the delivery between them.
struct DeliveryModel {
    /// The position of the last write to the store. Positions are multiples of 10.
    position: u64,
    /// The `prev_seq` of each message, by its seq.
    mailbox: BTreeMap<u64, u64>,
    delayed_pushes: Vec<Message>,
    delivery: Delivery,
    now: Instant,
    fetch: Option<PageRequest>,
    /// The page that the store has read for `fetch`.
    page: Option<FetchedPage>,
    queued_bytes: usize,
    /// The last seq delivered on this connection, apart from resends.
    last_delivered: u64,
    /// Seqs delivered or acknowledged on this connection.
    handled: BTreeSet<u64>,
    unacked: BTreeSet<u64>,
    /// Seqs that the device has acknowledged on any connection.
    acked: BTreeSet<u64>,
    /// Acknowledged seqs that the store has not removed yet, the oldest first.
    pending_removals: Vec<u64>,
}

impl DeliveryModel {
    fn new() -> Self {
        Self {
            position: 10,
            mailbox: BTreeMap::new(),
            delayed_pushes: Vec::new(),
            delivery: Delivery::new(ClaimedSession { epoch: 10, tail: 0 }, WINDOW, 1),
            now: Instant::now(),
            fetch: None,
            page: None,
            queued_bytes: 0,
            last_delivered: 0,
            handled: BTreeSet::new(),
            unacked: BTreeSet::new(),
            acked: BTreeSet::new(),
            pending_removals: Vec::new(),
        }
    }

    fn tail(&self) -> u64 {
        self.mailbox.last_key_value().map_or(0, |(seq, _)| *seq)
    }

    /// A seq of the mailbox, chosen by `index`.
    fn stored_seq(&self, index: usize) -> Option<u64> {
        self.mailbox.keys().nth(index % self.mailbox.len().max(1)).copied()
    }

    fn run(&mut self, op: &DeliveryOp) {
        self.delivery.set_capacity(self.queued_bytes, 100);
        let mut actions = DeliveryActions::new();
        match op {
            DeliveryOp::StoreMessage(fate) => self.store_message(*fate, &mut actions),
            DeliveryOp::DeliverDelayedPush(index) => {
                if !self.delayed_pushes.is_empty() {
                    let message = self.delayed_pushes.remove(index % self.delayed_pushes.len());
                    push_message(&mut self.delivery, message, self.now, &mut actions);
                }
            }
            DeliveryOp::ReadPage => self.read_page(),
            DeliveryOp::CompleteFetch { fails } => self.complete_fetch(*fails, &mut actions),
            DeliveryOp::AckAll => {
                let up_to_seq = self.unacked.last().copied().unwrap_or(0);
                self.ack(up_to_seq, &[], &mut actions);
            }
            DeliveryOp::AckOne(index) => {
                let seq = self.unacked.iter().nth(*index).copied();
                self.ack(0, seq.as_slice(), &mut actions);
            }
            DeliveryOp::AckEarly(index) => {
                let seq = self.stored_seq(*index);
                self.ack(0, seq.as_slice(), &mut actions);
            }
            DeliveryOp::AckEverything => {
                self.acked.extend((10..=self.position).step_by(10));
                self.ack(u64::MAX, &[], &mut actions);
            }
            DeliveryOp::ApplyAck => {
                if !self.pending_removals.is_empty() {
                    let seq = self.pending_removals.remove(0);
                    self.mailbox.remove(&seq);
                }
            }
            DeliveryOp::ExpireMessage(index) => {
                if let Some(seq) = self.stored_seq(*index) {
                    self.mailbox.remove(&seq);
                }
            }
            DeliveryOp::Reconcile => {
                if self.tail() > self.delivery.delivered_up_to() {
                    self.delivery.advance_tail(self.tail());
                }
            }
            DeliveryOp::AdvanceTime => {
                self.now = self.delivery.wake_at().unwrap_or(self.now).max(self.now);
            }
            DeliveryOp::SetQueueFull(is_full) => {
                self.queued_bytes = if *is_full { WRITE_QUEUE_BYTES_MAX } else { 0 };
                self.delivery.set_capacity(self.queued_bytes, 100);
            }
            DeliveryOp::Reconnect => self.reconnect(),
        }
        self.execute(actions);
        let mut actions = DeliveryActions::new();
        self.delivery.poll(self.now, &mut actions);
        self.execute(actions);
        assert!(self.delivery.unacked_len() <= WINDOW as usize);
        let wake_at = self.delivery.wake_at();
        assert!(wake_at.is_none_or(|at| at > self.now), "the connection's task would spin");
    }

    fn store_message(&mut self, fate: PushFate, actions: &mut DeliveryActions) {
        let prev_seq = self.tail();
        self.position += 10;
        self.mailbox.insert(self.position, prev_seq);
        let message = message(self.position, prev_seq);
        match fate {
            PushFate::Immediate => push_message(&mut self.delivery, message, self.now, actions),
            PushFate::Delayed => self.delayed_pushes.push(message),
            PushFate::Lost => {}
        }
    }

    fn read_page(&mut self) {
        let Some(request) = self.fetch else { return };
        if self.page.is_some() {
            return;
        }
        assert!(request.min_position <= self.position, "no replica will reach this position");
        let mut found = self.mailbox.range(request.after_seq + 1..);
        let count = usize::try_from(request.messages_max).unwrap();
        let messages: Vec<Message> =
            found.by_ref().take(count).map(|(seq, prev_seq)| message(*seq, *prev_seq)).collect();
        self.page = Some(FetchedPage { messages, more: found.next().is_some(), tail: self.tail() });
    }

    fn complete_fetch(&mut self, fails: bool, actions: &mut DeliveryActions) {
        let Some(request) = self.fetch else { return };
        if fails {
            self.delivery.handle_fetch_failure(request.id, self.now);
        } else if let Some(page) = self.page.clone() {
            self.delivery.handle_page(request.id, page, self.now, actions);
        } else {
            return;
        }
        self.fetch = None;
        self.page = None;
    }

    fn ack(&mut self, up_to_seq: u64, seqs: &[u64], actions: &mut DeliveryActions) {
        self.acked.extend(self.unacked.iter().filter(|seq| **seq <= up_to_seq).copied());
        self.acked.extend(seqs);
        self.unacked.retain(|seq| *seq > up_to_seq && !seqs.contains(seq));
        self.delivery.handle_ack(up_to_seq, seqs, self.now, actions);
    }

    /// Claims a new session. The mailbox stays; pushes for the old session are dropped.
    fn reconnect(&mut self) {
        self.position += 10;
        let session = ClaimedSession { epoch: self.position, tail: self.tail() };
        self.delivery = Delivery::new(session, WINDOW, self.position);
        self.delivery.set_capacity(self.queued_bytes, 100);
        self.fetch = None;
        self.page = None;
        self.delayed_pushes.clear();
        self.last_delivered = 0;
        self.handled.clear();
        self.unacked.clear();
        self.pending_removals.clear();
    }

    fn execute(&mut self, actions: DeliveryActions) {
        for action in actions {
            match action {
                DeliveryAction::Deliver(message) => self.receive(message.seq),
                DeliveryAction::Fetch(request) => {
                    assert!(self.fetch.is_none(), "two fetches at a time");
                    self.fetch = Some(request);
                }
                DeliveryAction::Acknowledged(message) => {
                    let is_acked = self.acked.contains(&message.seq);
                    assert!(is_acked, "the device has not acknowledged {}", message.seq);
                    self.handled.insert(message.seq);
                    self.pending_removals.push(message.seq);
                }
                DeliveryAction::BacklogDelivered => {}
            }
        }
    }

    /// The device receives a message.
    fn receive(&mut self, seq: u64) {
        if self.handled.insert(seq) {
            assert!(seq > self.last_delivered, "{seq} after {}", self.last_delivered);
            self.last_delivered = seq;
            let below = self.mailbox.range(..seq).map(|(seq, _)| *seq);
            let skipped: Vec<u64> = below.filter(|seq| !self.handled.contains(seq)).collect();
            assert!(skipped.is_empty(), "{skipped:?} were skipped by {seq}");
        }
        let lowest_unacked = self.delivery.lowest_unacked();
        if !self.acked.contains(&seq) || lowest_unacked.is_some_and(|lowest| lowest <= seq) {
            self.unacked.insert(seq);
        }
    }

    /// Continues without failures until every message in the mailbox has been delivered.
    fn deliver_all(&mut self) {
        self.run(&DeliveryOp::SetQueueFull(false));
        self.run(&DeliveryOp::Reconcile);
        for _ in 0..2_000 {
            if self.mailbox.keys().all(|seq| self.handled.contains(seq)) {
                return;
            }
            self.run(&DeliveryOp::ReadPage);
            self.run(&DeliveryOp::CompleteFetch { fails: false });
            self.run(&DeliveryOp::AckAll);
            self.run(&DeliveryOp::ApplyAck);
            self.now += Duration::from_millis(100);
            self.run(&DeliveryOp::Reconcile);
        }
        let delivered_up_to = self.delivery.delivered_up_to();
        panic!("delivery stopped at {delivered_up_to}; mailbox: {:?}", self.mailbox);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, ..ProptestConfig::default() })]

    #[test]
    fn every_message_is_delivered_in_order_and_within_the_window(
        ops in prop::collection::vec(arbitrary_op(), 0..120),
    ) {
        let mut model = DeliveryModel::new();
        for op in &ops {
            model.run(op);
        }
        model.deliver_all();
    }
}
