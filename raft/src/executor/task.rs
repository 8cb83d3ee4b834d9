//! Runs the requests of a shard in the order of their arrival, and answers them after their commit.

use std::{
    collections::{BTreeSet, VecDeque},
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures::FutureExt as _;
use switchboard_engine::{Command, steps::OriginId};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinHandle,
    time::Instant,
};

use super::{
    active_request::{ActiveRequest, ExecutorTurn},
    held_keys::HeldKeys,
    leader::{CommitOutcome, PendingCommit, ShardLeader},
    request::{CommitCertainty, StepAnswer, StepRequest, StepStop},
    rounds::{Rounds, StepDelay},
    slow::{SlowLane, StepOutput},
};
use crate::{limits, overlap::choose_share, planted_bugs, tasks};

pub(crate) struct ExecutorHandle {
    inbox: mpsc::Sender<ActiveRequest>,
    contended: HeldKeys,
    task: JoinHandle<()>,
}

impl ExecutorHandle {
    /// `guard` is dropped after the executor.
    pub(crate) fn start(leader: ShardLeader, guard: impl Send + 'static) -> Self {
        let (inbox, requests) = mpsc::channel(limits::STEP_REQUESTS_MAX);
        let contended = HeldKeys::default();
        let executor = Executor {
            requests,
            waiting: Vec::new(),
            held: VecDeque::new(),
            slow_lane: SlowLane::new(leader.shard.clone()),
            rounds: Rounds::new(leader),
            contended: contended.clone(),
            output: StepOutput::default(),
            commit: None,
            is_paused: false,
            has_lingered: false,
            commit_time: None,
        };
        let task = tasks::spawn(executor.run().map(|()| drop(guard)));
        Self { inbox, contended, task }
    }

    /// Queues the request before it returns.
    pub(crate) fn submit(&self, request: StepRequest) -> impl Future<Output = StepAnswer> + use<> {
        let (caller, answer) = oneshot::channel();
        if let Err(refused) = self.inbox.try_send(ActiveRequest::new(request, caller)) {
            refused.into_inner().fail(StepStop::Unavailable);
        }
        answer.map(|answer| answer.unwrap_or_else(|_| StepStop::OutcomeUnknown.into()))
    }

    /// True if one of `commands` would make steps fail that have just had a conflict.
    pub(crate) fn would_disturb(&self, commands: &[Command]) -> bool {
        let writes = commands.iter().flat_map(Command::value_writes);
        self.contended.find(writes.map(|write| &write.key)).is_some()
    }

    pub(crate) fn stop(&self) {
        self.task.abort();
    }
}

impl Drop for ExecutorHandle {
    fn drop(&mut self) {
        self.stop();
    }
}

struct Executor {
    requests: mpsc::Receiver<ActiveRequest>,
    /// The requests with steps that have not run, in the order of their arrival.
    waiting: Vec<ActiveRequest>,
    /// The requests whose replies wait for a commit.
    held: VecDeque<ActiveRequest>,
    rounds: Rounds,
    slow_lane: SlowLane,
    contended: HeldKeys,
    output: StepOutput,
    /// With the time of its start.
    commit: Option<(PendingCommit, Instant)>,
    /// True if no step can run until the commit has ended.
    is_paused: bool,
    /// True if the open round has waited one turn of the loop for further steps.
    has_lingered: bool,
    /// Of the last round, until an answer has carried it.
    commit_time: Option<Duration>,
}

impl Executor {
    async fn run(mut self) {
        loop {
            poll_fn(|task| self.poll_work(task)).await;
            tokio::task::yield_now().await;
        }
    }

    /// Returns `Ready` if work is left, but other tasks should run first.
    fn poll_work(&mut self, task: &mut Context<'_>) -> Poll<()> {
        let started_at = Instant::now();
        self.answer_committed();
        loop {
            self.poll_commit(task);
            if self.can_seal() && self.should_seal_before_replies() {
                self.seal();
                self.rounds.leader.proposer.overlap_round();
                return Poll::Ready(());
            }
            self.answer_committed();
            self.poll_requests(task);
            let had_room = self.has_room();
            let has_finished = self.is_paused || self.run_waiting(task, started_at);
            self.rounds.leader.proposer.hold_time_before(self.rounds.effects.first_expiry_ms());
            if self.can_seal() && !has_finished {
                self.seal();
                self.rounds.leader.proposer.overlap_round();
            } else if self.can_seal() && self.has_lingered {
                self.seal();
            } else if self.can_seal() {
                self.has_lingered = true;
                return Poll::Ready(());
            } else if has_finished && (had_room || !self.has_room()) {
                return Poll::Pending;
            }
            if !has_finished {
                return Poll::Ready(());
            }
        }
    }

    fn can_seal(&self) -> bool {
        self.commit.is_none() && self.rounds.has_open_steps()
    }

    /// True if the open round should leave first, so that the disks work while replies are written.
    fn should_seal_before_replies(&self) -> bool {
        self.rounds.open_steps() >= limits::OVERLAP_COMMANDS_MIN
            || self.rounds.leader.log.has_slow_disk()
    }

    /// The number of steps after which the open round should leave without the other waiting ones.
    fn choose_round_size(&self) -> usize {
        let ShardLeader { log, proposer, .. } = &self.rounds.leader;
        if self.commit.is_some() || log.has_slow_disk() || !proposer.has_quick_commits() {
            return usize::MAX;
        }
        let waiting: usize = self.waiting.iter().map(|it| it.request.steps.count()).sum();
        choose_share(waiting + self.rounds.open_steps(), 0).unwrap_or(usize::MAX)
    }

    /// Without room, a new request does not wake the executor.
    fn has_room(&self) -> bool {
        self.waiting.len() < limits::STEP_REQUESTS_MAX
    }

