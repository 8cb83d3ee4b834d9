//! Workers take and acknowledge the expired values of an embedded store.

use std::{collections::BTreeSet, pin::pin, sync::Arc, thread, time::Duration};

use futures::{FutureExt as _, executor::block_on};
use switchboard_engine::{
    AsyncStore, Batch, Durability, ExpiredValue, ExpiryReceipt, ManualClock, Options, Store,
    TakeOptions, ValueError, Values,
    directory::DEADLINE_NAMESPACE,
    internal::{
        fs::sim::SimFiles,
        limits::{TAKE_BYTES_MAX, TAKE_WAIT_MAX, VALUE_BYTES_MAX},
        log::WriterMode,
    },
};

use super::{START_MS, noise, options, values::SECOND};

pub(super) const DAY: Duration = Duration::from_hours(24);
const LEASE: Duration = Duration::from_secs(30);
pub(super) const AT_ONCE: TakeOptions = TakeOptions::new().lease(LEASE).wait(Duration::ZERO);
const WAITING: TakeOptions = AT_ONCE.wait(TAKE_WAIT_MAX);

/// Without threads, only the calls of a test write to the log.
fn stepped_options(clock: &Arc<ManualClock>) -> Options {
    let mut options = options(&SimFiles::new(1), clock);
    options.log.writer = WriterMode::Stepped;
    options.log.segment_bytes = 8 << 20;
    options
}

fn start() -> (Store, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let store = Store::open("/store", stepped_options(&clock)).unwrap();
    carts(&store).keep_expired(DAY).unwrap();
    (store, clock)
}

fn carts(store: &Store) -> Values<'_> {
    store.values().in_namespace("carts")
}

fn keys(expired: &[ExpiredValue]) -> Vec<&str> {
    expired.iter().map(|it| str::from_utf8(it.key()).unwrap()).collect()
}

/// The keys are the numbers below `count`.
fn put_many(values: Values<'_>, count: u32, ttl: Duration) {
    for numbers in Vec::from_iter(0..count).chunks(500) {
        let mut batch = Batch::new();
        for number in numbers {
            batch.put(number.to_string(), "tea", ttl);
        }
        values.apply(&batch).unwrap();
    }
}

#[test]
fn a_worker_gets_each_expired_value_whole_and_oldest_first() {
    let (store, clock) = start();
    let carts = carts(&store);
    carts.put("later", "jam", 2 * SECOND).unwrap();
    let version = carts.of_user("ann").put("sooner", "tea", SECOND).unwrap();
    carts.put("bought", "", SECOND).unwrap();
    carts.put("renewed", "", SECOND).unwrap();
    store.put("other namespace", "", SECOND).unwrap();
    carts.delete("bought").unwrap();
    carts.touch("renewed", DAY).unwrap();
    assert!(carts.take_expired(AT_ONCE).unwrap().is_empty());

    clock.advance(2 * SECOND);
    let expired = carts.take_expired(AT_ONCE).unwrap();
    assert_eq!(keys(&expired), ["sooner", "later"]);
    assert_eq!((expired[0].user(), expired[1].user()), (Some(&b"ann"[..]), None));
    assert_eq!(&expired[0].value()[..], b"tea");
    assert_eq!(expired[0].version(), version);
    assert_eq!(expired[0].expired_at_ms(), START_MS + 1_000);
    assert!(!format!("{expired:?}").contains("sooner"), "a key is often a secret");
}

#[test]
fn a_value_comes_again_after_its_lease_unless_it_is_acknowledged() {
    let (store, clock) = start();
    let carts = carts(&store);
    for key in ["a", "b", "c"] {
        carts.put(key, "", SECOND).unwrap();
    }
    clock.advance(SECOND);
    let first = carts.take_expired(AT_ONCE.max(2)).unwrap();
    assert_eq!(keys(&first), ["a", "b"]);
    let before = store.state_hash();
    let second = carts.take_expired(AT_ONCE.lease(2 * LEASE)).unwrap();
    assert_eq!(keys(&second), ["c"]);
    assert_eq!(store.state_hash(), before, "a take writes nothing");
    carts.ack_expired(&first[1..]).unwrap();

    clock.advance(LEASE - Duration::from_millis(1));
    assert!(carts.take_expired(AT_ONCE).unwrap().is_empty());
    clock.advance(Duration::from_millis(1));
    assert_eq!(keys(&carts.take_expired(AT_ONCE).unwrap()), ["a"]);

    clock.advance(LEASE);
    carts.ack_expired(second).unwrap();
    assert_eq!(keys(&carts.take_expired(AT_ONCE).unwrap()), ["a"], "a late ack counts");
}

