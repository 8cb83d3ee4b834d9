use std::{future::poll_fn, task::Poll, time::Duration};

use futures::{FutureExt as _, future::join_all};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::{BudgetShare::*, *};
use crate::limits::{BUDGET_ALARM_DELAY, BUDGET_ALARM_TIME, BUDGET_PACE_TIME};

const MIB: usize = 1 << 20;
const SECOND: Duration = Duration::from_secs(1);
const WAIT: Duration = Duration::from_secs(60);

/// Each share has 4 MiB, and a client may take 2 MiB of it.
fn budget() -> Arc<ClientBudget> {
    ClientBudget::new(4 * MIB * BUDGET_SHARE_DIVISOR, |_| None)
}

fn enforced_budget() -> Arc<ClientBudget> {
    let budget = budget();
    tokio::spawn(budget.clone().enforce());
    budget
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

fn take_for_request(account: &Arc<ClientAccount>, bytes: usize) -> Option<Charge> {
    let mut charge = Charge::new(account, 0);
    charge.try_add_request(bytes).ok()?;
    Some(charge)
}

/// A client that sends `piece` bytes of its request each second, and stalls after `sent_bytes`.
#[derive(Clone, Copy)]
struct Upload {
    bytes: usize,
    sent_bytes: usize,
    piece: usize,
}

impl Upload {
    fn steady(bytes: usize, piece: usize) -> Self {
        Self { bytes, sent_bytes: bytes, piece }
    }

    /// Returns false if the connection is cut.
    async fn run(self, budget: Arc<ClientBudget>) -> bool {
        let (account, closed) = connect(&budget);
        closed.run_until_cancelled(self.receive(&account)).await.is_some()
    }

    async fn receive(self, account: &Arc<ClientAccount>) {
        let mut request = IncomingRequest::new(account);
        let mut charge = Charge::new(account, 0);
        let started_at = Instant::now();
        while charge.bytes() < self.bytes {
            let room = poll_fn(|context| request.poll_room(context, self.bytes)).await;
            let seconds = started_at.elapsed().as_secs() as usize;
            let sent = self.sent_bytes.min(self.piece * (1 + seconds));
            let read = room.min(sent - charge.bytes());
            if read == 0 {
                sleep(SECOND).await;
            }
            request.note_read(read);
            charge.set_bytes(charge.bytes() + read);
            request.set_bytes(charge.bytes(), 0);
        }
        request.finish();
        request.set_bytes(0, self.bytes);
        sleep(Duration::from_millis(5)).await;
    }
}

/// A client that takes `piece` bytes of a reply of 2 MiB each second, and never finishes.
fn start_download(budget: &Arc<ClientBudget>, piece: usize) -> CancellationToken {
    let (account, closed) = connect(budget);
    let unread = take(&account, Replies, 2 * MIB).unwrap().attach_to(b"reply");
    tokio::spawn(closed.clone().run_until_cancelled_owned(async move {
        let _unread = unread;
        loop {
            sleep(SECOND).await;
            account.note_moved(TransferDirection::Outgoing, piece);
        }
    }));
    closed
}

#[test]
fn one_client_cannot_fill_a_share_but_may_make_a_call_of_any_size() {
    fn take_for_reply(account: &Arc<ClientAccount>, bytes: usize) -> Option<Charge> {
        take(account, Replies, bytes)
    }
    for take in [take_for_request, take_for_reply] {
        let budget = budget();
        let (greedy, _) = connect(&budget);
        let huge = take(&greedy, 3 * MIB).unwrap();
        assert!(take(&greedy, MIB).is_none());
        assert!(take(&connect(&budget).0, 2 * MIB).is_some());
        drop(huge);
        assert_eq!(budget.bytes(), 0);
        assert!(take(&greedy, 10 * MIB).is_some());
    }
}

#[test]
fn small_calls_and_other_shares_pass_a_full_share() {
    let budget = budget();
    let (one, _) = connect(&budget);
    let (other, _) = connect(&budget);
    let _full = [&one, &other].map(|account| take(account, Replies, 2 * MIB).unwrap());
    assert!(take(&connect(&budget).0, Replies, MIB).is_none());
    assert!(take(&one, Replies, 1_000).is_some());
    assert!(take_for_request(&one, MIB).is_some());
    assert!(take(&one, Forwarded, MIB).is_some());
}

#[test]
fn a_quiet_client_is_served_while_every_share_is_full() {
    let budget = budget();
    let mut held = Vec::new();
    for _ in 0..3 {
        let (account, _) = connect(&budget);
        held.extend(std::iter::from_fn(|| take_for_request(&account, BUDGET_SMALL_BYTES)));
    }
    let (quiet, _) = connect(&budget);
    assert!(take_for_request(&quiet, BUDGET_SMALL_BYTES).is_none());
    assert!(take_for_request(&quiet, 1_000).is_some());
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

#[test]
fn a_reply_returns_its_room_as_it_shrinks() {
    let budget = budget();
    let (account, _) = connect(&budget);
    let mut replies = take(&account, Replies, 2 * MIB).unwrap();
    replies.shrink_to(MIB);
    assert!(take(&account, Replies, MIB + 1).is_none());
    assert!(take(&account, Replies, MIB).is_some());
}

#[tokio::test(start_paused = true)]
async fn a_client_that_hardly_reads_is_closed_only_while_others_wait_for_its_share() {
    let budget = enforced_budget();
    let crawling = start_download(&budget, 900);
    let moving = start_download(&budget, 1_300);
    let paused_upload = Upload { bytes: MIB, sent_bytes: MIB / 2, piece: MIB };
    let paused_upload = tokio::spawn(paused_upload.run(budget.clone()));
    sleep(WAIT).await;
    assert!(!crawling.is_cancelled());

    let waited_from = Instant::now();
    let _room = Charge::wait(&connect(&budget).0, Replies, 2 * MIB).await;
    assert!(waited_from.elapsed() >= BUDGET_PACE_TIME);
    assert!(crawling.is_cancelled());
    assert!(timeout(WAIT, Charge::wait(&connect(&budget).0, Replies, MIB)).await.is_err());
    assert!(!moving.is_cancelled());
    assert!(!paused_upload.is_finished());
    assert_eq!(budget.pressure().cuts(CutReason::Slow), 1);
}

#[tokio::test(start_paused = true)]
async fn uploads_that_move_all_finish_within_the_share_and_one_request() {
    for upload in [Upload::steady(100_000, 2_000), Upload::steady(MIB, MIB / 20)] {
        let budget = enforced_budget();
        let uploads = (0..150).map(|_| tokio::spawn(upload.run(budget.clone())));
        let mut uploads = join_all(uploads);
        let mut peak = 0;
        let outcomes = poll_fn(|context| {
            peak = peak.max(budget.bytes());
            uploads.poll_unpin(context)
        });
        assert!(outcomes.await.into_iter().all(Result::unwrap));
        assert!(peak < 6 * MIB + upload.bytes + 150 * 2 * BUDGET_FREE_BYTES, "{peak}");
        assert_eq!(budget.requests.used_bytes(), 0);
        assert_eq!(budget.pressure().waiting_calls(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_fast_write_passes_slow_uploads_that_have_filled_the_share() {
    let budget = enforced_budget();
    for _ in 0..200 {
        tokio::spawn(Upload::steady(MIB, 2_000).run(budget.clone()));
    }
    sleep(WAIT).await;
    assert!(budget.pressure().waiting_calls() > 100);
    let write = Upload::steady(100_000, 100_000).run(budget.clone());
    assert_eq!(timeout(SECOND, write).await, Ok(true));
    assert!(take_for_request(&connect(&budget).0, 100_000).is_some());
    assert_eq!(budget.pressure().cuts(CutReason::Slow), 0);
}

/// Lets requests of 1 MiB that cannot wait arrive in turns. Returns those that are not refused.
fn receive_in_turns(budget: &Arc<ClientBudget>, count: usize, lane: RequestLane) -> Vec<Charge> {
    const PIECE: usize = 16 << 10;
    let mut requests = Vec::from_iter((0..count).map(|_| Charge::new(&connect(budget).0, 0)));
    for _ in 0..MIB / PIECE {
        requests.retain_mut(|request| request.try_grow_request(PIECE, MIB, lane).is_ok());
    }
    requests
}

#[test]
fn slow_requests_that_cannot_wait_use_idle_memory_before_they_are_refused() {
    let budget = budget();
    let slow = receive_in_turns(&budget, 8, RequestLane::Slow);
    assert_eq!(slow.len(), 8);
    assert!(take_for_request(&connect(&budget).0, 100_000).is_some());
    drop(slow);
    assert!(receive_in_turns(&budget, 20, RequestLane::Slow).len() <= 9);
    assert!(receive_in_turns(&budget, 20, RequestLane::Fast).len() <= 6);

    let _in_use = Charge::new(&connect(&budget).0, budget.bytes_max() / 3 * 2);
    assert!(receive_in_turns(&budget, 8, RequestLane::Slow).len() <= 5);
}

#[tokio::test(start_paused = true)]
async fn uploads_that_stall_in_a_full_share_are_cut_together() {
    let budget = enforced_budget();
    for _ in 0..200 {
        let stalling = Upload { bytes: MIB, sent_bytes: 60_000, piece: MIB };
        tokio::spawn(stalling.run(budget.clone()));
    }
    sleep(SECOND).await;
    let write = Upload::steady(MIB, MIB).run(budget.clone());
    assert_eq!(timeout(BUDGET_PACE_TIME + SECOND, write).await, Ok(true));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_leaves_the_queue_passes_its_turn_on() {
    let budget = budget();
    let mut requests = Vec::new();
    for _ in 0..3 {
        let mut request = IncomingRequest::new(&connect(&budget).0);
        request.set_bytes(3 * MIB, 0);
        request.note_read(MIB);
        requests.push(request);
    }
    let context = std::task::Context::from_waker(std::task::Waker::noop());
    let may_read = |request: &mut IncomingRequest| request.poll_room(&context, 0) != Poll::Pending;
    assert_eq!(Vec::from_iter(requests.iter_mut().map(may_read)), [true, false, false]);
    drop(requests.remove(0));
    assert!(!may_read(&mut requests[1]));
    requests[0].pause();
    assert!(may_read(&mut requests[1]));
}

#[tokio::test(start_paused = true)]
async fn only_lasting_pressure_raises_the_alarm() {
    let budget = enforced_budget();
    let _downloads = [start_download(&budget, MIB), start_download(&budget, MIB)];
    let (account, _) = connect(&budget);
    for (time, is_lasting) in [(BUDGET_ALARM_DELAY / 2, false), (2 * BUDGET_ALARM_DELAY, true)] {
        assert!(timeout(time, Charge::wait(&account, Replies, MIB)).await.is_err());
        assert_eq!(budget.pressure().explain_alarm().is_some(), is_lasting);
        sleep(BUDGET_ALARM_TIME + SECOND).await;
        assert_eq!(budget.pressure().explain_alarm(), None);
    }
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
