//! Group commit: the calls that arrive during one sync share the next log entry.
//!
//! ```text
//!   a call ┬ no other call syncs ────────────────────────▶ its own thread ─┬─▶ entry, sync, apply
//!          ├ another call syncs, or async ───▶ queue ─▶ the commit thread ─┘
//!          └ a mapped write of a small value ─▶ the shard's open entry
//! ```
//! A queued call waits for its replies, either on its thread or as a future.

mod dropped_writes;
mod expiry;
mod gatherer;
mod queued_call;

use std::{
    collections::VecDeque,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering},
        mpsc::{self, Receiver, SyncSender, TrySendError},
    },
    time::Duration,
};

use bytes::Bytes;
use crossbeam_queue::SegQueue;
use futures_channel::oneshot;
use futures_lite::future::block_on;
use parking_lot::Mutex;

pub(super) use self::dropped_writes::CallResult;
use self::dropped_writes::DroppedWrites;
pub(super) use self::expiry::ExpiryBacklog;
use self::gatherer::CallGatherer;
use self::queued_call::{QueuedCall, is_refusal, take_entry};
use super::{
    CommitMode, GROUP, StoreError,
    checkpointer::StoreCheckpointer,
    formats::needed_format,
    memory::{CONNECTION_BYTES, MemoryWatch},
    memory_limit::StoreMemoryLimit,
    process::OwnerProcess,
    session_listeners::SessionListeners,
    time::StoreTime,
};
use crate::{
    command::{Command, CommandStatus, EntryBuilder, Reply, RequireFormat, ValueOperation},
    format::{FORMAT_OLDEST, FORMAT_OLDEST_SERVED},
    log::{AppendError, EntryPayload, Log, Record},
    os::MachineMemory,
    shard::Shard,
    time::Clock,
};

/// With a mapped tail, free space is measured after this many bytes of log, because that is a system call.
const SPACE_CHECK_BYTES: usize = 256 * 1024;

/// Wakes a thread. Several calls before it has woken count as one.
pub(super) fn wake_channel() -> (SyncSender<()>, Receiver<()>) {
    mpsc::sync_channel(1)
}

