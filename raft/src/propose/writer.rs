//! The one task that writes the log of a group. It runs the steps, and decides when an entry leaves.
//!
//! An entry costs openraft and its followers about the same, whatever its size. So all steps and
//! proposals that arrive while one entry is in flight go into the next one: first the round of the
//! steps, and then the proposals. That entry may also [wait](super::gatherer) for the callers of the
//! last one.
//!
//! Invariants:
//! - Commands are logged in the order of the proposals.
//! - At most one entry is submitted but not committed yet. Without steps, the next entry leaves when
//!   that one is committed, even if it is not applied yet.
//! - A round leaves only after the previous round is applied.
//! - If a proposal spans several entries and one of them fails, no later part of the proposal is
//!   submitted.
//! - If an entry fails, all proposals that are queued at that moment fail too. So a proposal never
//!   takes effect in place of an earlier one that it was queued behind.
//!
//! A value that a pending step has found alive must not expire before the step's commit. Otherwise
//! most rounds of a rate limiter with short windows would fail. So the writer stamps its entries
//! just before the earliest such expiry, unless that would hold log time back by more than 3 s. The
//! writer adds this delay to the lifetimes in the entry's proposals, up to the maximum ttl.
//!
//! Rejected ways to lower the cost of entries:
//! - Pause between the entries of a group. That would delay every write of a lightly loaded
//!   cluster.
//! - Send fewer heartbeats to followers that have just answered. That saves few messages, and
//!   shortens the margin before an election.
//! - Share one copy of a body between entry, frame and followers. That needs messages in several
//!   slices, which protobuf does not offer.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use futures::future::OptionFuture;
use switchboard_engine::internal::EntryBuilder;
use switchboard_engine::internal::command::ENTRY_HEAD_BYTES;
use switchboard_tasks::BackgroundTasks;
use tokio::task::yield_now;
use tokio::time::timeout;

use super::gatherer::{EntryLoad, Gatherer};
use super::proposer::{EntryFailure, Proposer};
use super::queue::{QueuedProposal, fill_entry, report_outcome, split_off_after};
use crate::entry_sink::{CommitFuture, EntryOutcome, EntrySink};
use crate::error::ProposeError;
use crate::executor::{Executor, TurnEnd};
use crate::limits;
use crate::overlap::choose_share;

#[cfg(test)]
mod tests;

/// Within `TIME_HOLD_MS_MAX`, log time lags by at most the duration of the last commit plus this.
const TIME_HOLD_MARGIN_MS: u64 = 250;

const NO_LEADER: ProposeError = ProposeError::NotLeader { leader: None };

pub(crate) struct GroupWriter<S> {
    /// `None` for the meta group, which runs no steps.
    executor: Option<Executor>,
    /// `None` for the meta group, which never waits for callers.
    gatherer: Option<Gatherer>,
    entries: EntryFiller<S>,
}

/// The part of the writer that works while the executor runs further steps.
struct EntryFiller<S> {
    proposer: Arc<Proposer>,
    sink: S,
    /// Rounds and proposals in the order of the log. They leave the proposer's queue first, so that
    /// it is not locked while bodies are copied.
    taken: VecDeque<QueuedProposal>,
    /// The number of commands in the previous entry.
    last_commands: usize,
    /// The load of the entry that is being filled, and then of the entry that was committed.
    load: EntryLoad,
    /// True if the next entry waits for the callers of the last one. It is then not divided.
    is_gathered: bool,
}

impl<S: EntrySink> GroupWriter<S> {
    pub(crate) fn new(proposer: Arc<Proposer>, executor: Option<Executor>, sink: S) -> Self {
        let gatherer = executor.is_some().then(Gatherer::default);
        let entries = EntryFiller {
            proposer,
            sink,
            taken: VecDeque::new(),
            last_commands: 0,
            load: EntryLoad::default(),
            is_gathered: false,
        };
        Self { executor, gatherer, entries }
    }

    /// The task ends when the proposer is closed.
    pub(crate) fn start(self, tasks: &BackgroundTasks) {
        let tasks = tasks.graceful();
        tasks.start_recovering("writer", self, |writer| Box::pin(writer.run()), Self::recover);
    }

    /// Fails all work after a panic, as after an entry whose outcome is unknown.
    fn recover(&mut self) {
        self.entries.fail_all(&NO_LEADER);
        self.entries.proposer.note_entry_end();
        if let Some(executor) = &mut self.executor {
            executor.recover();
        }
    }

