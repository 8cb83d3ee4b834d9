//! Takes one request through its steps.

use std::{
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use switchboard_engine::{
    Value,
    internal::{
        Shard,
        steps::{OriginId, StepHalt, StepValues},
    },
};
use tokio::{sync::oneshot, time::Instant};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    StepAnswer, StepRefusal, StepRequest, StepStop,
    held_keys::{HeldKeys, KeyHold},
    rounds::{FinishedStep, Rounds, ShardSample, StepDelay},
    slow::{SharedKeys, SlowLane, SlowStep, StepOutput, run_step},
    stored_replies::{RoundNumber, StoredReply},
};
use crate::{limits, planted_bugs, tasks};

/// An answer with this many bytes takes no further reply.
const STEP_ANSWER_BYTES: usize = 1 << 20;
/// A request that has conflicts with other writers runs again for this long.
const STEP_RETRY_MAX: Duration = Duration::from_secs(5);

/// What a request may use while it runs.
pub(super) struct ExecutorTurn<'a, 'b> {
    pub(super) rounds: &'a mut Rounds,
    pub(super) slow_lane: &'a SlowLane,
    /// Proposals that write these keys are refused.
    pub(super) contended: &'a HeldKeys,
    /// The keys that earlier requests wait for. No later step may reserve them.
    pub(super) awaited: Vec<SharedKeys>,
    pub(super) sample: ShardSample,
    /// When the latest run of a step has ended.
    pub(super) now: Instant,
    pub(super) task: &'a mut Context<'b>,
}

/// What the next step waits for.
enum StepDetour {
    /// A slow step has reserved one of these keys.
    Reserved(SharedKeys),
    /// The proposals before the open round have to be applied.
    Proposals,
    File(BoxFuture<'static, Option<Value>>),
    Thread(Box<SlowStep>),
}

pub(super) struct ActiveRequest {
    pub(super) request: StepRequest,
    caller: oneshot::Sender<StepAnswer>,
    replies: Vec<Bytes>,
    reply_bytes: usize,
    /// So many of the replies are sealed or committed.
    sealed: usize,
    committed: usize,
    /// The round of the last step. `None` until the client's previous request has run.
    pub(super) round: Option<RoundNumber>,
    stop: Option<StepStop>,
    detour: Option<StepDetour>,
    /// Keeps proposals from the keys of a slow step that runs again.
    hold: Option<KeyHold>,
    started_at: Option<Instant>,
    first_conflict_at: Option<Instant>,
}

impl ActiveRequest {
    pub(super) fn new(request: StepRequest, caller: oneshot::Sender<StepAnswer>) -> Self {
        Self {
            replies: Vec::with_capacity(request.steps.count()),
            request,
            caller,
            reply_bytes: 0,
            sealed: 0,
            committed: 0,
            round: None,
            stop: None,
            detour: None,
            hold: None,
            started_at: None,
            first_conflict_at: None,
        }
    }

    /// What the client's next request names as its predecessor.
    pub(super) fn last_ticket(&self) -> (OriginId, u64) {
        let count = self.request.steps.count();
        (self.request.tickets.origin, self.ticket_at(count.saturating_sub(1)))
    }

    /// The keys that the next step needs and has not got.
    pub(super) fn awaited_keys(&self) -> Option<SharedKeys> {
        match &self.detour {
            Some(StepDetour::Reserved(keys)) => Some(keys.clone()),
            Some(StepDetour::Thread(slow)) if !slow.has_reserved() => Some(slow.keys.clone()),
            _ => None,
        }
    }

    fn ticket_at(&self, index: usize) -> u64 {
        self.request.tickets.first.saturating_add(index as u64)
    }

    pub(super) fn has_run(&self) -> bool {
        self.stop.is_some() || self.replies.len() == self.request.steps.count()
    }

