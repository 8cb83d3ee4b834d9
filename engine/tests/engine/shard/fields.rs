//! Hashes, sets and the longest values, on replicas. The fuzzers' model has their rules.

use switchboard_engine::{
    Command, Expiry,
    FieldAction::{self, Add, Increment, Put, Remove, Set},
    Fields, Reply, Rules, ShardOptions, ValueCondition, ValueKey, ValueKind, ValueOperation,
    ValueOutcome, WriteValue,
    limits::{FIELDS_BYTES_MAX, VALUE_BYTES_MAX},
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

#[test]
fn a_hash_grows_to_its_limit_and_survives_a_restart_and_an_import() {
    let mut replica = TestReplica::new(1, PURGING);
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

    replica = replica.reopen();
    let (other, mut export) = (TestReplica::new(2, PURGING), Vec::new());
    replica.shard.export(&mut export).unwrap();
    other.shard.import(&mut &export[..]).unwrap();
    assert_eq!(other.shard.state_hash(), replica.shard.state_hash());
    assert_eq!(other.shard.value_stats(), replica.shard.value_stats());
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
    let (pair, long) = ([("a", "1"), ("b", "2")], [("a", vec![0; VALUE_BYTES_MAX])]);
    for (kind, action, fields) in [
        (ValueKind::Hash, Set, Fields::default()),
        (ValueKind::Hash, Increment, Fields::from_iter(pair)),
        (ValueKind::Hash, Set, Fields::from_iter(long)),
        (ValueKind::Set, Add, Fields::from_iter(pair)),
        (ValueKind::String, Put, Fields::from_iter(pair)),
    ] {
        assert!(change("k", kind, action, fields).check().is_err(), "{kind:?} {action:?}");
    }
}
