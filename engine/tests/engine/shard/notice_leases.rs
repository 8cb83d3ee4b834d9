//! The leases of notices, as the leader of a shard uses them.

use std::time::Duration;

use switchboard_engine::{
    TakeOptions,
    internal::{Shard, TakeRequest},
};

use super::{
    notice_support::{CARTS, KeepingShard, cart, put, put_for},
    notices_in_steps::run_round,
};

const NOW: Duration = Duration::from_secs(1);
const LEASE: Duration = Duration::from_secs(30);

fn request() -> TakeRequest {
    TakeRequest::new(CARTS.as_bytes(), TakeOptions::new().lease(LEASE)).unwrap()
}

/// Hands out what a take finds, and returns the keys.
fn take(shard: &Shard, now: Duration) -> Vec<String> {
    let has_notice = shard.has_notice_to_take(CARTS.as_bytes(), now).unwrap();
    let mut leased = shard.lease_notices(&request(), now).unwrap();
    assert_eq!(leased.is_empty(), !has_notice);
    let expired = leased.load(shard).unwrap();
    leased.hand_out();
    expired.iter().map(|it| String::from_utf8(it.key().to_vec()).unwrap()).collect()
}

fn start_with_notice(key: &str) -> KeepingShard {
    let mut shard = KeepingShard::new();
    shard.propose([put(cart(key), "tea", 10)]);
    shard.settle_after(10);
    shard
}

#[test]
fn a_new_notice_that_is_older_than_a_taken_one_is_found() {
    let mut shard = start_with_notice("taken");
    assert_eq!(take(&shard.one.shard, NOW), ["taken"]);
    run_round(&mut shard, [(0, put_for(cart("late"), "", 1))]);
    assert_eq!(take(&shard.one.shard, NOW), ["late"]);
    assert_eq!(take(&shard.one.shard, NOW + LEASE), ["late", "taken"]);
}

#[test]
fn an_import_replaces_the_notices_before_and_after_the_cursor() {
    let mut shard = KeepingShard::new();
    shard.propose([put(cart("replaced"), "", 15)]);
    shard.settle_after(15);
    assert_eq!(take(&shard.one.shard, NOW), ["replaced"]);

    let mut leader = start_with_notice("imported");
    leader.settle_after(0);
    let mut export = Vec::new();
    leader.one.shard.export(&mut export).unwrap();
    shard.one.shard.import(&mut &export[..]).unwrap();
    assert_eq!(take(&shard.one.shard, NOW + LEASE), ["imported"]);
}

#[test]
fn dropped_notices_return_at_once_but_leave_a_later_lease() {
    let shard = start_with_notice("cart");
    let shard = &shard.one.shard;
    drop(shard.lease_notices(&request(), NOW).unwrap());
    let slow = shard.lease_notices(&request(), NOW).unwrap();
    assert_eq!(slow.len(), 1);
    assert_eq!(take(shard, NOW + LEASE), ["cart"]);
    drop(slow);
    assert!(take(shard, NOW + LEASE).is_empty());
}

#[test]
fn a_notice_that_does_not_fit_the_rest_of_an_answer_gets_no_lease() {
    let shard = start_with_notice("cart");
    let mut rest = request();
    rest.bytes_max = 1;
    rest.may_exceed_bytes = false;
    assert!(shard.one.shard.lease_notices(&rest, NOW).unwrap().is_empty());
    assert_eq!(take(&shard.one.shard, NOW), ["cart"]);
}