#[test]
fn a_take_writes_nothing_for_the_expiries_of_another_namespace() {
    let (store, clock) = start();
    put_many(store.values(), 100, SECOND);
    carts(&store).put("cart", "", 2 * SECOND).unwrap();
    clock.advance(SECOND);
    let before = store.state_hash();
    assert!(carts(&store).take_expired(AT_ONCE).unwrap().is_empty());
    assert_eq!(store.state_hash(), before);
    clock.advance(SECOND);
    assert_eq!(keys(&carts(&store).take_expired(AT_ONCE).unwrap()), ["cart"]);
}

#[test]
fn a_receipt_travels_as_text_and_deletes_only_its_own_value() {
    let (store, clock) = start();
    let carts = carts(&store);
    store.values().keep_expired(DAY).unwrap();
    for _ in 0..2 {
        carts.put("ann", "", SECOND).unwrap();
        clock.advance(SECOND);
    }
    carts.put("ann", "live", None).unwrap();
    let text = carts.take_expired(AT_ONCE).unwrap()[0].receipt().to_string();
    let receipt: ExpiryReceipt = text.parse().unwrap();
    let unknown: ExpiryReceipt = "f".repeat(text.len()).parse().unwrap();

    store.values().ack_expired([receipt]).unwrap();
    store.values().in_namespace("no rule").ack_expired([receipt]).unwrap();
    assert_eq!(store.usage().unwrap().expired_values, 2);
    carts.ack_expired([receipt, unknown, receipt]).unwrap();
    assert_eq!(store.usage().unwrap().expired_values, 1);
    assert!(carts.get("ann").unwrap().is_some());

    let half = text.len() / 2;
    for bad in [String::new(), format!("{text}0"), "+1".repeat(half), "é".repeat(half)] {
        assert!(matches!(bad.parse::<ExpiryReceipt>(), Err(ValueError::InvalidReceipt)));
    }
}

#[test]
fn an_answer_is_bounded_in_bytes_but_has_a_value_of_any_size() {
    let (store, clock) = start();
    let carts = carts(&store);
    let half = TAKE_BYTES_MAX / 2 - 100;
    let sizes = [1, VALUE_BYTES_MAX, half, half, half];
    for (number, size) in (0_u8..).zip(sizes) {
        carts.put([number], noise(number.into(), size), SECOND).unwrap();
    }
    clock.advance(SECOND);
    for numbers in [0..1_u8, 1..2, 2..4, 4..5] {
        let expired = carts.take_expired(AT_ONCE).unwrap();
        assert_eq!(expired.len(), numbers.len());
        for (number, expired) in numbers.zip(expired) {
            assert!(expired.value()[..] == noise(number.into(), sizes[usize::from(number)]));
        }
        store.compact().unwrap();
    }
}

/// One take passes only 16,384 leased values. So it would find nothing if it began at the first of them.
#[test]
fn many_leases_and_a_rewritten_key_neither_slow_a_take_nor_disturb_its_order() {
    let (store, clock) = start();
    let carts = carts(&store);
    carts.put("never acknowledged", "", SECOND).unwrap();
    put_many(carts, 24_000, 2 * SECOND);
    carts.put("rewritten", "", 3 * SECOND).unwrap();
    clock.advance(3 * SECOND);
    carts.put("rewritten", "", None).unwrap();
    let oldest = carts.take_expired(AT_ONCE.max(1).lease(SECOND)).unwrap();
    assert_eq!(keys(&oldest), ["never acknowledged"]);

    let mut taken = Vec::new();
    while taken.len() < 24_001 {
        let expired = carts.take_expired(AT_ONCE.max(1_000)).unwrap();
        assert!(!expired.is_empty(), "after {}", taken.len());
        taken.extend(expired);
    }
    assert!(taken.is_sorted_by_key(|it| (it.expired_at_ms(), it.version())));
    assert_eq!(BTreeSet::from_iter(keys(&taken)).len(), 24_001);

    carts.put("new", "", SECOND).unwrap();
    clock.advance(SECOND);
    assert_eq!(keys(&carts.take_expired(AT_ONCE).unwrap()), ["never acknowledged"]);
    assert_eq!(keys(&carts.take_expired(AT_ONCE).unwrap()), ["new"]);
    carts.ack_expired(&taken).unwrap();
    assert_eq!(store.usage().unwrap().expired_values, 2);
}

#[test]
fn workers_on_several_threads_never_share_a_value() {
    let (store, clock) = start();
    let carts = carts(&store);
    put_many(carts, 5_000, SECOND);
    clock.advance(SECOND);
    let work = || {
        let mut taken = Vec::new();
        while store.usage().unwrap().expired_values + carts.count().unwrap() > 0 {
            let expired = carts.take_expired(AT_ONCE.max(70)).unwrap();
            carts.ack_expired(&expired).unwrap();
            taken.extend(expired);
        }
        taken
    };
    let mut taken = thread::scope(|scope| {
        let workers = [(); 3].map(|()| scope.spawn(work));
        workers.map(|worker| worker.join().unwrap()).concat()
    });
    // The two counts are not of one moment, so the workers may have left the last values.
    taken.extend(work());
    assert_eq!((taken.len(), BTreeSet::from_iter(keys(&taken)).len()), (5_000, 5_000));
}

