//! Hashes, sets, sorted sets, and the longest values and keys, on replicas. The fuzzers' model has
//! their rules.

use switchboard_engine::{
    Expiry, Fields, Rules, SortedSet, ValueKind,
    internal::{
        Command,
        FieldAction::{self, Add, Increment, Put, Remove, Set},
        Reply, ShardOptions, ValueCondition, ValueKey, ValueOperation, ValueOutcome, WriteValue,
        limits::{FIELDS_BYTES_MAX, VALUE_BYTES_MAX, VALUE_KEY_BYTES_MAX},
    },
};

use super::support::{LogDriver, TestReplica};

const PURGING: ShardOptions = ShardOptions { purge_after_checkpoint: true };

fn key(key: &str) -> ValueKey {
    ValueKey::new(b"", b"", key.as_bytes()).unwrap()
}

fn change(name: &str, kind: ValueKind, action: FieldAction, fields: Fields) -> Command {
    let operation = ValueOperation::Fields(kind, action, fields);
    Command::WriteValue(WriteValue::new(key(name), operation, Expiry::AfterMs(60_000)))
}

pub(crate) fn sample_commands() -> Vec<Command> {
    let hash = |action, fields: &[(&str, &str)]| {
        change("h", ValueKind::Hash, action, fields.iter().copied().collect())
    };
    let mut touch = WriteValue::new(key("h"), ValueOperation::Touch, Expiry::Keep);
    touch.condition = ValueCondition::ExpiresThen;
    let flushed = ValueKey::new(b"", b"1", b"k").unwrap();
    let [put, flush] = [ValueOperation::Put("v".into()), ValueOperation::Flush].map(|operation| {
        Command::WriteValue(WriteValue::new(flushed.clone(), operation, Expiry::Never))
    });
    vec![
        hash(Put, &[("a", "1"), ("b", "2")]),
        hash(Set, &[("c", "3")]),
        hash(Increment, &[("a", "-7")]),
        hash(Remove, &[("b", "")]),
        change("s", ValueKind::Set, Add, Fields::from_iter([("member", "")])),
        Command::WriteValue(touch),
        Command::WriteValue(WriteValue::new(key("x"), ValueOperation::DeleteRenamed, Expiry::Keep)),
        put,
        flush,
    ]
}

fn build_members(members: impl IntoIterator<Item = (String, f64)>) -> Fields {
    members.into_iter().map(|(name, score)| (name, SortedSet::encode_score(score))).collect()
}

fn write(key: ValueKey, operation: ValueOperation) -> Command {
    Command::WriteValue(WriteValue::new(key, operation, Expiry::Never))
}

pub(crate) fn sample_sorted_set_commands() -> Vec<Command> {
    let sorted_set = |action, members: &[(&str, f64)]| {
        let members = members.iter().map(|(name, score)| (name.to_string(), *score));
        change("z", ValueKind::SortedSet, action, build_members(members))
    };
    vec![
        sorted_set(Put, &[("a", 2.5), ("b", -1.0), ("c", f64::INFINITY), ("d", 0.0)]),
        sorted_set(Set, &[("a", -2.5)]),
        sorted_set(Add, &[("b", 7.0), ("e", 7.0)]),
        change("z", ValueKind::SortedSet, Remove, Fields::from_iter([("d", "")])),
        write(key("z"), ValueOperation::RemoveRanks(0..1)),
        write(key(&"k".repeat(1_025)), ValueOperation::Put("v".into())),
    ]
}

/// Returns a replica that has imported the export of the restarted `replica`.
fn restart_and_copy(replica: TestReplica) -> TestReplica {
    let replica = replica.reopen();
    let other = TestReplica::new(2, PURGING);
    let mut export = Vec::new();
    replica.shard.export(&mut export).unwrap();
    other.shard.import(&mut &export[..]).unwrap();
    assert_eq!(other.shard.state_hash(), replica.shard.state_hash());
    assert_eq!(other.shard.value_stats(), replica.shard.value_stats());
    other
}

