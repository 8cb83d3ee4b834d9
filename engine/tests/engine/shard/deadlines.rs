//! The deadlines of messages: what sets one, what deletes it, and what leaves a notice.

use std::{collections::BTreeSet, ops::Bound};

use bytes::Bytes;
use switchboard_engine::{
    CommandStatus, Rules,
    directory::DEADLINE_NAMESPACE,
    internal::{
        AccessChange, AccessCommand, AccessMark, Ack, Command, Enqueue, Erase, HandOverCommand,
        Purge, Reply, ShardRange, ValueKey, ValueOutcome, limits::USER_VALUES_MAX,
    },
};

use super::{
    marks::TestShard,
    shard_model::{list_deadlines, list_missed_deadlines},
    splits::copy_for,
    support::{START_MS, ack, claim, claim_tab, device, enqueue, enqueue_reply, with_deadline},
};

const WITHIN_MS: u64 = 1_000;
const BODY: &str = "the order has shipped";

fn message(to_device: u16, number: u64) -> Command {
    with_deadline(&enqueue("bob", to_device, number, BODY), WITHIN_MS)
}

fn with_memory_limit(mut command: Command, bytes_max: u64) -> Command {
    let Command::EnqueueWithDeadline(message) = &mut command else { panic!("no deadline") };
    message.memory_bytes_max = bytes_max;
    command
}

fn block_sender() -> Command {
    let mut change = AccessChange::default();
    change.users_max = 1;
    change.marks.push(("sender".into(), AccessMark::Blocked, true));
    Command::Access("bob".into(), AccessCommand::Change(change))
}

fn leave_room_for_one(shard: &mut TestShard, rules: Rules) {
    let rules = Rules { mailbox_bytes_max: BODY.len() as u64, ..rules };
    assert_eq!(shard.propose(Command::SetRules(rules)), Reply::Done(CommandStatus::Ok));
}

/// Returns the message's seq.
fn send(shard: &mut TestShard, command: Command) -> u64 {
    enqueue_reply(shard.propose(command)).stored[0].seq
}

/// Lets all deadlines pass, and returns the seqs of the notices.
fn await_notices(shard: &mut TestShard) -> Vec<u64> {
    shard.driver.now_ms += WITHIN_MS;
    shard.propose(Command::Tick);
    list_missed_deadlines(&shard.replica.shard).into_iter().map(|(_, seq)| seq).collect()
}

#[test]
fn golden_notice_has_recipient_sender_id_and_note_and_the_message_stays() {
    let mut shard = TestShard::in_format_11();
    let seq = send(&mut shard, message(0, 0x41));
    shard.replica.shard.checkpoint().unwrap();
    shard.replica = shard.replica.reopen_after_power_cut();
    assert_eq!(await_notices(&mut shard), [seq]);

    let namespace = DEADLINE_NAMESPACE.as_bytes();
    let mut page = shard.replica.shard.list_notices(namespace, Bound::Unbounded, 9).unwrap();
    let notice = page.notices.remove(0);
    assert_eq!(notice.key().parts(), (&b"bob"[..], namespace, seq.to_string().as_bytes()));
    let value = shard.replica.shard.load_notice(notice).unwrap().unwrap();
    assert_eq!(value[..], *b"A\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\0\x06sendernote");
    assert_eq!(value.info().expires_at_ms(), Some(START_MS + WITHIN_MS));
    assert_eq!(shard.replica.fetch(&device("bob", 1)).messages.len(), 1);
}

#[test]
fn an_ack_is_in_time_until_the_last_millisecond_also_after_a_restart() {
    for (delay_ms, notices) in [(WITHIN_MS - 1, 0), (WITHIN_MS, 1)] {
        let mut shard = TestShard::in_format_11();
        let seq = send(&mut shard, message(0, 1));
        shard.replica.shard.checkpoint().unwrap();
        shard.replica = shard.replica.reopen();
        shard.driver.now_ms += delay_ms;
        shard.propose(ack(&device("bob", 1), 0, seq));
        assert_eq!(await_notices(&mut shard).len(), notices);
    }
}

