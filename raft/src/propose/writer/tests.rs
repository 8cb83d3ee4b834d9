//! Tests of the writer without steps. Their sink can delay or refuse entries.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;
use switchboard_engine::internal::{Ack, Enqueue};
use switchboard_engine::{
    CommandStatus, DeviceId, ManualClock, MessageKind,
    internal::{AckReply, Command, EntryReader, Reply},
};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::*;
use crate::entry_sink::{CutOffSignal, OutcomeCallback};
use crate::error::{OverloadReason, Overloaded};
use crate::propose::queue::{FilledEntry, QueueBounds};
use crate::propose::replies::PendingReplies;
use crate::time::clocks::ClusterClocks;
use crate::time::log_time::LogTime;

const BOUNDS: QueueBounds = QueueBounds { commands_max: 1_000, bytes_max: 8 << 20 };

/// Applies entries. The reply to a command contains the command's number.
#[derive(Clone)]
struct TestSink {
    /// Each commit takes one permit.
    commits: Arc<Semaphore>,
    /// The numbers of the commands in each entry.
    entries: Arc<Mutex<Vec<Vec<u64>>>>,
    stamps: Arc<Mutex<Vec<u64>>>,
    /// How many entries to refuse for a missing lease.
    lease_refusals: Arc<AtomicUsize>,
    /// After this number of entries, all further entries are refused, as by a follower.
    not_leader_after: Arc<AtomicUsize>,
    has_unapplied_entries: Arc<AtomicBool>,
    has_slow_disk: bool,
    commit_time: Duration,
    cut_off: Arc<CutOffSignal>,
}

impl TestSink {
    fn new(permits: usize) -> Self {
        Self {
            commits: Arc::new(Semaphore::new(permits)),
            entries: Arc::default(),
            stamps: Arc::default(),
            lease_refusals: Arc::default(),
            not_leader_after: Arc::new(AtomicUsize::new(usize::MAX)),
            has_unapplied_entries: Arc::default(),
            has_slow_disk: true,
            commit_time: Duration::ZERO,
            cut_off: Arc::default(),
        }
    }

    fn entry_sizes(&self) -> Vec<usize> {
        self.entries.lock().iter().map(Vec::len).collect()
    }
}

impl EntrySink for TestSink {
    fn has_unapplied_entries(&self) -> bool {
        self.has_unapplied_entries.load(Ordering::SeqCst)
    }

    fn has_slow_disk(&self) -> bool {
        self.has_slow_disk
    }

    fn cut_off(&self) -> &CutOffSignal {
        &self.cut_off
    }

    async fn submit(&self, entry: Bytes, on_outcome: OutcomeCallback) -> CommitFuture {
        let refusal = |outcome| async { Err(outcome) }.boxed();
        let decrement = |refusals: usize| refusals.checked_sub(1);
        if self.lease_refusals.try_update(Ordering::SeqCst, Ordering::SeqCst, decrement).is_ok() {
            return refusal(EntryOutcome::LeaseExpired);
        }
        if self.entries.lock().len() >= self.not_leader_after.load(Ordering::SeqCst) {
            return refusal(EntryOutcome::NotLeader(Some(7)));
        }
        let reader = EntryReader::new(entry).expect("an entry");
        self.stamps.lock().push(reader.stamp_ms());
        let numbers: Vec<u64> =
            reader.map(|decoded| number_of(&decoded.expect("a command").command)).collect();
        let replies = numbers.iter().map(|number| numbered_reply(*number)).collect();
        self.entries.lock().push(numbers);
        let commits = self.commits.clone();
        let commit_time = self.commit_time;
        Box::pin(async move {
            if !commit_time.is_zero() {
                tokio::time::sleep(commit_time).await;
            }
            commits.acquire().await.expect("open").forget();
            on_outcome(EntryOutcome::Applied(replies));
            Ok(())
        })
    }
}

impl Proposer {
    async fn run(self: Arc<Self>, sink: TestSink) {
        GroupWriter::new(self, None, sink).run().await;
    }

    fn propose(&self, commands: Vec<Command>) -> Result<PendingReplies, Overloaded> {
        self.propose_within(commands, Duration::ZERO)
    }
}

fn numbered_command(number: u64) -> Command {
    Command::Ack(Ack {
        device: DeviceId::new("alice", 1),
        epoch: 0,
        up_to_seq: number,
        seqs: Vec::new(),
    })
}

