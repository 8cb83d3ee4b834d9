//! Rules that keep expired values: what gives a notice, and what removes one.

use std::{
    ops::Bound,
    sync::{Arc, Mutex},
};

use switchboard_engine::{
    CommandStatus, Expiry, Rules, ValueChange,
    internal::{
        Command, Erase, FORMAT_OLDEST_SERVED, MarkId, MemoryLevel, MemoryLevels, NoticeId,
        RaiseFormat, Reply, ValueBatch, ValueKey,
        ValueOperation::{Delete, DeleteAll, Flush, Put, Touch},
        ValueOutcome, WriteValue,
        limits::{EXPIRY_RULES_MAX, NOTICE_LIFETIME_MS_MAX},
    },
};

use super::{
    notice_support::{
        CARTS, KeepingShard, OK, PURGING, ReadNotice, ack_notices, cart, change, name, put,
        put_for, set_rule,
    },
    support::{LogDriver, START_MS, TestReplica},
};

const INVALID: Reply = Reply::Done(CommandStatus::Invalid);
const NO_TEXTS: [&str; 0] = [];

fn outcome_of(reply: &Reply) -> ValueOutcome {
    let Reply::Value(reply) = reply else { panic!("{reply:?}") };
    reply.outcome
}

fn version_of(reply: &Reply) -> u64 {
    let Reply::Value(reply) = reply else { panic!("{reply:?}") };
    reply.version
}

#[test]
fn each_expiry_under_a_rule_gives_one_notice_that_no_read_of_values_sees() {
    let mut shard = KeepingShard::new();
    let of_ann = name("ann", CARTS, "a");
    let replies = shard.propose([
        put(of_ann.clone(), "late", 20),
        put(cart("b"), "early", 10),
        put(name("", "other", "c"), "without a rule", 10),
    ]);
    let changes = Arc::new(Mutex::new(Vec::new()));
    let seen = changes.clone();
    let _watch = shard.one.shard.watch_values(ValueKey::without_user(), move |change, _| {
        seen.lock().unwrap().push(change);
        true
    });
    shard.settle_after(30);

    let notice = |ttl_ms, reply, key, data: &'static str| ReadNotice {
        expired_at_ms: START_MS + ttl_ms,
        version: version_of(reply),
        key,
        data: data.into(),
    };
    let expected =
        [notice(10, &replies[1], cart("b"), "early"), notice(20, &replies[0], of_ann, "late")];
    assert_eq!(shard.notices(), expected);
    let status = shard.one.shard.expiry_rule(CARTS.as_bytes()).unwrap();
    assert_eq!((status.notices, status.oldest_expired_at_ms), (2, Some(START_MS + 10)));
    assert!(shard.one.shard.list_notices(b"other", Bound::Unbounded, 1).is_none());

    let replica = &shard.one.shard;
    assert_eq!(replica.value_stats().values, 0);
    assert!(replica.value_stats().memory_bytes > status.memory_bytes);
    assert_eq!(replica.count_expired_values(), 3);
    for scope in [cart(""), name("ann", CARTS, "")] {
        assert_eq!(replica.count_values(&scope), 0);
        assert!(replica.scan_values(&scope, None, 10).values.is_empty());
        assert_eq!(replica.list_namespaces(&scope, None, 0).count(), 0);
    }
    shard.propose([ack_notices(CARTS, shard.ids())]);
    assert_eq!(*changes.lock().unwrap(), [ValueChange::Expired; 2]);
}

#[test]
fn a_key_that_is_written_again_after_its_expiry_gives_its_notice_first() {
    let mut shard = KeepingShard::new();
    shard.propose([put(cart("a"), "first", 5), put(cart("b"), "in a batch", 6)]);
    shard.cause_backlog(3);
    shard.driver.now_ms += 10;
    shard.propose([Command::Tick]);
    assert_eq!(shard.texts(), NO_TEXTS);
    let batch = ValueBatch::new(vec![put_for(cart("b"), "stays", 1_000)]);
    shard.propose([put(cart("a"), "second", 5), Command::WriteBatch(batch)]);
    assert_eq!(shard.texts(), ["first", "in a batch"]);
    shard.settle_after(5);
    assert_eq!(shard.texts(), ["first", "in a batch", "second"]);
    assert!(shard.notices().is_sorted_by(|older, newer| older.version < newer.version));
}

