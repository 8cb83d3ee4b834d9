//! Compares the mailbox with an ordinary queue.

use std::collections::VecDeque;
use std::iter::once;

use proptest::prelude::*;

use super::*;
use crate::state::messaging::users::{MessageLocation, queued_message::MessageFields};

/// Builds a test message: a receipt if `seq` is odd, otherwise content.
fn message(seq: u64, body_len: u32, expires_at_ms: u64) -> QueuedMessage {
    let fields = MessageFields {
        seq,
        prev_seq: 0,
        expires_at_ms,
        ttl_ms: 0,
        crc: 0,
        shape: body_len | ((seq % 2) as u32) << 24,
        location: MessageLocation::InBodyFile { file: 1, offset: 0 },
    };
    QueuedMessage::from_fields(fields).expect("fields are in range")
}

#[derive(Clone, Debug)]
enum MailboxStep {
    Push(u32, u64),
    Ack(u64),
    AckSeqs(Vec<u64>),
    Expire(u64),
}

fn any_step() -> impl Strategy<Value = MailboxStep> {
    prop_oneof![
        8 => (0_u32..100, 0_u64..1_000).prop_map(|(len, expires)| MailboxStep::Push(len, expires)),
        2 => (0_u64..40).prop_map(MailboxStep::Ack),
        1 => proptest::collection::vec(0_u64..40, 0..4).prop_map(MailboxStep::AckSeqs),
        1 => (0_u64..300).prop_map(|first| MailboxStep::AckSeqs((first..first + 99).collect())),
        1 => (0_u64..300).prop_map(MailboxStep::Expire),
    ]
}

fn apply_step(
    mailbox: &mut Mailbox,
    model: &mut VecDeque<QueuedMessage>,
    seq: u64,
    step: MailboxStep,
) {
    let front = model.front().map_or(0, |m| m.seq());
    match step {
        MailboxStep::Push(len, expires_at_ms) => {
            model.push_back(message(seq, len, expires_at_ms));
            mailbox.push(message(seq, len, expires_at_ms));
        }
        MailboxStep::Ack(ahead) => {
            let before = model.len();
            model.retain(|m| m.seq() > front + ahead);
            assert_eq!(mailbox.ack(front + ahead, &[]) as usize, before - model.len());
        }
        MailboxStep::AckSeqs(ahead) => {
            let seqs: Vec<u64> = ahead.iter().map(|ahead| front + ahead).collect();
            model.retain(|m| !seqs.contains(&m.seq()));
            mailbox.ack(0, &seqs);
        }
        MailboxStep::Expire(now_ms) => {
            model.retain(|m| !m.is_expired(now_ms));
            mailbox.drop_expired(now_ms);
        }
    }
}

proptest! {
    #[test]
    fn mailbox_behaves_as_a_queue_with_exact_usage(
        steps in proptest::collection::vec(any_step(), 0..200),
        backlog in prop_oneof![Just(0), 0_u64..400],
    ) {
        let mut mailbox = Mailbox::default();
        let mut model = VecDeque::new();
        let pushes = (0..backlog).map(|n| MailboxStep::Push(1, n * 37 % 500));
        for (at, step) in pushes.chain(steps).enumerate() {
            apply_step(&mut mailbox, &mut model, at as u64 + 1, step);
            prop_assert!(mailbox.iter().eq(&model));
            prop_assert!(mailbox.iter_mut().map(|m| *m).eq(model.iter().copied()));
            prop_assert_eq!((mailbox.len(), mailbox.is_empty()), (model.len(), model.is_empty()));
            let mut usage = UsageByKind::default();
            model.iter().for_each(|m| usage.add(m));
            prop_assert_eq!(mailbox.usage_by_kind(), usage);
            prop_assert_eq!(matches!(mailbox, Mailbox::One(_)), model.len() == 1);
            let earliest = model.iter().map(QueuedMessage::expires_at_ms).min();
            prop_assert!(mailbox.next_expiry_ms() <= earliest.unwrap_or(u64::MAX));
            prop_assert_eq!(mailbox.tail(), model.back().map_or(0, |m| m.seq()));
            let expired = model.iter().filter(|m| m.is_expired(20));
            prop_assert_eq!(mailbox.expired(20).count(), expired.count());
            let middle = mailbox.tail().saturating_sub(3);
            let expected = model.iter().filter(|m| m.seq() > middle);
            prop_assert!(mailbox.messages_after(middle).eq(expected));
            prop_assert_eq!(mailbox.get(middle), model.iter().find(|m| m.seq() == middle));
        }
    }
}

