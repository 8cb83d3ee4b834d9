//! Group commit without a thread of its own: one of the waiting callers commits for all of them.
//!
//! One lock and one condition variable guard the queue of commands. The first caller that finds no
//! leader becomes the leader. It takes as many commands as fit into one log entry, appends and
//! syncs the entry without holding the lock, applies it and distributes the replies. A caller stops
//! leading when its own commands are done, and any waiting caller takes over.

use std::{
    collections::{HashMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use foldhash::fast::FixedState;
use parking_lot::{Condvar, Mutex};

use super::{GROUP, StoreError};
use crate::{
    CheckpointError, Clock, Command, EntryBuilder, EntryPayload, LogId, PushError, Reply, Shard,
    log::{AppendError, Log, Record, Space, SpaceLevel},
};

/// An embedded store has no elections, so all its entries have the same term.
const TERM: u64 = 1;
/// When disk space is low, the checkpoint threshold is `checkpoint_bytes` divided by this number.
const LOW_SPACE_DIVISOR: u64 = 8;
/// Pause after a failed checkpoint. The cause may be temporary.
const CHECKPOINT_RETRY_PAUSE: Duration = Duration::from_secs(10);

pub(super) struct Committer {
    log: Log,
    clock: Arc<dyn Clock>,
    checkpoint_bytes: u64,
    reserve_bytes: u64,
    is_checkpointing: AtomicBool,
    /// `None` if the last checkpoint has succeeded.
    failed_checkpoint: Mutex<Option<FailedCheckpoint>>,
    queue: Mutex<CommandQueue>,
    /// Notified when the leader has finished an entry.
    entry_done: Condvar,
}

struct FailedCheckpoint {
    error: Arc<CheckpointError>,
    /// Earliest time of the next attempt, as measured by `Clock::monotonic`.
    retry_at: Duration,
}

struct CommandQueue {
    /// Commands that wait to be put into an entry, each with the id of the call that submitted it.
    commands: VecDeque<(u64, Command)>,
    /// The results of calls that have not returned yet, by call id.
    results: HashMap<u64, CallResult, FixedState>,
    next_call: u64,
    has_leader: bool,
    /// Set when it is unknown whether an entry is durable. No call is accepted after that.
    is_closed: bool,
    last_log_id: Option<LogId>,
}

/// The replies to a call so far. The commands of one call may be spread over several entries.
#[derive(Default)]
struct CallResult {
    replies: Vec<Reply>,
    /// Set if an entry with commands of this call was refused. Later commands of the call are not
    /// tried.
    refusal: Option<AppendError>,
}

/// The commands of one log entry.
struct CommandBatch {
    log_id: LogId,
    previous: Option<LogId>,
    payload: EntryPayload,
    /// The call id of each command, in order.
    calls: Vec<u64>,
}

impl std::fmt::Debug for Committer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Committer")
    }
}

impl Committer {
    pub(super) fn new(
        log: Log,
        last_log_id: Option<LogId>,
        clock: Arc<dyn Clock>,
        checkpoint_bytes: u64,
        reserve_bytes: u64,
    ) -> Self {
        let queue = CommandQueue {
            commands: VecDeque::new(),
            results: HashMap::default(),
            next_call: 0,
            has_leader: false,
            is_closed: false,
            last_log_id,
        };
        Self {
            log,
            clock,
            checkpoint_bytes,
            reserve_bytes,
            is_checkpointing: AtomicBool::new(false),
            failed_checkpoint: Mutex::new(None),
            queue: Mutex::new(queue),
            entry_done: Condvar::new(),
        }
    }

    /// Makes commands durable, applies them in order and returns one reply for each. Every command
    /// must have passed [`Command::check`].
    ///
    /// If the commands span several entries, it can happen that only a prefix is committed, for
    /// example if the disk becomes full. Only the replies for that prefix are then returned.
    pub(super) fn commit(
        &self,
        shard: &Shard,
        commands: Vec<Command>,
    ) -> Result<Vec<Reply>, StoreError> {
        let command_count = commands.len();
        if command_count == 0 {
            return Ok(Vec::new());
        }
        let mut queue = self.queue.lock();
        let call = queue.next_call;
        queue.next_call += 1;
        queue.commands.extend(commands.into_iter().map(|command| (call, command)));
        let replies = loop {
            if let Some(result) = queue.take_result(call, command_count) {
                break result?;
            }
            if queue.is_closed {
                queue.results.remove(&call);
                return Err(StoreError::Closed);
            }
            if queue.has_leader {
                self.entry_done.wait(&mut queue);
                continue;
            }
            queue.has_leader = true;
            let batch = queue.take_batch(self.clock.unix_ms());
            drop(queue);
            let applied = self.append_and_apply(shard, &batch);
            queue = self.queue.lock();
            queue.has_leader = false;
            let distributed = queue.distribute_replies(&batch, applied);
            self.entry_done.notify_all();
            distributed?;
        };
        drop(queue);
        self.checkpoint_if_due(shard);
        Ok(replies)
    }

    fn append_and_apply(
        &self,
        shard: &Shard,
        batch: &CommandBatch,
    ) -> Result<Vec<Reply>, StoreError> {
        let CommandBatch { log_id, payload, .. } = batch;
        let log_id = *log_id;
        let entry = Record::Entry { group: GROUP, log_id, payload: payload.clone() };
        self.log.append_wait(vec![entry, Record::Committed { group: GROUP, log_id }])?;
        Ok(shard.apply(log_id, payload)?)
    }

