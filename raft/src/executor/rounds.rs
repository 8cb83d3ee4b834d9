//! Decides what becomes of a step that has run: a reply at once, a place in the open round, or a refusal.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use switchboard_engine::internal::{
    Command,
    steps::{OriginId, PendingEffects, PendingRounds, StepContext},
};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    AfterCommit, CommitCertainty, ShardLeader, StepRefusal, StepRequest, StepStop, StepTickets,
    clock::StepClock,
    held_keys::ProposedKeys,
    slow::StepOutput,
    stored_replies::{OriginReplies, RoundNumber, StoredReply},
};
use crate::{limits, planted_bugs};

/// With less free memory, each step counts exactly what it needs.
const STEP_MEMORY_MARGIN: u64 = 16 << 20;
/// Maximum length of the effects of a round with several steps.
const ROUND_BYTES_MAX: usize = 512 << 10;
/// A round that holds this many bytes of replies is full.
const ROUND_REPLY_BYTES_MAX: usize = 32 << 20;
/// Of a longer reply to a read, a busy shard keeps only the hash.
const STORED_REPLY_SHORT_BYTES: usize = 96;
/// With more origins, an executor loads their stored replies again when it needs them.
const STORED_REPLY_ORIGINS_MAX: usize = 1_024;

/// What is known of the shard for all steps that run without a pause.
#[derive(Clone, Copy)]
pub(super) struct ShardSample {
    pub(super) now_ms: u64,
    date_offset_ms: i64,
    memory_bytes: u64,
    pub(super) has_lease: bool,
}

/// Why the next step of a request has no reply yet.
pub(super) enum StepDelay {
    RoundIsFull,
    /// It waits for a thread, or for a slow step.
    Waiting,
    /// It has read a key that a proposal before the open round writes.
    BehindProposals,
    Stopped(StepStop),
}

/// A step whose run has ended.
pub(super) struct FinishedStep<'a> {
    pub(super) request: &'a StepRequest,
    pub(super) ticket: u64,
    /// The round of the client's previous step.
    pub(super) after_round: RoundNumber,
    pub(super) output: &'a mut StepOutput,
}

#[derive(Default)]
struct OpenRound {
    /// Empty as long as the round has no step.
    origins: BTreeSet<OriginId>,
    steps: usize,
    has_repeats: bool,
    needs_stored_replies: bool,
    stored_reply_bytes: usize,
    reply_bytes: usize,
    after_commit: Vec<AfterCommit>,
}

/// All that the executor knows beyond the applied state.
pub(super) struct Rounds {
    pub(super) leader: ShardLeader,
    pub(super) effects: PendingRounds,
    pub(super) proposed: ProposedKeys,
    pub(super) clock: StepClock,
    stored_replies: BTreeMap<OriginId, OriginReplies>,
    open: OpenRound,
    sealed_origins: BTreeSet<OriginId>,
    after_sealed: Vec<AfterCommit>,
    open_number: RoundNumber,
    committed_number: RoundNumber,
}

impl Rounds {
    pub(super) fn new(leader: ShardLeader) -> Self {
        Self {
            leader,
            effects: PendingRounds::default(),
            proposed: ProposedKeys::default(),
            clock: StepClock::default(),
            stored_replies: BTreeMap::new(),
            open: OpenRound::default(),
            sealed_origins: BTreeSet::new(),
            after_sealed: Vec::new(),
            open_number: 1,
            committed_number: 0,
        }
    }

    pub(super) fn is_committed(&self, round: RoundNumber) -> bool {
        round <= self.committed_number
    }

    pub(super) fn has_open_steps(&self) -> bool {
        !self.open.origins.is_empty()
    }

    pub(super) fn open_steps(&self) -> usize {
        self.open.steps
    }

    /// `None` while the time is unknown.
    pub(super) fn sample_shard(&mut self) -> Option<ShardSample> {
        let ShardLeader { shard, log_time, .. } = &self.leader;
        if !log_time.can_stamp() {
            return None;
        }
        let has_lease = self.leader.has_lease();
        let now_ms = log_time.now_ms();
        self.clock.advance(shard, now_ms, log_time.monotonic());
        Some(ShardSample {
            has_lease,
            now_ms,
            date_offset_ms: shard.calendar().offset_ms(),
            memory_bytes: shard.value_stats().memory_bytes,
        })
    }

