use switchboard_api::{
    device::v1::{Read, Send},
    limits::{BUDGET_REFILL_NS, BUDGETS},
};

use super::*;
use crate::connection::ChargedFrame;
use crate::limits::{ACCOUNT_IDLE_MAX, BUDGET_PAUSE_MAX};

const EVE: &[u8] = b"eve";

fn limits_with(change: impl FnOnce(&mut GatewayConfig)) -> (UserLimits, Instant) {
    let mut config = GatewayConfig::default();
    change(&mut config);
    (UserLimits::new(&config), Instant::now())
}

fn message(to: &str, bytes: usize) -> Demand {
    let to_user = to.to_owned().into();
    let body = vec![0; bytes].into();
    Demand::of_frame(ChargedFrame::Send(&Send { to_user, body, ..Send::default() }))
}

fn budgets(debt_ns: u64, budget_factor: u32) -> charge_response::Result {
    charge_response::Result { status: 0, debts_ns: vec![debt_ns; BUDGETS], budget_factor }
}

/// Tries each demand from another device number.
fn count_admitted(limits: &UserLimits, now: Instant, demand: impl Fn(u32) -> Demand) -> usize {
    (1..=200).filter(|n| limits.admit((EVE, *n), &demand(*n), now).is_none()).count()
}

fn count_accounts(limits: &UserLimits) -> usize {
    limits.stripes.iter().map(|stripe| stripe.lock().len()).sum()
}

#[test]
fn all_devices_of_a_user_share_a_budget_that_refills() {
    let (limits, now) = limits_with(|it| it.budgets.message_bytes = 36_000);
    assert_eq!(count_admitted(&limits, now, |_| message("bob", 1_000)), 36);
    let pause = limits.admit((EVE, 1), &message("bob", 100), now).unwrap();
    assert_eq!(pause, Duration::from_secs(10));
    assert_eq!(limits.admit((EVE, 1), &message("bob", 100), now + pause), None);
    assert_eq!(limits.admit((b"ann", 1), &message("bob", 60_000), now), None);
}

#[test]
fn read_receipts_are_charged_by_id_and_hold_up_no_message() {
    let (limits, now) = limits_with(|it| it.budgets.read_receipts = 1_000);
    let read = Read { to_user: "bob".into(), message_ids: vec!["id".into(); 250] };
    assert_eq!(count_admitted(&limits, now, |_| Demand::of_frame(ChargedFrame::Read(&read))), 4);
    assert_eq!(count_admitted(&limits, now, |_| message("bob", 1)), 200);
}

#[test]
fn a_user_without_room_for_new_recipients_still_writes_to_recent_ones() {
    let (limits, now) = limits_with(|it| it.budgets.new_recipients = 10);
    assert_eq!(count_admitted(&limits, now, |n| message(&n.to_string(), 1)), 10);
    assert_eq!(count_admitted(&limits, now, |_| message("7", 1)), 200);
    assert_eq!(limits.begin_round(now)[0].recipients.len(), 10);
}

#[test]
fn debts_and_factor_come_from_the_store() {
    let (limits, now) = limits_with(|it| it.budgets.messages = 10);
    limits.update(EVE, &budgets(2 * BUDGET_REFILL_NS, 1), now);
    let later = now + ACCOUNT_IDLE_MAX;
    limits.begin_round(later);
    assert_eq!(limits.admit((EVE, 1), &message("bob", 1), later), Some(BUDGET_PAUSE_MAX));
    limits.update(EVE, &budgets(0, 5), later);
    assert_eq!(count_admitted(&limits, later, |_| message("bob", 1)), 50);
}

#[test]
fn a_login_that_is_older_than_the_last_charge_refills_no_budget() {
    let (limits, now) = limits_with(|it| it.budgets.messages = 10);
    assert_eq!(count_admitted(&limits, now, |_| message("bob", 1)), 10);
    assert_eq!(limits.begin_round(now).len(), 1);
    limits.with_account(EVE, now, |account| account.end_charge(Vec::new()));
    assert_eq!(limits.begin_round(now).len(), 0);

    limits.update(EVE, &budgets(BUDGET_REFILL_NS / 2, 1), now);
    assert_eq!(count_admitted(&limits, now, |_| message("bob", 1)), 0);
    assert_eq!(limits.begin_round(now).len(), 1, "the store is asked again");
}

#[test]
fn one_user_takes_few_of_the_slots_for_key_requests() {
    let (limits, now) = limits_with(|_| {});
    let taken = |user, is_busy| {
        (0..2_000).filter(|_| limits.begin_key_request(user, Lane::HOME, is_busy, now)).count()
    };
    assert_eq!(taken(EVE, false), KEY_REQUESTS_PER_USER_MAX as usize);
    assert_eq!(taken(b"ann", true), KEY_REQUESTS_PER_USER_WHEN_BUSY as usize);
    assert!(limits.begin_key_request(EVE, Lane::other(0), false, now), "each cell has its slots");
    limits.end_key_request(EVE, Lane::HOME, now);
    assert_eq!((taken(EVE, true), taken(EVE, false)), (0, 1));
}

#[test]
fn only_a_user_who_logs_in_again_and_again_is_held_back() {
    let (limits, now) = limits_with(|_| {});
    assert_eq!((limits.admit_login(EVE, now), count_accounts(&limits)), (None, 0));
    let pause = (0..100_000).find_map(|_| limits.admit_login(EVE, now)).unwrap();
    assert_eq!(limits.admit_login(EVE, now + pause), None);
    assert_eq!(limits.admit_login(b"ann", now), None);
    limits.begin_round(now + Duration::from_secs(600));
    assert_eq!(count_accounts(&limits), 0);
}
