use super::ValueAnswer::{Conflict, FoundByRedis, NotFound};
use super::ValueCall::Get;
use super::ValueEdit::{Delete, Increment, Put, Touch};
use super::*;

const TOLERANCE: TimeTolerance = TimeTolerance { behind_ms: 10, ahead_ms: 10 };

fn write(edit: ValueEdit, if_version: Option<u64>, expires_at_ms: Option<u64>) -> ValueCall {
    ValueCall::Write { edit, if_version, expires_at_ms }
}

fn applied(version: u64, sum: i64) -> ValueAnswer {
    ValueAnswer::Applied { version, sum }
}

fn found(number: i64, version: u64, expires_at_ms: Option<u64>) -> ValueAnswer {
    ValueAnswer::Found(StoredNumber { number, version, expires_at_ms })
}

/// Checks calls, each with its time, that follow a put of 5 with version 1.
fn is_accepted(expires_at_ms: Option<u64>, calls: &[(u64, ValueCall, ValueAnswer)]) -> bool {
    let mut history = ValueHistory::default();
    let put = [(0, write(Put(5), None, expires_at_ms), applied(1, 0))];
    for (at_ms, call, answer) in put.iter().chain(calls) {
        let started = history.invoke(0, *call, *at_ms);
        history.finish(started, answer.clone(), *at_ms);
    }
    history.check(0, TOLERANCE) == Linearizability::Linearizable
}

#[test]
fn a_doubled_write_is_rejected() {
    let add = |version, sum| (1, write(Increment(2), None, None), applied(version, sum));
    assert!(is_accepted(None, &[add(2, 7), (2, Get, found(7, 2, None))]));
    assert!(!is_accepted(None, &[add(2, 7), (2, Get, found(9, 3, None))]));
    assert!(!is_accepted(None, &[add(3, 9)]));
    assert!(!is_accepted(None, &[(1, Get, found(5, 2, None))]));
    // The repeat meets the effect of the first attempt.
    assert!(!is_accepted(None, &[(1, write(Put(6), Some(1), None), Conflict(2))]));
    assert!(!is_accepted(None, &[(1, write(Delete, None, None), NotFound)]));
}

#[test]
fn a_lost_write_is_rejected() {
    assert!(!is_accepted(None, &[(1, Get, NotFound)]));
    for (edit, version, read) in [(Put(6), 2, found(6, 2, None)), (Delete, 0, NotFound)] {
        let change = (1, write(edit, Some(1), None), applied(version, 0));
        assert!(is_accepted(None, &[change.clone(), (2, Get, read)]));
        assert!(!is_accepted(None, &[change, (2, Get, found(5, 1, None))]));
    }
}

#[test]
fn a_stale_or_expired_read_by_the_redis_protocol_is_rejected() {
    let change = (1, write(Put(6), None, None), applied(2, 0));
    assert!(is_accepted(None, &[change.clone(), (2, Get, FoundByRedis(6))]));
    assert!(!is_accepted(None, &[change, (2, Get, FoundByRedis(5))]));
    assert!(is_accepted(Some(100), &[(109, Get, FoundByRedis(5))]));
    assert!(!is_accepted(Some(100), &[(110, Get, FoundByRedis(5))]));
    assert!(!is_accepted(Some(100), &[(95, Get, NotFound), (96, Get, FoundByRedis(5))]));
}

#[test]
fn only_one_of_two_concurrent_conditional_writes_may_succeed() {
    for (answer, is_valid) in [(Conflict(1), true), (applied(2, 0), false)] {
        let mut history = ValueHistory::default();
        let [first, second] = [5, 6].map(|it| history.invoke(0, write(Put(it), Some(0), None), 0));
        history.finish(first, answer, 0);
        history.finish(second, applied(1, 0), 0);
        assert_eq!(history.check(0, TOLERANCE) == Linearizability::Linearizable, is_valid);
    }
}

#[test]
fn a_value_must_expire_on_time_and_stay_expired() {
    let expiry = Some(100);
    let hit = |at_ms| (at_ms, Get, found(5, 1, expiry));
    let miss = |at_ms| (at_ms, Get, NotFound);
    assert!(is_accepted(expiry, &[hit(109), miss(109)]));
    assert!(is_accepted(expiry, &[hit(89), miss(90)]));
    assert!(!is_accepted(expiry, &[hit(110)]));
    assert!(!is_accepted(expiry, &[miss(89)]));
    assert!(!is_accepted(expiry, &[miss(95), hit(96)]));
    let touch = (96, write(Touch, None, None), applied(1, 0));
    assert!(is_accepted(expiry, &[touch.clone(), (500, Get, found(5, 1, None))]));
    assert!(!is_accepted(expiry, &[miss(95), touch]));
}