    pub(super) fn build_context(&self, request: &StepRequest, sample: ShardSample) -> StepContext {
        let ShardSample { now_ms, date_offset_ms, .. } = sample;
        let counts_memory = self.count_free_memory(request, sample) < STEP_MEMORY_MARGIN;
        StepContext { now_ms, date_offset_ms, counts_memory, may_block: false }
    }

    fn count_free_memory(&self, request: &StepRequest, sample: ShardSample) -> u64 {
        let pending = self.effects.open().memory_growth() + self.effects.sealed().memory_growth();
        request.memory_bytes_max.saturating_sub(sample.memory_bytes.saturating_add_signed(pending))
    }

    pub(super) fn stored_replies_of(&mut self, tickets: &StepTickets) -> &mut OriginReplies {
        let load = || OriginReplies::load(&self.leader.shard, &tickets.origin);
        self.stored_replies.entry(tickets.origin).or_insert_with(load)
    }

    pub(super) fn trim_stored_replies(&mut self, tickets: &StepTickets) {
        let committed = self.committed_number;
        self.stored_replies_of(tickets).trim(tickets.answered_below, committed);
    }

    /// Returns the number of the open round.
    pub(super) fn join_open(&mut self, tickets: &StepTickets) -> RoundNumber {
        self.open.origins.insert(tickets.origin);
        self.open.steps += 1;
        self.open.has_repeats |= tickets.is_repeat;
        self.open.needs_stored_replies |= !tickets.is_only_attempt;
        self.open_number
    }

    /// Returns the reply, and the round after whose commit it may leave.
    pub(super) fn accept(
        &mut self,
        step: FinishedStep<'_>,
        sample: ShardSample,
    ) -> Result<(Bytes, RoundNumber), StepDelay> {
        let FinishedStep { request, ticket, after_round, output } = step;
        self.check_limits(request, output, sample)?;
        let StepOutput { effects, time, reply } = output;
        let index = (ticket - request.tickets.first) as usize;
        let after_commit = request.steps.take_after_commit(index, reply);
        let can_reply_now = sample.has_lease
            && after_commit.is_none()
            && self.is_committed(after_round)
            && !request.tickets.is_repeat
            && !time.is_read
            && self.is_read_of_applied_state(effects);
        if !can_reply_now && self.proposed.contains_any(effects.read_keys()) {
            return Err(StepDelay::BehindProposals);
        }
        if !can_reply_now && !self.has_room_for(effects) {
            return Err(StepDelay::RoundIsFull);
        }
        let round = if can_reply_now { 0 } else { self.join_open(&request.tickets) };
        let stored_reply = self.choose_stored_reply(effects, reply, round);
        let added_bytes =
            self.stored_replies_of(&request.tickets).add(ticket, round, &stored_reply);
        if !can_reply_now {
            self.open.stored_reply_bytes += added_bytes;
            self.open.reply_bytes += reply.len();
            self.effects.add_step(effects);
            self.open.after_commit.extend(after_commit);
        }
        if time.is_read {
            self.clock.note_read();
        }
        Ok((reply.split().freeze(), round))
    }

    /// Stops a step that this shard cannot take, and refuses one for which it has no room.
    fn check_limits(
        &self,
        request: &StepRequest,
        output: &mut StepOutput,
        sample: ShardSample,
    ) -> Result<(), StepDelay> {
        let effects = &mut output.effects;
        if !effects.keys().all(|key| self.leader.shard.owns_value(key)) {
            return Err(StepDelay::Stopped(StepStop::Unavailable));
        }
        if effects.encoded_len() > limits::STEP_BYTES_MAX
            || output.reply.len() > limits::STEP_REPLY_BYTES_MAX
        {
            return Err(StepDelay::Stopped(StepStop::Unfit));
        }
        let growth = u64::try_from(effects.memory_growth()).unwrap_or(0);
        if growth > self.count_free_memory(request, sample) {
            output.refuse(&*request.steps, &StepRefusal::MemoryFull);
        } else if effects.adds_to_full_namespace(&self.leader.shard, request.memory_bytes_max) {
            output.refuse(&*request.steps, &StepRefusal::TooManyExpired);
        } else if !self.leader.admission.accepts_write(|| effects.stores_data()) {
            if effects.changes_values() {
                output.refuse(&*request.steps, &StepRefusal::DiskFull);
            }
            output.effects.discard_writes();
            // Reads go on while the disk takes no entry, so their times cannot be logged.
            output.time.is_read = false;
        }
        Ok(())
    }

