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
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use foldhash::fast::FixedState;
use parking_lot::{Condvar, Mutex};

use super::{
    GROUP, StoreError, TERM, checkpointer::StoreCheckpointer, mapped_tail::MappedTail,
    time::StoreTime,
};
use crate::{
    Clock, Command, EntryBuilder, EntryPayload, LogId, PushError, Reply, Shard,
    limits::{ENTRY_HEAD_BYTES, SPACE_CHECK_BYTES},
    log::{AppendError, Log, Record},
};

pub(super) struct Committer {
    /// `None` if each entry is synced before it is applied. Only the leader takes the lock. It is
    /// dropped before the log unlocks the directory.
    tail: Option<Mutex<MappedTail>>,
    /// Bytes in the tail since the disk last had enough space.
    unchecked_bytes: AtomicUsize,
    pub(super) checkpointer: StoreCheckpointer,
    pub(super) log: Log,
    shard: Arc<Shard>,
    pub(super) time: StoreTime,
    queue: Mutex<CommandQueue>,
    /// Notified when the leader has finished an entry.
    entry_done: Condvar,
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
    payload: Bytes,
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
        shard: Arc<Shard>,
        clock: Arc<dyn Clock>,
        checkpointer: StoreCheckpointer,
        tail: Option<MappedTail>,
    ) -> Self {
        let last_log_id = log.group_state(GROUP).last.max(shard.applied());
        let queue = CommandQueue {
            commands: VecDeque::new(),
            results: HashMap::default(),
            next_call: 0,
            has_leader: false,
            is_closed: false,
            last_log_id,
        };
        Self {
            tail: tail.map(Mutex::new),
            unchecked_bytes: AtomicUsize::new(SPACE_CHECK_BYTES),
            checkpointer,
            log,
            time: StoreTime::new(clock, shard.clone()),
            shard,
            queue: Mutex::new(queue),
            entry_done: Condvar::new(),
        }
    }

    /// Makes commands durable, applies them in order and returns one reply for each. Every command
    /// must have passed [`Command::check`].
    ///
    /// If the commands span several entries, it can happen that only a prefix is committed, for
    /// example if the disk becomes full. Only the replies for that prefix are then returned.
    pub(super) fn commit(&self, commands: Vec<Command>) -> Result<Vec<Reply>, StoreError> {
        self.commit_at(self.correct_date()?, commands)
    }

    /// Commits a correction of the date if one is due. Returns the current log time.
    pub(super) fn correct_date(&self) -> Result<u64, StoreError> {
        let reading = self.time.read();
        let Some(correction) = reading.correction else { return Ok(reading.log_time_ms) };
        self.commit_at(reading.log_time_ms, vec![Command::CorrectDate(correction)])?;
        self.time.alarms.fetch_add(1, Ordering::Relaxed);
        Ok(self.time.read().log_time_ms)
    }

    /// Lets the log pass an expiry before a read reports it, so that no restart and no clock brings
    /// the value back. Reads go on while the store refuses writes, so an error is not returned.
    pub(super) fn record_time(&self) {
        if self.commit(vec![Command::Tick]).is_err() {
            self.time.hold(self.time.read().log_time_ms);
        }
    }

    fn commit_at(&self, mut now_ms: u64, commands: Vec<Command>) -> Result<Vec<Reply>, StoreError> {
        let command_count = commands.len();
        if command_count == 0 {
            return Ok(Vec::new());
        }
        // The caller may hold the descriptors itself, so it must not wait for one.
        if self.log.is_short_of_descriptors() {
            return Err(StoreError::Refused { status: crate::CommandStatus::Overloaded });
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
                now_ms = self.time.read().log_time_ms;
                continue;
            }
            queue.has_leader = true;
            let batch = queue.take_batch(now_ms);
            drop(queue);
            let applied = self.append_and_apply(&batch);
            queue = self.queue.lock();
            queue.has_leader = false;
            let distributed = queue.distribute_replies(&batch, applied);
            self.entry_done.notify_all();
            distributed?;
        };
        drop(queue);
        if self.is_check_due() {
            self.checkpointer.checkpoint_if_due();
        }
        Ok(replies)
    }

    fn append_and_apply(&self, batch: &CommandBatch) -> Result<Vec<Reply>, StoreError> {
        let (log_id, payload) = (batch.log_id, EntryPayload::Commands(batch.payload.clone()));
        if let Some(tail) = &self.tail {
            tail.lock().append(&self.log, log_id, &batch.payload)?;
            self.unchecked_bytes.fetch_add(batch.payload.len(), Ordering::Relaxed);
        } else {
            let entry = Record::Entry { group: GROUP, log_id, payload: payload.clone() };
            self.log.append_wait(vec![entry, Record::Committed { group: GROUP, log_id }])?;
        }
        Ok(self.shard.apply(log_id, &payload)?)
    }

    /// Whether to look at the length of the log and at the free space. Beside a sync that costs little.
    fn is_check_due(&self) -> bool {
        self.tail.is_none() || self.unchecked_bytes.load(Ordering::Relaxed) >= SPACE_CHECK_BYTES
    }

    /// Makes the next call measure the free space, which other programs use too.
    pub(super) fn request_space_check(&self) {
        self.unchecked_bytes.store(SPACE_CHECK_BYTES, Ordering::Relaxed);
    }

    /// See [`MappedTail::wipe`].
    pub(super) fn wipe_tail(&self) -> bool {
        self.tail.as_ref().is_none_or(|tail| tail.lock().wipe(&self.log))
    }

    /// See [`StoreCheckpointer::check_space`].
    pub(super) fn check_space(&self) -> Result<(), AppendError> {
        if self.is_check_due() {
            self.checkpointer.check_space()?;
            self.unchecked_bytes.store(0, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Commits a `Tick` if something is due to expire, because only new entries advance log time. That
    /// happens at most once a second, unless many values wait to be freed.
    pub(super) fn tick_if_due(&self) -> Result<(), StoreError> {
        let now_ms = self.correct_date()?;
        let since_last_entry =
            Duration::from_millis(now_ms.saturating_sub(self.shard.log_time_ms()));
        let is_due = since_last_entry >= Duration::from_secs(1)
            && self.shard.next_due_ms().is_some_and(|due_ms| due_ms <= now_ms);
        if is_due || self.shard.has_expiry_backlog(now_ms) {
            self.commit(vec![Command::Tick])?;
        }
        Ok(())
    }
}

impl CommandQueue {
    /// Takes the commands for one entry: at least one, because every command fits into an entry.
    fn take_batch(&mut self, now_ms: u64) -> CommandBatch {
        let first_len = self.commands.front().map_or(0, |(_, command)| command.encoded_len());
        let mut builder = EntryBuilder::with_capacity(now_ms, ENTRY_HEAD_BYTES + first_len);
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
        CommandBatch { log_id, previous, payload: builder.finish(), calls }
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