fn large_command(bytes: usize) -> Command {
    Command::Enqueue(Enqueue {
        to_user: Bytes::from_static(b"bob"),
        to_device: 1,
        message_id: [0; 16],
        from: DeviceId::new("alice", 1),
        ttl_ms: 0,
        kind: MessageKind::Content,
        body: Bytes::from(vec![0; bytes]),
    })
}

fn number_of(command: &Command) -> u64 {
    match command {
        Command::Ack(ack) => ack.up_to_seq,
        _ => 0,
    }
}

fn numbered_reply(number: u64) -> Reply {
    Reply::Acked(AckReply { status: CommandStatus::Ok, ack_floor: number, removed: 0 })
}

fn ack_floors(replies: &[Reply]) -> Vec<u64> {
    replies
        .iter()
        .map(|reply| match reply {
            Reply::Acked(acked) => acked.ack_floor,
            other => panic!("{other:?}"),
        })
        .collect()
}

/// A proposer on a node that just started and does not know its peers' clocks.
fn proposer_without_peer_clocks(
    clock: &Arc<ManualClock>,
    floor_ms: u64,
) -> (Arc<Proposer>, Arc<ClusterClocks>) {
    let clocks = Arc::new(ClusterClocks::new(clock.clone()));
    let log_time = Arc::new(LogTime::new(clocks.clone(), floor_ms));
    (Arc::new(Proposer::new(log_time, BOUNDS)), clocks)
}

fn new_proposer(bounds: QueueBounds) -> Arc<Proposer> {
    let clock = Arc::new(ManualClock::at_unix_ms(1_000));
    let clocks = Arc::new(ClusterClocks::without_peers(clock));
    Arc::new(Proposer::new(Arc::new(LogTime::new(clocks, 0)), bounds))
}

#[tokio::test]
async fn proposals_made_while_an_entry_is_in_flight_share_the_next_one() {
    let proposer = new_proposer(BOUNDS);
    let sink = TestSink::new(0);
    let first = proposer.propose(vec![numbered_command(0)]).expect("room");
    let run = tokio::spawn(proposer.clone().run(sink.clone()));
    while sink.entries.lock().is_empty() {
        tokio::task::yield_now().await;
    }
    let rest: Vec<_> =
        (1..=100).map(|n| proposer.propose(vec![numbered_command(n)]).expect("room")).collect();
    sink.commits.add_permits(2);
    assert_eq!(ack_floors(&first.await.expect("applied")), [0]);
    for (proposed, n) in rest.into_iter().zip(1..) {
        assert_eq!(ack_floors(&proposed.await.expect("applied")), [n]);
    }
    assert_eq!(sink.entry_sizes(), [1, 100]);
    assert_eq!((proposer.stats().entries, proposer.stats().commands), (2, 101));
    proposer.close();
    run.await.expect("ends");
}

#[tokio::test]
async fn on_a_fast_disk_a_large_load_leaves_in_two_halves_between_proposals() {
    let proposer = new_proposer(BOUNDS);
    let sink = TestSink { has_slow_disk: false, ..TestSink::new(2) };
    let propose =
        |first: u64| proposer.propose((first..first + 30).map(numbered_command).collect());
    let proposed = [0, 30, 60, 90, 120].map(|first| propose(first).expect("room"));
    tokio::spawn(proposer.clone().run(sink.clone()));
    for replies in proposed {
        replies.await.expect("applied");
    }
    assert_eq!(sink.entry_sizes(), [90, 60]);
    assert_eq!(sink.entries.lock().concat(), Vec::from_iter(0..150));
}

