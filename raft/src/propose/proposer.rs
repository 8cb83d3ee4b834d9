//! What callers share with the writer of a group: the queue of proposals, and the entry in flight.
//!
//! Invariants:
//! - No caller waits for a commit longer than `COMMIT_WAIT_MAX`, and the time for a large step.
//! - If a new leader refuses an entry because its lease is not confirmed yet, the proposer retries
//!   with the same bytes. There are no other retries.
//! - A leader that is cut off submits nothing. The outcome of its entry in flight is unknown, and
//!   the queued proposals fail without effect.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use switchboard_engine::internal::Command;
use tokio::{
    sync::Notify,
    time::{Instant, timeout, timeout_at},
};

use super::{
    queue::{
        EntryDue, FilledEntry, ProposalQueue, QueueBounds, QueueUsage, QueuedProposal,
        report_outcome,
    },
    replies::PendingReplies,
};
use crate::{
    entry_sink::{CommitFuture, EntryOutcome, EntrySink},
    error::{OverloadReason, Overloaded, ProposeError},
    limits::{self, ENTRY_BYTES_MAX, ENTRY_BYTES_SLOW, SLOW_COMMIT},
    overlap::Overlap,
    time::log_time::LogTime,
};

/// A load is divided only while commits are quicker than this. Slower ones mostly wait for a link.
const OVERLAP_COMMIT_MAX: Duration = Duration::from_millis(20);
/// To count as a stall, a wait must be this many times as long as the last commit took.
/// This keeps a group that is always slow from counting as stalled.
const COMMIT_STALL_FACTOR: u32 = 4;

/// Counters of a group's proposer since its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProposerStats {
    /// Committed entries.
    pub entries: u64,
    /// Commands in these entries.
    pub commands: u64,
    /// Encoded bytes of these entries.
    pub bytes: u64,
    /// How often an entry was retried because the leader's lease was not confirmed.
    pub lease_retries: u64,
    /// Proposals that were refused because the queue was full.
    pub overloaded: u64,
    /// Commands in the queue at this moment.
    pub waiting_items: usize,
    /// Bytes in the queue at this moment.
    pub waiting_bytes: usize,
}

/// Queues the proposals of one group for its [writer](super::writer).
pub(crate) struct Proposer {
    /// The lock is held only to add one proposal, or to take or fail all of them.
    queue: Mutex<ProposalQueue>,
    /// Wakes the writer when the next entry becomes due earlier, or when it watches the queue.
    wake: Notify,
    closed: Notify,
    bounds: QueueBounds,
    log_time: Arc<LogTime>,
    /// When the entry in flight was submitted. The lock is held for one access.
    submitted_at: Mutex<Option<Instant>>,
    entry_size: EntrySizeLimit,
    overlap: Arc<Overlap>,
    counters: Arc<ProposerCounters>,
}

/// Why an entry was not committed. The callers in that entry have already received their error.
pub(super) enum EntryFailure {
    /// The entry was refused or discarded. The proposals behind it get this error.
    Ended(ProposeError),
    /// The entry may still be committed.
    Pending(CommitFuture),
}

#[derive(Default)]
struct ProposerCounters {
    entries: AtomicU64,
    commands: AtomicU64,
    bytes: AtomicU64,
    lease_retries: AtomicU64,
    overloaded: AtomicU64,
    /// How long the last entry took from submission to commit.
    commit_us: AtomicU64,
}

