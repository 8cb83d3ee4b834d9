//! Which commands leave marks, and how many marks a shard keeps.

use super::*;
use crate::{
    command::{Enqueue, EntryBuilder, Erase, Init, MessageKind, RaiseFormat, Rules},
    format::FORMAT_OLDEST_SERVED,
    limits::{MARK_LIFE_MS, MARKS_MAX},
    log::{EntryPayload, LogId},
    state::GroupHeader,
};

const NOW_MS: u64 = 1_000;

fn new_state(format: u32) -> ReplicatedState {
    let state = ReplicatedState::new(GroupHeader::new(1));
    let init = Init { generation: 0, dedup_key: [1; 16], rules: Rules::default() };
    apply(&state, &Command::Init(init));
    apply(&state, &Command::RaiseFormat(RaiseFormat { to: format }));
    state
}

fn apply(state: &ReplicatedState, command: &Command) -> Reply {
    let mut entry = EntryBuilder::new(NOW_MS);
    entry.push(command).unwrap();
    let at = LogId::new(1, state.applied().map_or(1, |last| last.index + 1));
    state.apply(at, &EntryPayload::Commands(entry.finish())).unwrap().remove(0)
}

fn bob() -> DeviceId {
    DeviceId::new("bob", 1)
}

fn message_to_bob(number: u8) -> Enqueue {
    Enqueue {
        to_user: "bob".into(),
        to_device: 1,
        message_id: [number; 16],
        from: DeviceId::new("ann", 1),
        ttl_ms: 0,
        kind: MessageKind::Content,
        body: "hello".into(),
    }
}

/// Returns the seq of the message.
fn send_to_bob(state: &ReplicatedState, number: u8) -> u64 {
    let enqueue = message_to_bob(number);
    let Reply::Enqueued(sent) = apply(state, &Command::Enqueue(enqueue)) else { panic!() };
    sent.stored[0].seq
}

fn mark(command: Command) -> Command {
    let id = MarkId::of_call(&[7; 16], &command, 0);
    command.with_mark(id)
}

fn ack(epoch: u64, up_to_seq: u64, seqs: &[u64]) -> Command {
    mark(Command::Ack(Ack { device: bob(), epoch, up_to_seq, seqs: seqs.to_vec() }))
}

#[test]
fn only_an_earlier_format_forgets_an_erasure_after_a_million_other_calls() {
    for (format, later_messages) in [(FORMAT_OLDEST_SERVED, 0), (FORMAT_LASTING_MARKS, 1)] {
        let state = new_state(format);
        let erase = mark(Command::Erase(Erase { user: "bob".into() }));
        apply(&state, &erase);
        send_to_bob(&state, 1);
        for number in 1..MARKS_MAX as u128 {
            let mark =
                Mark { position: 1, at_ms: NOW_MS, status: CommandStatus::Ok, numbers: [0, 0] };
            state.marks.write().insert(MarkId(number.to_be_bytes()), mark);
        }
        apply(&state, &mark(Command::Erase(Erase { user: "ann".into() })));
        assert_eq!(state.next_expiry_ms(), Some(NOW_MS + MARK_LIFE_MS));
        apply(&state, &erase);
        assert_eq!(state.stats().messages, later_messages);
    }
}

#[test]
fn an_ack_of_earlier_seqs_leaves_no_mark_and_its_repeat_spares_later_messages() {
    for (format, need) in
        [(FORMAT_OLDEST_SERVED, MarkNeed::ForDrain), (FORMAT_LASTING_MARKS, MarkNeed::None)]
    {
        let state = new_state(format);
        let ack = ack(0, send_to_bob(&state, 1), &[send_to_bob(&state, 2)]);
        assert_eq!(state.mark_need(&ack), need);
        apply(&state, &ack);
        assert_eq!(state.marks.read().is_empty(), need == MarkNeed::None);
        send_to_bob(&state, 3);
        apply(&state, &ack);
        assert_eq!(state.stats().messages, 1);
    }
}