#[test]
fn a_delete_or_a_past_expiry_gives_a_notice_only_if_the_value_had_expired() {
    let mut shard = KeepingShard::new();
    let past =
        |key, operation| Command::WriteValue(WriteValue::new(key, operation, Expiry::AtMs(1)));
    let removals = |prefix: &str| {
        [
            change(cart(&format!("{prefix}0")), Delete),
            past(cart(&format!("{prefix}1")), Put("never stored".into())),
            past(cart(&format!("{prefix}2")), Touch),
            change(name("ann", CARTS, prefix), DeleteAll),
        ]
    };
    for (prefix, ttl_ms) in [("late", 10), ("in time", 11)] {
        let keys = (0..3).map(|number| cart(&format!("{prefix}{number}")));
        let keys = keys.chain([name("ann", CARTS, prefix)]);
        shard.propose(keys.map(|key| put(key, prefix, ttl_ms)));
    }
    shard.cause_backlog(3);
    shard.driver.now_ms += 10;
    shard.propose(removals("late").into_iter().chain(removals("in time")));
    shard.settle_after(100);
    assert_eq!(shard.texts(), ["late"; 4]);
}

#[test]
fn a_flush_spares_the_notices_of_values_that_had_expired_by_its_time() {
    let mut shard = KeepingShard::new();
    shard.propose([put(cart("0"), "a notice already", 1)]);
    shard.settle_after(1);
    // The flushes reach the keys with `z` last.
    shard.propose_many((0..4_000).map(|number| put(cart(&format!("a{number}")), "flushed", 1_000)));
    shard.propose([put(cart("z1"), "before the first", 10), put(cart("z2"), "flushed", 11)]);
    shard.cause_backlog(6);
    shard.driver.now_ms += 10;
    shard.propose([
        change(cart(""), Flush),
        put(cart("z3"), "before the second", 10),
        put(cart("z4"), "flushed", 11),
    ]);
    shard.driver.now_ms += 10;
    shard.propose([change(cart(""), Flush), put(cart("z5"), "after both", 10)]);
    assert_eq!(shard.texts(), ["a notice already"]);

    let mut shard = shard.reload();
    shard.settle_after(2_000);
    let expected = ["a notice already", "before the first", "before the second", "after both"];
    assert_eq!(shard.texts(), expected);
    shard.propose([set_rule(CARTS, 0)]);
    shard.settle_after(0);
    assert_eq!(shard.one.shard.value_stats().memory_bytes, 0);
}

#[test]
fn a_value_that_was_flushed_before_the_rule_gives_no_notice_at_a_later_flush() {
    let mut shard = KeepingShard::new();
    shard.propose([set_rule(CARTS, 0), put(cart("z"), "flushed", 10)]);
    shard.propose_many((0..3_000).map(|number| put(cart(&format!("a{number}")), "flushed", 1_000)));
    shard.cause_backlog(4);
    shard.propose([change(cart(""), Flush), set_rule(CARTS, 1_000), put(cart("y"), "kept", 10)]);
    shard.driver.now_ms += 10;
    shard.propose([change(cart(""), Flush)]);
    shard.settle_after(0);
    assert_eq!(shard.texts(), ["kept"]);
}

#[test]
fn no_touch_revives_a_value_that_a_read_has_found_expired() {
    let mut shard = KeepingShard::new();
    shard.propose([put(cart("a"), "gone", 10)]);
    shard.cause_backlog(3);
    shard.driver.now_ms += 10;
    shard.propose([Command::Tick]);
    assert_eq!(shard.one.shard.find_value(&cart("a")), None);
    // The next leader has a slower clock.
    shard.driver.now_ms -= 8;
    assert_eq!(outcome_of(&shard.propose([change(cart("a"), Touch)])[0]), ValueOutcome::NotFound);
    assert_eq!(shard.texts(), ["gone"]);
}

#[test]
fn with_too_many_notices_only_their_namespace_refuses_and_only_new_values() {
    const LIMIT_BYTES: u64 = 40_000;
    let limited = |key| {
        let mut write = put_for(key, "x", 1_000);
        write.memory_bytes_max = LIMIT_BYTES;
        write.counts_compactly = true;
        write
    };
    let mut shard = KeepingShard::new();
    shard.propose((0..10).map(|number| put(cart(&number.to_string()), vec![0; 1_000], 5)));
    shard.propose([put(cart("old"), "x", 1_000)]);
    shard.settle_after(5);
    let keys = [cart("new"), name("ann", CARTS, "new"), cart("old"), name("", "other", "new")];
    let mut commands = Vec::from(keys.map(limited).map(Command::WriteValue));
    commands.push(Command::WriteBatch(ValueBatch::new(vec![limited(cart("new"))])));
    let [refused, applied] = [ValueOutcome::TooManyExpired, ValueOutcome::Applied];
    let outcomes = Vec::from_iter(shard.propose(commands.clone()).iter().map(outcome_of));
    assert_eq!(outcomes, [refused, refused, applied, applied, refused]);

    shard.propose([ack_notices(CARTS, shard.ids().into_iter().take(3))]);
    assert!(shard.propose(commands).iter().all(|reply| outcome_of(reply) == applied));
}

