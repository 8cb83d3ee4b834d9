use std::time::Duration;

use futures::FutureExt as _;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{BudgetShare::*, *};
use crate::limits::BUDGET_SMALL_BYTES;

const MIB: usize = 1 << 20;
const WAIT: Duration = Duration::from_secs(60);

/// Each share has 4 MiB, and a client may take 2 MiB of it.
fn budget() -> Arc<ClientBudget> {
    ClientBudget::new(4 * MIB * BUDGET_SHARE_DIVISOR)
}

fn connect(budget: &Arc<ClientBudget>) -> (Arc<ClientAccount>, CancellationToken) {
    let closed = CancellationToken::new();
    let close = closed.clone();
    (ClientAccount::open(budget, "test".to_owned(), move || close.cancel()), closed)
}

fn take(account: &Arc<ClientAccount>, share: BudgetShare, bytes: usize) -> Option<Charge> {
    let mut charge = Charge::new(account, 0);
    charge.try_grow(share, bytes).ok()?;
    Some(charge)
}

#[test]
fn one_client_cannot_fill_a_share_but_may_make_a_call_of_any_size() {
    let budget = budget();
    let (greedy, _) = connect(&budget);
    let huge = take(&greedy, Requests, 10 * MIB).unwrap();
    assert!(take(&greedy, Requests, MIB).is_none());
    assert!(take(&connect(&budget).0, Requests, 2 * MIB).is_some());
    drop(huge);
    assert_eq!(budget.bytes(), 0);
    assert!(take(&greedy, Requests, 2 * MIB).is_some());
}

#[test]
fn small_calls_and_other_shares_pass_a_full_share() {
    let budget = budget();
    let (one, _) = connect(&budget);
    let (other, _) = connect(&budget);
    let _full = [&one, &other].map(|account| take(account, Replies, 2 * MIB).unwrap());
    assert!(take(&connect(&budget).0, Replies, MIB).is_none());
    assert!(take(&one, Replies, 1_000).is_some());
    assert!(take(&one, Requests, MIB).is_some());
    assert!(take(&one, Forwarded, MIB).is_some());
}

#[test]
fn a_quiet_client_is_served_while_every_share_is_full() {
    let budget = budget();
    let mut held = Vec::new();
    for _ in 0..2 {
        let (account, _) = connect(&budget);
        held.extend(std::iter::from_fn(|| take(&account, Requests, BUDGET_SMALL_BYTES)));
    }
    let (quiet, _) = connect(&budget);
    assert!(take(&quiet, Requests, BUDGET_SMALL_BYTES).is_none());
    assert!(take(&quiet, Requests, 1_000).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_read_without_room_drops_its_parts_and_starts_again() {
    let budget = budget();
    let (account, _) = connect(&budget);
    let earlier = take(&account, Replies, MIB).unwrap();
    let loaded_parts = AtomicUsize::new(0);
    let read = || async {
        for _ in 0..2 {
            reserve_reply(|| MIB).await;
            loaded_parts.fetch_add(1, Relaxed);
        }
    };
    let mut reading = Box::pin(build_reply(&account, Replies, WAIT, read, |()| 2 * MIB));
    assert!((&mut reading).now_or_never().is_none());
    assert_eq!(loaded_parts.load(Relaxed), 1);
    assert_eq!(budget.bytes(), MIB, "the read waits without its first part");
    drop(earlier);
    let ((), charge) = reading.await.unwrap();
    assert_eq!(charge.bytes(), 2 * MIB);
}

#[tokio::test(start_paused = true)]
async fn a_read_that_waits_too_long_is_refused() {
    let budget = budget();
    let (account, _) = connect(&budget);
    let _earlier = take(&account, Replies, 2 * MIB).unwrap();
    let read = build_reply(&account, Replies, WAIT, || async {}, |()| MIB);
    assert_eq!(read.await.err(), Some(BudgetFull));
    assert_eq!(budget.bytes(), 2 * MIB);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_is_closed_only_when_others_wait() {
    let budget = budget();
    tokio::spawn(budget.clone().enforce());
    let (stalled, stalled_closed) = connect(&budget);
    let (writing, writing_closed) = connect(&budget);
    let unread = take(&stalled, Replies, 2 * MIB).unwrap().attach_to(b"reply");
    sleep(WAIT).await;
    assert!(!stalled_closed.is_cancelled());

    // This call waits for the store, not for its client.
    let _in_progress = take(&writing, Replies, 2 * MIB).unwrap();
    tokio::spawn(async move {
        stalled_closed.cancelled().await;
        drop(unread);
    });
    let (other, _) = connect(&budget);
    Charge::wait(&other, Replies, MIB, Instant::now() + WAIT).await.unwrap();
    assert!(!writing_closed.is_cancelled());
}

#[tokio::test(start_paused = true)]
async fn above_the_total_only_the_largest_client_is_closed() {
    let budget = budget();
    let (smaller, smaller_closed) = connect(&budget);
    let (subscriber, subscriber_closed) = connect(&budget);
    let _buffer = Charge::new(&smaller, budget.bytes_max() / 2);
    let publications = budget.bytes_max() / 2 + 1;
    subscriber.inbox_bytes.store(publications, Relaxed);
    let _shared = Charge::new(&ClientAccount::open_lasting(&budget), publications);
    assert!(budget.enforce().now_or_never().is_none());
    assert!(subscriber_closed.is_cancelled());
    assert!(!smaller_closed.is_cancelled());
}