#[test]
fn a_late_ack_leaves_the_notice_of_a_deadline_that_waits_in_a_backlog() {
    let mut shard = TestShard::in_format_11();
    let messages = Vec::from_iter((0..1_000).map(|number| message(0, number)));
    for entry in messages.chunks(500) {
        shard.driver.propose(&[&shard.replica], entry);
    }
    shard.driver.now_ms += WITHIN_MS;
    shard.propose(ack(&device("bob", 1), 0, u64::MAX));
    assert_eq!(list_missed_deadlines(&shard.replica.shard).len(), 1_000);
}

#[test]
fn an_ack_of_any_device_counts_only_for_messages_that_it_has() {
    let mut shard = TestShard::in_format_11();
    let laptop = device("bob", 2);
    shard.claim(claim(&device("bob", 1), 1));
    let epoch = shard.claim(claim(&laptop, 2)).epoch;
    let [_, for_phone, last] = [(0, 1), (1, 2), (2, 3)]
        .map(|(to_device, number)| send(&mut shard, message(to_device, number)));
    let fenced = send(&mut shard, message(2, 4));
    shard.propose(Command::Ack(Ack {
        device: laptop.clone(),
        epoch,
        up_to_seq: last,
        seqs: vec![for_phone],
    }));
    shard.propose(ack(&laptop, epoch + 1, fenced));
    assert_eq!(await_notices(&mut shard), [for_phone, fenced]);
}

#[test]
fn the_ack_of_a_tab_counts_although_device_1_keeps_the_message() {
    let mut shard = TestShard::in_format_11();
    let tab = device("bob", 40_000);
    shard.claim(claim(&device("bob", 1), 1));
    let epoch = shard.claim(claim_tab(&tab, 2, 0)).epoch;
    let [first, second] = [1, 2].map(|number| send(&mut shard, message(0, number)));
    shard.propose(Command::Ack(Ack { device: tab, epoch, up_to_seq: 0, seqs: vec![second] }));
    assert_eq!(shard.replica.fetch(&device("bob", 1)).messages.len(), 2);
    assert_eq!(await_notices(&mut shard), [first]);
}

#[test]
fn a_message_that_expires_is_dropped_or_is_purged_keeps_its_deadline() {
    let mut shard = TestShard::in_format_11();
    let bob = device("bob", 1);
    leave_room_for_one(&mut shard, Rules { drop_oldest: true, ..Rules::default() });
    let dropped = send(&mut shard, message(0, 1));
    let purged = send(&mut shard, message(0, 2));
    assert_eq!(shard.replica.fetch(&bob).messages.len(), 1);
    shard.propose(Command::Purge(Purge { device: bob.clone(), reason: "a test".into() }));
    let brief = Enqueue { ttl_ms: 5, ..message(0, 3).message().unwrap().clone() };
    let expired = send(&mut shard, with_deadline(&Command::Enqueue(brief), WITHIN_MS));
    shard.driver.now_ms += 5;
    shard.propose(ack(&bob, 0, u64::MAX));
    assert_eq!(await_notices(&mut shard), [dropped, purged, expired]);
}

#[test]
fn a_repeated_refused_or_blocked_send_sets_no_deadline() {
    let mut shard = TestShard::in_format_11();
    leave_room_for_one(&mut shard, Rules::default());
    let first = enqueue_reply(shard.propose(enqueue("bob", 0, 1, BODY)));
    let statuses = [message(0, 1), message(0, 2), message(9, 3)]
        .map(|command| enqueue_reply(shard.propose(command)).status);
    let expected = [CommandStatus::Duplicate, CommandStatus::MailboxFull, CommandStatus::Invalid];
    assert_eq!(statuses, expected);

    shard.propose(block_sender());
    let blocked = enqueue_reply(shard.propose(message(0, 4)));
    assert_eq!((blocked.status, blocked.expires_at_ms), (first.status, first.expires_at_ms));
    assert_eq!(list_deadlines(&shard.replica.shard, b"bob"), []);
}

#[test]
fn a_recipient_has_a_limit_for_deadlines_that_outlive_their_messages() {
    let mut shard = TestShard::in_format_11();
    let purge = Command::Purge(Purge { device: device("bob", 1), reason: "test".into() });
    for first in (0..USER_VALUES_MAX).step_by(256) {
        let messages = (first..first + 256).map(|number| message(1, number));
        shard.driver.propose(&[&shard.replica], &Vec::from_iter(messages.chain([purge.clone()])));
    }
    let Reply::Value(reply) = shard.propose(message(1, USER_VALUES_MAX)) else { panic!() };
    assert_eq!(reply.outcome, ValueOutcome::UserFull);
}