#[test]
fn drop_oldest_drops_content_and_keeps_receipts() {
    let rules = Rules {
        mailbox_messages_max: 10,
        mailbox_bytes_max: 100,
        drop_oldest: true,
        ..Rules::default()
    };
    let mut mailbox = Mailbox::default();
    (1..=19).for_each(|seq| mailbox.push(message(seq, 5, 9)));
    let content = |mailbox: &Mailbox| {
        let content = mailbox.iter().filter(|m| m.kind() == MessageKind::Content);
        content.map(|m| m.seq()).collect::<Vec<_>>()
    };
    assert_eq!(content(&mailbox), (2..=18).step_by(2).collect::<Vec<_>>());
    assert_eq!(
        mailbox.drop_oldest(5, &rules, |_| ()),
        0,
        "nine of ten messages leave room for one"
    );
    mailbox.push(message(20, 5, 9));
    assert_eq!(mailbox.drop_oldest(5, &rules, |_| ()), 1);
    assert_eq!(content(&mailbox), (4..=20).step_by(2).collect::<Vec<_>>());
    // The limit for bytes applies too: 45 bytes are queued, and a body of 80 bytes needs room.
    assert_eq!(mailbox.drop_oldest(80, &rules, |_| ()), 5);
    assert_eq!(content(&mailbox), [14, 16, 18, 20]);
    assert_eq!(mailbox.drop_oldest(101, &rules, |_| ()), 0, "too large for any mailbox");
    assert_eq!(mailbox.len(), 14);
    assert!(mailbox.iter().zip(mailbox.iter().skip(1)).all(|(a, b)| a.seq() < b.seq()));
    assert_eq!(mailbox.usage().bytes, 14 * 5);
    assert_eq!(mailbox.drop_oldest(100, &rules, |_| ()), 4);
    assert_eq!(mailbox.len(), 10);
}

#[test]
fn long_queue_shrinks_as_messages_are_removed() {
    let mut mailbox = Mailbox::default();
    (1..=10_000).for_each(|seq| mailbox.push(message(seq, 0, 9)));
    let capacity = |mailbox: &mut Mailbox| match mailbox {
        Mailbox::Short(run) => run.capacity(),
        Mailbox::Deep(tree) => tree.runs_mut().map(|run| run.capacity()).sum(),
        _ => 0,
    };
    assert!(capacity(&mut mailbox) < 12_500);
    for seq in 1..10_000 {
        mailbox.ack(seq, &[]);
        assert!(capacity(&mut mailbox) <= mailbox.len() * 4 + 8, "{} left", mailbox.len());
    }
    mailbox.ack(10_000, &[]);
    assert!(mailbox.is_empty());
}

/// Acknowledges each of 10,000 messages alone. Returns how many messages were moved in memory.
fn count_moves(acknowledged: impl Iterator<Item = u64>, watched_seq: u64) -> usize {
    let mut mailbox = Mailbox::default();
    (1..=10_000).for_each(|seq| mailbox.push(message(seq, 0, 9)));
    let address = |mailbox: &Mailbox| std::ptr::from_ref(mailbox.get(watched_seq).unwrap());
    let mut moves = 0;
    for seq in acknowledged {
        let address_before = address(&mailbox);
        assert_eq!(mailbox.ack(0, &[seq]), 1);
        if address(&mailbox) != address_before {
            moves += mailbox.len();
        }
    }
    moves
}

#[test]
fn acknowledging_the_oldest_or_the_newest_message_hardly_moves_the_others() {
    assert!(count_moves(1..10_000, 10_000) < 20_000);
    assert!(count_moves((2..=10_000).rev(), 1) < 20_000);
    // The device never acknowledges the first message.
    assert!(count_moves(2..10_000, 10_000) < 20_000);
}

#[test]
fn acknowledging_in_the_middle_moves_neither_end() {
    assert_eq!(count_moves(2_000..8_000, 1), 0);
    assert_eq!(count_moves(2_000..8_000, 10_000), 0);
}

#[test]
fn one_expired_message_of_a_deep_mailbox_is_found_in_its_run() {
    let mut mailbox = Mailbox::default();
    (1..=10_000).for_each(|seq| mailbox.push(message(seq, 0, if seq == 5_000 { 1 } else { 9 })));
    let Mailbox::Deep(tree) = &mailbox else { panic!("the mailbox is not deep") };
    assert_eq!(tree.due_runs(1).count(), 1);
    assert_eq!(mailbox.drop_expired(1), 1);
    assert_eq!(mailbox.next_expiry_ms(), 9);
    assert_eq!(mailbox.drop_expired(9), 9_999);
    assert!(mailbox.is_empty());
}

#[test]
fn a_send_to_a_deep_and_full_mailbox_compares_only_the_runs_that_have_changed() {
    const DEPTH: u64 = 100_000;
    let mut mailbox = Mailbox::default();
    for seq in 1..=DEPTH {
        mailbox.push(message(seq, 1, if seq == 70_000 { 5 } else { 1_000 }));
    }
    assert!(mailbox.take_changed_seqs(MessageKind::Content).eq(once(1..=u64::MAX)));
    mailbox.ack(1, &[50_000]);
    mailbox.drop_expired(5);
    mailbox.push(message(DEPTH + 1, 1, 1_000));
    let ranges = Vec::from_iter(mailbox.take_changed_seqs(MessageKind::Content));
    let is_compared = |seq: &u64| ranges.iter().any(|range| range.contains(seq));
    assert!([1, 50_000, 70_000, DEPTH + 1].iter().all(is_compared));
    assert_eq!((1..=DEPTH).filter(is_compared).count(), 3 * 64);
    assert!(mailbox.take_changed_seqs(MessageKind::Content).eq(once(DEPTH + 2..=u64::MAX)));
    assert!(mailbox.take_changed_seqs(MessageKind::Receipt).eq(once(1..=u64::MAX)));
}
