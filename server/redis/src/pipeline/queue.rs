//! The commands of a connection whose replies have not left yet. Each has a position that never changes.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use futures::future::BoxFuture;
use switchboard_node::{KeyPlacement, TicketRange, ValueCallError};
use switchboard_process::limits::BUDGET_FREE_BYTES;
use switchboard_raft::limits::SHORT_STEP_BYTES_MAX;
use tokio::time::Instant;

use crate::{
    limits::{RESP_QUEUE_BYTES_MAX, RESP_QUEUE_ENTRIES_KEPT, RESP_QUEUE_ENTRIES_MAX},
    notices::Notice,
    replies::encode_error,
    step::{RespStep, call::StepCall},
};

pub(super) enum QueueEntry {
    Step(QueuedStep),
    StepReply(Bytes),
    /// The reply to this step begins with notices.
    Notices(Arc<RespStep>, Bytes),
    Publication(Box<Notice>),
    Reply(Bytes),
    Task(BoxFuture<'static, Bytes>),
}

pub(super) struct QueuedStep {
    pub(super) step: Arc<RespStep>,
    pub(super) size: usize,
    /// With the range that keeps its stored reply.
    pub(super) ticket: Option<(u64, Arc<TicketRange>)>,
    pub(super) first_sent_at: Option<Instant>,
    /// True if an attempt may have taken effect.
    pub(super) is_repeat: bool,
    /// True if the leader has said that it cannot run the step.
    pub(super) is_unfit: bool,
    /// The size of its reply, if the last attempt has had no room for it. Otherwise 0.
    pub(super) lacking_reply_bytes: usize,
}

impl QueuedStep {
    pub(super) fn needs_fallback(&self, placement: KeyPlacement) -> bool {
        // A script without keys may use a key of any shard, so later steps have to wait for it.
        let has_no_shard =
            placement.shards > 1 && self.step.may_write() && self.step.keys().next().is_none();
        let fits = || {
            !has_no_shard
                && (self.size <= SHORT_STEP_BYTES_MAX || self.step.fits_one_entry(placement))
                && placement.can_join(self.step.keys())
        };
        // Even after a split, only an executor can tell what has become of an earlier attempt.
        self.is_unfit || !(self.is_repeat || fits())
    }
}

/// The estimated memory of a command in the queue, without its words.
const ENTRY_BYTES: usize = size_of::<(EntrySize, QueueEntry)>() + size_of::<RespStep>();

#[derive(Clone, Copy, Default)]
pub(crate) struct EntrySize {
    pub(crate) bytes: usize,
    /// The part that belongs to large commands, which have taken room as they arrived.
    pub(crate) large_command_bytes: usize,
    /// The part that belongs to the replies to steps.
    pub(crate) reply_bytes: usize,
}

impl EntrySize {
    fn of_command(bytes: usize) -> Self {
        let large_command_bytes = if bytes > BUDGET_FREE_BYTES { bytes } else { 0 };
        Self { bytes: ENTRY_BYTES + bytes, large_command_bytes, reply_bytes: 0 }
    }

    fn of_reply(bytes: usize) -> Self {
        Self { bytes: ENTRY_BYTES + bytes, large_command_bytes: 0, reply_bytes: bytes }
    }

    fn replace_part(&mut self, old: Self, new: Self) {
        self.bytes = self.bytes - old.bytes + new.bytes;
        self.large_command_bytes =
            self.large_command_bytes - old.large_command_bytes + new.large_command_bytes;
        self.reply_bytes = self.reply_bytes - old.reply_bytes + new.reply_bytes;
    }
}

#[derive(Default)]
pub(super) struct CommandQueue {
    entries: VecDeque<(EntrySize, QueueEntry)>,
    /// The sum of all entries.
    size: EntrySize,
    first_position: usize,
    /// The steps before this position are sent.
    next_position: usize,
    /// The position of the last publication that later steps have passed.
    passed_publication: Option<usize>,
    /// The position of the last task that was added.
    last_task: Option<usize>,
}

impl CommandQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn has_room(&self) -> bool {
        self.entries.len() < RESP_QUEUE_ENTRIES_MAX
            && self.size.bytes < RESP_QUEUE_BYTES_MAX
            && self.last_task < Some(self.first_position)
    }

    pub(super) fn push(&mut self, bytes: usize, entry: QueueEntry) {
        let size = EntrySize::of_command(bytes);
        self.size.replace_part(EntrySize::default(), size);
        self.entries.push_back((size, entry));
    }

    pub(super) fn push_step(&mut self, step: RespStep) {
        let size = step.size();
        let step = Arc::new(step);
        let queued = QueuedStep {
            step,
            size,
            ticket: None,
            first_sent_at: None,
            is_repeat: false,
            is_unfit: false,
            lacking_reply_bytes: 0,
        };
        self.push(size, QueueEntry::Step(queued));
    }

    /// A task may hold a whole transaction, and nothing after it can be sent. So it fills the queue.
    pub(super) fn push_task(&mut self, task: BoxFuture<'static, Bytes>) {
        self.last_task = Some(self.first_position + self.entries.len());
        self.push(0, QueueEntry::Task(task));
    }

