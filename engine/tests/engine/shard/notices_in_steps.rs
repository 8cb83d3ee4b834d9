//! Values that expire under a rule while steps run, or before their round is committed.

use switchboard_engine::{
    Expiry, ValueKind,
    internal::{
        FieldAction, Reply, ValueKey,
        ValueOperation::{self, Delete, Put, Touch},
        ValueOutcome, WriteValue,
        steps::{PendingEffects, PendingRounds, StepContext, StepValues},
    },
};

use super::{
    notice_support::{KeepingShard, cart, name, put, put_for},
    support::START_MS,
};

fn write(key: ValueKey, operation: ValueOperation, expiry: Expiry) -> WriteValue {
    WriteValue::new(key, operation, expiry)
}

fn run_step(
    shard: &KeepingShard,
    rounds: &PendingRounds,
    at_ms: u64,
    step: impl FnOnce(&mut StepValues<'_>),
) -> PendingEffects {
    let now_ms = START_MS + at_ms;
    let context = StepContext { now_ms, date_offset_ms: 0, counts_memory: false, may_block: true };
    let mut effects = PendingEffects::default();
    step(&mut StepValues::new(&shard.one.shard, rounds, &mut effects, context, None));
    effects
}

fn commit(shard: &mut KeepingShard, mut rounds: PendingRounds, at_ms: u64) -> ValueOutcome {
    rounds.seal();
    shard.driver.now_ms = START_MS + at_ms;
    let replies = shard.propose([rounds.take_command(Vec::new())]);
    let [Reply::Value(reply)] = replies[..] else { panic!("{replies:?}") };
    reply.outcome
}

/// Runs each write as a step at its time, and commits them in one round at the time 20.
pub(super) fn run_round(
    shard: &mut KeepingShard,
    steps: impl IntoIterator<Item = (u64, WriteValue)>,
) {
    let mut rounds = PendingRounds::default();
    for (at_ms, mut write) in steps {
        let mut effects = run_step(shard, &rounds, at_ms, |values| {
            values.write(&mut write);
        });
        rounds.add_step(&mut effects);
    }
    assert_eq!(commit(shard, rounds, 20), ValueOutcome::Applied);
}

#[test]
fn a_value_that_is_written_and_expires_within_one_round_gives_one_notice() {
    let mut shard = KeepingShard::new();
    let large = "large".repeat(1_000);
    run_round(
        &mut shard,
        [
            (0, put_for(cart("untouched"), "untouched", 1)),
            (0, put_for(cart("deleted"), "deleted late", 2)),
            (0, put_for(cart("twice"), large.clone(), 3)),
            (5, write(cart("deleted"), Delete, Expiry::Never)),
            (5, put_for(cart("twice"), "second", 3)),
            (9, put_for(cart("twice"), "stays", 1_000)),
        ],
    );
    shard.settle_after(0);
    assert_eq!(shard.reload().texts(), ["untouched", "deleted late", &large, "second"]);
}

#[test]
fn a_value_that_a_later_step_of_its_round_changes_in_time_gives_no_notice() {
    let mut shard = KeepingShard::new();
    shard.propose([put(cart("old"), "touched", 1_000)]);
    let add_field = |field: &str| {
        let fields = [(field, "1")].into_iter().collect();
        write(
            cart("hash"),
            ValueOperation::Fields(ValueKind::Hash, FieldAction::Set, fields),
            Expiry::AfterMs(5),
        )
    };
    run_round(
        &mut shard,
        [
            (0, put_for(cart("deleted"), "deleted", 5)),
            (0, put_for(cart("renewed"), "renewed", 5)),
            (0, write(cart("old"), Touch, Expiry::AfterMs(5))),
            (0, add_field("a")),
            (0, add_field("b")),
            (4, write(cart("deleted"), Delete, Expiry::Never)),
            (4, write(cart("renewed"), Touch, Expiry::Never)),
            (4, write(cart("old"), Delete, Expiry::Never)),
            (4, write(cart("hash"), Put("replaced".into()), Expiry::Never)),
        ],
    );
    shard.settle_after(2_000);
    assert!(shard.notices().is_empty());
    assert_eq!(shard.one.shard.value_stats().values, 2);
}

#[test]
fn a_step_that_overwrites_an_expired_value_without_reading_it_leaves_its_notice() {
    let mut shard = KeepingShard::new();
    shard.propose([put(cart("a"), "replaced", 5), put(cart("b"), "removed", 6)]);
    shard.cause_backlog(3);
    let past_put = write(cart("b"), Put("never stored".into()), Expiry::AtMs(1));
    run_round(&mut shard, [(10, put_for(cart("a"), "new", 1_000)), (10, past_put)]);
    assert_eq!(shard.texts(), ["replaced", "removed"]);
}

#[test]
fn a_slow_step_that_writes_runs_again_if_a_value_under_a_rule_has_expired() {
    let without_rule = name("", "other", "a");
    let delete = |key: &ValueKey| Some(write(key.clone(), Delete, Expiry::Never));
    let order = Some(put_for(name("", "orders", "1"), "bought", 1_000));
    for (key, write, may_pass) in [
        (cart("a"), delete(&cart("a")), false),
        (cart("a"), order, false),
        (cart("a"), None, true),
        (without_rule.clone(), delete(&without_rule), true),
    ] {
        let mut shard = KeepingShard::new();
        shard.propose([put(key.clone(), "cart", 10)]);
        let mut rounds = PendingRounds::default();
        let mut effects = run_step(&shard, &rounds, 5, |values| {
            assert!(values.find(&key).is_some());
            write.map(|mut write| values.write(&mut write));
        });
        shard.settle_after(10);

        effects.allow_expiry_until(&shard.one.shard, START_MS + 10);
        assert_eq!(effects.is_current(&shard.one.shard), may_pass);
        rounds.add_step(&mut effects);
        assert_eq!(commit(&mut shard, rounds, 10) == ValueOutcome::Applied, may_pass);
        assert_eq!(shard.notices().len(), usize::from(key != without_rule));
    }
}

#[test]
fn a_step_may_not_create_a_value_beside_too_many_notices() {
    let mut shard = KeepingShard::new();
    shard.propose([put(cart("expired"), vec![0; 1_000], 1), put(cart("old"), "", 1_000)]);
    shard.settle_after(1);
    for (key, limit_bytes, is_refused) in [
        (cart("new"), 4_000, true),
        (cart("new"), 8_000, false),
        (cart("old"), 4_000, false),
        (name("", "other", "new"), 4_000, false),
    ] {
        let effects = run_step(&shard, &PendingRounds::default(), 1, |values| {
            values.write(&mut put_for(key, "", 1));
        });
        assert_eq!(effects.adds_to_full_namespace(&shard.one.shard, limit_bytes), is_refused);
    }
}