#[test]
fn a_deadline_without_room_refuses_its_message_whether_or_not_the_sender_is_blocked() {
    let mut shard = TestShard::in_format_11();
    send(&mut shard, message(0, 1));
    let bytes = shard.replica.shard.memory().values;
    assert!(bytes > 0);
    await_notices(&mut shard);
    let refuse = |shard: &mut TestShard, bytes_max| match shard
        .propose(with_memory_limit(message(0, 2), bytes_max))
    {
        Reply::Value(reply) => reply.outcome,
        other => panic!("{other:?}"),
    };
    for _ in ["before the block", "after it"] {
        assert_eq!(refuse(&mut shard, 4 * bytes), ValueOutcome::TooManyExpired);
        let repeat = enqueue_reply(shard.propose(with_memory_limit(message(0, 1), 0)));
        assert_eq!(repeat.status, CommandStatus::Duplicate);
        shard.propose(block_sender());
    }
    assert_eq!(shard.replica.fetch(&device("bob", 1)).messages.len(), 1);
    assert_eq!(refuse(&mut TestShard::in_format_11(), bytes / 2), ValueOutcome::MemoryFull);
}

#[test]
fn erasing_the_recipient_removes_deadlines_and_notices_and_erasing_the_sender_does_not() {
    let mut shard = TestShard::in_format_11();
    let missed = send(&mut shard, message(0, 1));
    await_notices(&mut shard);
    send(&mut shard, with_deadline(&message(0, 2), 2 * WITHIN_MS));
    shard.propose(Command::Erase(Erase { user: "sender".into() }));
    assert_eq!(await_notices(&mut shard), [missed]);
    assert_eq!(list_deadlines(&shard.replica.shard, b"bob").len(), 1);

    shard.propose(Command::Erase(Erase { user: "bob".into() }));
    assert_eq!(await_notices(&mut shard), [0; 0]);
    assert_eq!(shard.replica.shard.memory().values, 0);
}

#[test]
fn no_list_of_namespaces_has_that_of_deadlines() {
    let mut shard = TestShard::in_format_11();
    send(&mut shard, message(0, 1));
    let scope = ValueKey::new(b"bob", b"", b"").unwrap();
    assert_eq!(shard.replica.shard.list_namespaces(&scope, None, START_MS).count(), 0);
}

#[test]
fn a_shard_below_format_11_stores_no_message_without_its_deadline() {
    let mut shard = TestShard::new();
    assert_eq!(enqueue_reply(shard.propose(message(0, 1))).status, CommandStatus::Unavailable);
    assert_eq!(shard.replica.shard.stats().messages, 0);
}

#[test]
fn after_a_split_each_deadline_is_met_or_missed_in_the_half_of_its_recipient() {
    let TestShard { replica: lower, mut driver } = TestShard::in_format_11();
    let users = Vec::from_iter((0..40).map(|number| format!("user-{number}")));
    for user in &users {
        driver.propose_one(&[&lower], with_deadline(&enqueue(user, 0, 1, "hi"), WITHIN_MS));
    }
    driver.propose_one(&[&lower], Command::HandOver(HandOverCommand::Begin(ShardRange::ALL)));
    let upper = copy_for(2, &lower, None).unwrap();
    driver.continue_after(&upper);
    let id = lower.shard.hand_over().unwrap().id;
    let halves = [&lower, &upper];
    driver.propose_one(&halves, Command::HandOver(HandOverCommand::Seal(id)));

    let (readers, others) = users.split_at(20);
    let mut missed = Vec::new();
    for half in halves {
        half.shard.checkpoint().unwrap();
        driver.continue_after(half);
        driver.now_ms = START_MS;
        for reader in readers {
            driver.propose_one(&[half], ack(&device(reader, 1), 0, u64::MAX));
        }
        driver.now_ms += WITHIN_MS;
        driver.propose_one(&[half], Command::Tick);
        missed.extend(list_missed_deadlines(&half.shard).into_iter().map(|(user, _)| user));
    }
    assert_eq!(missed.len(), others.len());
    assert_eq!(BTreeSet::from_iter(missed), others.iter().cloned().map(Bytes::from).collect());
}
