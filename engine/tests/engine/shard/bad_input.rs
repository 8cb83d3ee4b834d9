//! A shard refuses commands that exceed a limit, and a refused command changes nothing.

use switchboard_engine::{
    CommandStatus, MessageKind, Rules,
    internal::{Command, Enqueue, Reply, ShardOptions},
};

use super::support::{
    LogDriver, TestReplica, ack, claim, claim_reply, device, enqueue, enqueue_reply, id, release,
};

fn small_limits() -> Rules {
    Rules { mailbox_messages_max: 10, mailbox_bytes_max: 1_000, ..Rules::default() }
}

#[test]
fn a_full_mailbox_refuses_content_but_has_space_for_receipts() {
    let replica = TestReplica::new(11, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], small_limits());
    for number in 0..10 {
        let reply = enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 0, number, "x")));
        assert_eq!(reply.status, CommandStatus::Ok);
    }
    let full = enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 0, 10, "x")));
    assert_eq!(full.status, CommandStatus::MailboxFull);
    let Command::Enqueue(content) = enqueue("bob", 1, 11, "r") else { panic!("not an enqueue") };
    let receipt = Command::Enqueue(Enqueue { kind: MessageKind::Receipt, ..content });
    assert_eq!(enqueue_reply(driver.propose_one(&[&replica], receipt)).status, CommandStatus::Ok);
    // The id of a refused message is not remembered, so the sender can repeat the message.
    driver.propose_one(&[&replica], ack(&device("bob", 1), 0, u64::MAX));
    let again = enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 0, 10, "x")));
    assert_eq!(again.status, CommandStatus::Ok);
}

#[test]
fn a_mailbox_has_a_limit_of_bytes() {
    let replica = TestReplica::new(12, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], small_limits());
    assert_eq!(
        enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 0, 1, vec![0; 900]))).status,
        CommandStatus::Ok
    );
    assert_eq!(
        enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 0, 2, vec![0; 200]))).status,
        CommandStatus::MailboxFull
    );
}

#[test]
fn a_stale_epoch_changes_nothing() {
    let replica = TestReplica::new(13, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let bob = device("bob", 1);
    let old = claim_reply(driver.propose_one(&[&replica], claim(&bob, 1))).epoch;
    driver.propose_one(&[&replica], enqueue("bob", 0, 1, "x"));
    let new = claim_reply(driver.propose_one(&[&replica], claim(&bob, 2)));
    assert!(new.epoch > old);
    assert_eq!(new.replaced.map(|session| session.epoch), Some(old));
    let Reply::Acked(acked) = driver.propose_one(&[&replica], ack(&bob, old, u64::MAX)) else {
        panic!("not a reply to an ack")
    };
    assert_eq!(acked.status, CommandStatus::Fenced);
    let Reply::Released(released) = driver.propose_one(&[&replica], release(&bob, old)) else {
        panic!("not a reply to a release")
    };
    assert_eq!(released.status, CommandStatus::Fenced);
    assert_eq!(replica.fetch(&bob).messages.len(), 1);
    assert_eq!(replica.shard.locate(b"bob").sessions[0].epoch, new.epoch);
}

#[test]
fn an_ack_beyond_the_last_message_does_not_cover_later_messages() {
    let replica = TestReplica::new(14, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let bob = device("bob", 1);
    driver.propose_one(&[&replica], enqueue("bob", 0, 1, "x"));
    driver.propose_one(&[&replica], ack(&bob, 0, u64::MAX));
    assert!(replica.fetch(&bob).messages.is_empty());
    driver.propose_one(&[&replica], enqueue("bob", 0, 2, "later"));
    assert_eq!(replica.fetch(&bob).messages[0].body, "later");
}

#[test]
fn the_seventeenth_device_is_refused() {
    let replica = TestReplica::new(15, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    for number in 2..=16 {
        let reply = claim_reply(driver.propose_one(&[&replica], claim(&device("bob", number), 1)));
        assert_eq!(reply.status, CommandStatus::Ok, "device {number}");
    }
    let reply = claim_reply(driver.propose_one(&[&replica], claim(&device("bob", 17), 1)));
    assert_eq!((reply.status, reply.epoch), (CommandStatus::Invalid, 0));
    let unknown = enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 99, 1, "x")));
    assert_eq!(unknown.status, CommandStatus::Invalid);
}

#[test]
fn log_time_does_not_decrease_when_the_clock_does() {
    let replica = TestReplica::new(16, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    driver.now_ms += 1_000;
    driver.propose_one(&[&replica], Command::Tick);
    let before = replica.shard.log_time_ms();
    driver.now_ms -= 500;
    driver.propose_one(&[&replica], Command::Tick);
    assert_eq!(replica.shard.log_time_ms(), before);
}

#[test]
fn a_duplicate_is_recognised_until_the_dedup_horizon() {
    let replica = TestReplica::new(17, ShardOptions::default());
    let rules = Rules { dedup_horizon_ms: 60_000, ..Rules::default() };
    let mut driver = LogDriver::initialize(&[&replica], rules);
    let first = enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 0, 1, "x")));
    let again = enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 0, 1, "x")));
    assert_eq!(
        (again.status, again.stored[0].seq),
        (CommandStatus::Duplicate, first.stored[0].seq)
    );
    assert_eq!(again.stored[0].prev_seq, 0);
    driver.propose_one(&[&replica], ack(&device("bob", 1), 0, u64::MAX));
    let gone = enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 0, 1, "x")));
    assert_eq!((gone.status, gone.stored.len()), (CommandStatus::Duplicate, 0));
    driver.now_ms += 2 * 60_000;
    let fresh = enqueue_reply(driver.propose_one(&[&replica], enqueue("bob", 0, 1, "x")));
    assert_eq!(fresh.status, CommandStatus::Ok);
    assert_eq!(replica.fetch(&device("bob", 1)).messages[0].message_id, id(1));
}
