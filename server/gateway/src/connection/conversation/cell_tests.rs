//! A connection with conversations in the own cell (`home`), in a third one, and in one that fails (`far`).

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use switchboard_api::{device::v1::client_frame, limits::MAILBOX_MESSAGES_MAX};
use switchboard_sdk::Lane;

use super::{ConversationAction::*, *};
use crate::{
    cell_health::CellDirectory,
    limits::{CELL_RECEIPT_BATCHES_MAX, SENDS_PENDING_MAX},
};

#[derive(Debug, Default)]
struct TestCells {
    is_far_cut_off: AtomicBool,
    has_far_moved_home: AtomicBool,
}

impl CellDirectory for TestCells {
    fn lane_of_message(&self, to: &[u8], _: Option<&[u8]>) -> Lane {
        match to {
            b"far" if !self.has_far_moved_home.load(Relaxed) => Lane::other(0),
            b"third" => Lane::other(1),
            _ => Lane::HOME,
        }
    }

    fn is_cut_off(&self, lane: Lane) -> bool {
        lane == Lane::other(0) && self.is_far_cut_off.load(Relaxed)
    }
}

struct TestConnection {
    conversation: DeviceConversation,
    cells: Arc<TestCells>,
    context: ConversationContext,
    charged_frames: usize,
}

fn message_id(n: u64) -> Bytes {
    Bytes::copy_from_slice(&u128::from(n).to_be_bytes())
}

impl TestConnection {
    fn new(parks_sends: bool) -> Self {
        let bob = DeviceRef { user: "bob".into(), device: 1 };
        let cells = Arc::<TestCells>::default();
        let mut conversation =
            DeviceConversation::new(&bob, ClaimedSession { epoch: 1, tail: 0 }, 8, 1);
        conversation.use_cells(&cells, parks_sends);
        let now = Instant::now();
        let ack_delay = Duration::ZERO;
        let context = ConversationContext { now, unix_ms: 1, queued_bytes: 0, ack_delay };
        conversation.poll(context, &mut Vec::new());
        Self { conversation, cells, context, charged_frames: 0 }
    }

    fn handle(&mut self, input: ConversationInput<'_>) -> Vec<ConversationAction> {
        let mut actions = Vec::new();
        self.context.unix_ms += 1;
        self.conversation.handle(input, self.context, &mut actions);
        self.conversation.poll(self.context, &mut actions);
        actions
    }

    fn handle_frame(&mut self, frame: client_frame::Frame) -> Vec<ConversationAction> {
        let mut actions = Vec::new();
        let charge = |_: ChargedFrame<'_>| {
            self.charged_frames += 1;
            None
        };
        self.context.unix_ms += 1;
        self.conversation.handle_frame(frame, charge, self.context, &mut actions);
        self.conversation.poll(self.context, &mut actions);
        actions
    }

    fn wake(&mut self) -> Vec<ConversationAction> {
        self.context.now = self.conversation.wake_at().unwrap();
        self.handle(ConversationInput::TailAdvanced(0))
    }

    fn send(&mut self, n: u64, to: &'static str) -> Vec<ConversationAction> {
        let send = device::Send { message_id: message_id(n), to_user: to.into(), ..<_>::default() };
        self.handle_frame(client_frame::Frame::Send(send))
    }

    fn read(&mut self, n: u64, to: &'static str) -> Vec<ConversationAction> {
        let read = device::Read { to_user: to.into(), message_ids: vec![message_id(n)] };
        self.handle_frame(client_frame::Frame::Read(read))
    }

    fn reply(&mut self, id: u64, status: ItemStatus) -> Vec<ConversationAction> {
        let reply = ChatReply { status, ..ChatReply::UNAVAILABLE };
        self.handle(ConversationInput::ChatReplied { id, reply })
    }

    /// Delivers a message, and returns what follows from its acknowledgement.
    fn receive(&mut self, seq: u64, from: &'static str) -> Vec<ConversationAction> {
        let from = Some(DeviceRef { user: from.into(), device: 1 });
        let message = Message { message_id: message_id(seq), from, seq, ..<_>::default() };
        let pushed = self.handle(ConversationInput::Push { message: &message, receipt_to: None });
        assert!(matches!(pushed[..], [Write(Frame::Deliver(_))]), "{seq}: {pushed:?}");
        let ack = device::Ack { up_to_seq: seq, ..<_>::default() };
        self.handle_frame(client_frame::Frame::Ack(ack))
    }
}

#[track_caller]
fn assert_routed(actions: &[ConversationAction], expected: &[u64]) {
    let [RouteSends(sends)] = actions else { panic!("{actions:?}") };
    let ids = sends.iter().map(|(_, send)| send.message_id.clone());
    assert!(ids.eq(expected.iter().copied().map(message_id)), "{sends:?}");
}

