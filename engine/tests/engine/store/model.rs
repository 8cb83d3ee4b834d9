//! Batches, updates and iterators against a sorted map, through kills and power cuts.

use std::{collections::BTreeMap, ops::Bound, sync::Arc, time::Duration};

use switchboard_engine::{
    Batch, Clock as _, Durability, Expiry, ManualClock, Options, Store, ValueError,
    internal::{
        fs::sim::{Random, SimFiles},
        log::WriterMode,
    },
};

use super::{START_MS, options};

/// The bytes and the expiry of each key.
type ValueModel = BTreeMap<Vec<u8>, (Vec<u8>, u64)>;

fn choose_key(random: &mut Random) -> Vec<u8> {
    (0..random.below(4)).map(|_| [0, 1, b'a', b'b', u8::MAX][random.below(5) as usize]).collect()
}

fn choose_value(random: &mut Random) -> Vec<u8> {
    vec![random.next() as u8; if random.one_in(8) { 4_097 } else { random.below(40) as usize }]
}

/// Returns the batch, and the model after it unless one of its conditions fails.
fn choose_batch(
    model: &ValueModel,
    now_ms: u64,
    random: &mut Random,
) -> (Batch, Option<ValueModel>) {
    let mut batch = Batch::new();
    let mut next = model.clone();
    let mut holds = true;
    for _ in 0..=random.below(4) {
        let key = choose_key(random);
        let ttl_ms = 1 + random.below(300);
        match random.below(8) {
            0 => {
                batch.require_absent(&key);
                holds &= !next.contains_key(&key);
            }
            1 => {
                batch.delete(&key);
                next.remove(&key);
            }
            2 => {
                batch.touch(&key, Expiry::AfterMs(ttl_ms));
                next.entry(key).and_modify(|it| it.1 = now_ms + ttl_ms);
            }
            _ => {
                let value = choose_value(random);
                batch.put(&key, &value, Expiry::AfterMs(ttl_ms));
                next.insert(key, (value, now_ms + ttl_ms));
            }
        }
    }
    (batch, holds.then_some(next))
}

fn read_all(store: &Store) -> ValueModel {
    let values = store.values().iter().map(Result::unwrap);
    values
        .map(|it| (it.key().to_vec(), (it.to_vec(), it.info().expires_at_ms().unwrap())))
        .collect()
}

/// Takes keys from both ends of a range or a prefix, at random.
fn check_iterator(store: &Store, model: &ValueModel, random: &mut Random) {
    let [start, end] = [(); 2].map(|()| match (random.below(3), choose_key(random)) {
        (0, key) => Bound::Included(key),
        (1, key) => Bound::Excluded(key),
        _ => Bound::Unbounded,
    });
    let range = (start, end);
    let prefix = random.one_in(3).then(|| choose_key(random));
    let mut found = match &prefix {
        Some(prefix) => store.values().prefix(prefix),
        None => store.values().range(range.clone()),
    };
    let mut expected = model.keys().filter(|key| match &prefix {
        Some(prefix) => key.starts_with(prefix),
        None => std::ops::RangeBounds::contains(&range, *key),
    });
    loop {
        let (found, expected) = match random.one_in(2) {
            true => (found.next(), expected.next()),
            false => (found.next_back(), expected.next_back()),
        };
        assert_eq!(found.map(|it| it.unwrap().key().to_vec()).as_ref(), expected, "{range:?}");
        if expected.is_none() {
            return;
        }
    }
}

fn write_at_random(store: &Store, model: &mut ValueModel, now_ms: u64, random: &mut Random) {
    let key = choose_key(random);
    let value = choose_value(random);
    let ttl_ms = 1 + random.below(300);
    match random.below(200) {
        0 => assert_eq!(store.values().clear().unwrap(), std::mem::take(model).len() as u64),
        1..50 => {
            let (batch, next) = choose_batch(model, now_ms, random);
            let result = store.values().apply(&batch);
            assert_eq!(matches!(result, Err(ValueError::Conflict { .. })), next.is_none());
            next.into_iter().for_each(|next| *model = next);
        }
        50..70 => {
            let expected = model.remove(&key).map(|it| it.0);
            let toggle = |old: Option<&[u8]>| {
                assert_eq!(old, expected.as_deref());
                old.is_none().then_some(&value)
            };
            let new = store.values().update(&key, Expiry::AfterMs(ttl_ms), toggle).unwrap();
            model.extend(new.map(|new| (key, (new.clone(), now_ms + ttl_ms))));
        }
        _ => {
            store.put(&key, &value, Expiry::AfterMs(ttl_ms)).unwrap();
            model.insert(key, (value, now_ms + ttl_ms));
        }
    }
}

#[test]
fn all_calls_agree_with_a_sorted_map_through_kills_in_both_durabilities() {
    for seed in 0..3 {
        let dir = tempfile::tempdir().unwrap();
        let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
        let mut random = Random::new(seed);
        let mut model = ValueModel::new();
        let mut options = Options { clock: clock.clone(), ..Options::default() };
        // Dropping a store with a stepped log is like killing its process.
        options.log.writer = WriterMode::Stepped;
        options.log.segment_bytes = 256 << 10;
        let mut hash = None;
        for life in 0..8 {
            let durability = if life % 4 == 3 { Durability::Synced } else { Durability::Mapped };
            let read_only = hash.map(|_| Store::open_read_only(&dir, options.clone()).unwrap());
            assert!(read_only.into_iter().all(|store| read_all(&store) == model));
            let store = Store::open_with(&dir, options.clone(), durability).unwrap();
            assert!(hash.is_none_or(|it| it == store.state_hash()), "seed {seed}, life {life}");
            for _ in 0..if durability == Durability::Mapped { 300 } else { 30 } {
                clock.advance(Duration::from_millis(random.below(6) / 4));
                model.retain(|_, value| value.1 > clock.unix_ms());
                write_at_random(&store, &mut model, clock.unix_ms(), &mut random);
                match random.below(200) {
                    0 => store.checkpoint().unwrap(),
                    1..20 => check_iterator(&store, &model, &mut random),
                    _ => {}
                }
            }
            assert!(read_all(&store) == model, "seed {seed}, life {life}");
            hash = Some(store.state_hash());
        }
    }
}

#[test]
fn a_power_cut_at_any_operation_keeps_each_batch_whole() {
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    for crash_after in crate::sample_cases(1..) {
        let files = SimFiles::new(crash_after);
        let mut random = Random::new(1);
        let mut options = Options { checkpoint_bytes: 15_000, ..options(&files, &clock) };
        options.log.writer = WriterMode::Stepped;
        let store = Store::open("/store", options.clone()).unwrap();
        files.crash_at(files.operations() + crash_after);
        let mut answered = ValueModel::new();
        let mut unanswered = None;
        for _ in 0..16 {
            let (batch, next) = choose_batch(&answered, START_MS, &mut random);
            if let Err(ValueError::Store(_)) = store.values().apply(&batch) {
                unanswered = next;
                break;
            }
            answered = next.unwrap_or(answered);
        }
        drop(store);
        if !files.is_down() {
            return assert!(crash_after > 50 && answered.values().any(|it| it.0.len() > 4_096));
        }
        files.power_cut();
        let found = read_all(&Store::open("/store", options).unwrap());
        assert!(found == answered || Some(found) == unanswered, "crash at {crash_after}");
    }
}