pub(super) struct Committer {
    pub(super) mode: CommitMode,
    pub(super) owner: OwnerProcess,
    /// Bytes in the mapped tail since the disk last had enough space.
    unchecked_bytes: AtomicUsize,
    /// A copy of the shard's format, which a mapped write reads without a lock.
    format: AtomicU32,
    pub(super) checkpointer: StoreCheckpointer,
    pub(super) log: Log,
    pub(super) shard: Arc<Shard>,
    pub(super) listeners: Arc<SessionListeners>,
    pub(super) time: StoreTime,
    queue: SegQueue<QueuedCall>,
    /// The sum of [`QueuedCall::further_callers`] in `queue`.
    further_callers: AtomicUsize,
    pub(super) dropped_writes: DroppedWrites,
    /// Held while calls are taken from the queue and committed. A store without syncs or without
    /// threads gathers no calls.
    commit_lock: Mutex<Option<CallGatherer>>,
    /// Wakes the thread that gathers calls.
    on_arrival: Option<SyncSender<()>>,
    /// Wakes the commit thread. Without one, callers commit what they have queued.
    on_queued: Option<SyncSender<()>>,
    /// Set when it is unknown whether an entry is durable. No call is accepted after that.
    is_closed: AtomicBool,
    pub(super) memory_limit: StoreMemoryLimit,
    /// The last field, so that it is dropped after the log and the shard.
    pub(super) memory: MemoryWatch,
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
        mode: CommitMode,
        owner: OwnerProcess,
        clock: Arc<dyn Clock>,
        checkpointer: StoreCheckpointer,
        on_queued: Option<SyncSender<()>>,
    ) -> Self {
        log.budget().set_embedded();
        let may_gather = mode == CommitMode::Synced && on_queued.is_some();
        let (on_arrival, arrivals) = may_gather.then(wake_channel).unzip();
        let gatherer = arrivals.map(|arrivals| CallGatherer::new(clock.clone(), arrivals));
        Self {
            mode,
            owner,
            unchecked_bytes: AtomicUsize::new(SPACE_CHECK_BYTES),
            format: AtomicU32::new(shard.format()),
            checkpointer,
            log,
            time: StoreTime::new(clock, shard.clone()),
            memory_limit: StoreMemoryLimit::new(
                MachineMemory::find(Path::new("/")),
                shard.memory(),
            ),
            shard,
            listeners: Arc::default(),
            queue: SegQueue::new(),
            further_callers: AtomicUsize::new(0),
            dropped_writes: DroppedWrites::default(),
            commit_lock: Mutex::new(gatherer),
            on_arrival,
            on_queued,
            is_closed: AtomicBool::new(false),
            memory: MemoryWatch::default(),
        }
    }

    /// Fails in a forked child, and after a panic in a commit. Each call makes this check before it takes
    /// a lock.
    #[inline]
    pub(super) fn check_usable(&self) -> Result<(), StoreError> {
        if self.owner.is_forked() || self.shard.is_poisoned() {
            return Err(StoreError::Closed);
        }
        Ok(())
    }

    /// Makes commands durable, applies them in order and returns one reply for each. If one of them
    /// fails [`Command::check`], all are refused.
    ///
    /// If the commands span several entries, it can happen that only a prefix is committed, for
    /// example if the disk becomes full. Only the replies for that prefix are then returned.
    pub(super) fn commit(&self, commands: Vec<Command>) -> CallResult {
        self.check_usable()?;
        if commands.is_empty() {
            return Ok(Vec::new());
        }
        self.commit_call(QueuedCall::new(commands))
    }

    /// Raises a format that is no longer served. If the log refuses that, the next commit does it.
    pub(super) fn rise_if_room(&self) -> Result<(), StoreError> {
        if self.shard.format() >= FORMAT_OLDEST_SERVED {
            return Ok(());
        }
        match self.commit(vec![Command::RequireFormat(RequireFormat::new(FORMAT_OLDEST_SERVED))]) {
            Err(error) if is_refusal(&error) => Ok(()),
            Ok(_) | Err(StoreError::Refused { status: CommandStatus::Overloaded }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Like [`Self::commit`], but on a full disk it refuses commands that need space.
    pub(super) fn commit_if_room(&self, commands: Vec<Command>) -> CallResult {
        self.commit_call(self.prepare_call(commands))
    }

    fn commit_call(&self, call: QueuedCall) -> CallResult {
        self.checkpointer.pause_if_outrun();
        // Without a sync to share, a wait for the lock costs less than two switches of threads.
        let locked = if self.mode == CommitMode::Synced {
            self.commit_lock.try_lock()
        } else {
            Some(self.commit_lock.lock())
        };
        let result = match locked {
            Some(mut gatherer) => self.commit_calls(gatherer.as_mut(), Some(call)),
            None => block_on(self.enqueue(call)).ok(),
        };
        if self.is_check_due() {
            self.checkpointer.checkpoint_if_due();
        }
        result.unwrap_or(Err(StoreError::Closed))
    }

    /// Commits a write of values.
    pub(super) fn write(&self, command: Command) -> Result<Reply, StoreError> {
        self.check_usable()?;
        let command = match self.try_write_mapped(command, true) {
            Ok(reply) => return Ok(reply),
            Err(command) => command,
        };
        self.check_room_for_touch(&command)?;
        let needs_space = command.stores_data();
        if needs_space || self.mode == CommitMode::Mapped {
            // A mapped store checks for all writes, because the check also starts due checkpoints.
            let checked = self.check_space();
            if needs_space {
                checked?;
            }
        }
        self.commit(vec![command])?.pop().ok_or(StoreError::Closed)
    }

    /// Like [`Self::write`], but never blocks its thread while the store has a commit thread.
    pub(super) async fn write_async(&self, command: Command) -> Result<Reply, StoreError> {
        self.check_usable()?;
        let command = match self.try_write_mapped(command, false) {
            Ok(reply) => return Ok(reply),
            Err(command) => command,
        };
        self.check_room_for_touch(&command)?;
        let needs_space = command.stores_data();
        let enqueue =
            |command| self.enqueue(QueuedCall { needs_space, ..QueuedCall::new(vec![command]) });
        self.dropped_writes.track(command, enqueue).await?.pop().ok_or(StoreError::Closed)
    }

    /// Refuses a touch on a full disk. New lifetimes must not use up the room that is left for removals.
    fn check_room_for_touch(&self, command: &Command) -> Result<(), AppendError> {
        let writes = command.value_writes();
        let is_touch =
            !writes.is_empty() && writes.iter().all(|it| it.operation == ValueOperation::Touch);
        if is_touch { self.log.check_spare_room() } else { Ok(()) }
    }

    /// Returns the command if it needs an entry of its own, or if a check or a dropped write comes
    /// first.
    #[expect(clippy::result_large_err, reason = "a box would cost an allocation")]
    fn try_write_mapped(&self, command: Command, may_wait: bool) -> Result<Reply, Command> {
        let is_small = match &command {
            Command::WriteValue(write) => write.large_value().is_none(),
            other => matches!(other, Command::Tick),
        };
        if !is_small || self.is_check_due() || self.is_closed.load(Ordering::Relaxed) {
            return Err(command);
        }
        if self.format.load(Ordering::Relaxed) < needed_format(&command, &self.shard) {
            return Err(command);
        }
        let reading = self.time.read();
        if reading.correction.is_some() || self.dropped_writes.has_unfinished() {
            return Err(command);
        }
        self.unchecked_bytes.fetch_add(command.encoded_len(), Ordering::Relaxed);
        self.shard.try_apply_mapped(reading.log_time_ms, command, may_wait)
    }

    /// Queues commands, which are committed even if the receiver is dropped. Never blocks its thread
    /// while the store has a commit thread.
    pub(super) fn submit(&self, commands: Vec<Command>) -> oneshot::Receiver<CallResult> {
        self.enqueue(self.prepare_call(commands))
    }

    /// Like [`Self::submit`], for commands that each have a caller of their own.
    pub(super) fn submit_batch(&self, commands: Vec<Command>, caller: oneshot::Sender<CallResult>) {
        let further_callers = commands.len().saturating_sub(1);
        self.further_callers.fetch_add(further_callers, Ordering::Relaxed);
        let call = self.prepare_call(commands);
        self.push(QueuedCall { caller: Some(caller), further_callers, ..call });
    }

    fn prepare_call(&self, commands: Vec<Command>) -> QueuedCall {
        let needs_space = commands.iter().any(|it| it.stores_data() && !self.may_use_reserve(it));
        QueuedCall { needs_space, ..QueuedCall::new(commands) }
    }

    /// True for the login of a device with waiting messages. The device must connect before it can
    /// acknowledge them, which frees space.
    fn may_use_reserve(&self, command: &Command) -> bool {
        let Some(device) = command.claimed_mailbox() else { return false };
        self.shard.stat(&device).messages > 0 && self.log.check_spare_room().is_ok()
    }

    fn enqueue(&self, call: QueuedCall) -> oneshot::Receiver<CallResult> {
        let (caller, result) = oneshot::channel();
        self.push(QueuedCall { caller: Some(caller), ..call });
        result
    }

    fn push(&self, call: QueuedCall) {
        self.queue.push(call);
        if let Some(on_arrival) = &self.on_arrival {
            // Sending fails if the last signal is still there.
            let _ = on_arrival.try_send(());
        }
        if !self.wake_commit_thread() {
            self.commit_queued();
        }
    }

    fn pop(&self) -> Option<QueuedCall> {
        let call = self.queue.pop()?;
        self.further_callers.fetch_sub(call.further_callers, Ordering::Relaxed);
        Some(call)
    }

    fn count_queued_callers(&self) -> usize {
        self.queue.len() + self.further_callers.load(Ordering::Relaxed)
    }

    /// Returns false if the store has no commit thread.
    pub(super) fn wake_commit_thread(&self) -> bool {
        let Some(thread) = &self.on_queued else { return false };
        !matches!(thread.try_send(()), Err(TrySendError::Disconnected(())))
    }

    /// Commits until the queue is empty.
    pub(super) fn commit_queued(&self) {
        while !self.queue.is_empty() {
            let mut gatherer = self.commit_lock.lock();
            self.commit_calls(gatherer.as_mut(), None);
            drop(gatherer);
            self.checkpointer.checkpoint_if_due();
            self.checkpointer.pause_if_outrun();
        }
    }

    /// Commits the queued calls, and then `own`, whose result it returns. The caller holds
    /// `commit_lock`.
    fn commit_calls(
        &self,
        mut gatherer: Option<&mut CallGatherer>,
        own: Option<QueuedCall>,
    ) -> Option<CallResult> {
        let count_waiting = || self.count_queued_callers() + usize::from(own.is_some());
        if let Some(gatherer) = &mut gatherer
            && count_waiting() > 0
        {
            gatherer.gather(count_waiting);
        }
        let queued = (0..self.queue.len()).map_while(|_| self.pop());
        let mut calls = VecDeque::new();
        let mut own_result = None;
        for call in queued.chain(own) {
            match call.check() {
                Ok(()) => calls.push_back(call),
                Err(error) => call.finish(Some(error), &mut own_result),
            }
        }
        let checks_space = self.mode == CommitMode::Mapped || calls.iter().any(|it| it.needs_space);
        if checks_space && let Err(error) = self.check_space() {
            let refused: VecDeque<_>;
            (refused, calls) = calls.into_iter().partition(|call| call.needs_space);
            for call in refused {
                call.finish(Some(error.clone().into()), &mut own_result);
            }
        }
        let commands = calls.iter().flat_map(|call| call.commands.as_slice());
        let format =
            commands.map(|it| needed_format(it, &self.shard)).max().unwrap_or(FORMAT_OLDEST);
        while !calls.is_empty() {
            let mut counts = Vec::new();
            let build_entry = |now_ms| {
                let mut entry = take_entry(now_ms, &mut calls, &mut counts, &self.log);
                self.add_expiry_piece(&mut entry, now_ms);
                self.shard.pace_expiry(entry.finish())
            };
            let began_at = gatherer.as_deref().map(CallGatherer::now).unwrap_or_default();
            // After a panic, it is unknown whether the log has an entry that the state lacks.
            match self.shard.poison_on_panic(|| self.commit_entry(format, build_entry)) {
                Ok(replies) => {
                    if let Some(gatherer) = &mut gatherer {
                        let committed = calls.iter().take(counts.len());
                        let callers = committed.map(|call| 1 + call.further_callers).sum();
                        let waiting = self.count_queued_callers();
                        gatherer.note_commit(began_at, counts.len(), callers, waiting);
                    }
                    let mut replies = replies.into_iter();
                    for (call, count) in calls.iter_mut().zip(counts) {
                        call.replies.extend(replies.by_ref().take(count));
                    }
                    while let Some(call) = calls.pop_front_if(|call| call.commands.len() == 0) {
                        call.finish(None, &mut own_result);
                    }
                }
                Err(error) => {
                    // Each call with commands in the entry fails. The first one gets the original error.
                    for call in calls.drain(1..counts.len().max(1)) {
                        call.finish(Some(copy_error(&error)), &mut own_result);
                    }
                    calls.pop_front()?.finish(Some(error), &mut own_result);
                }
            }
        }
        // A burst can begin and end between two rounds of the upkeep.
        if self.is_check_due() || !self.memory_limit.is_ample() {
            self.note_memory_use();
        }
        own_result
    }

    pub(super) fn note_memory_use(&self) {
        let connection_bytes = self.listeners.count_connections() as u64 * CONNECTION_BYTES;
        let log_bytes = self.log.memory_bytes(GROUP);
        let stored = self.shard.memory();
        self.memory_limit.follow_state(stored);
        self.memory.note_use(stored.total() + connection_bytes + log_bytes);
    }

    /// False if the memory limit refuses one of the commands.
    #[inline]
    pub(super) fn has_memory_for(&self, commands: &[Command]) -> bool {
        self.memory_limit.admits(&self.shard, commands)
    }

    /// How long a commit waits for the disk.
    pub(super) fn disk_wait(&self) -> Duration {
        if self.mode == CommitMode::Synced { self.log.budget().sync_time() } else { Duration::ZERO }
    }

    /// Commits the entry that `build` makes for the current log time. A correction of the date and
    /// a rise to `format` come first, if they are due.
    fn commit_entry(&self, format: u32, build: impl FnOnce(u64) -> Bytes) -> CallResult {
        self.check_usable()?;
        if self.is_closed.load(Ordering::Relaxed) {
            return Err(StoreError::Closed);
        }
        // The caller may hold the descriptors itself, so it must not wait for one.
        if self.log.is_short_of_descriptors() {
            return Err(StoreError::Refused { status: CommandStatus::Overloaded });
        }
        let mut reading = self.time.read();
        if let Some(correction) = reading.correction {
            self.commit_alone(reading.log_time_ms, &Command::CorrectDate(correction))?;
            self.time.alarms.fetch_add(1, Ordering::Relaxed);
            reading = self.time.read();
        }
        if self.mode != CommitMode::ReadOnly && self.shard.format() < format {
            let raise = Command::RequireFormat(RequireFormat::new(format));
            self.commit_alone(reading.log_time_ms, &raise)?;
        }
        let applied = self.append_and_apply(&build(reading.log_time_ms));
        self.format.store(self.shard.format(), Ordering::Relaxed);
        applied
    }

    /// Commits a command of the store itself, in an entry of its own.
    fn commit_alone(&self, now_ms: u64, command: &Command) -> CallResult {
        let mut builder = EntryBuilder::new(now_ms);
        let pushed = builder.push(command);
        debug_assert!(pushed.is_ok(), "the store's own commands are valid");
        self.append_and_apply(&builder.finish())
    }

    fn append_and_apply(&self, payload: &Bytes) -> CallResult {
        if self.mode != CommitMode::ReadOnly && self.log.lacks_descriptor_for(payload.len()) {
            return Err(StoreError::Refused { status: CommandStatus::Overloaded });
        }
        let mut applied = if self.mode == CommitMode::Mapped {
            self.unchecked_bytes.fetch_add(payload.len(), Ordering::Relaxed);
            self.shard.apply_mapped_entry(payload.clone())
        } else {
            self.sync_and_apply(payload)
        };
        match &mut applied {
            Ok(replies) => {
                self.listeners.note_entry(payload, replies);
                replies.iter_mut().for_each(Reply::forget_ended_tabs);
            }
            Err(error) if is_refusal(error) => {}
            Err(_) => self.is_closed.store(true, Ordering::Relaxed),
        }
        applied
    }

    /// Makes an entry durable, and applies it. A read-only store only applies it.
    fn sync_and_apply(&self, payload: &Bytes) -> CallResult {
        let log_id = self.shard.next_log_id();
        if self.mode != CommitMode::ReadOnly {
            let entry = Shard::build_entry(GROUP, log_id.index, payload.clone());
            self.log.append_wait(vec![entry, Record::Committed { group: GROUP, log_id }])?;
        }
        Ok(self.shard.apply(log_id, &EntryPayload::Commands(payload.clone()))?)
    }

    /// True if the length of the log and the free space should be checked now. A synced store checks at
    /// each call, because a sync costs far more.
    fn is_check_due(&self) -> bool {
        self.mode != CommitMode::Mapped
            || self.unchecked_bytes.load(Ordering::Relaxed) >= SPACE_CHECK_BYTES
    }

    /// Makes the next call measure the free space, which other programs use too.
    pub(super) fn request_space_check(&self) {
        self.unchecked_bytes.store(SPACE_CHECK_BYTES, Ordering::Relaxed);
    }

    /// See [`StoreCheckpointer::check_space`].
    pub(super) fn check_space(&self) -> Result<(), AppendError> {
        if self.is_check_due() {
            if self.mode == CommitMode::Mapped {
                self.checkpointer.checkpoint_if_due();
            }
            self.checkpointer.check_space()?;
            self.unchecked_bytes.store(0, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Waits until all earlier writes survive a power cut.
    pub(super) fn sync(&self) -> Result<(), StoreError> {
        self.check_usable()?;
        self.shard.close_open_entry();
        if self.mode == CommitMode::ReadOnly { Ok(()) } else { Ok(self.log.flush()?) }
    }
}

/// The error for the further calls of a failed entry. An error that cannot be cloned becomes `Closed`.
pub(super) fn copy_error(error: &StoreError) -> StoreError {
    match error {
        StoreError::Append(error) => error.clone().into(),
        StoreError::Refused { status } => StoreError::Refused { status: *status },
        _ => StoreError::Closed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        command::Erase,
        store::{Options, Store},
    };

    #[test]
    fn a_call_with_an_invalid_command_is_refused_whole_and_later_calls_commit() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(&dir, Options::default()).unwrap();
        let before = store.shard.applied();
        let commands = || vec![Command::Tick, Command::Erase(Erase { user: Bytes::new() })];
        let blocking = store.committer.commit(commands());
        let queued = block_on(store.committer.submit(commands())).unwrap();
        for result in [blocking, queued] {
            assert!(matches!(result, Err(StoreError::Refused { status: CommandStatus::Invalid })));
        }
        assert_eq!(store.shard.applied(), before);
        store.put("key", "value", None).unwrap();
    }
}