    fn poll_requests(&mut self, task: &mut Context<'_>) {
        loop {
            let room = limits::STEP_REQUESTS_MAX.saturating_sub(self.waiting.len());
            let Poll::Ready(1..) = self.requests.poll_recv_many(task, &mut self.waiting, room)
            else {
                return;
            };
        }
    }

    /// Returns false if steps are left for the next turn.
    fn run_waiting(&mut self, task: &mut Context<'_>, started_at: Instant) -> bool {
        if self.waiting.is_empty() {
            return true;
        }
        let Some(sample) = self.rounds.sample_shard() else {
            let has_not_begun = |request: &mut ActiveRequest| request.round.is_none();
            for request in self.waiting.extract_if(.., has_not_begun) {
                request.fail(StepStop::Unavailable);
            }
            return true;
        };
        let round_size = self.choose_round_size();
        let Self { rounds, slow_lane, contended, output, is_paused, .. } = self;
        let mut turn = ExecutorTurn {
            awaited: Vec::new(),
            rounds,
            slow_lane,
            contended,
            sample,
            task,
            now: started_at,
        };
        let mut delayed = BTreeSet::new();
        let mut is_divided = false;
        let deadline = started_at + limits::EXECUTOR_TURN;
        let have_run = self.waiting.extract_if(.., |request| {
            if turn.rounds.open_steps() >= round_size {
                is_divided = true;
                return false;
            }
            while turn.now < deadline && !*is_paused && !request.has_run() {
                let advanced = find_predecessor(request, turn.rounds, &delayed)
                    .and_then(|()| request.advance(&mut turn, output));
                match advanced {
                    Ok(()) => {}
                    Err(StepDelay::Stopped(stop)) => request.stop_with(stop, turn.rounds),
                    Err(StepDelay::RoundIsFull) => *is_paused = true,
                    Err(StepDelay::Waiting) => {
                        delayed.insert(request.last_ticket());
                        turn.awaited.extend(request.awaited_keys());
                        break;
                    }
                }
            }
            request.has_run()
        });
        for request in Vec::from_iter(have_run) {
            if turn.rounds.is_committed(request.round.unwrap_or(0))
                || planted_bugs::REPLY_BEFORE_COMMIT.is_planted()
            {
                request.answer(None);
            } else {
                self.held.push_back(request);
            }
        }
        turn.now < deadline && !is_divided
    }

    fn seal(&mut self) {
        self.commit = Some((self.rounds.seal(), Instant::now()));
        self.has_lingered = false;
        self.is_paused = false;
        for request in self.held.iter_mut().chain(&mut self.waiting) {
            request.note_seal(&self.contended);
        }
    }

    fn poll_commit(&mut self, task: &mut Context<'_>) {
        while let Some((commit, started_at)) = &mut self.commit
            && let Poll::Ready(outcome) = commit.poll_unpin(task)
        {
            let commit_time = started_at.elapsed();
            self.commit = None;
            self.is_paused = false;
            let Rounds { effects, leader, .. } = &self.rounds;
            match outcome {
                CommitOutcome::Applied(version) => self.finish_round(version, Some(commit_time)),
                CommitOutcome::Confirmed if effects.sealed().is_current(&leader.shard) => {
                    self.finish_round(0, None);
                }
                CommitOutcome::Confirmed | CommitOutcome::Conflict => self.run_again(),
                CommitOutcome::Failed(stop) => {
                    if stop == StepStop::OutcomeUnknown {
                        self.rounds.run_after_sealed(CommitCertainty::Unknown);
                    }
                    self.rounds.roll_back();
                    let requests = self.held.drain(..).chain(self.waiting.drain(..));
                    requests.for_each(|request| request.fail(stop));
                }
            }
        }
    }

    fn finish_round(&mut self, version: u64, commit_time: Option<Duration>) {
        self.rounds.finish_sealed(version);
        self.held.iter_mut().chain(&mut self.waiting).for_each(ActiveRequest::note_commit);
        self.commit_time = commit_time;
    }

    fn answer_committed(&mut self) {
        let is_committed =
            |request: &mut ActiveRequest| self.rounds.is_committed(request.round.unwrap_or(0));
        while let Some(request) = self.held.pop_front_if(is_committed) {
            request.answer(self.commit_time.take());
        }
    }

    /// Keeps other writers away from the keys of the failed steps. The steps run again after a tick,
    /// which lets the writes that are on their way arrive.
    fn run_again(&mut self) {
        self.waiting.splice(..0, self.held.drain(..));
        let hold = Arc::new(self.contended.hold(self.rounds.list_read_keys()));
        for request in &mut self.waiting {
            if !self.rounds.is_committed(request.round.unwrap_or(0)) {
                request.roll_back(&hold);
            }
        }
        self.rounds.roll_back();
        self.commit = Some((self.rounds.leader.commit(Command::Tick), Instant::now()));
        self.is_paused = true;
    }
}

/// Succeeds once the client's previous request has run. `delayed` names the earlier requests that wait.
fn find_predecessor(
    active: &mut ActiveRequest,
    rounds: &mut Rounds,
    delayed: &BTreeSet<(OriginId, u64)>,
) -> Result<(), StepDelay> {
    let tickets = &active.request.tickets;
    if active.round.is_some() {
        return Ok(());
    }
    if delayed.contains(&(tickets.origin, tickets.after)) {
        return Err(StepDelay::Waiting);
    }
    rounds.trim_receipts(tickets);
    active.round = match tickets.after {
        0 => Some(0),
        after => rounds.receipts_of(tickets).find_round(after),
    };
    active.round.map(drop).ok_or(StepDelay::Stopped(StepStop::SendAgain))
}