#[test]
fn a_notice_counts_with_its_body_on_the_disk() {
    let mut shard = KeepingShard::new();
    shard.propose([put(cart("large"), vec![0; 20_000], 1)]);
    shard.settle_after(1);
    let mut shard = shard.reload();
    assert!(shard.one.shard.has_too_many_notices(CARTS.as_bytes(), 80_000));
    shard.propose([ack_notices(CARTS, shard.ids())]);
    assert_eq!(shard.one.shard.expiry_rule(CARTS.as_bytes()).unwrap().memory_bytes, 0);
}

#[test]
fn a_full_shard_makes_notices_and_admits_what_removes_them() {
    let mut shard = KeepingShard::new();
    shard.propose([put(cart("a"), "kept", 5)]);
    shard.driver.now_ms += 5;
    let mut refused = put_for(cart("a"), "refused", 5);
    refused.memory_bytes_max = 0;
    let replies = shard.propose([Command::WriteValue(refused)]);
    assert_eq!(outcome_of(&replies[0]), ValueOutcome::MemoryFull);
    assert_eq!(shard.texts(), ["kept"]);

    let levels =
        MemoryLevels { state: MemoryLevel::Full, marks: MemoryLevel::Full, is_exhausted: true };
    let off = set_rule(CARTS, 0);
    let marked_off = off.clone().with_mark(MarkId::of_call(b"call", &off, 0));
    for command in [ack_notices(CARTS, shard.ids()), off, marked_off] {
        assert!(shard.one.shard.admits(&command, levels) && !command.stores_data());
    }
}

#[test]
fn an_erasure_removes_the_notices_of_its_user_and_makes_none() {
    let mut shard = KeepingShard::new();
    let users = ["ann", "anna", ""];
    shard.propose(users.map(|user| put(name(user, CARTS, "ann"), user, 1)));
    shard.settle_after(1);
    let mut shard = shard.reload();
    shard.propose([put(name("ann", CARTS, "expired"), "ann", 5)]);
    shard.cause_backlog(3);
    shard.driver.now_ms += 5;
    let _watch = shard.one.shard.watch_notices(CARTS.as_bytes(), |change, _| {
        assert_ne!(change, ValueChange::Written);
        true
    });
    shard.propose([Command::Erase(Erase { user: "ann".into() })]);
    shard.settle_after(100);
    assert_eq!(shard.texts(), ["anna", ""]);
    assert_eq!(shard.one.shard.expiry_rule(CARTS.as_bytes()).unwrap().notices, 2);
}

#[test]
fn an_ack_deletes_only_the_notice_that_it_names() {
    let mut shard = KeepingShard::new();
    let batch = ["a", "b"].map(|key| put_for(cart(key), "same batch", 5));
    shard.propose([set_rule("other", 1_000), Command::WriteBatch(ValueBatch::new(batch.into()))]);
    shard.settle_after(5);
    shard.propose([put(cart("a"), "live", 1_000), put(cart("b"), "live", 1_000)]);
    let ids = shard.ids();
    let made_up = [0, 255].map(|byte| NoticeId::from_bytes([byte; NoticeId::BYTES]));
    let ignored = [
        ack_notices("other", ids.clone()),
        ack_notices("none", ids.clone()),
        ack_notices(CARTS, made_up),
    ];
    assert_eq!(shard.propose(ignored), [OK; 3]);
    assert_eq!(shard.ids(), ids);

    let first = NoticeId::from_bytes(ids[0].to_bytes());
    assert!(shard.one.shard.find_notice(CARTS.as_bytes(), first).is_some());
    assert_eq!(
        shard.propose([ack_notices(CARTS, [first; 2]), ack_notices(CARTS, [first])]),
        [OK; 2]
    );
    assert!(shard.one.shard.find_notice(CARTS.as_bytes(), first).is_none());
    assert_eq!(shard.ids(), ids[1..]);
    assert_eq!(shard.one.shard.value_stats().values, 2);
}