#[test]
fn a_late_ack_without_an_epoch_spares_what_its_device_has_inherited_since() {
    let phone = DeviceId::new("bob", 2);
    let claim = |device: &DeviceId| Claim {
        device: device.clone(),
        gateway_id: 1,
        incarnation: 1,
        connection_id: 0,
        push_token: "".into(),
    };
    let send_to_all = |state: &ReplicatedState| {
        let enqueue = Enqueue { to_device: ALL_DEVICES, ..message_to_bob(1) };
        let Reply::Enqueued(sent) = apply(state, &Command::Enqueue(enqueue)) else { panic!() };
        let up_to_seq = sent.stored[0].seq;
        mark(Command::Ack(Ack { device: phone.clone(), epoch: 0, up_to_seq, seqs: Vec::new() }))
    };
    let count_waiting =
        |state: &ReplicatedState| state.users.read(b"bob", |user| user.mailbox(2).usage().messages);
    // The message is inherited from the unused primary device, or from a laptop.
    for earlier_devices in [&[][..], &[2], &[3], &[2, 3]] {
        let state = new_state(FORMAT_LASTING_MARKS);
        for number in earlier_devices {
            apply(&state, &Command::Claim(claim(&DeviceId::new("bob", *number))));
        }
        let ack = send_to_all(&state);
        apply(&state, &ack);
        apply(&state, &Command::Unregister(Unregister { device: phone.clone() }));
        apply(&state, &Command::Claim(claim(&phone)));
        let inherited = count_waiting(&state);
        assert!(inherited == 1 || earlier_devices == [2], "{earlier_devices:?}");
        apply(&state, &ack);
        assert_eq!(count_waiting(&state), inherited, "{earlier_devices:?}");
    }

    let state = new_state(FORMAT_LASTING_MARKS);
    apply(&state, &Command::Claim(claim(&bob())));
    apply(&state, &Command::Claim(claim(&phone)));
    assert_eq!(state.mark_need(&send_to_all(&state)), MarkNeed::None, "no device inherits");
}

#[test]
fn an_ack_of_a_future_seq_leaves_a_mark_that_spares_the_message_with_that_seq() {
    let probe = new_state(FORMAT_LASTING_MARKS);
    apply(&probe, &Command::Tick);
    let future_seq = send_to_bob(&probe, 1);
    for ack in [ack(0, u64::MAX, &[]), ack(0, future_seq, &[]), ack(0, 1, &[future_seq])] {
        let state = new_state(FORMAT_LASTING_MARKS);
        apply(&state, &ack);
        assert_eq!(send_to_bob(&state, 1), future_seq);
        assert!(matches!(apply(&state, &ack), Reply::Repeat(_)));
        assert_eq!(state.stats().messages, 1);
    }
}

#[test]
fn the_cancellation_of_a_claim_that_has_its_session_counts_as_drain() {
    let state = new_state(FORMAT_LASTING_MARKS);
    let claim = Claim {
        device: bob(),
        gateway_id: 1,
        incarnation: 1,
        connection_id: 5,
        push_token: "".into(),
    };
    apply(&state, &Command::Claim(claim));
    let cancel = |connection_id| Command::CancelClaim(CancelClaim::new(bob(), 1, 1, connection_id));
    assert_eq!(state.mark_need(&cancel(5)), MarkNeed::ForDrain);
    assert_eq!(state.mark_need(&cancel(6)), MarkNeed::New);
}

#[test]
fn a_mark_is_for_the_drain_only_if_its_call_removes_messages() {
    let removals = [
        ack(0, u64::MAX, &[]),
        mark(Command::Purge(Purge { device: bob(), reason: "a test".into() })),
        mark(Command::Unregister(Unregister { device: bob() })),
        mark(Command::Erase(Erase { user: "bob".into() })),
    ];
    for removal in removals {
        let state = new_state(FORMAT_LASTING_MARKS);
        assert_eq!(state.mark_need(&removal), MarkNeed::New);
        send_to_bob(&state, 1);
        assert_eq!(state.mark_need(&removal), MarkNeed::ForDrain);
        assert_eq!(state.mark_need(&ack(5, u64::MAX, &[])), MarkNeed::New, "another epoch");
        assert_eq!(state.mark_need(&ack(0, 1, &[u64::MAX])), MarkNeed::New, "other seqs");
        apply(&state, &removal);
        assert_eq!(state.mark_need(&removal), MarkNeed::Repeat);
    }
}