/// Only a store on real files measures its load, and then commits an ack in pieces.
#[test]
fn a_worker_empties_a_backlog_beside_a_busy_writer() {
    let dir = tempfile::tempdir().unwrap();
    let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
    let options = Options { files: Options::default().files, ..stepped_options(&clock) };
    let store = Store::open_with(&dir, options, Durability::Mapped).unwrap();
    let carts = carts(&store);
    carts.keep_expired(DAY).unwrap();
    put_many(carts, 3_000, SECOND);
    clock.advance(SECOND);
    let mut count = 0;
    while count < 3_000 {
        put_many(store.values(), 100, DAY);
        let expired = carts.take_expired(AT_ONCE).unwrap();
        assert!(!expired.is_empty(), "after {count}");
        carts.ack_expired(&expired).unwrap();
        count += expired.len();
    }
    assert_eq!((count, store.usage().unwrap().expired_values), (3_000, 0));
}

#[test]
fn a_waiting_take_notices_a_sooner_expiry_and_the_end_of_a_lease() {
    let (store, clock) = start();
    let carts = AsyncStore::from(store).in_namespace("carts");
    block_on(carts.put("later", "", DAY)).unwrap();
    let mut take = pin!(carts.take_expired(WAITING));
    assert!(take.as_mut().now_or_never().is_none());
    block_on(carts.put("sooner", "", SECOND)).unwrap();
    clock.advance(SECOND);
    assert_eq!(keys(&block_on(take).unwrap()), ["sooner"]);

    let mut take = pin!(carts.take_expired(WAITING));
    assert!(take.as_mut().now_or_never().is_none());
    clock.advance(LEASE);
    let expired = block_on(take).unwrap();
    assert_eq!(keys(&expired), ["sooner"]);
    block_on(carts.ack_expired(&expired)).unwrap();
    clock.advance(LEASE);
    let briefly = AT_ONCE.wait(Duration::from_millis(1));
    assert!(block_on(carts.take_expired(briefly)).unwrap().is_empty());
}

#[test]
fn a_dropped_take_leaves_its_values_to_the_next_one() {
    let (store, clock) = start();
    carts(&store).put("large", noise(1, 100_000), SECOND).unwrap();
    let carts = AsyncStore::from(store).in_namespace("carts");
    assert!(carts.take_expired(WAITING).now_or_never().is_none());
    clock.advance(SECOND);
    assert!(block_on(carts.get("large")).unwrap().is_none());
    // This take waits for the read pool, unless that is very quick. The clock ends no lease.
    let finished = carts.take_expired(WAITING).now_or_never();
    let expired = finished.unwrap_or_else(|| block_on(carts.take_expired(WAITING))).unwrap();
    assert_eq!(keys(&expired), ["large"]);
}

#[test]
fn closing_the_store_or_ending_the_rule_ends_a_waiting_take() {
    let store = AsyncStore::from(start().0);
    let carts = store.in_namespace("carts");
    let mut take = pin!(carts.take_expired(WAITING));
    assert!(take.as_mut().now_or_never().is_none());
    block_on(carts.discard_expired()).unwrap();
    assert!(matches!(block_on(take), Err(ValueError::NotKeepingExpired { .. })));

    block_on(carts.keep_expired(DAY)).unwrap();
    let mut take = pin!(carts.take_expired(WAITING));
    assert!(take.as_mut().now_or_never().is_none());
    block_on(store.close()).unwrap();
    assert!(matches!(block_on(take), Err(ValueError::TakeEnded)));
}

#[test]
fn discarded_and_erased_values_do_not_come_again() {
    let (store, clock) = start();
    let carts = carts(&store);
    carts.of_user("ann").put("erased", "", SECOND).unwrap();
    carts.put("discarded", "", SECOND).unwrap();
    clock.advance(SECOND);
    assert_eq!(carts.take_expired(AT_ONCE).unwrap().len(), 2);
    store.erase("ann").unwrap();
    clock.advance(LEASE);
    assert_eq!(keys(&carts.take_expired(AT_ONCE).unwrap()), ["discarded"]);

    carts.discard_expired().unwrap();
    carts.keep_expired(DAY).unwrap();
    carts.put("new", "", SECOND).unwrap();
    clock.advance(LEASE);
    assert_eq!(keys(&carts.take_expired(AT_ONCE).unwrap()), ["new"]);
}

