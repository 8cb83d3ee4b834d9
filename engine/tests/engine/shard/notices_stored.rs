//! Rules and notices through checkpoints, compactions, snapshots, backups and hand-overs.

use std::sync::Arc;

use bytes::Bytes;
use switchboard_engine::{
    CommandStatus, Expiry, Fields, LogId, SortedSet, ValueKind,
    internal::{
        Command, EntryBuilder, EntryPayload, FieldAction, HandOverCommand, KeyRouting, NoticeInfo,
        Reply, ShardRange, ValueKey, ValueOperation, WriteValue, limits::VALUE_KEY_BYTES_MAX,
        log::Record,
    },
};

use super::{
    notice_support::{
        CARTS, KeepingShard, OK, PURGING, ack_notices, cart, list_notices, name, put, read_notices,
        set_rule,
    },
    restoring::{export_shard, restoration},
    splits::copy_for,
    support::{GROUP, START_MS, TestReplica},
};

const UNAVAILABLE: Reply = Reply::Done(CommandStatus::Unavailable);

#[test]
fn a_notice_keeps_any_kind_of_value_and_the_longest_name() {
    let members = |count: u32, value: &[u8]| {
        Fields::from_iter((0..count).map(|number| (format!("member {number}"), value)))
    };
    let values = [
        (ValueKind::Hash, members(2, b"small")),
        (ValueKind::Hash, members(2_000, b"large")),
        (ValueKind::Set, members(3, b"")),
        (ValueKind::SortedSet, members(500, &SortedSet::encode_score(1.5))),
    ];
    let mut shard = KeepingShard::new();
    let long = "n".repeat(64);
    let longest = name(&long, &long, &"k".repeat(VALUE_KEY_BYTES_MAX));
    shard.propose([set_rule(&long, 1_000), put(longest.clone(), "longest", 1)]);
    for (number, (kind, fields)) in values.iter().enumerate() {
        let operation = ValueOperation::Fields(*kind, FieldAction::Put, fields.clone());
        let write = WriteValue::new(cart(&number.to_string()), operation, Expiry::AfterMs(1));
        shard.propose([Command::WriteValue(write)]);
    }
    shard.settle_after(1);

    let shard = shard.reload();
    for replica in [&shard.one.shard, &shard.other.shard] {
        let load = |notice| {
            let value = replica.load_notice(notice).unwrap().unwrap();
            assert!(Fields::decode(&value).as_ref() == value.info().fields().as_deref());
            (value.info().kind(), Fields::decode(&value).unwrap())
        };
        assert!(list_notices(replica, CARTS).into_iter().map(load).eq(values.clone()));
        assert_eq!(read_notices(replica, &long)[0].key, longest);
    }
}

#[test]
fn a_notice_keeps_a_large_body_through_checkpoints_compactions_and_snapshots() {
    let body = |number: u8| Bytes::from(vec![number; 5_000 + usize::from(number)]);
    let mut shard = KeepingShard::new();
    // Half of the bodies are in a body file at their expiry, and half in the log.
    for numbers in [0..10, 10..20] {
        shard.one.shard.checkpoint().unwrap();
        shard.propose(numbers.map(|number| put(cart(&number.to_string()), body(number), 5)));
    }
    shard.settle_after(5);
    let bodies =
        |shard: &KeepingShard| Vec::from_iter(shard.notices().into_iter().map(|it| it.data));
    assert!(bodies(&shard).into_iter().eq((0..20).map(body)));

    let mut shard = shard.reload();
    let kept = [3, 17];
    let acked = shard.ids().into_iter().zip(0..).filter(|(_, number)| !kept.contains(number));
    shard.propose([ack_notices(CARTS, acked.map(|(id, _)| id))]);
    let list_body_files = |shard: &KeepingShard| {
        let paths = shard.one.files.paths().into_iter();
        Vec::from_iter(paths.filter(|path| path.extension().is_some_and(|it| it == "old")))
    };
    let files_before = list_body_files(&shard);
    shard.one.shard.compact().unwrap();
    assert!(list_body_files(&shard).iter().all(|file| !files_before.contains(file)));
    assert!(bodies(&shard) == kept.map(body));
    assert!(bodies(&shard.reload()) == kept.map(body));
}

#[test]
fn a_large_value_that_expires_during_a_checkpoint_keeps_its_body() {
    let body = Bytes::from(vec![7; 30_000]);
    let mut shard = KeepingShard::new();
    shard.propose([put(cart("a"), body.clone(), 1_000)]);
    let replica = Arc::new(shard.one);
    // The value gets another expiry too, so the checkpoint cannot compute the name of the notice.
    let touch = WriteValue::new(cart("a"), ValueOperation::Touch, Expiry::AfterMs(5));
    let last_index = replica.shard.applied().unwrap().index;
    let mut entries = Vec::new();
    for (number, command) in [(1, Command::WriteValue(touch)), (2, Command::Tick)] {
        let mut entry = EntryBuilder::new(START_MS + 10 * number);
        entry.push(&command).unwrap();
        let log_id = LogId::new(1, last_index + number);
        let payload = EntryPayload::Commands(entry.finish());
        entries.push((log_id, payload.clone()));
        replica.log.append_wait(vec![Record::Entry { group: GROUP, log_id, payload }]).unwrap();
    }
    let applier = Arc::downgrade(&replica);
    replica.files.watch(move |operation| {
        if operation.path.extension().is_some_and(|it| it == "old") {
            for (at, payload) in entries.drain(..) {
                applier.upgrade().unwrap().shard.apply(at, &payload).unwrap();
            }
        }
        false
    });

    assert_eq!(replica.shard.checkpoint().unwrap().index, last_index);
    assert!(read_notices(&replica.shard, CARTS)[0].data == body);
    replica.shard.checkpoint().unwrap();
    let replica = Arc::into_inner(replica).unwrap().reopen_after_power_cut();
    assert!(read_notices(&replica.shard, CARTS)[0].data == body);
}

