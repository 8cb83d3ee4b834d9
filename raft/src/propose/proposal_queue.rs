//! The proposals that wait for the next entry of a group, and the time at which that entry is due.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::queue_usage::QueueUsage;
use super::queued_proposal::QueuedProposal;
use crate::limits::DEFERRED_COMMANDS_MAX;

/// Ordered from the earliest to the latest.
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
    /// Includes commands that the running task has taken but not yet put into an entry.
    pub(super) usage: QueueUsage,
    pub(super) is_closed: bool,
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

    pub(super) fn move_all_to(&mut self, taken: &mut VecDeque<QueuedProposal>) {
        taken.append(&mut self.proposals);
        self.due = EntryDue::Never;
    }
}