#[track_caller]
fn assert_handed_back(actions: &[ConversationAction], expected: &[u64]) {
    assert_eq!(actions.len(), expected.len(), "{actions:?}");
    for (action, n) in actions.iter().zip(expected) {
        let Write(Frame::Error(error)) = action else { panic!("{action:?}") };
        assert_eq!((error.code(), &error.message_id), (Code::Unavailable, &message_id(*n)));
        assert!(error.retry_after_ms >= 1_000);
    }
}

#[test]
fn a_full_and_overloaded_lane_holds_up_no_other() {
    let mut bob = TestConnection::new(true);
    for n in 0..SENDS_PENDING_MAX as u64 {
        bob.send(n, "far");
    }
    bob.reply(1, ItemStatus::Overloaded);
    assert!(matches!(bob.send(1_000, "far")[..], [Write(Frame::Error(_))]));
    assert_routed(&bob.send(1_001, "home"), &[1_001]);
    assert_routed(&bob.send(1_002, "third"), &[1_002]);
}

#[test]
fn sends_and_reads_for_a_lost_cell_go_back_to_the_device_and_their_repeats_are_free() {
    let mut bob = TestConnection::new(true);
    assert_routed(&bob.send(1, "far"), &[1]);
    bob.send(2, "far");
    bob.read(9, "far");
    bob.cells.is_far_cut_off.store(true, Relaxed);
    assert_handed_back(&bob.reply(1, ItemStatus::Unavailable), &[1, 2]);
    assert_handed_back(&bob.reply(2, ItemStatus::Unavailable), &[9]);
    for _ in 0..300 {
        assert_eq!(bob.wake(), []);
        assert_handed_back(&bob.send(1, "far"), &[1]);
        assert_handed_back(&bob.read(9, "far"), &[9]);
    }
    assert_eq!(bob.charged_frames, 3);
    bob.cells.is_far_cut_off.store(false, Relaxed);
    assert_handed_back(&bob.send(2, "far"), &[2]);
    assert_routed(&bob.send(1, "far"), &[1]);
}

#[test]
fn a_device_that_cannot_park_sends_gets_no_refusal() {
    let mut bob = TestConnection::new(false);
    bob.send(1, "far");
    bob.cells.is_far_cut_off.store(true, Relaxed);
    assert_eq!(bob.reply(1, ItemStatus::Unavailable), []);
    for _ in 0..300 {
        assert_eq!([bob.wake(), bob.send(1, "far"), bob.send(2, "far")], [[], [], []]);
    }
    assert_routed(&bob.send(3, "home"), &[3]);
    bob.cells.is_far_cut_off.store(false, Relaxed);
    assert_routed(&bob.wake(), &[1, 2]);
}

#[test]
fn sends_keep_their_order_when_the_recipient_changes_lanes() {
    let mut bob = TestConnection::new(true);
    bob.send(1, "far");
    bob.cells.has_far_moved_home.store(true, Relaxed);
    assert_eq!(bob.send(2, "far"), []);
    assert_eq!(bob.reply(1, ItemStatus::Unavailable), []);
    assert_routed(&bob.wake(), &[1, 2]);
}

#[test]
fn a_mailbox_full_of_messages_without_receipts_stops_no_delivery_and_loses_no_receipt() {
    let mut bob = TestConnection::new(true);
    let last = MAILBOX_MESSAGES_MAX;
    let hanging: Vec<_> = (1..=last).flat_map(|seq| bob.receive(seq, "far")).collect();
    assert_eq!(hanging.len(), CELL_RECEIPT_BATCHES_MAX);
    bob.cells.is_far_cut_off.store(true, Relaxed);
    for action in hanging {
        let RouteReceipts { id, .. } = action else { panic!("{action:?}") };
        assert_eq!(bob.reply(id, ItemStatus::Unavailable), []);
    }
    let [RouteReceipts { id, .. }] = bob.receive(last + 1, "third")[..] else { panic!() };
    let mut actions = bob.reply(id, ItemStatus::Ok);
    let [Ack { item, .. }] = &actions[..] else { panic!("{actions:?}") };
    assert_eq!((item.up_to_seq, &item.seqs[..]), (0, &[last + 1][..]));
    assert_eq!(bob.wake(), []);

    bob.cells.is_far_cut_off.store(false, Relaxed);
    actions.extend(bob.wake());
    let mut stored = Vec::new();
    let status = ItemStatus::Ok;
    while let Some(action) = actions.pop() {
        actions.extend(match action {
            RouteReceipts { id, batch } => {
                stored.extend(batch.message_ids.into_iter().map(u128::from_be_bytes));
                bob.reply(id, status)
            }
            Ack { id, .. } => bob.handle(ConversationInput::AckCompleted { id, status }),
            other => panic!("{other:?}"),
        });
    }
    stored.sort_unstable();
    assert!(stored.into_iter().eq(1..=last.into()));
    assert!(bob.conversation.idle_state().is_some());
}