#[test]
fn a_large_sorted_set_logs_only_its_changes_and_survives_a_restart_and_an_import() {
    let replica = TestReplica::new(1, PURGING);
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    for first in (0..20_000).step_by(2_000) {
        let members = (first..first + 2_000).map(|it| (format!("m{it}"), f64::from(10_000 - it)));
        let command = change("z", ValueKind::SortedSet, Set, build_members(members));
        driver.propose_one(&[&replica], command);
    }
    replica.shard.checkpoint().unwrap();
    let one = change("z", ValueKind::SortedSet, Set, build_members([("m0".to_owned(), -0.5)]));
    for command in [one, write(key("z"), ValueOperation::RemoveRanks(0..9_998))] {
        assert!(command.encoded_len() < 50);
        driver.propose_one(&[&replica], command);
    }
    let info = restart_and_copy(replica).shard.find_value(&key("z")).unwrap();
    let members = info.sorted_set().unwrap();
    let first = [(&b"m10001"[..], -1.0), (b"m0", -0.5), (b"m10000", 0.0)];
    assert_eq!(Vec::from_iter(members.range(0..3)), first);
    assert_eq!((members.len(), members.count_up_to(0.0)), (10_002, 3));
    assert!(info.expires_at_ms().is_some());
}

#[test]
fn a_flush_of_the_longest_keys_goes_on_after_a_restart() {
    let replica = TestReplica::new(1, PURGING);
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let long_key = |number: u32| key(&format!("{number:VALUE_KEY_BYTES_MAX$}"));
    for number in 0..700 {
        driver.propose_one(&[&replica], write(long_key(number), ValueOperation::Put("v".into())));
    }
    driver.propose_one(&[&replica], write(key(""), ValueOperation::Flush));
    driver.propose_one(&[&replica], write(long_key(1_000), ValueOperation::Put("new".into())));
    assert!(replica.shard.has_expiry_backlog(0), "the flush is under way");
    replica.shard.checkpoint().unwrap();
    let copy = restart_and_copy(replica);
    driver.propose_one(&[&copy], Command::Tick);
    let page = copy.shard.scan_values(&key(""), None, 10);
    assert_eq!(Vec::from_iter(page.values.iter().map(|it| it.key())), [long_key(1_000).key()]);
}

#[test]
fn a_hash_grows_to_its_limit_and_survives_a_restart_and_an_import() {
    let replica = TestReplica::new(1, PURGING);
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let mut count = 0_u32;
    let refusal = loop {
        let fields = (count..count + 100).map(|number| (number.to_le_bytes(), [7; 60]));
        let command = change("h", ValueKind::Hash, Set, fields.collect());
        let Reply::Value(reply) = driver.propose_one(&[&replica], command) else { panic!() };
        if reply.outcome != ValueOutcome::Applied {
            break reply.outcome;
        }
        count += reply.number as u32;
    };
    assert_eq!(refusal, ValueOutcome::TooManyFields);
    replica.shard.checkpoint().unwrap();
    let one = change("h", ValueKind::Hash, Set, Fields::from_iter([(9_u32.to_le_bytes(), "new")]));
    assert!(one.encoded_len() < 50, "the log gets only the field");
    driver.propose_one(&[&replica], one);

    let other = restart_and_copy(replica);
    let value =
        other.shard.load_value(other.shard.find_value(&key("h")).unwrap()).unwrap().unwrap();
    let fields = Fields::decode(&value).unwrap();
    assert!(value.len() > FIELDS_BYTES_MAX - 7_000 && value.info().kind() == ValueKind::Hash);
    assert_eq!(
        (fields.len(), fields.get(&9_u32.to_le_bytes())),
        (count as usize, Some(&b"new"[..]))
    );
}

#[test]
fn fields_that_do_not_fit_their_kind_are_refused() {
    let pair = [("a", "1"), ("b", "2")];
    let long = [("a", vec![0; VALUE_BYTES_MAX])];
    for (kind, action, fields) in [
        (ValueKind::Hash, Set, Fields::default()),
        (ValueKind::Hash, Increment, Fields::from_iter(pair)),
        (ValueKind::Hash, Set, Fields::from_iter(long)),
        (ValueKind::Set, Add, Fields::from_iter(pair)),
        (ValueKind::SortedSet, Set, Fields::from_iter(pair)),
        (ValueKind::SortedSet, Put, build_members([("a".to_owned(), f64::NAN)])),
        (ValueKind::SortedSet, Increment, build_members([("a".to_owned(), 1.0)])),
        (ValueKind::String, Put, Fields::from_iter(pair)),
    ] {
        assert!(change("k", kind, action, fields).check().is_err(), "{kind:?} {action:?}");
    }
}