#[test]
fn a_notice_lives_from_its_making_and_a_new_lifetime_holds_for_later_ones() {
    let mut shard = KeepingShard::new();
    shard.propose([set_rule(CARTS, 100), put(cart("a"), "long", 1)]);
    // The store was down for longer than the lifetime.
    shard.settle_after(5_000);
    shard.propose([set_rule(CARTS, 10), put(cart("b"), "short", 1)]);
    shard.settle_after(1);
    assert_eq!(shard.texts(), ["long", "short"]);
    shard.settle_after(10);
    assert_eq!(shard.texts(), ["long"]);
    assert_eq!(shard.one.shard.count_dropped_notices(), 1);
    shard.settle_after(89);
    assert_eq!(shard.one.shard.count_dropped_notices(), 2);
    assert_eq!(shard.texts(), NO_TEXTS);
    assert_eq!(shard.one.shard.next_due_ms(), None);
}

#[test]
fn a_removed_rule_hides_its_notices_at_once_and_frees_them_in_small_steps() {
    let mut shard = KeepingShard::new();
    shard.propose_many((0..3_000).map(|number| put(cart(&number.to_string()), "old", 1)));
    shard.settle_after(1);
    let full_bytes = shard.one.shard.value_stats().memory_bytes;
    shard.propose([set_rule(CARTS, 0)]);
    assert!(!shard.one.shard.has_expiry_rule(CARTS.as_bytes()));
    assert!(shard.one.shard.list_expiry_rules().is_empty());

    shard.propose([set_rule(CARTS, 1_000), put(cart("0"), "new", 1)]);
    assert!(shard.one.shard.value_stats().memory_bytes > full_bytes * 3 / 4);
    shard.driver.now_ms += 1;
    while shard.one.shard.has_expiry_backlog(shard.driver.now_ms) {
        shard = shard.reload();
        shard.propose([Command::Tick]);
        assert_eq!(shard.texts(), ["new"]);
        assert_eq!(shard.one.shard.expiry_rule(CARTS.as_bytes()).unwrap().notices, 1);
    }
    assert!(shard.one.shard.value_stats().memory_bytes < full_bytes / 1_000);
}

#[test]
fn a_rule_covers_earlier_values_but_no_earlier_expiry() {
    let mut shard = KeepingShard::new();
    shard.propose([set_rule(CARTS, 0), put(cart("a"), "before", 10), put(cart("b"), "after", 11)]);
    shard.cause_backlog(3);
    shard.driver.now_ms += 10;
    shard.propose([set_rule(CARTS, 1_000)]);
    shard.settle_after(1);
    assert_eq!(shard.texts(), ["after"]);
}

#[test]
fn a_late_repeat_of_a_removal_does_not_remove_the_next_rule() {
    let mut shard = KeepingShard::new();
    let off = set_rule(CARTS, 0);
    let off = off.clone().with_mark(MarkId::of_call(b"call", &off, 0));
    let replies = shard.propose([off.clone(), set_rule(CARTS, 1_000), off]);
    assert_eq!(replies, [OK, OK, Reply::Repeat(Box::new(OK))]);
    assert!(shard.one.shard.has_expiry_rule(CARTS.as_bytes()));
}

#[test]
fn a_rule_needs_its_format_and_keeps_to_its_limits() {
    let old = TestReplica::new(1, PURGING);
    let mut driver = LogDriver::initialize(&[&old], Rules::default());
    driver.propose_one(&[&old], Command::RaiseFormat(RaiseFormat { to: FORMAT_OLDEST_SERVED }));
    assert_eq!(driver.propose_one(&[&old], set_rule(CARTS, 1)), INVALID);
    assert!(!old.shard.has_expiry_rule(b"switchboard.unacknowledged"));

    for invalid in [
        set_rule(CARTS, NOTICE_LIFETIME_MS_MAX + 1),
        set_rule(&"n".repeat(65), 1),
        set_rule("switchboard.unacknowledged", 0),
    ] {
        assert_eq!(invalid.check(), Err(CommandStatus::Invalid));
    }

    let mut shard = KeepingShard::new();
    let replies = shard.propose((0..EXPIRY_RULES_MAX).map(|n| set_rule(&n.to_string(), 1)));
    assert_eq!(replies[EXPIRY_RULES_MAX - 2..], [OK, Reply::Done(CommandStatus::TooLarge)]);
    assert_eq!(shard.propose([set_rule("0", 2), set_rule("1", 0), set_rule("last", 1)]), [OK; 3]);
}
