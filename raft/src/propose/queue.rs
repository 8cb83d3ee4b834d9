//! The proposals that wait for the next entry of a group: how much room they take, how they move
//! into an entry, and how the outcome of the entry gets back to them.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use switchboard_engine::internal::{Command, EntryBuilder, PushError, Reply};
use tokio::time::Instant;

use super::replies::ReplySlot;
use crate::entry_sink::EntryOutcome;
use crate::error::ProposeError;
use crate::executor::ProposalGuard;
use crate::limits::{COMMAND_OVERHEAD_BYTES, DEFERRED_COMMANDS_MAX};

/// When the next entry has to leave. The variants are ordered from the earliest to the latest.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EntryDue {
    Now,
    At(Instant),
    #[default]
    Never,
}

#[derive(Default)]
pub(super) struct ProposalQueue {
    proposals: VecDeque<QueuedProposal>,
    due: EntryDue,
    /// Includes commands that the writer has taken but not yet put into an entry.
    pub(super) usage: QueueUsage,
    pub(super) is_closed: bool,
    /// True if the writer waits for the next proposal, even if the entry is due already.
    pub(super) is_watched: bool,
}

impl ProposalQueue {
    /// Adds a proposal that `usage` already counts. Returns whether the entry is now due earlier.
    pub(super) fn push(&mut self, proposal: QueuedProposal, wait_max: Duration) -> bool {
        self.proposals.push_back(proposal);
        let may_wait = !wait_max.is_zero() && self.usage.commands <= DEFERRED_COMMANDS_MAX;
        let due = if may_wait { EntryDue::At(Instant::now() + wait_max) } else { EntryDue::Now };
        let is_earlier = due < self.due;
        self.due = self.due.min(due);
        is_earlier
    }

    pub(super) fn due(&self) -> EntryDue {
        if self.is_closed { EntryDue::Now } else { self.due }
    }

    /// Makes all queued proposals due now.
    pub(super) fn make_due(&mut self) {
        if !self.proposals.is_empty() {
            self.due = EntryDue::Now;
        }
    }

    pub(super) fn move_all_to(&mut self, taken: &mut VecDeque<QueuedProposal>) {
        taken.append(&mut self.proposals);
        self.due = EntryDue::Never;
    }
}

/// The bounds of a proposal queue.
#[derive(Debug, Clone, Copy)]
pub(crate) struct QueueBounds {
    pub(crate) commands_max: usize,
    pub(crate) bytes_max: usize,
}

/// Number and size of queued commands.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct QueueUsage {
    pub(crate) commands: usize,
    pub(crate) bytes: usize,
}

impl QueueUsage {
    pub(super) fn of(commands: &[Command]) -> Self {
        Self { commands: commands.len(), bytes: commands.iter().map(command_bytes).sum() }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.commands += other.commands;
        self.bytes += other.bytes;
    }

    pub(super) fn add_command(&mut self, command: &Command) {
        self.add(Self { commands: 1, bytes: command_bytes(command) });
    }

    pub(super) fn subtract(&mut self, other: Self) {
        self.commands = self.commands.saturating_sub(other.commands);
        self.bytes = self.bytes.saturating_sub(other.bytes);
    }

    pub(super) fn exceeds(&self, bounds: QueueBounds) -> bool {
        self.commands > bounds.commands_max || self.bytes > bounds.bytes_max
    }
}

/// Estimates the memory that a queued command holds.
fn command_bytes(command: &Command) -> usize {
    COMMAND_OVERHEAD_BYTES + command.encoded_len()
}

/// The commands of a proposal that are not in an entry yet.
pub(super) struct QueuedProposal {
    commands: std::vec::IntoIter<Command>,
    /// A command from `commands` that did not fit into the previous entry. It goes first into the
    /// next entry.
    next: Option<Command>,
    /// The number of earlier entries that hold a part of this proposal.
    parts_filled: usize,
    slot: ReplySlot,
    /// Only the last of the proposals that the writer takes together has the guard for all of them.
    guard: Option<ProposalGuard>,
}

/// The part of a proposal that went into one entry.
pub(super) struct ProposalPart {
    slot: ReplySlot,
    commands: usize,
    /// Zero-based index of this part within the proposal.
    number: usize,
    is_last: bool,
    _guard: Option<ProposalGuard>,
}

/// An entry that is ready to be submitted.
pub(super) struct FilledEntry {
    pub(super) bytes: Bytes,
    pub(super) commands: usize,
    pub(super) parts: Vec<ProposalPart>,
}

/// How much of a proposal went into an entry.
enum FillResult {
    /// All remaining commands.
    Complete(ProposalPart),
    /// Some commands. The others go into the next entry.
    Partial(ProposalPart),
    /// No command, because the entry was full.
    EntryFull,
    /// No command, because the proposal had failed. Its remaining commands are dropped.
    Failed,
}

/// Takes the proposals that follow the first `commands` out of `queued`. It divides no proposal.
pub(super) fn split_off_after(
    queued: &mut VecDeque<QueuedProposal>,
    commands: usize,
) -> VecDeque<QueuedProposal> {
    let mut counted = 0;
    let last_kept = queued.iter().position(|proposal| {
        counted += proposal.commands.len();
        counted >= commands
    });
    last_kept.map(|last| queued.split_off(last + 1)).unwrap_or_default()
}

