//! The effects and stored replies of steps, on a replica.

use bytes::Bytes;
use switchboard_engine::{
    Expiry, Rules,
    internal::{
        Command, KeyRouting, Reply, Shard, ShardOptions, ValueKey, ValueOperation, ValueOutcome,
        WriteValue,
        limits::ORIGIN_REPLIES_BYTES_MAX,
        steps::{
            NOT_ABSENT, NewStoredReplies, PendingEffects, PendingRounds, StepContext, StepValues,
            find_stored_replies,
        },
    },
};

use super::support::{LogDriver, START_MS, TestReplica};

const ORIGIN: [u8; 16] = [9; 16];
const CONTEXT: StepContext =
    StepContext { now_ms: START_MS, date_offset_ms: 0, counts_memory: false, may_block: false };

fn key(key: &str) -> ValueKey {
    ValueKey::new(b"", b"", key.as_bytes()).unwrap()
}

fn increment(name: &str) -> WriteValue {
    WriteValue::new(key(name), ValueOperation::Increment(1), Expiry::AfterMs(60_000))
}

/// A round with a step for each write, and with one part of stored replies.
fn build_round(shard: &Shard, writes: &[WriteValue], last_ticket: u64, data: Bytes) -> Command {
    let mut rounds = PendingRounds::default();
    let mut effects = PendingEffects::default();
    for write in writes {
        StepValues::new(shard, &rounds, &mut effects, CONTEXT, None).write(&mut write.clone());
        rounds.add_step(&mut effects);
    }
    rounds.seal();
    let if_version = find_stored_replies(shard, &ORIGIN).version;
    rounds.take_command(vec![NewStoredReplies {
        origin: ORIGIN,
        if_version,
        answered_below: 1,
        last_ticket,
        data,
    }])
}

pub(crate) fn sample_round(shard: &Shard) -> Command {
    build_round(shard, &["a", "b", "a"].map(increment), 3, "receipts".into())
}

#[test]
fn a_round_is_applied_once_and_only_if_all_that_it_has_read_is_unchanged() {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let mut is_applied = |command| {
        let Reply::Value(reply) = driver.propose_one(&[&replica], command) else { panic!() };
        reply.outcome == ValueOutcome::Applied
    };
    let outdated = sample_round(&replica.shard);
    assert!(is_applied(Command::WriteValue(increment("b"))));
    assert!(!is_applied(outdated));
    assert!(replica.shard.find_value(&key("a")).is_none());
    assert!(is_applied(sample_round(&replica.shard)));
    for name in ["a", "b"] {
        assert_eq!(
            *replica.shard.find_value(&key(name)).unwrap().into_small_value().unwrap(),
            *b"2"
        );
    }
    let put = WriteValue::new(key("c"), ValueOperation::Put("v".into()), Expiry::Never);
    let without_reads = build_round(&replica.shard, &[put], 4, "more".into());
    assert!(is_applied(without_reads.clone()));
    assert!(!is_applied(without_reads));
    assert_eq!(replica.shard.value_stats().values, 3);
}

#[test]
fn a_value_whose_lifetime_ends_before_its_commit_is_not_counted() {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let round = sample_round(&replica.shard);
    driver.now_ms += 60_000;
    driver.propose_one(&[&replica], round);
    assert_eq!(find_stored_replies(&replica.shard, &ORIGIN).parts().count(), 1);
    assert_eq!(replica.shard.value_stats().values, 0);
}

/// `EXEC` aborts if the mark of a missing key differs from the mark that `WATCH` has got.
#[test]
fn a_watched_key_that_pending_effects_create_and_delete_counts_as_changed() {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let mark = |rounds: &PendingRounds| {
        let mut effects = PendingEffects::default();
        StepValues::new(&replica.shard, rounds, &mut effects, CONTEXT, None).mark_absence(&key("a"))
    };
    let mut rounds = PendingRounds::default();
    let watched = mark(&rounds);
    assert_ne!(watched, NOT_ABSENT);
    assert_eq!(mark(&rounds), watched);

    let mut effects = PendingEffects::default();
    let delete = WriteValue::new(key("a"), ValueOperation::Delete, Expiry::Never);
    for mut write in [increment("a"), delete] {
        StepValues::new(&replica.shard, &rounds, &mut effects, CONTEXT, None).write(&mut write);
        rounds.add_step(&mut effects);
    }
    assert_ne!(mark(&rounds), watched, "in the open round");
    rounds.seal();
    assert_ne!(mark(&rounds), watched, "in the sealed round");
    driver.propose_one(&[&replica], rounds.take_command(Vec::new()));
    assert!(replica.shard.find_value(&key("a")).is_none());
    assert_ne!(mark(&PendingRounds::default()), watched, "after the commit");
}

#[test]
fn stored_replies_beyond_their_limit_are_dropped_from_the_oldest_on() {
    let replica = TestReplica::new(1, ShardOptions::default());
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let part = Bytes::from(vec![0; ORIGIN_REPLIES_BYTES_MAX / 512]);
    for ticket in 1..=600 {
        driver.propose_one(&[&replica], build_round(&replica.shard, &[], ticket, part.clone()));
    }
    let stored_replies = find_stored_replies(&replica.shard, &ORIGIN);
    assert_eq!(stored_replies.parts().count(), 511);
    assert_eq!(stored_replies.forgotten_below, 90);
}

/// The examples are those of the specification of Redis Cluster.
#[test]
fn a_hash_tag_is_what_redis_cluster_takes_for_one() {
    for (key, tag) in [
        ("{user1000}.following", "user1000"),
        ("foo{}{bar}", "foo{}{bar}"),
        ("foo{{bar}}zap", "{bar"),
        ("foo{bar}{zap}", "bar"),
    ] {
        assert_eq!(KeyRouting::HashTag.of_key(key.as_bytes()), tag.as_bytes());
        assert_eq!(KeyRouting::WholeKey.of_key(key.as_bytes()), key.as_bytes());
    }
}
