//! The table against a sorted map, and readers beside a writer. Miri runs these tests with fewer steps.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use super::{ScanDirection, ValueSnapshot, ValueState};
use crate::{
    fs::sim::Random,
    limits::USER_VALUES_MAX,
    value::{NEVER, NameRange, ValueChange, ValueKey, ValueRecord},
};

const KEYS: u64 = if cfg!(miri) { 40 } else { 1_500 };

type SortedRecords = BTreeMap<ValueKey, ValueRecord>;

/// Keys of several lengths. Many share more than the bytes of a hint, and some are prefixes of others.
fn key(number: u64) -> ValueKey {
    let digits = (number / 4).to_string();
    let text = match number % 4 {
        0 => digits.into_bytes(),
        1 => [digits.as_bytes(), &[0]].concat(),
        2 => format!("a long prefix that is not stored inline: {digits}").into_bytes(),
        _ => [&[u8::MAX; 6], digits.as_bytes()].concat(),
    };
    ValueKey::new(b"", b"web", &text).unwrap()
}

fn record(key: &ValueKey, version: u64, expires_at_ms: u64) -> ValueRecord {
    ValueRecord::new(key, version, expires_at_ms, &version.to_le_bytes(), None)
}

fn change_at_random(state: &ValueState, model: &mut SortedRecords, random: &mut Random, step: u64) {
    let table = &mut *state.table.lock();
    let key = key(random.below(KEYS));
    let at_ms = if random.one_in(4) { NEVER } else { 1 + random.below(50) };
    // The table fills and empties in turn.
    let removes = random.below(8) < if (step / (4 * KEYS)).is_multiple_of(2) { 1 } else { 7 };
    let new = match model.get(&key) {
        _ if removes => None,
        Some(old) if random.one_in(2) => Some(old.with_expiry(at_ms)),
        _ => Some(record(&key, step, at_ms)),
    };
    match new {
        Some(new) => table.insert(model.entry(key).insert_entry(new).get().clone()),
        None => table
            .remove(model.remove_entry(&key).map_or(key, |it| it.0).name(), ValueChange::Deleted),
    }
}

fn expire_some(state: &ValueState, model: &mut SortedRecords, now_ms: u64, max: usize) {
    let mut due: Vec<_> =
        model.values().filter(|it| it.expires_at_ms() <= now_ms).cloned().collect();
    due.sort_by_key(|it| (it.expires_at_ms(), it.version()));
    let table = &mut *state.table.lock();
    assert_eq!(table.has_more_expired(max, now_ms), due.len() > max);
    assert_eq!(table.remove_expired(now_ms, max), due.len() <= max);
    due.iter().take(max).for_each(|it| drop(model.remove(&it.key())));
    let earliest = model.values().map(ValueRecord::expires_at_ms).min();
    assert_eq!(table.next_expiry_ms(), earliest.filter(|at_ms| *at_ms != NEVER));
}

fn check_reads(state: &ValueState, model: &SortedRecords, random: &mut Random) {
    let [one, other] = [(); 2].map(|()| key(random.below(KEYS)));
    assert_eq!(state.index.get(&one).as_ref(), model.get(&one));
    let end = if random.one_in(4) { None } else { Some(other) };
    let range = NameRange { start: one.clone(), end };
    let expected = || model.values().filter(|it| range.contains(it.name())).cloned();
    let max = 1 + random.below(KEYS / 4) as usize;
    let list = |direction| state.index.list(&range, direction, max);
    assert!(list(ScanDirection::Forward).into_iter().eq(expected().take(max)));
    assert!(list(ScanDirection::Backward).into_iter().eq(expected().rev().take(max)));
    assert_eq!(state.index.count(&range), expected().count() as u64);
    let in_bucket = expected().filter(|it| it.key().bucket() == one.bucket());
    assert!(state.index.list_bucket(one.bucket(), &range, usize::MAX).into_iter().eq(in_bucket));
    assert_eq!(state.table.lock().namespace_stats(&one).values, model.len() as u64);
}