/// Fills one entry with as many queued commands as fit, in order. No command is added once the
/// entry has `bytes_max` bytes.
///
/// Also returns the `QueueUsage` of the commands that left the queue. The entry is `None` if all
/// queued proposals had failed.
pub(super) fn fill_entry(
    queued: &mut VecDeque<QueuedProposal>,
    mut builder: EntryBuilder,
    bytes_max: usize,
) -> (Option<FilledEntry>, QueueUsage) {
    let mut parts = Vec::new();
    let mut removed = QueueUsage::default();
    while let Some(proposal) = queued.front_mut() {
        match proposal.fill(&mut builder, bytes_max, &mut removed) {
            FillResult::Complete(part) => parts.push(part),
            FillResult::Failed => {}
            FillResult::Partial(part) => {
                parts.push(part);
                break;
            }
            FillResult::EntryFull => break,
        }
        queued.pop_front();
    }
    let commands = builder.len();
    let entry = (commands > 0).then(|| FilledEntry { bytes: builder.finish(), commands, parts });
    (entry, removed)
}

impl QueuedProposal {
    pub(super) fn new(commands: Vec<Command>, slot: ReplySlot) -> Self {
        Self { commands: commands.into_iter(), next: None, parts_filled: 0, slot, guard: None }
    }

    pub(super) fn commands(&self) -> impl Iterator<Item = &Command> {
        self.next.iter().chain(self.commands.as_slice())
    }

    pub(super) fn keep_until_applied(&mut self, guard: ProposalGuard) {
        self.guard = Some(guard);
    }

    pub(super) fn extend_lifetimes(&mut self, by_ms: u64) {
        let commands = self.next.iter_mut().chain(self.commands.as_mut_slice());
        commands.for_each(|command| command.extend_lifetimes(by_ms));
    }

    /// Ends a proposal whose remaining commands will not be submitted.
    pub(super) fn fail(self, error: ProposeError) {
        self.slot.fail(error, self.parts_filled > 0);
    }

    /// Moves commands into the entry until the proposal is empty or the entry is full.
    fn fill(
        &mut self,
        builder: &mut EntryBuilder,
        bytes_max: usize,
        removed: &mut QueueUsage,
    ) -> FillResult {
        if self.slot.has_failed() {
            self.drop_commands(removed);
            return FillResult::Failed;
        }
        let mut commands = 0;
        while let Some(command) = self.next_command() {
            let is_full = !builder.is_empty() && builder.bytes() >= bytes_max;
            let pushed = if is_full { Err(PushError::Full) } else { builder.push(&command) };
            match pushed {
                Ok(()) => {
                    removed.add_command(&command);
                    commands += 1;
                }
                Err(PushError::Full) if !builder.is_empty() => {
                    self.next = Some(command);
                    break;
                }
                // This cannot happen: proposals are checked when they are queued, a round has only
                // checked writes, and an empty entry has room for any valid command.
                Err(PushError::Refused(_) | PushError::Full) => {
                    removed.add_command(&command);
                    return self.abandon(commands, removed);
                }
            }
        }
        if commands == 0 {
            return FillResult::EntryFull;
        }
        let number = self.parts_filled;
        let is_last = self.next.is_none();
        self.parts_filled += 1;
        let slot = if is_last { self.slot.take() } else { self.slot.share() };
        let _guard = if is_last { self.guard.take() } else { None };
        let part = ProposalPart { slot, commands, number, is_last, _guard };
        if is_last { FillResult::Complete(part) } else { FillResult::Partial(part) }
    }

    fn next_command(&mut self) -> Option<Command> {
        self.next.take().or_else(|| self.commands.next())
    }

    fn drop_commands(&mut self, removed: &mut QueueUsage) {
        while let Some(command) = self.next_command() {
            removed.add_command(&command);
        }
    }

    /// Fails a proposal whose next command cannot be added to any entry. `commands` is the number
    /// of the proposal's commands already in the entry. They will be applied, but their replies are
    /// discarded.
    fn abandon(&mut self, commands: usize, removed: &mut QueueUsage) -> FillResult {
        self.drop_commands(removed);
        self.slot.take().fail(ProposeError::OutcomeUnknown, true);
        let slot = self.slot.take();
        FillResult::Complete(ProposalPart {
            slot,
            commands,
            number: self.parts_filled,
            is_last: true,
            _guard: self.guard.take(),
        })
    }
}

/// Reports the outcome of an entry to the proposals that have commands in it.
pub(super) fn report_outcome(parts: Vec<ProposalPart>, outcome: EntryOutcome) {
    let error = match outcome {
        EntryOutcome::Applied(replies) => return distribute_replies(parts, replies),
        EntryOutcome::LeaseExpired => ProposeError::NotLeader { leader: None },
        EntryOutcome::NotLeader(leader) => ProposeError::NotLeader { leader },
        EntryOutcome::Stopped => ProposeError::Stopped,
        EntryOutcome::Unknown => ProposeError::OutcomeUnknown,
    };
    for part in parts {
        part.slot.fail(error.clone(), part.number > 0);
    }
}

fn distribute_replies(mut parts: Vec<ProposalPart>, replies: Vec<Reply>) {
    // With a single part, the replies need not be copied.
    if parts.len() == 1
        && let Some(part) = parts.pop()
    {
        return part.slot.complete_part(replies, part.number, part.is_last);
    }
    let mut replies = replies.into_iter();
    for part in parts {
        let own: Vec<Reply> = replies.by_ref().take(part.commands).collect();
        debug_assert_eq!(own.len(), part.commands, "an entry has one reply for each command");
        part.slot.complete_part(own, part.number, part.is_last);
    }
}