#[test]
fn a_restored_backup_has_its_rule_and_its_notices_again() {
    let mut shard = KeepingShard::new();
    shard.propose([put(cart("a"), "in the backup", 1), put(cart("b"), "expires later", 9)]);
    shard.settle_after(1);
    let backup = export_shard(&shard.one.shard);
    let ids = shard.ids();

    let restored = TestReplica::new(5, PURGING);
    restored.shard.restore(&mut &backup[..], &restoration(1)).unwrap();
    shard.driver.continue_after(&restored);
    shard.driver.now_ms += 8;
    shard.driver.propose_one(&[&restored], Command::Tick);
    assert_eq!(read_notices(&restored.shard, CARTS).len(), 2);
    shard.driver.propose_one(&[&restored], ack_notices(CARTS, ids));
    assert_eq!(read_notices(&restored.shard, CARTS)[0].data, "expires later");
}

/// Keys of users, keys with a hash tag, and some that are too long for the mark of a trim.
fn any_key(number: u64) -> ValueKey {
    match number % 4 {
        0 => name(&format!("user {number}"), CARTS, "key"),
        1 => cart(&format!("{{tag {number}}} rest")),
        2 if number % 100 == 2 => cart(&format!("{number:08192}")),
        _ => cart(&number.to_string()),
    }
}

#[test]
fn after_a_split_each_notice_is_in_the_half_of_its_value() {
    const VALUES: u64 = 600;
    let mut shard = KeepingShard::new();
    // The values expire before the seal and during the trim.
    shard.propose_many((0..VALUES).map(|number| put(any_key(number), "", 1 + number % 21)));
    shard.settle_after(7);
    let early_ids = shard.ids();
    shard.propose([
        Command::UseHashTags,
        Command::HandOver(HandOverCommand::Begin(ShardRange::ALL)),
    ]);
    let KeepingShard { one: lower, mut driver, .. } = shard;
    let upper = copy_for(2, &lower, None).unwrap();
    driver.continue_after(&upper);
    let id = lower.shard.hand_over().unwrap().id;
    driver.propose_one(&[&lower, &upper], Command::HandOver(HandOverCommand::Seal(id)));

    let sealed_at_ms = driver.now_ms;
    let mut keys = Vec::new();
    for (number, half) in (0..).zip([lower, upper]) {
        let range = half.shard.range();
        half.shard.checkpoint().unwrap();
        driver.continue_after(&half);
        driver.now_ms = sealed_at_ms;
        let trim = Command::HandOver(HandOverCommand::TrimPiece(id, 7));
        while driver.propose_one(&[&half], trim.clone()) == OK {
            driver.now_ms += 1;
            let notices = list_notices(&half.shard, CARTS);
            assert!(notices.iter().all(|notice| half.shard.owns_value(&notice.key())));
        }
        let notices = list_notices(&half.shard, CARTS);
        let count = || half.shard.expiry_rule(CARTS.as_bytes()).unwrap().notices as usize;
        assert_eq!(count(), notices.len());
        keys.extend(notices.iter().map(NoticeInfo::key));

        assert_eq!(driver.propose_one(&[&half], set_rule(CARTS, 0)), UNAVAILABLE);
        assert_eq!(
            driver.propose_one(&[&half], ack_notices(CARTS, early_ids.clone())),
            UNAVAILABLE
        );
        assert_eq!(range, ShardRange::new(number, 2).unwrap());
        let mut own_ids = early_ids.clone();
        own_ids.retain(|id| id.routing_hash(KeyRouting::HashTag) >> 63 == u64::from(number));
        assert_eq!(driver.propose_one(&[&half], ack_notices(CARTS, own_ids.clone())), OK);
        assert_eq!(count(), notices.len() - own_ids.len());
    }
    let mut expected = Vec::from_iter((0..VALUES).map(any_key));
    expected.sort();
    keys.sort();
    assert!(keys == expected);
}

#[test]
fn after_a_move_to_another_cell_only_the_new_group_has_the_notices() {
    let mut shard = KeepingShard::new();
    shard.propose([put(cart("a"), "before", 1), put(cart("b"), "after", 9)]);
    shard.settle_after(1);
    let ids = shard.ids();
    let moved = ShardRange::ALL.group_at_version(1).unwrap();
    shard.propose([Command::HandOver(HandOverCommand::BeginMove(moved))]);
    let KeepingShard { one: old, mut driver, .. } = shard;
    let new = copy_for(moved, &old, None).unwrap();
    driver.continue_after(&new);
    let seal = HandOverCommand::Seal(old.shard.hand_over().unwrap().id);
    driver.propose_one(&[&old, &new], Command::HandOver(seal));
    driver.now_ms += 8;
    driver.propose_one(&[&old, &new], Command::Tick);

    assert!(list_notices(&old.shard, CARTS).is_empty());
    assert_eq!(list_notices(&new.shard, CARTS).len(), 2);
    assert_eq!(driver.propose_one(&[&old], ack_notices(CARTS, ids.clone())), UNAVAILABLE);
    driver.continue_after(&new);
    assert_eq!(driver.propose_one(&[&new], ack_notices(CARTS, ids)), OK);
    assert_eq!(read_notices(&new.shard, CARTS)[0].data, "after");
}
