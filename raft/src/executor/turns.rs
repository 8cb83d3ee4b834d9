//! Runs the requests of a shard in the order of their arrival, and answers them after their commit.

use std::{
    collections::{BTreeSet, VecDeque},
    convert::Infallible,
    future::poll_fn,
    task::{Context, Poll},
    time::Duration,
};

use futures::FutureExt as _;
use switchboard_engine::internal::{Command, Reply, steps::OriginId};
use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use super::{
    CommitCertainty, CommitOutcome, PendingCommit, ShardLeader, StepAnswer, StepRequest, StepStop,
    active_request::{ActiveRequest, ExecutorTurn},
    held_keys::{HeldKeys, ProposalGuard},
    rounds::{Rounds, StepDelay},
    slow::{SlowLane, StepOutput},
};
use crate::{error::ProposeError, limits, overlap::choose_share, planted_bugs};

/// A request is large, and moves through several lists.
type BoxedRequest = Box<ActiveRequest>;

pub(crate) struct ExecutorHandle {
    inbox: mpsc::Sender<BoxedRequest>,
    contended: HeldKeys,
}

impl ExecutorHandle {
    /// Queues the request before it returns.
    pub(crate) fn submit(&self, request: StepRequest) -> impl Future<Output = StepAnswer> + use<> {
        let (caller, answer) = oneshot::channel();
        if let Err(refused) = self.inbox.try_send(Box::new(ActiveRequest::new(request, caller))) {
            refused.into_inner().fail(StepStop::Unavailable);
        }
        answer.map(|answer| answer.unwrap_or_else(|_| StepStop::OutcomeUnknown.into()))
    }