    /// Gets the reply to the next step. `output` is memory to reuse.
    pub(super) fn advance(
        &mut self,
        turn: &mut ExecutorTurn<'_, '_>,
        output: &mut StepOutput,
    ) -> Result<(), StepDelay> {
        let tickets = self.request.tickets;
        let ticket = self.ticket_at(self.replies.len());
        let is_full = self.is_answer_full(turn.now);
        let stored_replies = turn.rounds.stored_replies_of(&tickets);
        if stored_replies.is_answered(ticket) || is_full {
            return Err(StepDelay::Stopped(StepStop::SendAgain));
        }
        let is_lost = tickets.is_repeat && stored_replies.may_be_forgotten(ticket);
        let stored_reply = stored_replies.find(ticket).or(is_lost.then_some(StoredReply::Lost));
        let (reply, round) = match stored_reply {
            Some(StoredReply::Whole(reply)) if !planted_bugs::STEP_RUNS_TWICE.is_planted() => {
                (reply, turn.rounds.join_open(&tickets))
            }
            Some(StoredReply::Lost) => {
                output.refuse(&*self.request.steps, &StepRefusal::ReplyIsLost);
                (output.reply.split().freeze(), turn.rounds.join_open(&tickets))
            }
            Some(StoredReply::Digest(digest)) => {
                self.run(turn, output)?;
                // The first attempt has done that part.
                drop(self.request.steps.take_after_commit(self.replies.len(), &mut output.reply));
                if output.effects.changes_values() || xxh3_64(&output.reply) != digest {
                    output.refuse(&*self.request.steps, &StepRefusal::ReadIsOutdated);
                }
                (output.reply.split().freeze(), turn.rounds.join_open(&tickets))
            }
            Some(StoredReply::Whole(_)) | None => {
                let is_reading_file = matches!(self.detour, Some(StepDetour::File(_)));
                self.run(turn, output)?;
                let after_round = self.round.unwrap_or(0);
                let step = FinishedStep { request: &self.request, ticket, after_round, output };
                let accepted = turn.rounds.accept(step, turn.sample);
                if matches!(accepted, Err(StepDelay::BehindProposals)) {
                    // Further proposals could overtake each read of a file. A slow step stops them.
                    let detour = if is_reading_file {
                        self.move_to_thread(output)
                    } else {
                        StepDetour::Proposals
                    };
                    self.detour = Some(detour);
                }
                accepted?
            }
        };
        self.detour = None;
        self.hold = None;
        self.round = Some(round);
        self.reply_bytes += reply.len();
        self.replies.push(reply);
        if round == 0 {
            self.sealed = self.replies.len();
            self.committed = self.sealed;
        }
        Ok(())
    }

    fn is_answer_full(&mut self, now: Instant) -> bool {
        let is_late = now > *self.started_at.get_or_insert(now) + limits::STEP_ANSWER_TIME;
        let is_between_steps = !self.replies.is_empty() && self.detour.is_none();
        self.reply_bytes > STEP_ANSWER_BYTES || (is_late && is_between_steps)
    }

    /// Runs the next step, here or on a thread, until `output` has a result that counts.
    fn run(
        &mut self,
        turn: &mut ExecutorTurn<'_, '_>,
        output: &mut StepOutput,
    ) -> Result<(), StepDelay> {
        loop {
            let halt = match &mut self.detour {
                Some(StepDetour::Reserved(keys))
                    if turn.slow_lane.reserved.find(keys.iter()).is_some() =>
                {
                    return Err(StepDelay::Waiting);
                }
                Some(StepDetour::Proposals) if !turn.rounds.proposed.is_empty() => {
                    return Err(StepDelay::BehindProposals);
                }
                Some(StepDetour::File(read)) => match read.poll_unpin(turn.task) {
                    Poll::Ready(Some(value)) => self.run_here(turn, output, Some(&value))?,
                    Poll::Ready(None) => {
                        output.effects.clear();
                        Some(StepHalt::NeedsThread)
                    }
                    Poll::Pending => return Err(StepDelay::Waiting),
                },
                Some(StepDetour::Thread(slow)) => {
                    let halt = take_slow_output(slow, &self.request, turn, output)?;
                    halt.or_else(|| self.check_slow_output(turn, output))
                }
                _ => self.run_here(turn, output, None)?,
            };
            self.detour = None;
            match halt {
                None => return Ok(()),
                Some(StepHalt::Unfit) => return Err(StepDelay::Stopped(StepStop::Unfit)),
                Some(StepHalt::Unreadable(_)) if turn.rounds.leader.health.is_withdrawn() => {
                    return Err(StepDelay::Stopped(StepStop::Unavailable));
                }
                Some(StepHalt::Unreadable(error)) => {
                    tracing::error!(%error, "cannot read a value from the disk");
                    output.effects.clear();
                    let leader = &turn.rounds.leader;
                    let refusal = if leader.health.may_get_stand_in(&leader.raft.other_voters()) {
                        StepRefusal::AwaitsStandIn
                    } else {
                        StepRefusal::Unreadable(error)
                    };
                    output.refuse(&*self.request.steps, &refusal);
                    return Ok(());
                }
                Some(StepHalt::NeedsFile(info)) => {
                    let shard = turn.rounds.leader.shard.clone();
                    let bytes = Shard::measure_value_read(&info);
                    let read = tasks::run_client_read(shard.clone(), bytes, move || {
                        shard.load_value(info).ok().flatten()
                    });
                    self.detour = Some(StepDetour::File(Box::pin(read)));
                }
                Some(StepHalt::NeedsThread) => self.detour = Some(self.move_to_thread(output)),
            }
        }
    }

    fn move_to_thread(&self, attempt: &StepOutput) -> StepDetour {
        let steps = self.request.steps.clone();
        StepDetour::Thread(Box::new(SlowStep::new(steps, self.replies.len(), &attempt.effects)))
    }