    pub(super) fn front_mut(&mut self) -> Option<&mut QueueEntry> {
        self.entry_at(self.first_position)
    }

    pub(super) fn pop_front(&mut self) {
        let size = self.entries.pop_front().map(|(size, _)| size);
        self.size.replace_part(size.unwrap_or_default(), EntrySize::default());
        self.first_position += 1;
        self.next_position = self.next_position.max(self.first_position);
        if self.entries.is_empty() {
            self.entries.shrink_to(RESP_QUEUE_ENTRIES_KEPT);
        }
    }

    fn entry_at(&mut self, position: usize) -> Option<&mut QueueEntry> {
        let index = position.checked_sub(self.first_position)?;
        self.entries.get_mut(index).map(|(_, entry)| entry)
    }

    pub(super) fn step_at(&mut self, position: usize) -> Option<&mut QueuedStep> {
        let QueueEntry::Step(queued) = self.entry_at(position)? else { return None };
        Some(queued)
    }

    /// The first step that is not sent, with its position, unless a task stands before it. A step that
    /// may publish also waits for earlier publications.
    pub(super) fn next_step(&mut self) -> Option<(usize, &QueuedStep)> {
        loop {
            match self.entry_at(self.next_position)? {
                QueueEntry::Step(_) | QueueEntry::Task(_) => break,
                QueueEntry::Publication(_) => self.passed_publication = Some(self.next_position),
                QueueEntry::Reply(_) | QueueEntry::StepReply(_) | QueueEntry::Notices(..) => {}
            }
            self.next_position += 1;
        }
        let position = self.next_position;
        let is_behind_publication = self.passed_publication >= Some(self.first_position);
        let queued = self.step_at(position)?;
        let must_wait =
            is_behind_publication && queued.step.calls().iter().any(StepCall::may_publish);
        (!must_wait).then_some((position, queued))
    }

    pub(super) fn size(&self) -> EntrySize {
        self.size
    }

    pub(super) fn first_position(&self) -> usize {
        self.first_position
    }

    pub(super) fn shrink(&mut self) {
        self.entries.shrink_to_fit();
    }

    pub(super) fn count_unsent(&self) -> usize {
        self.first_position + self.entries.len() - self.next_position
    }

    pub(super) fn mark_next_sent(&mut self) {
        self.next_position += 1;
    }

    /// The steps at the front, up to the first other entry.
    pub(super) fn first_steps(&self) -> impl Iterator<Item = &QueuedStep> {
        self.entries.iter().map_while(|(_, entry)| match entry {
            QueueEntry::Step(queued) => Some(queued),
            _ => None,
        })
    }

    pub(super) fn answer_first_steps(&mut self, replies: Vec<Bytes>) {
        for (position, reply) in (self.first_position..).zip(replies) {
            self.answer(position, reply);
        }
    }

    pub(super) fn answer(&mut self, position: usize, reply: Bytes) {
        if let Some(index) = position.checked_sub(self.first_position)
            && let Some((size, entry)) = self.entries.get_mut(index)
        {
            let command_size = std::mem::replace(size, EntrySize::of_reply(reply.len()));
            self.size.replace_part(command_size, *size);
            *entry = match entry {
                QueueEntry::Step(queued) if Notice::is_next(&reply) => {
                    QueueEntry::Notices(queued.step.clone(), reply)
                }
                _ => QueueEntry::StepReply(reply),
            };
        }
    }

    /// Answers a step for which no leader was found.
    pub(super) fn give_up(&mut self, position: usize) {
        let is_unknown = self
            .step_at(position)
            .is_some_and(|queued| queued.is_repeat && queued.step.may_write());
        let error =
            if is_unknown { ValueCallError::OutcomeUnknown } else { ValueCallError::NoLeader };
        self.answer(position, encode_error(error.into()));
    }

    /// Lets all steps without a reply be sent again.
    pub(super) fn rewind(&mut self) {
        self.next_position = self.first_position;
        self.passed_publication = None;
        // A read needs its first reply only if a later step may have run.
        for (_, entry) in self.entries.iter_mut().rev() {
            match entry {
                QueueEntry::StepReply(_) | QueueEntry::Notices(..) => break,
                QueueEntry::Step(queued) if queued.is_repeat && queued.step.may_write() => break,
                QueueEntry::Step(queued) => {
                    queued.ticket = None;
                    queued.is_repeat = false;
                }
                QueueEntry::Reply(_) | QueueEntry::Task(_) | QueueEntry::Publication(_) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::step::Transaction;

    #[test]
    fn a_reply_counts_until_it_leaves_the_queue() {
        let mut queue = CommandQueue::default();
        let empty = Transaction { calls: Vec::new(), watched: Vec::new(), is_resp3: false };
        queue.push_step(RespStep::Transaction(empty));
        queue.answer(0, Bytes::from_static(b"*0\r\n"));
        assert_eq!(queue.size().reply_bytes, 4);
        queue.pop_front();
        assert_eq!(queue.size().bytes, 0);
    }
}