    async fn run(&mut self) {
        let proposer = self.entries.proposer.clone();
        let mut closed = pin!(proposer.wait_until_closed());
        loop {
            let waits_for_apply = self.executor.as_ref().is_some_and(Executor::waits_for_apply);
            // If the executor waits until a taken command is applied, `take_work` would never return.
            if self.entries.taken.is_empty() || !waits_for_apply {
                tokio::select! {
                    biased;
                    () = self.take_work() => {}
                    () = &mut closed => break,
                }
            }
            if proposer.is_closed() {
                break;
            }
            self.write_entry().await;
        }
        self.entries.fail_all(&ProposeError::Stopped);
        if let Some(executor) = self.executor.take() {
            executor.stop().await;
        }
    }

    async fn take_work(&mut self) {
        self.wait_for_work().await;
        if let Some(executor) = &mut self.executor {
            executor.confirm_reads().await;
        }
        self.take_round();
        if !self.executor.as_ref().is_some_and(Executor::is_behind_proposals) {
            self.take_proposals();
        }
    }

    /// Runs steps until the next entry should leave, and decides whether it [overlaps](crate::overlap).
    async fn wait_for_work(&mut self) {
        let Self { executor, gatherer, entries } = self;
        let proposer = &*entries.proposer;
        let overlap = proposer.overlap();
        overlap.set_active(false);
        if let Some(executor) = executor {
            executor.serve_until_applied().await;
        }
        let answered = std::mem::take(&mut entries.load);
        let wait = match gatherer {
            Some(gatherer) if entries.taken.is_empty() => {
                gatherer.plan(answered, proposer, executor.as_ref())
            }
            _ => None,
        };
        entries.is_gathered = wait.is_some();
        let ready_steps = executor.as_ref().map_or(0, Executor::ready_steps);
        if wait.is_none() && entries.should_leave_before_replies(ready_steps) {
            overlap.set_active(true);
            return;
        }
        let may_divide = entries.may_divide();
        if entries.taken.is_empty() {
            let round = executor.as_mut().map(|executor| executor.serve_until_ready(may_divide));
            tokio::select! {
                biased;
                Some(end) = OptionFuture::from(round) => if end == TurnEnd::StepsAreLeft {
                    overlap.set_active(true);
                    return;
                },
                () = proposer.wait_for_proposals() => {}
            }
        }
        // Callers who have just received replies can call again before the entry is filled. With a
        // fast disk, this is what makes entries large. Measured without a disk, with 4 shards and
        // 1,000 callers: 108 commands per entry with the yield, 1.5 without it.
        yield_now().await;
        if let Some(executor) = executor {
            let end = executor.take_turn(may_divide).await;
            overlap.set_active(end == TurnEnd::StepsAreLeft);
        }
        if let Some((gatherer, wait)) = gatherer.as_mut().zip(wait) {
            gatherer.gather(wait, proposer, executor.as_mut()).await;
        }
    }

    fn take_round(&mut self) {
        let Some(executor) = &mut self.executor else { return };
        let EntryFiller { proposer, taken, load, .. } = &mut self.entries;
        let steps = executor.ready_steps();
        let requests = executor.held_requests();
        executor.seal(|round| {
            // The entry counts the round itself as one call with one command.
            load.calls += requests.saturating_sub(1);
            load.commands += steps - 1;
            proposer.add_round(round, taken)
        });
    }

    fn take_proposals(&mut self) {
        let EntryFiller { proposer, taken, .. } = &mut self.entries;
        let first = taken.len();
        proposer.move_queued_to(taken);
        let commands = taken.range(first..).flat_map(QueuedProposal::commands);
        let guard = self.executor.as_mut().and_then(|executor| executor.note_proposals(commands));
        if let Some(guard) = guard
            && let Some(last) = taken.back_mut()
        {
            last.keep_until_applied(guard);
        }
    }

    async fn write_entry(&mut self) {
        let first_expiry_ms = self.executor.as_ref().and_then(Executor::first_expiry_ms);
        let is_overlapping = self.entries.proposer.overlap().is_active();
        let written = self.entries.write_next(first_expiry_ms);
        match serve_during(&mut self.executor, is_overlapping, written).await {
            Ok(()) => {}
            Err(EntryFailure::Ended(error)) => self.entries.fail_all(&error),
            Err(EntryFailure::Pending(committed)) => self.fail_all_until(committed).await,
        }
        self.entries.proposer.note_entry_end();
    }

