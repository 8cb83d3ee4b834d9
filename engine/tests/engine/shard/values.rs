//! Values on replicas: against a model, with repeated requests, and while a snapshot is written.

use std::collections::BTreeMap;

use bytes::Bytes;
use switchboard_engine::{
    Expiry, Rules,
    internal::{
        Command, Erase, RaiseFormat, Reply, ShardOptions, ValueCondition, ValueKey,
        ValueOperation::{self, Delete, DeleteAll, Increment, Put, Touch},
        ValueOutcome, ValueReply, WriteValue,
        fs::sim::Random,
        limits::VALUE_REPLY_LIFE_MS,
    },
};

use super::{
    slow_exports::InterruptedOutput,
    support::{LogDriver, TestReplica, id},
};

const PURGING: ShardOptions = ShardOptions { purge_after_checkpoint: true };

fn key(user: &str, key: &str) -> ValueKey {
    ValueKey::new(user.as_bytes(), b"web", key.as_bytes()).unwrap()
}

fn command(name: &str, operation: ValueOperation, expiry: Expiry) -> Command {
    Command::WriteValue(WriteValue::new(key("", name), operation, expiry))
}

fn apply(driver: &mut LogDriver, replicas: &[&TestReplica], write: WriteValue) -> ValueReply {
    let reply = driver.propose_one(replicas, Command::WriteValue(write));
    let Reply::Value(reply) = reply else { panic!("{reply:?}") };
    reply
}

pub(crate) fn sample_commands() -> Vec<Command> {
    let mut guarded = WriteValue::new(key("ann", "n"), Increment(-7), Expiry::AfterMs(300));
    guarded.if_version = Some(0);
    guarded.request = Some((id(1), 2));
    let mut touch = WriteValue::new(key("", "a"), Touch, Expiry::AtMs(1 << 42));
    touch.condition = ValueCondition::LivesLonger;
    let delete_all = WriteValue::new(key("bob", ""), DeleteAll, Expiry::Keep);
    let plain =
        [command("a", Put("text".into()), Expiry::Never), command("b", Delete, Expiry::Keep)];
    plain.into_iter().chain([guarded, touch, delete_all].map(Command::WriteValue)).collect()
}

