//! How the executor shares its time and its keys, and what it remembers of a failed round.
//!
//! The steps themselves move the clock and start other writers. That fixes the order of events.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::FutureExt as _;
use parking_lot::Mutex;
use switchboard_engine::internal::steps::{StepHalt, StepValues};
use switchboard_engine::{
    Expiry,
    internal::{Command, Position, ValueKey, ValueOperation, WriteValue},
};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::{LocalCluster, wait_until};
use crate::NodeId;
use crate::executor::{
    AfterCommit, StepBatch, StepRefusal, StepRequest, StepStop, StepTickets, StepTime,
};
use crate::group::Group;
use crate::limits::{EXECUTOR_TURN, SLOW_STEPS_MAX, STEP_ANSWER_TIME};
use crate::read::Consistency;

const COUNTER: &[u8] = b"counter";

/// Each step calls the function, and replies with its result.
struct FunctionBatch<F> {
    count: usize,
    function: F,
}

impl<F: Fn(&mut StepValues<'_>, &mut StepTime) -> i64 + Send + Sync> StepBatch
    for FunctionBatch<F>
{
    fn count(&self) -> usize {
        self.count
    }

    fn list_keys(&self, _: usize) -> Vec<ValueKey> {
        Vec::new()
    }

    fn run(
        &self,
        _: usize,
        values: &mut StepValues<'_>,
        time: &mut StepTime,
        reply: &mut BytesMut,
    ) {
        let number = (self.function)(values, time);
        reply.extend_from_slice(number.to_string().as_bytes());
    }

    fn refuse(&self, refusal: &StepRefusal, reply: &mut BytesMut) {
        reply.extend_from_slice(format!("{refusal:?}").as_bytes());
    }
}

/// A request with one step for each ticket.
fn build_request(
    tickets: &[u64],
    function: impl Fn(&mut StepValues<'_>) -> i64 + Send + Sync + 'static,
) -> StepRequest {
    build_timed_request(tickets, move |values, _| function(values))
}

fn build_timed_request(
    tickets: &[u64],
    function: impl Fn(&mut StepValues<'_>, &mut StepTime) -> i64 + Send + Sync + 'static,
) -> StepRequest {
    StepRequest {
        steps: Arc::new(FunctionBatch { count: tickets.len(), function }),
        tickets: StepTickets { first: tickets[0], answered_below: 1, ..StepTickets::default() },
        memory_bytes_max: u64::MAX,
    }
}

fn build_increment(key: &[u8]) -> WriteValue {
    let key = ValueKey::new(b"", b"", key).expect("a short key");
    WriteValue::new(key, ValueOperation::Increment(1), Expiry::Never)
}

fn increment(values: &mut StepValues<'_>) -> i64 {
    values.write(&mut build_increment(COUNTER)).number
}

fn increment_on_thread(values: &mut StepValues<'_>) -> i64 {
    let sum = increment(values);
    if !values.context().may_block {
        values.halt(StepHalt::NeedsThread);
    }
    sum
}

/// Moves the runtime's clock. No other task runs meanwhile.
fn spend_time(time: Duration) {
    tokio::time::pause();
    // The first poll moves the clock. The rest of the future only yields.
    let _ = tokio::time::advance(time).now_or_never();
    tokio::time::resume();
}

async fn start_one_shard() -> (LocalCluster, Arc<Group>) {
    let cluster = LocalCluster::start_nodes(1).await;
    cluster.node(1).bootstrap_single_node(1).await.expect("created");
    let group = cluster.node(1).shard_for(COUNTER).expect("a replica on this node");
    (cluster, group)
}

/// Makes `node` the leader, and repeats an increment there until it gets a reply.
async fn increment_at(cluster: &LocalCluster, node: NodeId, ticket: u64) -> Bytes {
    run_at(cluster, node, || build_request(&[ticket], increment)).await
}

/// Makes `node` the leader, and repeats a request there until it gets a reply.
async fn run_at(cluster: &LocalCluster, node: NodeId, build: impl Fn() -> StepRequest) -> Bytes {
    let group = cluster.node(1).shard_for(COUNTER).expect("a replica on this node").id();
    let attempts = async {
        loop {
            let leader = cluster.wait_for_leader(group).await;
            if leader.node_id() == node {
                let mut request = build();
                request.tickets.is_repeat = true;
                if let Some(reply) = leader.run_steps(request).await.replies.pop() {
                    return reply;
                }
            } else {
                // This fails if the leader has changed, or while another transfer is in progress.
                let _ = leader.transfer_leader(node).await;
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(60), attempts).await.expect("a reply")
}

#[tokio::test]
async fn a_long_request_is_answered_in_part_and_its_rest_can_be_sent_again() {
    let (cluster, group) = start_one_shard().await;
    let long = build_request(&[1, 2, 3], |values| {
        spend_time(2 * STEP_ANSWER_TIME);
        increment(values)
    });
    let answer = group.run_steps(long).await;
    assert_eq!(answer.replies, ["1"]);
    assert_eq!(answer.stop, Some(StepStop::SendAgain));
    assert_eq!(group.run_steps(build_request(&[2], increment)).await.replies, ["2"]);
    cluster.shutdown().await;
}

#[tokio::test]
async fn other_tasks_run_before_the_next_step_once_a_turn_is_over() {
    let (cluster, group) = start_one_shard().await;
    let has_task_run = Arc::new(AtomicBool::new(false));
    let flag = has_task_run.clone();
    let long = group.run_steps(build_request(&[1], move |values| {
        let flag = flag.clone();
        tokio::spawn(async move { flag.store(true, Ordering::Relaxed) });
        spend_time(EXECUTOR_TURN);
        increment(values)
    }));
    let next = build_request(&[2], move |_| i64::from(has_task_run.load(Ordering::Relaxed)));
    assert_eq!(group.run_steps(next).await.replies, ["1"], "the task has not run");
    assert_eq!(long.await.replies, ["1"]);
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_later_step_waits_for_the_keys_of_a_slow_step() {
    let (cluster, group) = start_one_shard().await;
    let slow = group.run_steps(build_request(&[1], increment_on_thread));
    let later = group.run_steps(build_request(&[2], increment));
    assert_eq!(slow.await.replies, ["1"]);
    assert_eq!(later.await.replies, ["2"]);
    cluster.shutdown().await;
}

#[tokio::test]
async fn another_writer_disturbs_a_slow_step_only_once_although_rounds_pass_meanwhile() {
    let (cluster, group) = start_one_shard().await;
    let writer = group.clone();
    let next_ticket = AtomicU64::new(2);
    let slow = build_request(&[1], move |values| {
        let sum = increment_on_thread(values);
        if values.is_halted() {
            return sum;
        }
        let runtime = Handle::current();
        let ticket = next_ticket.fetch_add(1, Ordering::Relaxed);
        let unrelated =
            build_request(&[ticket], |values| values.write(&mut build_increment(b"other")).number);
        assert_eq!(runtime.block_on(writer.run_steps(unrelated)).stop, None);
        if let Ok(replies) = writer.propose(vec![Command::WriteValue(build_increment(COUNTER))]) {
            runtime.block_on(replies).expect("applied");
        }
        sum
    });
    assert_eq!(group.run_steps(slow).await.replies, ["2"]);
    let write = Command::WriteValue(build_increment(COUNTER));
    group.propose(vec![write]).expect("the key is released").await.expect("applied");
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_proposal_follows_the_open_round_in_the_same_entry() {
    let (cluster, group) = start_one_shard().await;
    let writer = group.clone();
    let (sender, proposed) = mpsc::channel();
    let step = build_request(&[1], move |values| {
        let write = Command::WriteValue(build_increment(COUNTER));
        sender.send(writer.propose(vec![write]).expect("room")).expect("a receiver");
        values.write(&mut build_increment(b"other"));
        increment(values)
    });
    assert_eq!(group.run_steps(step).await.replies, ["1"]);
    proposed.try_recv().expect("one run").await.expect("applied");
    let entry_of = |key| {
        let found = group.shard().find_value(&build_increment(key).key).expect("a value");
        Position::clamped(found.version()).index()
    };
    assert_eq!(entry_of(COUNTER), entry_of(b"other"));
    assert_eq!(increment_at(&cluster, 1, 2).await, "3");
    cluster.shutdown().await;
}

#[tokio::test]
async fn steps_and_proposals_on_one_key_never_fail_or_starve_each_other() {
    const STEPS: u64 = 50;
    let (cluster, group) = start_one_shard().await;
    let is_done = AtomicBool::new(false);
    let propose = async || {
        let mut count = 0;
        while !is_done.load(Ordering::Relaxed) {
            let writes = vec![Command::WriteValue(build_increment(COUNTER)); 40];
            count +=
                group.propose(writes).expect("no refusal").await.expect("applied").len() as u64;
        }
        count
    };
    let run_steps = async {
        for ticket in 1..=STEPS {
            assert_eq!(group.run_steps(build_request(&[ticket], increment)).await.stop, None);
        }
        is_done.store(true, Ordering::Relaxed);
    };
    let (first, second, ()) = tokio::join!(propose(), propose(), run_steps);
    let sum = first + second + STEPS + 1;
    assert_eq!(increment_at(&cluster, 1, STEPS + 1).await, sum.to_string());
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_step_that_reads_a_file_ends_although_each_of_its_runs_is_overtaken() {
    let (cluster, group) = start_one_shard().await;
    let mut put = build_increment(b"large");
    put.operation = ValueOperation::Put(vec![0; 8 << 10].into());
    group.propose(vec![Command::WriteValue(put.clone())]).expect("room").await.expect("applied");
    let writer = group.clone();
    let runs = AtomicU64::new(0);
    let step = build_request(&[1], move |values| {
        assert!(runs.fetch_add(1, Ordering::Relaxed) < 10, "the step starves");
        // The write is refused once the step holds its keys.
        drop(writer.propose(vec![Command::WriteValue(put.clone())]));
        let info = values.find(&put.key).expect("a value");
        values.read_string(info);
        increment(values)
    });
    assert_eq!(group.run_steps(step).await.replies, ["1"]);
    cluster.shutdown().await;
}

#[tokio::test]
async fn the_stored_reply_of_a_failed_round_is_forgotten() {
    let cluster = LocalCluster::with_two_shards().await;
    assert_eq!(increment_at(&cluster, 1, 1).await, "1");
    let follower = cluster.node(2).shard_for(COUNTER).expect("a replica");
    let not_logged = build_request(&[2], |values| -increment(values));
    let answer = follower.run_steps(not_logged).await;
    let reply = increment_at(&cluster, 2, 2).await;
    // On a busy machine, the follower may have won an election.
    match answer.stop {
        Some(StepStop::Unavailable) => assert_eq!(reply, "2"),
        _ => assert!(reply.ends_with(b"2"), "{reply:?}"),
    }
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_leader_that_is_cut_off_fails_steps_and_barriers() {
    let cluster = LocalCluster::with_two_shards().await;
    assert_eq!(increment_at(&cluster, 1, 1).await, "1");
    let id = cluster.node(1).shard_for(COUNTER).expect("a replica").id();
    let group = cluster.wait_for_leader(id).await;
    cluster.network.cut_off(group.node_id());
    // The step is in flight, unless a busy machine has let the lease expire.
    assert!(group.run_steps(build_request(&[2], increment)).await.stop.is_some());
    wait_until("it is cut off", || group.is_cut_off_leader() || !group.is_leader()).await;
    let answer = group.run_steps(build_request(&[3], increment)).await;
    assert_eq!(answer.stop, Some(StepStop::Unavailable));
    assert!(group.barrier(Consistency::Lease).await.is_err());
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_returning_leader_finds_the_stored_replies_that_another_leader_has_logged() {
    let cluster = LocalCluster::with_two_shards().await;
    assert_eq!(increment_at(&cluster, 1, 1).await, "1");
    assert_eq!(increment_at(&cluster, 2, 2).await, "2");
    assert_eq!(increment_at(&cluster, 1, 2).await, "2");
    assert_eq!(increment_at(&cluster, 1, 3).await, "3");
    cluster.shutdown().await;
}

#[tokio::test]
async fn a_slow_step_gets_a_new_time_if_another_leader_has_given_out_times_meanwhile() {
    let cluster = LocalCluster::with_two_shards().await;
    let parse = |reply: &Bytes| -> u64 { String::from_utf8_lossy(reply).parse().expect("a time") };
    let read_time_at = async |node, ticket| {
        let build = || build_timed_request(&[ticket], |_, time| time.read_unix_us().cast_signed());
        parse(&run_at(&cluster, node, build).await)
    };
    read_time_at(1, 1).await;
    let has_started = Arc::new(Notify::new());
    let started = has_started.clone();
    let (release, released) = mpsc::channel::<()>();
    let released = Mutex::new(released);
    let slow = build_timed_request(&[2], move |values, time| {
        if values.context().may_block {
            started.notify_one();
            // This returns once the sender is dropped.
            let _ = released.lock().recv();
        } else {
            values.halt(StepHalt::NeedsThread);
        }
        time.read_unix_us().cast_signed()
    });
    let answer = cluster.node(1).shard_for(COUNTER).expect("a replica").run_steps(slow);
    has_started.notified().await;
    let at_other_leader = read_time_at(2, 3).await;
    read_time_at(1, 4).await;
    drop(release);
    // A failed round ends all waiting requests. Then the step has no reply, and no time.
    assert!(answer.await.replies.iter().all(|reply| parse(reply) > at_other_leader));
    cluster.shutdown().await;
}

/// A script that keeps its thread until the sender of the channel is dropped.
struct EndlessScript(Mutex<mpsc::Receiver<()>>);

impl StepBatch for EndlessScript {
    fn count(&self) -> usize {
        1
    }

    fn list_keys(&self, _: usize) -> Vec<ValueKey> {
        Vec::new()
    }

    fn has_script(&self, _: usize) -> bool {
        true
    }

    fn run(&self, _: usize, values: &mut StepValues<'_>, _: &mut StepTime, _: &mut BytesMut) {
        if values.context().may_block {
            let _ = self.0.lock().recv();
        } else {
            values.halt(StepHalt::NeedsThread);
        }
    }

    fn refuse(&self, _: &StepRefusal, _: &mut BytesMut) {}
}

#[tokio::test]
async fn more_endless_scripts_than_threads_hold_up_no_command_on_another_key() {
    let (cluster, group) = start_one_shard().await;
    let (release, released) = mpsc::channel();
    let script: Arc<dyn StepBatch> = Arc::new(EndlessScript(Mutex::new(released)));
    let scripts = Vec::from_iter((3..).take(2 * SLOW_STEPS_MAX).map(|ticket| {
        group
            .run_steps(StepRequest { steps: script.clone(), ..build_request(&[ticket], increment) })
    }));
    assert_eq!(increment_at(&cluster, 1, 1).await, "1");
    assert_eq!(run_at(&cluster, 1, || build_request(&[2], increment_on_thread)).await, "2");
    drop(release);
    futures::future::join_all(scripts).await;
    cluster.shutdown().await;
}

/// An increment that makes the executor itself panic, after the step has run.
struct PoisonedBatch;

impl StepBatch for PoisonedBatch {
    fn count(&self) -> usize {
        1
    }

    fn list_keys(&self, _: usize) -> Vec<ValueKey> {
        Vec::new()
    }

    fn run(&self, _: usize, values: &mut StepValues<'_>, _: &mut StepTime, _: &mut BytesMut) {
        increment(values);
    }

    fn refuse(&self, _: &StepRefusal, _: &mut BytesMut) {}

    fn take_after_commit(&self, _: usize, _: &mut BytesMut) -> Option<AfterCommit> {
        panic!("on purpose")
    }
}

#[tokio::test]
async fn a_panic_of_the_writer_drops_the_open_round_and_the_shard_goes_on() {
    let (cluster, group) = start_one_shard().await;
    assert_eq!(increment_at(&cluster, 1, 1).await, "1");
    let poisoned = StepRequest { steps: Arc::new(PoisonedBatch), ..build_request(&[2], increment) };
    let answer = group.run_steps(poisoned).await;
    assert!(answer.replies.is_empty() && answer.stop.is_some(), "{answer:?}");
    assert!(cluster.node(1).options().tasks.explain_panics().unwrap().contains("`writer`"));
    assert_eq!(increment_at(&cluster, 1, 3).await, "2");
    cluster.shutdown().await;
}