    /// Fails rounds and proposals until the overdue entry in flight is committed or discarded.
    ///
    /// None of them was submitted, so their callers can safely try another node. If the callers had
    /// to wait for a quorum that may never return, their requests to other shards would be delayed
    /// too.
    async fn fail_all_until(&mut self, mut committed: CommitFuture) {
        loop {
            self.take_round();
            self.entries.fail_all(&NO_LEADER);
            let wait = timeout(limits::FAIL_QUEUED_INTERVAL, &mut committed);
            if self.entries.proposer.is_closed() {
                return;
            }
            let has_ended = serve_during(&mut self.executor, false, wait).await.is_ok();
            if has_ended {
                return;
            }
        }
    }
}

/// Runs steps until `work` has ended, and at least one turn of them. If `is_urgent`, the tasks that
/// `work` wakes run before the steps.
async fn serve_during<T>(
    executor: &mut Option<Executor>,
    is_urgent: bool,
    work: impl Future<Output = T>,
) -> T {
    let Some(executor) = executor else { return work.await };
    let mut has_served = false;
    let serve = async {
        if is_urgent {
            yield_now().await;
        }
        has_served = true;
        executor.serve().await
    };
    let result = tokio::select! {
        biased;
        result = work => result,
        never = serve => match never {},
    };
    if !has_served && executor.take_turn(false).await == TurnEnd::StepsAreLeft {
        yield_now().await;
    }
    result
}

impl<S: EntrySink> EntryFiller<S> {
    /// True if the disks should work on the next entry while the replies to the last one are written.
    fn should_leave_before_replies(&self, steps: usize) -> bool {
        let is_due = steps > 0 || !self.taken.is_empty() || self.proposer.is_due();
        let is_large = steps + self.proposer.usage().commands >= limits::OVERLAP_COMMANDS_MIN;
        (is_due && is_large) || (steps > 0 && self.sink.has_slow_disk())
    }

    /// True if a large load is better committed in two halves.
    fn may_divide(&self) -> bool {
        !self.is_gathered && self.proposer.has_quick_commits() && !self.sink.has_slow_disk()
    }

    /// Fills an entry with the first taken commands, and waits until it is committed.
    async fn write_next(&mut self, first_expiry_ms: Option<u64>) -> Result<(), EntryFailure> {
        if self.taken.is_empty() {
            return Ok(());
        }
        let can_stamp = self.proposer.wait_for_clocks(&self.sink).await;
        let usage = self.proposer.usage();
        let answered = if self.proposer.overlap().is_active() { self.last_commands } else { 0 };
        let mut later = match choose_share(usage.commands, answered) {
            Some(share) if self.may_divide() => split_off_after(&mut self.taken, share),
            _ => VecDeque::new(),
        };
        let stamp_ms = if can_stamp { self.stamp(first_expiry_ms) } else { 0 };
        let builder = EntryBuilder::with_capacity(stamp_ms, ENTRY_HEAD_BYTES + usage.bytes);
        let (entry, removed) =
            fill_entry(&mut self.taken, builder, self.proposer.entry_bytes_max());
        self.taken.append(&mut later);
        self.last_commands = removed.commands;
        self.proposer.free_room(removed);
        let Some(entry) = entry else { return Ok(()) };
        if !can_stamp {
            report_outcome(entry.parts, EntryOutcome::NotLeader(None));
            return Err(EntryFailure::Ended(NO_LEADER));
        }
        self.load.calls += entry.parts.len();
        self.load.commands += entry.commands;
        self.load.bytes += entry.bytes.len();
        self.proposer.submit(&self.sink, entry).await
    }

    /// Returns the time for the next entry. A value that a pending step has found alive expires at
    /// `first_expiry_ms`. So the stamp stays before that time, unless it would lag too far.
    fn stamp(&mut self, first_expiry_ms: Option<u64>) -> u64 {
        let now_ms = self.proposer.log_time().stamp();
        let latest_ms = first_expiry_ms.unwrap_or(u64::MAX).saturating_sub(1);
        let lag_ms = now_ms.saturating_sub(latest_ms);
        // A step may have waited in the open round for the whole last commit.
        let last_commit_ms = self.proposer.last_commit_time().as_millis() as u64;
        let lag_ms_max = limits::TIME_HOLD_MS_MAX.min(last_commit_ms + TIME_HOLD_MARGIN_MS);
        if lag_ms == 0 || lag_ms > lag_ms_max {
            return now_ms;
        }
        // A lifetime counts from the stamp, and must not end early.
        for proposal in &mut self.taken {
            proposal.extend_lifetimes(lag_ms);
        }
        latest_ms
    }

    fn fail_all(&mut self, error: &ProposeError) {
        self.load = EntryLoad::default();
        self.proposer.fail_queued(&mut self.taken, error);
    }
}