/// Two callers send their next command 1 ms after each reply. Returns the size of a late entry.
async fn run_two_callers(gatherer: Option<Gatherer>) -> usize {
    let proposer = new_proposer(BOUNDS);
    let sink = TestSink { commit_time: Duration::from_millis(4), ..TestSink::new(100) };
    let writer = GroupWriter::new(proposer.clone(), None, sink.clone());
    GroupWriter { gatherer, ..writer }.start(&BackgroundTasks::default());
    let call = async |first_pause_ms| {
        tokio::time::sleep(Duration::from_millis(first_pause_ms)).await;
        for number in 0..40 {
            proposer.propose(vec![numbered_command(number)]).expect("room").await.expect("applied");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::join!(call(0), call(2));
    sink.entry_sizes()[30]
}

#[tokio::test(start_paused = true)]
async fn two_callers_that_take_turns_come_to_share_each_entry_of_a_shard() {
    assert_eq!(run_two_callers(None).await, 1);
    assert_eq!(run_two_callers(Some(Gatherer::default())).await, 2);
}

#[tokio::test]
async fn the_order_of_calls_is_the_order_in_the_log() {
    let proposer = new_proposer(BOUNDS);
    let sink = TestSink::new(10_000);
    tokio::spawn(proposer.clone().run(sink.clone()));
    let mut answers = Vec::new();
    for n in 0..500u64 {
        answers.push(
            proposer
                .propose(vec![numbered_command(2 * n), numbered_command(2 * n + 1)])
                .expect("room"),
        );
        if n % 7 == 0 {
            tokio::task::yield_now().await;
        }
    }
    for (answer, n) in answers.into_iter().zip(0..) {
        assert_eq!(ack_floors(&answer.await.expect("applied")), [2 * n, 2 * n + 1]);
    }
    let logged: Vec<u64> = sink.entries.lock().concat();
    assert_eq!(logged, (0..1_000).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_full_queue_refuses_a_proposal_as_a_whole_and_says_when_to_retry() {
    let bounds = QueueBounds { commands_max: 10, bytes_max: 1 << 20 };
    let proposer = new_proposer(bounds);
    let _first = proposer.propose((0..8).map(numbered_command).collect()).expect("room");
    let refused = proposer.propose((8..11).map(numbered_command).collect()).expect_err("11 > 10");
    assert!(matches!(refused.reason, OverloadReason::QueueFull { commands: 8, .. }), "{refused}");
    assert!(refused.retry_after >= limits::OVERLOADED_RETRY_MIN);
    assert!(refused.retry_after <= limits::OVERLOADED_RETRY_MAX);
    let _fits = proposer.propose((8..10).map(numbered_command).collect()).expect("10 fit");
    assert_eq!((proposer.stats().waiting_items, proposer.stats().overloaded), (10, 1));

    let proposer = new_proposer(QueueBounds { commands_max: 10, bytes_max: 100_000 });
    let _first = proposer.propose(vec![large_command(60_000)]).expect("room");
    proposer.propose(vec![large_command(60_000)]).expect_err("too many bytes");
}

#[tokio::test]
async fn committed_entries_make_room_in_the_queue() {
    let bounds = QueueBounds { commands_max: 2, bytes_max: 1 << 20 };
    let proposer = new_proposer(bounds);
    let sink = TestSink::new(10);
    let first = proposer.propose(vec![numbered_command(0), numbered_command(1)]).expect("room");
    proposer.propose(vec![numbered_command(2)]).expect_err("full");
    tokio::spawn(proposer.clone().run(sink));
    first.await.expect("applied");
    assert_eq!(proposer.stats().waiting_items, 0);
    proposer.propose(vec![numbered_command(2)]).expect("room again").await.expect("applied");
}

#[tokio::test]
async fn an_entry_is_retried_until_the_lease_is_confirmed() {
    let proposer = new_proposer(BOUNDS);
    let sink = TestSink::new(10);
    sink.lease_refusals.store(3, Ordering::SeqCst);
    tokio::spawn(proposer.clone().run(sink.clone()));
    let proposed = proposer.propose(vec![numbered_command(5)]).expect("room");
    assert_eq!(ack_floors(&proposed.await.expect("applied")), [5]);
    assert_eq!(proposer.stats().lease_retries, 3);
    assert_eq!(sink.entry_sizes(), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_gets_no_lease_does_not_count_as_a_leader() {
    let proposer = new_proposer(BOUNDS);
    let sink = TestSink::new(10);
    sink.lease_refusals.store(usize::MAX, Ordering::SeqCst);
    tokio::spawn(proposer.clone().run(sink));
    let proposed = proposer.propose(vec![numbered_command(5)]).expect("room");
    assert_eq!(proposed.await, Err(ProposeError::NotLeader { leader: None }));
}

#[tokio::test(start_paused = true)]
async fn a_group_has_stalled_only_while_an_entry_waits_much_longer_than_the_last_one() {
    let proposer = new_proposer(BOUNDS);
    let sink = TestSink::new(0);
    tokio::spawn(proposer.clone().run(sink.clone()));
    for is_unusual in [true, false] {
        let proposed = proposer.propose(vec![numbered_command(1)]).expect("room");
        tokio::time::sleep(2 * limits::COMMIT_STALL_MIN).await;
        assert_eq!(proposer.has_stalled(), is_unusual);
        sink.commits.add_permits(1);
        proposed.await.expect("applied");
    }
    tokio::time::sleep(limits::COMMIT_WAIT_MAX).await;
    assert!(!proposer.has_stalled());
}

#[tokio::test]
async fn a_proposal_that_spans_entries_gets_all_replies_at_once() {
    let proposer = new_proposer(BOUNDS);
    let sink = TestSink::new(10);
    let mut commands: Vec<Command> = (0..40).map(|_| large_command(60_000)).collect();
    commands.extend((1..=3).map(numbered_command));
    let proposed = proposer.propose(commands).expect("room");
    let small = proposer.propose(vec![numbered_command(9)]).expect("room");
    tokio::spawn(proposer.clone().run(sink.clone()));
    let replies = proposed.await.expect("applied");
    assert_eq!(ack_floors(&replies[40..]), [1, 2, 3]);
    assert_eq!(ack_floors(&small.await.expect("applied")), [9]);
    assert_eq!(sink.entry_sizes(), [17, 17, 10]);
    assert_eq!(proposer.stats().waiting_bytes, 0);
}

/// An entry can be committed while the previous entry is still being applied, and separate tasks
/// report their outcomes.
#[test]
fn replies_are_in_order_although_entries_complete_out_of_order() {
    let (slot, mut replies) = PendingReplies::new();
    let commands =
        [vec![numbered_command(1)], vec![large_command(60_000); 20], vec![numbered_command(2)]]
            .concat();
    let mut queued = VecDeque::from([QueuedProposal::new(commands, slot)]);
    let entry = || fill_entry(&mut queued, EntryBuilder::new(1), limits::ENTRY_BYTES_MAX).0;
    let entries: Vec<FilledEntry> = std::iter::from_fn(entry).collect();
    assert_eq!(entries.iter().map(|entry| entry.commands).collect::<Vec<_>>(), [18, 4]);
    let mut numbers = 0..22;
    let outcome =
        |entry: &FilledEntry| numbers.by_ref().take(entry.commands).map(numbered_reply).collect();
    let outcomes: Vec<Vec<Reply>> = entries.iter().map(outcome).collect();
    for (entry, outcome) in entries.into_iter().zip(outcomes).rev() {
        assert!((&mut replies).now_or_never().is_none());
        report_outcome(entry.parts, EntryOutcome::Applied(outcome));
    }
    let replies = replies.now_or_never().expect("both entries are complete").expect("applied");
    assert_eq!(ack_floors(&replies), (0..22).collect::<Vec<_>>());
}

#[tokio::test]
async fn no_part_of_a_proposal_is_submitted_after_a_failed_one() {
    let proposer = new_proposer(BOUNDS);
    let sink = TestSink::new(10);
    sink.not_leader_after.store(1, Ordering::SeqCst);
    let proposed =
        proposer.propose((0..60).map(|_| large_command(60_000)).collect()).expect("room");
    let behind = proposer.propose(vec![numbered_command(9)]).expect("room");
    tokio::spawn(proposer.clone().run(sink.clone()));
    // The first entry of the proposal was applied, so the error must not say that nothing was
    // applied.
    assert_eq!(proposed.await, Err(ProposeError::OutcomeUnknown));
    assert_eq!(behind.await, Err(ProposeError::NotLeader { leader: Some(7) }));
    assert_eq!(sink.entry_sizes(), [17]);
    assert_eq!(proposer.stats().waiting_items, 0);
}

#[tokio::test]
async fn a_command_beyond_its_limits_fails_only_its_own_proposal() {
    let proposer = new_proposer(BOUNDS);
    let sink = TestSink::new(10);
    let proposed =
        proposer.propose(vec![numbered_command(1), large_command(2 << 20)]).expect("answered");
    let behind = proposer.propose(vec![numbered_command(9)]).expect("room");
    tokio::spawn(proposer.clone().run(sink.clone()));
    let refused = proposed.await;
    assert!(matches!(refused, Err(ProposeError::Refused { index: 1, .. })), "{refused:?}");
    assert_eq!(ack_floors(&behind.await.expect("applied")), [9]);
    assert_eq!(sink.entry_sizes(), [1]);
    assert_eq!(proposer.stats().waiting_bytes, 0);
}

#[tokio::test]
async fn closing_fails_queued_proposals() {
    let proposer = new_proposer(BOUNDS);
    let sink = TestSink::new(10);
    let waiting = proposer.propose(vec![numbered_command(1)]).expect("room");
    proposer.close();
    proposer.clone().run(sink).await;
    assert_eq!(waiting.await, Err(ProposeError::Stopped));
    let late = proposer.propose(vec![numbered_command(2)]).expect("taken");
    assert_eq!(late.await, Err(ProposeError::Stopped));
    assert_eq!(proposer.propose(Vec::new()).expect("empty").await, Ok(Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn a_single_wrong_clock_stamps_no_entry_of_a_new_group() {
    const NOON: u64 = 1_700_000_000_000;
    let clock = Arc::new(ManualClock::at_unix_ms(NOON + 3_600_000));
    let (proposer, clocks) = proposer_without_peer_clocks(&clock, 0);
    let sink = TestSink::new(1);
    tokio::spawn(proposer.clone().run(sink.clone()));
    let refused = proposer.propose(vec![numbered_command(0)]).expect("room").await;
    assert_eq!(refused, Err(ProposeError::NotLeader { leader: None }));
    assert!(sink.stamps.lock().is_empty());

    // The refused proposal did not advance log time.
    clock.set_unix_ms(NOON);
    clocks.set_peers(Some(&BTreeSet::new()));
    proposer.propose(vec![numbered_command(1)]).expect("room").await.expect("applied");
    assert_eq!(*sink.stamps.lock(), [NOON]);
}

/// A message that reused the last timestamp from before the downtime would appear eight hours old
/// as soon as the node learns the current time.
#[tokio::test(start_paused = true)]
async fn after_a_night_of_downtime_no_entry_is_stamped_before_the_time_is_known() {
    const MORNING: u64 = 1_700_000_000_000;
    let clock = Arc::new(ManualClock::at_unix_ms(MORNING));
    let (proposer, clocks) = proposer_without_peer_clocks(&clock, MORNING - 8 * 3_600_000);
    let sink = TestSink::new(1);
    tokio::spawn(proposer.clone().run(sink.clone()));
    let waiting = proposer.propose(vec![numbered_command(0)]).expect("room");
    tokio::time::sleep(limits::LEASE_RETRY_PAUSE).await;
    clocks.set_peers(Some(&BTreeSet::new()));
    waiting.await.expect("applied");
    assert_eq!(*sink.stamps.lock(), [MORNING]);
}

#[tokio::test(start_paused = true)]
async fn proposals_fail_in_bounded_time_while_there_is_no_quorum() {
    let proposer = new_proposer(BOUNDS);
    let sink = TestSink::new(0);
    tokio::spawn(proposer.clone().run(sink.clone()));
    let submitted = proposer.propose(vec![numbered_command(1)]).unwrap();
    // Wait until the proposal is submitted, so that the next proposal goes into another entry.
    while sink.entry_sizes().is_empty() {
        tokio::task::yield_now().await;
    }
    let behind = proposer.propose(vec![numbered_command(2)]).unwrap();
    assert_eq!(submitted.await, Err(ProposeError::OutcomeUnknown));
    assert_eq!(behind.await, Err(ProposeError::NotLeader { leader: None }));
    let later = proposer.propose(vec![numbered_command(3)]).unwrap();
    assert_eq!(later.await, Err(ProposeError::NotLeader { leader: None }));
    assert_eq!((proposer.stats().waiting_items, proposer.stats().waiting_bytes), (0, 0));
    // The quorum returns: the entry commits, and proposals succeed again.
    sink.commits.add_permits(10);
    let applied = async {
        loop {
            match proposer.propose(vec![numbered_command(4)]).unwrap().await {
                Ok(replies) => return replies,
                Err(error) => assert_eq!(error, ProposeError::NotLeader { leader: None }),
            }
        }
    };
    assert_eq!(ack_floors(&applied.await), [4]);
    assert_eq!(sink.entries.lock().concat(), [1, 4]);
    proposer.close();
}

const WAIT: Duration = Duration::from_millis(100);

#[tokio::test(start_paused = true)]
async fn a_command_that_may_wait_rides_on_the_next_entry_and_keeps_its_place() {
    let proposer = new_proposer(BOUNDS);
    let sink = TestSink::new(10);
    tokio::spawn(proposer.clone().run(sink.clone()));
    let start = Instant::now();
    let waiting = proposer.propose_within(vec![numbered_command(1)], WAIT).expect("room");
    tokio::time::sleep(WAIT / 2).await;
    proposer.propose(vec![numbered_command(2)]).expect("room").await.expect("applied");
    assert_eq!(ack_floors(&waiting.await.expect("applied")), [1]);
    assert_eq!((start.elapsed(), sink.entries.lock().clone()), (WAIT / 2, vec![vec![1, 2]]));
}

#[tokio::test(start_paused = true)]
async fn waiting_commands_get_their_own_entry_when_the_first_is_due_or_they_are_many() {
    let proposer = new_proposer(BOUNDS);
    let sink = TestSink::new(10);
    tokio::spawn(proposer.clone().run(sink.clone()));
    let propose = |count| proposer.propose_within(vec![numbered_command(1); count], WAIT);
    let start = Instant::now();
    drop(propose(1).expect("room"));
    tokio::time::sleep(WAIT / 2).await;
    let many = limits::DEFERRED_COMMANDS_MAX + 1;
    for count in [1, many] {
        propose(count).expect("room").await.expect("applied");
        assert_eq!(start.elapsed(), WAIT);
    }
    assert_eq!(sink.entry_sizes(), [2, many]);
}

/// One of them may correct the date, and so change what the clock means.
#[tokio::test(start_paused = true)]
async fn a_new_leader_without_a_pace_applies_the_older_entries_before_it_stamps() {
    let proposer = new_proposer(BOUNDS);
    let sink = TestSink::new(1);
    sink.has_unapplied_entries.store(true, Ordering::SeqCst);
    let replies = proposer.propose(vec![numbered_command(1)]).expect("room");
    tokio::spawn(proposer.clone().run(sink.clone()));
    tokio::time::sleep(limits::LEASE_WAIT_MAX / 2).await;
    assert!(sink.stamps.lock().is_empty());
    sink.has_unapplied_entries.store(false, Ordering::SeqCst);
    assert_eq!(ack_floors(&replies.await.expect("applied")), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_proposal_does_not_succeed_behind_one_that_was_refused() {
    let proposer = new_proposer(BOUNDS);
    let sink = TestSink::new(10);
    sink.lease_refusals.store(usize::MAX, Ordering::SeqCst);
    tokio::spawn(proposer.clone().run(sink.clone()));
    let earlier = proposer.propose(vec![numbered_command(1)]).expect("room");
    tokio::time::sleep(limits::LEASE_WAIT_MAX / 2).await;
    let later = proposer.propose(vec![numbered_command(2)]).expect("room");
    assert_eq!(earlier.await, Err(ProposeError::NotLeader { leader: None }));
    sink.lease_refusals.store(0, Ordering::SeqCst);
    assert_eq!(later.await, Err(ProposeError::NotLeader { leader: None }));
    proposer.propose(vec![numbered_command(3)]).expect("room").await.expect("applied");
    assert_eq!(*sink.entries.lock(), [[3]]);
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_cut_off_fails_its_entry_in_flight_and_its_queue_at_once() {
    let proposer = new_proposer(BOUNDS);
    let sink = TestSink::new(0);
    tokio::spawn(proposer.clone().run(sink.clone()));
    let in_flight = proposer.propose(vec![numbered_command(1)]).expect("room");
    tokio::time::sleep(WAIT).await;
    let queued = proposer.propose(vec![numbered_command(2)]).expect("room");
    let cut_at = Instant::now();
    sink.cut_off.set(true);
    assert_eq!(in_flight.await, Err(ProposeError::OutcomeUnknown));
    assert_eq!(queued.await, Err(ProposeError::NotLeader { leader: None }));
    assert_eq!(cut_at.elapsed(), Duration::ZERO);

    sink.cut_off.set(false);
    sink.commits.add_permits(2);
    proposer.propose(vec![numbered_command(3)]).expect("room").await.expect("applied");
    assert_eq!(*sink.entries.lock(), [[1], [3]]);
}

#[test]
fn a_stamp_that_lags_does_not_shorten_the_life_of_a_message() {
    for (ttl_ms, extended_ms) in [(5_000, 8_000), (0, 0)] {
        let message = large_command(1).message().unwrap().clone();
        let mut command = Command::Enqueue(Enqueue { ttl_ms, ..message });
        command.extend_lifetimes(3_000);
        assert_eq!(command.message().unwrap().ttl_ms, extended_ms);
    }
}