#[test]
fn a_restart_keeps_the_rule_and_the_acks_but_no_lease() {
    for durability in [Durability::Synced, Durability::Mapped] {
        let dir = tempfile::tempdir().unwrap();
        let clock = Arc::new(ManualClock::at_unix_ms(START_MS));
        let options = Options { files: Options::default().files, ..stepped_options(&clock) };
        let store = Store::open_with(&dir, options.clone(), durability).unwrap();
        carts(&store).keep_expired(DAY).unwrap();
        for (key, ttl) in [("done", SECOND), ("leased", SECOND), ("while closed", 2 * SECOND)] {
            carts(&store).put(key, "", ttl).unwrap();
        }
        clock.advance(SECOND);
        let expired = carts(&store).take_expired(AT_ONCE).unwrap();
        carts(&store).ack_expired(&expired[..1]).unwrap();
        drop(store);
        clock.advance(SECOND);

        let take_all = |store: &Store| {
            let takes = [(); 2].map(|()| carts(store).take_expired(AT_ONCE).unwrap());
            assert_eq!(keys(&takes.concat()), ["leased", "while closed"]);
        };
        let reader = Store::open_read_only(&dir, options.clone()).unwrap();
        take_all(&reader);
        assert!(matches!(carts(&reader).ack_expired(&expired), Err(ValueError::ReadOnly)));
        assert!(matches!(carts(&reader).discard_expired(), Err(ValueError::ReadOnly)));
        drop(reader);
        take_all(&Store::open_with(&dir, options, durability).unwrap());
    }
}

#[test]
fn without_a_worker_only_its_own_namespace_refuses_new_values() {
    let (store, clock) = start();
    let carts = carts(&store);
    store.set_value_memory_limit(1 << 20);
    carts.put("old", "", None).unwrap();
    put_many(carts, 3_000, SECOND);
    clock.advance(60 * SECOND);
    store.step_upkeep();
    let usage = store.usage().unwrap();
    assert_eq!((usage.expired_values, usage.oldest_expired_age), (3_000, Some(59 * SECOND)));

    let error = carts.put("new", "", None).unwrap_err();
    assert!(matches!(&error, ValueError::TooManyExpired { namespace } if namespace == "carts"));
    assert!(!error.may_have_taken_effect());
    carts.put("old", "changed", None).unwrap();
    store.put("new", "", None).unwrap();

    store.set_value_memory_limit(1);
    for _ in 0..3 {
        carts.ack_expired(carts.take_expired(AT_ONCE.max(1_000)).unwrap()).unwrap();
    }
    let usage = store.usage().unwrap();
    assert_eq!((usage.expired_values, usage.oldest_expired_age), (0, None));
    store.set_value_memory_limit(1 << 20);
    carts.put("new", "", None).unwrap();
}

#[test]
fn bad_arguments_are_refused_with_their_remedy() {
    let (store, _) = start();
    let carts = carts(&store);
    let error = store.values().in_namespace("cart\n").take_expired(WAITING).unwrap_err();
    assert!(error.to_string().starts_with(r#"the namespace "cart\n" does not keep"#), "{error}");

    let out_of_range = [
        AT_ONCE.max(0),
        AT_ONCE.max(1_001),
        AT_ONCE.lease(Duration::ZERO),
        AT_ONCE.lease(Duration::MAX),
        AT_ONCE.wait(Duration::MAX),
    ];
    for options in out_of_range {
        assert!(matches!(carts.take_expired(options), Err(ValueError::OutOfRange { .. })));
    }
    for lifetime in [Duration::ZERO, 366 * DAY] {
        assert!(matches!(carts.keep_expired(lifetime), Err(ValueError::OutOfRange { .. })));
    }

    let expect_refusals = |values: Values<'_>, is_expected: fn(&ValueError) -> bool| {
        assert!(is_expected(&values.keep_expired(DAY).unwrap_err()));
        assert!(is_expected(&values.discard_expired().unwrap_err()));
        assert!(is_expected(&values.take_expired(WAITING).unwrap_err()));
        assert!(is_expected(&values.ack_expired(Vec::<ExpiryReceipt>::new()).unwrap_err()));
    };
    expect_refusals(carts.of_user("ann"), |it| matches!(it, ValueError::UserSelected));
    expect_refusals(carts.in_namespace(&[0; 65]), |it| matches!(it, ValueError::TooLong(_)));
    let deadlines = carts.in_namespace(DEADLINE_NAMESPACE);
    expect_refusals(deadlines, |it| matches!(it, ValueError::ReservedNamespace));

    let keep = |number: u32| carts.in_namespace(&number.to_string()).keep_expired(DAY);
    assert!(matches!((0..1_000).try_for_each(keep), Err(ValueError::TooManyRules)));
}