    fn run_here(
        &mut self,
        turn: &mut ExecutorTurn<'_, '_>,
        output: &mut StepOutput,
        loaded: Option<&Value>,
    ) -> Result<Option<StepHalt>, StepDelay> {
        let Rounds { leader, effects: pending, .. } = &*turn.rounds;
        let context = turn.rounds.build_context(&self.request, turn.sample);
        let values =
            &mut StepValues::new(&leader.shard, pending, &mut output.effects, context, loaded);
        output.time = turn.rounds.clock.offer();
        let steps = &*self.request.steps;
        let halt = run_step(steps, self.replies.len(), values, &mut output.time, &mut output.reply);
        if output.time.is_read {
            turn.rounds.clock.tick();
        }
        turn.now = Instant::now();
        if turn.slow_lane.reserved.find(output.effects.written_keys()).is_some() {
            let keys = output.effects.written_keys().cloned().collect();
            self.detour = Some(StepDetour::Reserved(Arc::new(keys)));
            return Err(StepDelay::Waiting);
        }
        Ok(halt)
    }

    /// Asks for another run if a value or the leader has changed while the thread ran.
    fn check_slow_output(
        &mut self,
        turn: &ExecutorTurn<'_, '_>,
        output: &mut StepOutput,
    ) -> Option<StepHalt> {
        let Rounds { leader, effects: pending, proposed, clock, .. } = &*turn.rounds;
        let effects = &mut output.effects;
        effects
            .allow_expiry_until(&leader.shard, turn.sample.now_ms.max(leader.shard.log_time_ms()));
        let is_current = effects.is_current(&leader.shard)
            && !proposed.contains_any(effects.read_keys())
            && !clock.is_outdated(output.time)
            && !effects.read_keys().any(|key| pending.has_written(key));
        let was_split = || effects.keys().any(|key| !leader.shard.owns_value(key));
        let is_accepted = is_current || was_split();
        // A read takes effect here, so a later expiry does not concern it either.
        if is_current && turn.sample.has_lease && !effects.changes_values() {
            let last_ms = turn.sample.now_ms + STEP_RETRY_MAX.as_millis() as u64;
            effects.allow_expiry_until(&leader.shard, last_ms);
        }
        if is_accepted {
            return None;
        }
        self.hold = Some(turn.contended.hold(effects.keys().cloned().collect()));
        if self.first_conflict_at.get_or_insert_with(Instant::now).elapsed() < STEP_RETRY_MAX {
            return Some(StepHalt::NeedsThread);
        }
        effects.clear();
        output.refuse(&*self.request.steps, &StepRefusal::Contended);
        None
    }

    pub(super) fn stop_with(&mut self, stop: StepStop, rounds: &mut Rounds) {
        self.stop = Some(stop);
        self.detour = None;
        // The origin will run an unfit step in another way, so no earlier attempt may be on its way.
        if stop == StepStop::Unfit && self.request.tickets.is_repeat {
            self.round = Some(rounds.join_open(&self.request.tickets));
        }
    }

    pub(super) fn note_seal(&mut self) {
        self.sealed = self.replies.len();
    }

    pub(super) fn note_commit(&mut self) {
        self.committed = self.sealed;
    }

    /// `stop` is the outcome of the sealed round.
    pub(super) fn fail(mut self, stop: StepStop) {
        let was_proposed = self.sealed > self.committed;
        self.stop = Some(if was_proposed { stop } else { StepStop::Unavailable });
        self.replies.truncate(self.committed);
        self.answer(None);
    }

    pub(super) fn answer(self, commit_time: Option<Duration>) {
        // Sending fails if the caller has left.
        let _ =
            self.caller.send(StepAnswer { replies: self.replies, stop: self.stop, commit_time });
    }
}

/// Leaves the result with the step until the open round has room for it.
fn take_slow_output(
    slow: &mut SlowStep,
    request: &StepRequest,
    turn: &mut ExecutorTurn<'_, '_>,
    output: &mut StepOutput,
) -> Result<Option<StepHalt>, StepDelay> {
    let context = turn.rounds.build_context(request, turn.sample);
    let Rounds { effects, proposed, clock, .. } = &mut *turn.rounds;
    slow.reserve_if_free(turn.slow_lane, &turn.awaited, turn.task);
    if slow.has_reserved() && !slow.has_started() && proposed.contains_any(slow.keys.iter()) {
        return Err(StepDelay::BehindProposals);
    }
    let polled = slow.poll(turn.slow_lane, effects, context, clock, turn.task);
    let Poll::Ready((result, halt)) = polled else { return Err(StepDelay::Waiting) };
    if !turn.rounds.has_room_for(&result.effects) {
        return Err(StepDelay::RoundIsFull);
    }
    *output = std::mem::take(result);
    Ok(halt.take())
}