    /// True if one of `commands` would make a slow step run yet again.
    pub(crate) fn would_disturb(&self, commands: &[Command]) -> bool {
        let writes = commands.iter().flat_map(Command::value_writes);
        self.contended.find(writes.map(|write| &write.key)).is_some()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TurnEnd {
    /// The task is woken when another step can run.
    Idle,
    /// Other tasks should run first, or the open round should leave first.
    StepsAreLeft,
}

/// Runs the steps of a shard. The executor has no task: the group's writer calls it for each turn,
/// and takes its rounds.
pub(crate) struct Executor {
    requests: mpsc::Receiver<BoxedRequest>,
    /// The requests with steps that have not run, in the order of their arrival.
    waiting: Vec<BoxedRequest>,
    /// The requests whose replies wait for a commit.
    held: VecDeque<BoxedRequest>,
    rounds: Rounds,
    slow_lane: SlowLane,
    contended: HeldKeys,
    output: StepOutput,
    /// The commit in flight for the last round of steps, and its start time.
    commit: Option<(PendingCommit, Instant)>,
    /// True if no step can run until the commit has ended.
    is_paused: bool,
    /// True if a step waits until proposals are applied.
    is_behind_proposals: bool,
    /// How long the commit of the last round took. The next answer takes this value.
    commit_time: Option<Duration>,
}

impl Executor {
    pub(crate) fn new(leader: ShardLeader) -> (Self, ExecutorHandle) {
        let (inbox, requests) = mpsc::channel(limits::STEP_REQUESTS_MAX);
        let contended = HeldKeys::default();
        let executor = Self {
            requests,
            waiting: Vec::new(),
            held: VecDeque::new(),
            slow_lane: SlowLane::new(leader.shard.clone()),
            rounds: Rounds::new(leader),
            contended: contended.clone(),
            output: StepOutput::default(),
            commit: None,
            is_paused: false,
            is_behind_proposals: false,
            commit_time: None,
        };
        (executor, ExecutorHandle { inbox, contended })
    }

    /// True while the sealed round has not ended, or while a step waits for proposals and the open
    /// round has room for that step.
    pub(crate) fn waits_for_apply(&self) -> bool {
        self.commit.is_some() || (self.is_behind_proposals && !self.is_paused)
    }

    /// True if a step waits for proposals to be applied. Taking more of them could starve that step.
    pub(crate) fn is_behind_proposals(&self) -> bool {
        self.is_behind_proposals
    }

    /// True if a step cannot run until the next entry has left.
    pub(crate) fn is_blocked(&self) -> bool {
        self.is_paused || self.is_behind_proposals
    }

    /// The number of requests that wait for a commit.
    pub(crate) fn held_requests(&self) -> usize {
        self.held.len()
    }

    /// The number of steps that could leave with an entry now.
    pub(crate) fn ready_steps(&self) -> usize {
        if self.can_seal() && self.rounds.needs_entry() { self.rounds.open_steps() } else { 0 }
    }

    /// The pending rounds fail if an entry with this time is applied before them.
    pub(crate) fn first_expiry_ms(&self) -> Option<u64> {
        self.rounds.effects.first_expiry_ms()
    }

    /// Notes commands that will be logged before the open round. Steps that read their keys wait
    /// until the guard is dropped.
    pub(crate) fn note_proposals<'a>(
        &mut self,
        commands: impl Iterator<Item = &'a Command>,
    ) -> Option<ProposalGuard> {
        self.rounds.proposed.add(commands)
    }

    /// Gives the open round to `commit`, if it has [steps that are ready](Self::ready_steps).
    pub(crate) fn seal<F>(&mut self, commit: impl FnOnce(Command) -> F)
    where
        F: Future<Output = Result<Vec<Reply>, ProposeError>> + Send + 'static,
    {
        if self.ready_steps() == 0 {
            return;
        }
        match self.rounds.seal().filter(|round| self.rounds.leader.can_commit(round)) {
            Some(round) => self.begin_commit(commit(round).map(CommitOutcome::from).boxed()),
            None => self.fail_all(StepStop::Unavailable),
        }
    }

    pub(crate) async fn take_turn(&mut self, may_divide: bool) -> TurnEnd {
        poll_fn(|task| Poll::Ready(self.run_turn(task, may_divide))).await
    }

    pub(crate) async fn serve(&mut self) -> Infallible {
        loop {
            self.take_turn(false).await.wait_for_next().await;
        }
    }

    /// Runs steps while [`Self::waits_for_apply`] holds. Returns before the replies to the sealed
    /// round leave, so that the next round can go first.
    pub(crate) async fn serve_until_applied(&mut self) {
        loop {
            self.take_outcome().await;
            if !self.waits_for_apply() {
                return;
            }
            let end = self.take_turn(false).await;
            if self.waits_for_apply() {
                end.wait_for_next().await;
            }
        }
    }

    pub(crate) async fn serve_until_ready(&mut self, may_divide: bool) -> TurnEnd {
        loop {
            let end = self.take_turn(may_divide).await;
            if self.ready_steps() > 0 {
                return end;
            }
            end.wait_for_next().await;
        }
    }

    /// Runs steps until more or fewer are ready, or until the executor is blocked.
    pub(crate) async fn serve_until_changed(&mut self) {
        let ready_before = self.ready_steps();
        loop {
            let end = self.take_turn(false).await;
            if self.ready_steps() != ready_before || self.is_blocked() {
                return;
            }
            end.wait_for_next().await;
        }
    }

    /// Ends the rounds that need no entry, so that no proposal overtakes them. Runs no further step.
    pub(crate) async fn confirm_reads(&mut self) {
        while self.commit.is_some() || self.seal_reads() {
            self.take_outcome().await;
            if self.commit.is_some() {
                futures::pending!();
            }
        }
    }

    /// Answers all requests.
    pub(crate) async fn stop(mut self) {
        self.take_outcome().await;
        self.requests.close();
        self.waiting.extend(std::iter::from_fn(|| self.requests.try_recv().ok()));
        self.fail_all(StepStop::OutcomeUnknown);
    }

    /// Fails the requests that have begun. A panic may have left their rounds half built.
    pub(crate) fn recover(&mut self) {
        self.commit = None;
        self.is_behind_proposals = false;
        self.fail_all(StepStop::OutcomeUnknown);
    }

    async fn take_outcome(&mut self) {
        poll_fn(|task| {
            self.poll_commit(task);
            Poll::Ready(())
        })
        .await;
    }

    /// With `may_divide`, the open round takes only half of a large load.
    fn run_turn(&mut self, task: &mut Context<'_>, may_divide: bool) -> TurnEnd {
        let started_at = Instant::now();
        let mut has_finished = true;
        loop {
            self.poll_commit(task);
            self.answer_committed();
            if !has_finished {
                return TurnEnd::StepsAreLeft;
            }
            self.poll_requests(task);
            let had_room = self.has_room();
            has_finished = self.is_paused || self.run_waiting(task, started_at, may_divide);
            let is_confirming = self.seal_reads();
            if !is_confirming && has_finished && (had_room || !self.has_room()) {
                return TurnEnd::Idle;
            }
        }
    }

    /// Seals the open round if it needs no entry. Returns true if it has done so.
    fn seal_reads(&mut self) -> bool {
        let has_only_reads = self.can_seal() && !self.rounds.needs_entry();
        if has_only_reads {
            self.rounds.seal();
            self.begin_commit(self.rounds.leader.confirm());
        }
        has_only_reads
    }

    fn can_seal(&self) -> bool {
        self.commit.is_none() && self.rounds.has_open_steps()
    }

    /// The number of steps after which the open round should leave without the other waiting ones.
    fn choose_round_size(&self, may_divide: bool) -> usize {
        if self.commit.is_some() || !may_divide {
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
    fn run_waiting(
        &mut self,
        task: &mut Context<'_>,
        started_at: Instant,
        may_divide: bool,
    ) -> bool {
        self.is_behind_proposals = false;
        if self.waiting.is_empty() {
            return true;
        }
        self.rounds.proposed.remove_ended(task);
        let Some(sample) = self.rounds.sample_shard() else {
            let has_not_begun = |request: &mut BoxedRequest| request.round.is_none();
            for request in self.waiting.extract_if(.., has_not_begun) {
                request.fail(StepStop::Unavailable);
            }
            return true;
        };
        let round_size = self.choose_round_size(may_divide);
        let Self { rounds, slow_lane, contended, output, is_paused, is_behind_proposals, .. } =
            self;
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
                    Err(delay @ (StepDelay::Waiting | StepDelay::BehindProposals)) => {
                        *is_behind_proposals |= matches!(delay, StepDelay::BehindProposals);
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

    fn begin_commit(&mut self, commit: PendingCommit) {
        self.commit = Some((commit, Instant::now()));
        self.is_paused = false;
        for request in self.held.iter_mut().chain(&mut self.waiting) {
            request.note_seal();
        }
    }

    fn poll_commit(&mut self, task: &mut Context<'_>) {
        if let Some((commit, started_at)) = &mut self.commit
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
                CommitOutcome::Confirmed | CommitOutcome::Conflict => self.fail_uncommitted(),
                CommitOutcome::Failed(stop) => self.fail_all(stop),
            }
        }
    }

    fn finish_round(&mut self, version: u64, commit_time: Option<Duration>) {
        self.rounds.finish_sealed(version);
        for request in self.held.iter_mut().chain(&mut self.waiting) {
            request.note_commit();
        }
        self.commit_time = commit_time;
    }

    fn answer_committed(&mut self) {
        let is_committed =
            |request: &mut BoxedRequest| self.rounds.is_committed(request.round.unwrap_or(0));
        while let Some(request) = self.held.pop_front_if(is_committed) {
            request.answer(self.commit_time.take());
        }
    }

    /// Fails the requests with steps in the sealed or the open round. Their origins send them again.
    /// All other requests go on, slow ones too.
    fn fail_uncommitted(&mut self) {
        self.answer_committed();
        let is_uncommitted =
            |request: &mut BoxedRequest| !self.rounds.is_committed(request.round.unwrap_or(0));
        for request in self.held.drain(..).chain(self.waiting.extract_if(.., is_uncommitted)) {
            request.fail(StepStop::Unavailable);
        }
        self.rounds.roll_back();
    }

    /// `stop` is the outcome of the sealed round.
    fn fail_all(&mut self, stop: StepStop) {
        self.answer_committed();
        if stop == StepStop::OutcomeUnknown {
            self.rounds.run_after_sealed(CommitCertainty::Unknown);
        }
        self.rounds.roll_back();
        self.is_paused = false;
        for request in self.held.drain(..).chain(self.waiting.drain(..)) {
            request.fail(stop);
        }
    }
}

impl TurnEnd {
    async fn wait_for_next(self) {
        match self {
            // The turn has left the task's waker with all that it waits for.
            Self::Idle => futures::pending!(),
            Self::StepsAreLeft => tokio::task::yield_now().await,
        }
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
    rounds.trim_stored_replies(tickets);
    active.round = match tickets.after {
        0 => Some(0),
        after => rounds.stored_replies_of(tickets).find_round(after),
    };
    active.round.map(drop).ok_or(StepDelay::Stopped(StepStop::SendAgain))
}