    /// Takes a checkpoint if the log is long enough and no other call is taking a checkpoint.
    ///
    /// A failure is not returned, because the commands of this call are durable and their replies
    /// must reach the caller. The log keeps its entries until a later checkpoint succeeds. A failed
    /// checkpoint is retried after `CHECKPOINT_RETRY_PAUSE`. Waiting for more log growth would not
    /// work, because the log may stop growing while space is low.
    fn checkpoint_if_due(&self, shard: &Shard) {
        let log_bytes = self.log.retained_bytes(GROUP);
        // When disk space is low, a checkpoint is taken earlier, to shorten the log.
        let low_space_bytes = self.checkpoint_bytes / LOW_SPACE_DIVISOR;
        let is_due = log_bytes >= low_space_bytes
            && !self.is_pausing_checkpoints()
            && (log_bytes >= self.checkpoint_bytes || self.check_reserve().is_err());
        if !is_due || self.is_checkpointing.swap(true, Ordering::AcqRel) {
            return;
        }
        let failed = shard.checkpoint().err().map(|error| FailedCheckpoint {
            error: Arc::new(error),
            retry_at: self.clock.monotonic().saturating_add(CHECKPOINT_RETRY_PAUSE),
        });
        *self.failed_checkpoint.lock() = failed;
        self.is_checkpointing.store(false, Ordering::Release);
    }

    fn is_pausing_checkpoints(&self) -> bool {
        let failed = self.failed_checkpoint.lock();
        failed.as_ref().is_some_and(|failed| self.clock.monotonic() < failed.retry_at)
    }

    /// Takes a checkpoint, whether one is due or not.
    pub(super) fn checkpoint(&self, shard: &Shard) -> Result<(), CheckpointError> {
        shard.checkpoint()?;
        *self.failed_checkpoint.lock() = None;
        Ok(())
    }

    /// The error of the last automatic checkpoint, if it failed.
    pub(super) fn checkpoint_error(&self) -> Option<Arc<CheckpointError>> {
        self.failed_checkpoint.lock().as_ref().map(|failed| Arc::clone(&failed.error))
    }

    /// Fails if free disk space is below the reserve. Before failing, tries to free space by taking
    /// a checkpoint, if one is due. That must happen here, because a refused call never reaches the
    /// checkpoint in `commit`.
    pub(super) fn check_space(&self, shard: &Shard) -> Result<(), AppendError> {
        self.check_reserve().or_else(|_| {
            self.checkpoint_if_due(shard);
            self.check_reserve()
        })
    }

    /// Fails if less than the reserve is free. The reserve is for commands that free space.
    fn check_reserve(&self) -> Result<(), AppendError> {
        let Space { free_bytes, level, .. } = self.log.space();
        let needed_bytes = self.reserve_bytes;
        match level {
            SpaceLevel::Ample => Ok(()),
            _ => Err(AppendError::DiskFull { needed_bytes, free_bytes }),
        }
    }
}

impl CommandQueue {
    /// Takes the commands for one entry: at least one, because every command fits into an entry.
    fn take_batch(&mut self, now_ms: u64) -> CommandBatch {
        let mut builder = EntryBuilder::new(now_ms);
        let mut calls = Vec::new();
        while let Some((call, command)) = self.commands.front() {
            match builder.push(command) {
                Ok(()) => calls.push(*call),
                Err(PushError::Full) => break,
                Err(PushError::Refused(_)) => debug_assert!(false, "the caller checks commands"),
            }
            self.commands.pop_front();
        }
        let previous = self.last_log_id;
        let index = previous.map_or(1, |last| last.index.saturating_add(1));
        let log_id = LogId::new(TERM, index);
        self.last_log_id = Some(log_id);
        CommandBatch { log_id, previous, payload: EntryPayload::Commands(builder.finish()), calls }
    }

    /// Removes and returns the result of a call, if the call is complete.
    fn take_result(
        &mut self,
        call: u64,
        command_count: usize,
    ) -> Option<Result<Vec<Reply>, StoreError>> {
        let is_complete = |r: &&CallResult| r.refusal.is_some() || r.replies.len() == command_count;
        self.results.get(&call).filter(is_complete)?;
        let CallResult { replies, refusal } = self.results.remove(&call)?;
        match refusal {
            Some(error) if replies.is_empty() => Some(Err(error.into())),
            _ => Some(Ok(replies)),
        }
    }

    /// Hands an entry's result to each call that has commands in the entry. If the entry may or may
    /// not be durable, closes the queue and returns the error.
    fn distribute_replies(
        &mut self,
        batch: &CommandBatch,
        applied: Result<Vec<Reply>, StoreError>,
    ) -> Result<(), StoreError> {
        match applied {
            Ok(replies) => {
                for (call, reply) in batch.calls.iter().zip(replies) {
                    self.results.entry(*call).or_default().replies.push(reply);
                }
                Ok(())
            }
            Err(StoreError::Append(error)) if has_left_log_unchanged(&error) => {
                // Nothing was appended, so the next entry reuses this log id.
                self.last_log_id = batch.previous;
                for call in &batch.calls {
                    self.results.entry(*call).or_default().refusal = Some(error.clone());
                }
                let results = &self.results;
                let is_refused =
                    |call: &u64| results.get(call).is_some_and(|r| r.refusal.is_some());
                self.commands.retain(|(call, _)| !is_refused(call));
                Ok(())
            }
            Err(error) => {
                self.is_closed = true;
                Err(error)
            }
        }
    }
}

/// Whether it is certain that a failed append has written nothing.
fn has_left_log_unchanged(error: &AppendError) -> bool {
    match error {
        AppendError::DiskFull { .. }
        | AppendError::QueueFull { .. }
        | AppendError::TooLarge { .. }
        | AppendError::TooManyGroups { .. }
        | AppendError::OutOfOrder { .. } => true,
        AppendError::Poisoned(_) | AppendError::Closed | AppendError::Stalled => false,
    }
}