#[test]
fn the_table_agrees_with_a_sorted_map_through_snapshots_and_reloads() {
    let mut random = Random::new(1);
    let mut model = SortedRecords::new();
    let mut state = Arc::new(ValueState::new(0, 0));
    let mut step = 0;
    for round in 0..if cfg!(miri) { 8 } else { 40 } {
        let snapshot = ValueSnapshot::begin(&state);
        let at_snapshot = model.clone();
        let mut records = snapshot.take_records();
        let mut seen = Vec::new();
        for _ in 0..KEYS {
            step += 1;
            change_at_random(&state, &mut model, &mut random, step);
            seen.extend(random.one_in(2).then(|| records.next()).flatten());
            if random.one_in(KEYS / 8) {
                state.table.lock().defragment();
            }
            if random.one_in(KEYS / 4) {
                expire_some(&state, &mut model, random.below(20), random.below(KEYS / 8) as usize);
                check_reads(&state, &model, &mut random);
            }
        }
        seen.extend(records);
        seen.sort_by_key(|it| it.key());
        assert!(seen.iter().eq(at_snapshot.values()), "round {round}");
        if round % 3 == 2 {
            let stats = state.table.lock().stats();
            state = Arc::new(ValueState::new(0, 0));
            assert!(state.table.lock().fill(model.values().rev().cloned().collect()));
            assert_eq!(state.table.lock().stats(), stats);
        }
    }
}

#[test]
#[cfg(not(miri))]
fn a_checkpoint_that_writes_outrun_hurries_and_slows_them_down() {
    use crate::budget::{BackgroundBudget, Urgency, is_job_urgent};

    let state = Arc::new(ValueState::new(0, 0));
    let write = |count: u64, version: u64| {
        for number in 0..count {
            let record = ValueRecord::new(&key(number), version, NEVER, &[7; 4_000], None);
            state.table.lock().insert(record);
        }
    };
    write(2_000, 1);
    for (replaced, is_outrun) in [(200, false), (2_000, true)] {
        let _job = Arc::new(BackgroundBudget::new(true)).begin_job(Urgency::Normal, u64::MAX);
        let snapshot = ValueSnapshot::begin(&state);
        write(replaced, replaced);
        assert!(!ValueSnapshot::is_any_outrun(&state), "no writer waits for a backup");
        snapshot.slow_writers_down();
        assert_eq!(ValueSnapshot::is_any_outrun(&state), is_outrun);
        assert_eq!(snapshot.take_records().count(), 2_000);
        assert_eq!(is_job_urgent(), is_outrun);
        assert!(!ValueSnapshot::is_any_outrun(&state));
    }
}

#[test]
fn the_estimate_of_a_sweep_rises_with_large_batches_and_falls_after_them() {
    let state = ValueState::new(0, 0);
    let table = &mut *state.table.lock();
    for number in 0..400 {
        let version = if number < 100 { 0 } else { number };
        table.insert(record(&key(number), version, 1));
    }
    assert_eq!(table.estimate_sweep(8), 8);
    table.remove_expired(1, 100);
    assert_eq!(table.estimate_sweep(1), 100);
    while !table.remove_expired(1, 8) {}
    assert_eq!(table.estimate_sweep(8), 8);
}

#[test]
fn scans_agree_with_a_sorted_map_during_and_after_a_replay() {
    let mut random = Random::new(2);
    let mut model = SortedRecords::new();
    let state = ValueState::new(0, 0);
    let mut step = 0;
    for round in 0..if cfg!(miri) { 4 } else { 24 } {
        // Reads are frequent enough to keep the order, or rebuild it, or never come.
        let steps_per_read = [KEYS / 20, KEYS / 2, u64::MAX][round % 3];
        state.replay(|| {
            for _ in 0..KEYS {
                step += 1;
                change_at_random(&state, &mut model, &mut random, step);
                if step % steps_per_read == 0 {
                    check_reads(&state, &model, &mut random);
                }
            }
        });
        let all = state.index.list(&NameRange::all(), ScanDirection::Forward, usize::MAX);
        assert!(all.iter().eq(model.values()), "round {round}");
    }
}