/// Data, version and expiry by user and key.
type ValueModel = BTreeMap<(&'static str, String), (Bytes, u64, u64)>;

fn write_at_random(
    model: &mut ValueModel,
    driver: &mut LogDriver,
    replicas: &[&TestReplica],
    random: &mut Random,
) {
    let name = (["", "ann", "anna"][random.below(3) as usize], random.below(12).to_string());
    let old = model.get(&name).cloned();
    let version = old.as_ref().map_or(0, |it| it.1);
    let at_ms = driver.now_ms + 1 + random.below(900);
    let data = Bytes::from(vec![
        random.below(256) as u8;
        [0, 9, 4_096, 4_097, 30_000][random.below(5) as usize]
    ]);
    let (operation, new) = match random.below(40) {
        0 if !name.0.is_empty() => {
            model.retain(|(user, _), _| *user != name.0);
            driver.propose_one(replicas, Command::Erase(Erase { user: name.0.into() }));
            return;
        }
        0..8 => (Delete, None),
        8..16 => (Touch, old.map(|it| it.0)),
        _ => (Put(data.clone()), Some(data)),
    };
    let mut write = WriteValue::new(key(name.0, &name.1), operation.clone(), Expiry::AtMs(at_ms));
    write.if_version = [None, None, Some(0), Some(version)][random.below(4) as usize];
    let is_refused = write.if_version.is_some_and(|expected| expected != version);
    let reply = apply(driver, replicas, write);
    assert_eq!(reply.outcome == ValueOutcome::ConditionFailed, is_refused);
    assert_eq!(reply.version > version, !is_refused && matches!(operation, Put(_)));
    match new {
        _ if is_refused => None,
        Some(data) => model.insert(name, (data, reply.version, at_ms)),
        None => model.remove(&name),
    };
}

fn read_all(replica: &TestReplica) -> ValueModel {
    let mut found = ValueModel::new();
    for user in ["", "ann", "anna"] {
        for info in replica.shard.scan_values(&key(user, ""), None, 100).values {
            let name = String::from_utf8(info.key().to_vec()).unwrap();
            assert_eq!(replica.shard.find_value(&key(user, &name)).as_ref(), Some(&info));
            let data = Bytes::from_owner(replica.shard.load_value(info.clone()).unwrap().unwrap());
            found.insert((user, name), (data, info.version(), info.expires_at_ms().unwrap()));
        }
    }
    found
}

#[test]
fn values_agree_with_a_model_through_checkpoints_restarts_and_imports() {
    for seed in 0..4 {
        let mut random = Random::new(seed);
        let mut model = ValueModel::new();
        let [mut one, mut other] = [seed, seed + 100].map(|seed| TestReplica::new(seed, PURGING));
        let mut driver = LogDriver::initialize(&[&one, &other], Rules::default());
        let to = if seed % 2 == 0 { 1 } else { 5 };
        driver.propose_one(&[&one, &other], Command::RaiseFormat(RaiseFormat { to }));
        for step in 0..300 {
            driver.now_ms += random.below(20);
            model.retain(|_, value| value.2 > driver.now_ms);
            write_at_random(&mut model, &mut driver, &[&one, &other], &mut random);
            match random.below(30) {
                0..3 => drop(one.shard.checkpoint().unwrap()),
                3 => one = one.reopen_after_power_cut(),
                4 => {
                    let mut export = Vec::new();
                    one.shard.export(&mut export).unwrap();
                    other = TestReplica::new(step, PURGING);
                    other.shard.import(&mut &export[..]).unwrap();
                    driver.continue_after(&other);
                }
                _ => continue,
            }
            assert!(read_all(&one) == model && read_all(&other) == model, "{seed}, step {step}");
            assert_eq!(one.shard.state_hash(), other.shard.state_hash());
            assert_eq!(one.shard.value_stats(), other.shard.value_stats());
        }
    }
}

#[test]
fn the_entries_of_release_0_3_0_keep_its_count_of_memory() {
    let replica = TestReplica::new(1, PURGING);
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    // The name has 6 bytes, and the record 29.
    for (name, counts_compactly, bytes) in [("a", false, 29 + 12 + 256), ("b", true, 2 * (29 + 56))]
    {
        let mut write = WriteValue::new(key("", name), Put("v".into()), Expiry::Never);
        for (less, outcome) in [(1, ValueOutcome::MemoryFull), (0, ValueOutcome::Applied)] {
            write.memory_bytes_max = bytes - less;
            write.counts_compactly = counts_compactly;
            assert_eq!(apply(&mut driver, &[&replica], write.clone()).outcome, outcome);
        }
    }
}

#[test]
fn a_repeated_write_gets_its_first_reply_also_after_a_restart() {
    let mut replica = TestReplica::new(1, PURGING);
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let add = |sequence| {
        let mut write = WriteValue::new(key("", "n"), Increment(1), Expiry::Never);
        write.request = Some((id(1), sequence));
        write
    };
    let first = apply(&mut driver, &[&replica], add(1));
    replica.shard.checkpoint().unwrap();
    replica = replica.reopen();
    assert_eq!(apply(&mut driver, &[&replica], add(1)), first);
    assert_eq!(apply(&mut driver, &[&replica], add(2)).number, 2);
    assert_eq!(apply(&mut driver, &[&replica], add(1)).outcome, ValueOutcome::Superseded);
    assert_eq!(replica.shard.value_stats().values, 1);

    driver.now_ms += VALUE_REPLY_LIFE_MS;
    driver.propose_one(&[&replica], command("n", Delete, Expiry::Keep));
    assert_eq!(replica.shard.value_stats().memory_bytes, 0);
}

#[test]
fn neighbouring_request_ids_are_remembered_and_forgotten_each_by_itself() {
    let mut replica = TestReplica::new(1, PURGING);
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let add = |driver: &mut LogDriver, replica: &TestReplica, ids: &[u128]| {
        let commands = ids.iter().map(|id| {
            let mut write = WriteValue::new(key("", "n"), Increment(1), Expiry::Never);
            write.request = Some((id.to_be_bytes(), 1));
            Command::WriteValue(write)
        });
        let number = |reply| match reply {
            Reply::Value(reply) => reply.number,
            other => panic!("{other:?}"),
        };
        Vec::from_iter(
            driver.propose(&[replica], &Vec::from_iter(commands)).into_iter().map(number),
        )
    };
    driver.propose_one(&[&replica], Command::RaiseFormat(RaiseFormat { to: 5 }));
    assert_eq!(add(&mut driver, &replica, &[14]), [1]);
    driver.propose_one(&[&replica], Command::RaiseFormat(RaiseFormat { to: 6 }));
    assert_eq!(add(&mut driver, &replica, &[15, 14, 16, 3, 15, 16]), [2, 1, 3, 4, 2, 3]);
    driver.now_ms += VALUE_REPLY_LIFE_MS - 1;
    assert_eq!(add(&mut driver, &replica, &[4, 3]), [5, 4]);
    replica.shard.checkpoint().unwrap();
    replica = replica.reopen();
    assert_eq!(add(&mut driver, &replica, &[3, 4, 14, 15, 16]), [4, 5, 1, 2, 3]);
    driver.now_ms += 1;
    assert_eq!(add(&mut driver, &replica, &[3, 4, 14, 15, 16]), [6, 5, 7, 8, 9]);

    driver.now_ms += VALUE_REPLY_LIFE_MS;
    driver.propose_one(&[&replica], command("n", Delete, Expiry::Keep));
    assert_eq!(replica.shard.value_stats().memory_bytes, 0);
}

#[test]
fn values_that_expire_together_are_hidden_at_once_and_freed_in_small_steps() {
    let replica = TestReplica::new(1, PURGING);
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    let put = |n: u32| command(&n.to_string(), Put("x".into()), Expiry::AfterMs(5));
    driver.propose(&[&replica], &Vec::from_iter((0..1_000).map(put)));
    driver.now_ms += 5;
    for left in [742, 484, 226, 0] {
        driver.propose_one(&[&replica], Command::Tick);
        assert_eq!(replica.shard.find_value(&key("", "999")), None);
        assert_eq!(replica.shard.value_stats().values, left);
        assert_eq!(replica.shard.has_expiry_backlog(driver.now_ms), left > 256);
    }
    assert_eq!(replica.shard.next_due_ms(), None);
}

#[test]
fn an_export_has_the_values_of_its_first_moment() {
    let replica = TestReplica::new(1, PURGING);
    let mut random = Random::new(1);
    let mut driver = LogDriver::initialize(&[&replica], Rules::default());
    // Enough for several sections, so that writes also come between two buckets.
    for n in 0..700 {
        let put = command(&n.to_string(), Put(vec![1; 4_000].into()), Expiry::Never);
        driver.propose_one(&[&replica], put);
    }
    let before = replica.shard.state_hash();
    let mut out = InterruptedOutput(Vec::new(), || {
        let operations = [Delete, Touch, Put("new".into())].into_iter().cycle().take(60);
        let change = |it| command(&random.below(800).to_string(), it, Expiry::AfterMs(9));
        driver.propose(&[&replica], &Vec::from_iter(operations.map(change)));
    });
    replica.shard.export(&mut out).unwrap();
    let other = TestReplica::new(2, PURGING);
    other.shard.import(&mut &out.0[..]).unwrap();
    assert_eq!(other.shard.state_hash(), before);
    assert_ne!(replica.shard.state_hash().1, before.1);
}
