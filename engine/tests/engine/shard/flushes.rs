//! A flush hides a namespace at once, and later entries free it.

use switchboard_engine::{
    Expiry, Rules,
    internal::{
        Command, ShardOptions, ValueKey,
        ValueOperation::{self, Flush, Increment, Put},
        WriteValue,
    },
};

use super::support::{LogDriver, TestReplica};

const PURGING: ShardOptions = ShardOptions { purge_after_checkpoint: true };

fn key(user: &str, namespace: &str, number: u32) -> ValueKey {
    ValueKey::new(user.as_bytes(), namespace.as_bytes(), format!("{number:05}").as_bytes()).unwrap()
}

fn write(key: ValueKey, operation: ValueOperation) -> Command {
    Command::WriteValue(WriteValue::new(key, operation, Expiry::AfterMs(60_000)))
}

#[test]
fn a_flush_hides_all_at_once_through_restarts_and_imports_and_is_freed_in_small_steps() {
    let [mut one, mut other] = [1, 2].map(|seed| TestReplica::new(seed, PURGING));
    let mut driver = LogDriver::initialize(&[&one], Rules::default());
    let keys = (0..3_000).map(|n| key("", "web", n)).chain([key("ann", "web", 0), key("", "w", 0)]);
    for puts in Vec::from_iter(keys.map(|key| write(key, Put("7".into())))).chunks(500) {
        driver.propose(&[&one], puts);
    }
    let full_bytes = one.shard.value_stats().memory_bytes;
    // The increment comes right after the flush, and finds no value.
    let [first, last] = [0, 2_999].map(|number| key("", "web", number));
    driver.propose(&[&one], &[write(first.clone(), Flush), write(last.clone(), Increment(1))]);

    let mut entries = 0;
    while one.shard.has_expiry_backlog(driver.now_ms) {
        one.shard.checkpoint().unwrap();
        one = one.reopen();
        let mut export = Vec::new();
        one.shard.export(&mut export).unwrap();
        other = TestReplica::new(2, PURGING);
        other.shard.import(&mut &export[..]).unwrap();
        driver.continue_after(&other);
        driver.propose_one(&[&one, &other], Command::Tick);
        entries += 1;
        for shard in [&one.shard, &other.shard] {
            assert_eq!(shard.find_value(&key("", "web", 2_998)), None);
            assert_eq!(&*shard.find_value(&last).unwrap().into_small_value().unwrap(), b"1");
            let page = shard.scan_values(&ValueKey::new(b"", b"web", b"029").unwrap(), None, 200);
            let live = page.values.iter().filter(|it| it.expires_at_log_time_ms() != Some(0));
            assert_eq!(live.count(), 1);
            let stats = shard.namespace_stats(&first);
            assert_eq!((shard.value_stats().values, stats.values, stats.expiring), (3, 1, 1));
        }
        assert_eq!(one.shard.state_hash(), other.shard.state_hash());
    }
    assert_eq!(entries, 6);
    assert!(other.shard.value_stats().memory_bytes < full_bytes / 900);
    assert!(
        [key("ann", "web", 0), key("", "w", 0)].iter().all(|it| one.shard.find_value(it).is_some())
    );
}