#[test]
fn a_replay_may_remove_all_names_and_sorts_those_that_end_in_zeros() {
    let state = ValueState::new(0, 0);
    let keys = Vec::from_iter((0..20).map(|len| ValueKey::new(b"", b"", &vec![0; len]).unwrap()));
    let list = || state.index.list(&NameRange::all(), ScanDirection::Forward, usize::MAX);
    let insert = |key| state.table.lock().insert(record(key, 1, 5));
    state.replay(|| keys.iter().rev().for_each(insert));
    assert!(list().iter().map(|it| it.key()).eq(keys.clone()));
    state.replay(|| state.table.lock().remove_expired(5, usize::MAX));
    assert!(list().is_empty());
    insert(&keys[0]);
    assert_eq!(list().len(), 1);
}

#[test]
fn a_name_that_occurs_twice_is_not_loaded() {
    let records = [1, 2, 1].map(|number| record(&key(number), number, NEVER));
    assert!(!ValueState::new(0, 0).table.lock().fill(records.into()));
}

#[test]
fn readers_miss_no_name_that_stays_while_leaves_split_and_merge() {
    let state = ValueState::new(0, 0);
    let is_done = AtomicBool::new(false);
    let mut staying: Vec<_> = (0..KEYS).step_by(9).map(key).collect();
    staying.sort();
    staying.iter().for_each(|key| state.table.lock().insert(record(key, 1, NEVER)));
    let read = |direction| {
        let mut found = state.index.list(&NameRange::all(), direction, usize::MAX);
        if direction == ScanDirection::Backward {
            found.reverse();
        }
        assert!(found.is_sorted_by(|one, next| one.name() < next.name()));
        assert!(found.iter().all(|it| it.data() == Some(&it.version().to_le_bytes())));
        assert_eq!(found.iter().filter(|it| it.version() == 1).count(), staying.len());
        assert!(staying.iter().all(|key| state.get(key).is_some()));
    };
    std::thread::scope(|scope| {
        for direction in [ScanDirection::Forward, ScanDirection::Backward] {
            let read = &read;
            let is_done = &is_done;
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    read(direction);
                }
            });
        }
        for round in 2..if cfg!(miri) { 4 } else { 30 } {
            let others = || (0..KEYS).filter(|number| number % 9 != 0).map(key);
            others().for_each(|key| state.table.lock().insert(record(&key, round, round)));
            staying.iter().for_each(|key| state.table.lock().insert(record(key, 1, 99 + round)));
            assert!(state.table.lock().remove_expired(round, usize::MAX));
        }
        is_done.store(true, Ordering::Relaxed);
    });
}

#[test]
fn a_record_outlives_its_table_and_keeps_its_expiry() {
    let state = ValueState::new(0, 0);
    let key = key(0);
    state.table.lock().insert(record(&key, 1, 5));
    let read = state.index.get(&key).unwrap();
    state.table.lock().insert(read.with_expiry(9));
    assert!(state.index.get(&key).unwrap().is_same_allocation(&read), "a touch moves nothing");
    drop(state);
    assert_eq!(read, record(&key, 1, 5));
}

#[test]
#[cfg_attr(miri, ignore = "too many values")]
fn the_values_of_a_user_with_two_large_namespaces_are_counted_once() {
    const VALUES: u64 = 40_000;
    let key = |namespace, number: u64| ValueKey::new(b"acme", namespace, &number.to_be_bytes());
    let session = |number| key(b"sessions", number).unwrap();
    let state = ValueState::new(0, 0);
    let table = &mut *state.table.lock();
    for number in 0..VALUES {
        table.insert(record(&session(number), 1, if number < 10 { 5 } else { NEVER }));
        table.insert(record(&key(b"tokens", number).unwrap(), 1, NEVER));
    }
    assert!(table.has_room_for_user(&session(0), USER_VALUES_MAX - VALUES));
    assert!(!table.has_room_for_user(&session(0), USER_VALUES_MAX - VALUES + 1));
    table.insert(record(&session(VALUES), 2, NEVER));
    table.insert(record(&session(20), 2, NEVER));
    table.remove(session(30).name(), ValueChange::Deleted);
    table.remove(key(b"tokens", 0).unwrap().name(), ValueChange::Deleted);
    table.remove_expired(5, usize::MAX);
    let remembered = table.large_scopes.get_or_count(session(0).scope(), || panic!("a recount"));
    assert_eq!(remembered, VALUES - 10);
    table.remove_all(&ValueKey::of_user(b"acme"), 0);
    assert_eq!(table.large_scopes.get_or_count(session(0).scope(), || 7), 7, "it is forgotten");
}