impl ProposerCounters {
    fn count_entry(&self, commands: usize, bytes: usize) {
        self.entries.fetch_add(1, Ordering::Relaxed);
        self.commands.fetch_add(commands as u64, Ordering::Relaxed);
        self.bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

impl Proposer {
    pub(crate) fn new(log_time: Arc<LogTime>, bounds: QueueBounds) -> Self {
        Self {
            queue: Mutex::default(),
            wake: Notify::new(),
            closed: Notify::new(),
            bounds,
            log_time,
            submitted_at: Mutex::default(),
            entry_size: EntrySizeLimit::new(),
            overlap: Arc::default(),
            counters: Arc::default(),
        }
    }

    /// Queues commands, all or none of them, and returns at once. The commands wait up to `wait_max`
    /// to share the entry of a later proposal.
    pub(crate) fn propose_within(
        &self,
        commands: Vec<Command>,
        wait_max: Duration,
    ) -> Result<PendingReplies, Overloaded> {
        if commands.is_empty() {
            // An entry without commands would cost a sync for nothing.
            return Ok(PendingReplies::ready(Ok(Vec::new())));
        }
        for (index, command) in commands.iter().enumerate() {
            if let Err(status) = command.check() {
                return Ok(PendingReplies::ready(Err(ProposeError::Refused { index, status })));
            }
        }
        let added = QueueUsage::of(&commands);
        let mut queue = self.queue.lock();
        if queue.is_closed {
            return Ok(PendingReplies::ready(Err(ProposeError::Stopped)));
        }
        let mut usage = queue.usage;
        usage.add(added);
        // An empty queue accepts any proposal. Otherwise a proposal that exceeds the bounds could
        // never be accepted.
        if usage.exceeds(self.bounds) && queue.usage.commands > 0 {
            self.counters.overloaded.fetch_add(1, Ordering::Relaxed);
            return Err(self.overload_error(queue.usage));
        }
        queue.usage = usage;
        let (slot, replies) = PendingReplies::new();
        let is_due_earlier = queue.push(QueuedProposal::new(commands, slot), wait_max);
        let is_watched = std::mem::take(&mut queue.is_watched);
        drop(queue);
        if is_due_earlier || is_watched {
            self.wake.notify_one();
        }
        Ok(replies)
    }

    /// Ends the writer after the entry in flight. Queued proposals fail with
    /// [`ProposeError::Stopped`].
    pub(crate) fn close(&self) {
        self.queue.lock().is_closed = true;
        self.closed.notify_one();
    }

    /// Makes all queued proposals due now, also those that may wait for a later one.
    pub(crate) fn hurry(&self) {
        self.queue.lock().make_due();
        self.wake.notify_one();
    }

    pub(crate) fn overlap(&self) -> &Arc<Overlap> {
        &self.overlap
    }

    pub(super) fn has_quick_commits(&self) -> bool {
        self.last_commit_time() < OVERLAP_COMMIT_MAX
    }

    pub(crate) fn has_stalled(&self) -> bool {
        let usual_max = COMMIT_STALL_FACTOR * self.last_commit_time();
        let wait_max = usual_max.max(limits::COMMIT_STALL_MIN);
        self.submitted_at.lock().is_some_and(|at| at.elapsed() > wait_max)
    }

    pub(super) fn last_commit_time(&self) -> Duration {
        Duration::from_micros(self.counters.commit_us.load(Ordering::Relaxed))
    }

    pub(crate) fn stats(&self) -> ProposerStats {
        let usage = self.queue.lock().usage;
        ProposerStats {
            entries: self.counters.entries.load(Ordering::Relaxed),
            commands: self.counters.commands.load(Ordering::Relaxed),
            bytes: self.counters.bytes.load(Ordering::Relaxed),
            lease_retries: self.counters.lease_retries.load(Ordering::Relaxed),
            overloaded: self.counters.overloaded.load(Ordering::Relaxed),
            waiting_items: usage.commands,
            waiting_bytes: usage.bytes,
        }
    }

    pub(super) fn log_time(&self) -> &LogTime {
        &self.log_time
    }

    pub(super) fn entry_bytes_max(&self) -> usize {
        self.entry_size.bytes_max()
    }

    /// The number and size of all commands that are not in an entry yet.
    pub(super) fn usage(&self) -> QueueUsage {
        self.queue.lock().usage
    }

    pub(super) fn free_room(&self, removed: QueueUsage) {
        self.queue.lock().usage.subtract(removed);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.queue.lock().is_closed
    }

    /// True if a queued proposal may not wait for a later one.
    pub(super) fn is_due(&self) -> bool {
        self.queue.lock().due() == EntryDue::Now
    }

    pub(super) fn move_queued_to(&self, taken: &mut VecDeque<QueuedProposal>) {
        self.queue.lock().move_all_to(taken);
    }

    /// Appends a round to `taken`. A round has bounds of its own, so a full queue does not refuse it.
    pub(super) fn add_round(
        &self,
        round: Command,
        taken: &mut VecDeque<QueuedProposal>,
    ) -> PendingReplies {
        self.queue.lock().usage.add_command(&round);
        let (slot, replies) = PendingReplies::new();
        taken.push_back(QueuedProposal::new(vec![round], slot));
        replies
    }

    pub(super) fn note_entry_end(&self) {
        *self.submitted_at.lock() = None;
    }

    pub(super) async fn wait_until_closed(&self) {
        self.closed.notified().await;
    }

    pub(super) async fn wait_for_proposals(&self) {
        loop {
            let due = self.queue.lock().due();
            // A proposal that arrives from here on stores a permit in `wake`, so it is not missed.
            match due {
                EntryDue::Never => self.wake.notified().await,
                EntryDue::At(at) if at > Instant::now() => {
                    drop(timeout_at(at, self.wake.notified()).await)
                }
                EntryDue::At(_) | EntryDue::Now => return,
            }
        }
    }

    /// Waits until more than `commands` are queued.
    pub(super) async fn wait_for_more_than(&self, commands: usize) {
        while self.watch_queue() <= commands {
            self.wake.notified().await;
        }
    }

    /// Makes the next proposal wake the writer. Returns the number of queued commands.
    fn watch_queue(&self) -> usize {
        let mut queue = self.queue.lock();
        queue.is_watched = true;
        queue.usage.commands
    }

    /// Waits until the current time is known well enough to timestamp entries. Returns false after
    /// `LEASE_WAIT_MAX`: a node that does not know the clocks of a majority cannot lead.
    pub(super) async fn wait_for_clocks(&self, sink: &impl EntrySink) -> bool {
        let deadline = Instant::now() + limits::LEASE_WAIT_MAX;
        let time = &self.log_time;
        while !time.is_settled() && (!time.can_stamp() || sink.has_unapplied_entries()) {
            if Instant::now() >= deadline || sink.cut_off().is_set() || self.is_closed() {
                return false;
            }
            tokio::time::sleep(limits::LEASE_RETRY_PAUSE).await;
        }
        true
    }

    /// Submits one entry and waits until it is committed. Retries while a new leader has no lease.
    ///
    /// If the commit takes too long, or the leader is cut off meanwhile, the entry's callers get
    /// [`ProposeError::OutcomeUnknown`].
    pub(super) async fn submit<S: EntrySink>(
        &self,
        sink: &S,
        entry: FilledEntry,
    ) -> Result<(), EntryFailure> {
        let started = Instant::now();
        let transfer_time = limits::extra_transfer_time(entry.bytes.len());
        // The time for a large step does not count as a stall.
        *self.submitted_at.lock() = Some(started + transfer_time);
        let wait_max = limits::COMMIT_WAIT_MAX + transfer_time;
        // Both `apply` and this function may report an outcome. The first report takes the parts, so
        // each caller gets only one.
        let parts = Arc::new(Mutex::new(entry.parts));
        let counters = self.counters.clone();
        let commands = entry.commands;
        let bytes = entry.bytes.len();
        let report = move |outcome| {
            if matches!(outcome, EntryOutcome::Applied(_)) {
                counters.count_entry(commands, bytes);
            }
            report_outcome(std::mem::take(&mut *parts.lock()), outcome);
        };
        let outcome = loop {
            if sink.cut_off().is_set() {
                break EntryOutcome::NotLeader(None);
            }
            let mut committed = sink.submit(entry.bytes.clone(), Box::new(report.clone())).await;
            let commit = tokio::select! {
                biased;
                commit = timeout(wait_max, &mut committed) => commit.ok(),
                () = sink.cut_off().wait() => None,
            };
            match commit {
                Some(Ok(())) => {
                    self.note_commit(started.elapsed());
                    return Ok(());
                }
                Some(Err(EntryOutcome::LeaseExpired))
                    if started.elapsed() < limits::LEASE_WAIT_MAX =>
                {
                    self.counters.lease_retries.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep(limits::LEASE_RETRY_PAUSE).await;
                }
                Some(Err(outcome)) => break outcome,
                None => {
                    report(EntryOutcome::Unknown);
                    return Err(EntryFailure::Pending(committed));
                }
            }
        };
        let error = match outcome {
            EntryOutcome::NotLeader(leader) => ProposeError::NotLeader { leader },
            EntryOutcome::Stopped => ProposeError::Stopped,
            _ => ProposeError::NotLeader { leader: None },
        };
        report(outcome);
        Err(EntryFailure::Ended(error))
    }

    /// Fails all proposals that are not submitted yet.
    pub(super) fn fail_queued(&self, taken: &mut VecDeque<QueuedProposal>, error: &ProposeError) {
        // The lock keeps a new proposal from being queued behind one that is about to fail.
        let mut queue = self.queue.lock();
        queue.move_all_to(taken);
        queue.usage = QueueUsage::default();
        let error = if queue.is_closed { &ProposeError::Stopped } else { error };
        for proposal in taken.drain(..) {
            proposal.fail(error.clone());
        }
    }

    fn note_commit(&self, commit_duration: Duration) {
        self.entry_size.adapt(commit_duration);
        let commit_us = u64::try_from(commit_duration.as_micros()).unwrap_or(u64::MAX);
        self.counters.commit_us.store(commit_us, Ordering::Relaxed);
    }

    /// Returns the error for a full queue. The retry time is an estimate of the time until all
    /// queued commands are committed. It assumes that each entry takes as long as the last entry.
    pub(crate) fn overload_error(&self, usage: QueueUsage) -> Overloaded {
        let entries = 1 + usage.bytes / limits::ENTRY_BYTES_MAX;
        let retry_after = self
            .last_commit_time()
            .saturating_mul(u32::try_from(entries).unwrap_or(u32::MAX))
            .clamp(limits::OVERLOADED_RETRY_MIN, limits::OVERLOADED_RETRY_MAX);
        let reason = OverloadReason::QueueFull { commands: usage.commands, bytes: usage.bytes };
        Overloaded { retry_after, reason }
    }
}

/// The current entry size limit, in bytes. An entry that has reached it accepts no more commands.
///
/// A full entry needs most of a second on a link of 10 Mbit/s, and the entries of all groups share
/// the link. Smaller entries are committed sooner. This matters because callers wait for the
/// commit, and because entries on the link delay the heartbeats of other groups.
struct EntrySizeLimit(AtomicUsize);

impl EntrySizeLimit {
    fn new() -> Self {
        Self(AtomicUsize::new(ENTRY_BYTES_MAX))
    }

    fn bytes_max(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }

    /// Halves the size after a slow commit. Doubles it after a commit that took less than a third
    /// of [`SLOW_COMMIT`].
    fn adapt(&self, commit_duration: Duration) {
        let bytes = self.bytes_max();
        let adapted = if commit_duration > SLOW_COMMIT {
            bytes / 2
        } else if commit_duration < SLOW_COMMIT / 3 {
            bytes * 2
        } else {
            return;
        };
        self.0.store(adapted.clamp(ENTRY_BYTES_SLOW, ENTRY_BYTES_MAX), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_shrink_while_commits_are_slow_and_grow_again() {
        let size = EntrySizeLimit::new();
        size.adapt(SLOW_COMMIT);
        assert_eq!(size.bytes_max(), ENTRY_BYTES_MAX);
        size.adapt(SLOW_COMMIT * 2);
        assert_eq!(size.bytes_max(), ENTRY_BYTES_MAX / 2);
        for _ in 0..10 {
            size.adapt(SLOW_COMMIT * 2);
        }
        assert_eq!(size.bytes_max(), ENTRY_BYTES_SLOW);
        for _ in 0..10 {
            size.adapt(SLOW_COMMIT / 10);
        }
        assert_eq!(size.bytes_max(), ENTRY_BYTES_MAX);
    }
}