    fn is_read_of_applied_state(&self, effects: &PendingEffects) -> bool {
        // Another thread may have applied an entry between two reads.
        let is_of_one_moment =
            || effects.read_keys().len() <= 1 || effects.is_current(&self.leader.shard);
        !effects.has_writes() && !effects.has_seen_pending() && is_of_one_moment()
    }

    pub(super) fn has_room_for(&self, step: &PendingEffects) -> bool {
        let effect_bytes = self.effects.open().encoded_len() + step.encoded_len();
        let has_room = effect_bytes <= ROUND_BYTES_MAX
            && self.open.stored_reply_bytes < limits::ROUND_STORED_REPLY_BYTES_MAX
            && self.open.reply_bytes < ROUND_REPLY_BYTES_MAX;
        has_room || !self.has_open_steps()
    }

    fn choose_stored_reply<'a>(
        &self,
        effects: &PendingEffects,
        reply: &'a [u8],
        round: RoundNumber,
    ) -> StoredReply<&'a [u8]> {
        let is_cheap = reply.len() <= STORED_REPLY_SHORT_BYTES
            || (round > 0 && self.open.stored_reply_bytes + reply.len() <= limits::REPLY_RUN_BYTES);
        if !is_cheap && !effects.changes_values() {
            StoredReply::Digest(xxh3_64(reply))
        } else if reply.len() <= limits::STORED_REPLY_BYTES_MAX {
            StoredReply::Whole(reply)
        } else {
            StoredReply::Lost
        }
    }

    /// False if the open round only has to confirm that this replica leads.
    pub(super) fn needs_entry(&self) -> bool {
        // Without a stored reply, a step that only publishes would do so again at the next leader.
        let must_log_actions = self.open.needs_stored_replies && !self.open.after_commit.is_empty();
        let has_effects = self.effects.open().has_writes() || must_log_actions;
        // The commit of a repeat makes that of an earlier attempt fail, if it is still on its way.
        has_effects || self.open.has_repeats || self.clock.is_read_in_open_round()
    }

    /// Returns the command for the open round, if it needs one. The previous round must have ended.
    pub(super) fn seal(&mut self) -> Option<Command> {
        let needs_entry = self.needs_entry();
        let OpenRound { mut origins, needs_stored_replies, after_commit, .. } =
            std::mem::take(&mut self.open);
        self.after_sealed = after_commit;
        let round = self.open_number;
        self.open_number += 1;
        self.effects.seal();
        let time_bound = self.clock.seal();
        if !needs_entry {
            return None;
        }
        if !needs_stored_replies {
            origins.clear();
        }
        let mut room_for_reads = limits::ROUND_STORED_REPLY_BYTES_MAX;
        let stored_replies = origins.iter().filter_map(|origin| {
            let replies = self.stored_replies.get_mut(origin)?;
            Some(replies.take_unlogged(*origin, round, &mut room_for_reads))
        });
        let command = self.effects.take_command(stored_replies.chain(time_bound).collect());
        self.sealed_origins = origins;
        Some(command)
    }

    /// `version` is that of the sealed round's writes, if it had any.
    pub(super) fn finish_sealed(&mut self, version: u64) {
        self.committed_number = self.open_number - 1;
        self.effects.finish_sealed(version);
        self.clock.finish_sealed(version);
        if !self.after_sealed.is_empty() && self.leader.is_deposed() {
            self.run_after_sealed(CommitCertainty::Unknown);
        }
        self.run_after_sealed(CommitCertainty::Committed);
        for origin in std::mem::take(&mut self.sealed_origins) {
            self.stored_replies.entry(origin).and_modify(|replies| replies.version = version);
        }
        if self.stored_replies.len() > STORED_REPLY_ORIGINS_MAX {
            self.stored_replies.retain(|origin, _| self.open.origins.contains(origin));
        }
    }

    pub(super) fn run_after_sealed(&mut self, certainty: CommitCertainty) {
        for action in self.after_sealed.drain(..) {
            action(certainty);
        }
    }

    /// Forgets all that is not committed.
    pub(super) fn roll_back(&mut self) {
        if planted_bugs::EFFECT_OUTLIVES_TERM.is_planted() {
            self.effects.finish_sealed(0);
        } else {
            self.effects = PendingRounds::default();
        }
        for (origin, stored_replies) in &mut self.stored_replies {
            stored_replies.reload(&self.leader.shard, origin, self.committed_number);
        }
        self.clock.roll_back();
        self.open = OpenRound::default();
        self.sealed_origins.clear();
        self.after_sealed.clear();
        self.committed_number = self.open_number - 1;
    }
}
