//! openraft's log storage, on the log that all groups of a node share.
//!
//! Every write goes to [`Log::append`] in the order in which openraft makes it, and the log keeps
//! that order on disk. openraft requires that a term is durable before any entry of that term. The
//! order alone guarantees this, without a wait.
//!
//! Only `save_vote` waits until its record is durable, because openraft answers a candidate when
//! `save_vote` returns. Appends complete later, by a callback from the log's writer, and never
//! before the sync.
//!
//! Truncations and purges return before they are durable. That is safe: a replacement entry follows
//! the truncation in the same log, so it cannot become durable first. Installing a snapshot flushes
//! the log first, so that earlier truncations and purges are durable.
//!
//! An idle event loop syncs its entries itself. After a slow sync, the log's thread takes over, so
//! that reads and heartbeats go on. But the first stalled sync blocks the loop, and its groups may
//! elect other leaders meanwhile. If a single node has only that loop, its gateways can lose their
//! leases.

use std::{
    fmt::Debug,
    io,
    ops::{Bound, Range, RangeBounds, RangeInclusive},
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::stream::{self, Stream};
use openraft::{
    OptionalSend, RaftLogReader,
    storage::{IOFlushed, LogState, RaftLogStorage},
};
use parking_lot::Mutex;
use switchboard_engine::{
    AppendError, GroupId, LogId,
    internal::log::{AppendCallback, Log, PinnedEntry, Record},
};
use tokio::{sync::oneshot, time::Instant};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::{
    codec::{decode_vote, encode_vote},
    convert::{entry_to_raft, payload_to_engine, to_engine, to_raft},
    election_pause::ElectionPause,
    types::{EntryData, RaftEntry, RaftLogId, RaftPayload, RaftVote, TypeConfig},
};
use crate::{
    limits::{APPEND_BYTES_MAX, APPLY_READ_BYTES_MAX, CATCH_UP_PIECE_ENTRIES},
    overlap::Overlap,
    planted_bugs, tasks,
};

/// The pause before a leader reads a damaged entry again.
const DAMAGED_ENTRY_RETRY_PAUSE: Duration = Duration::from_millis(100);
/// An event loop writes an entry itself if its turn ends this soon after the append.
const IDLE_TURN_MAX: Duration = Duration::from_micros(400);
/// After a longer turn, the log's thread writes the entries of that group for this long.
const BUSY_LOOP_PAUSE: Duration = Duration::from_millis(10);

/// One group's part of the node's log.
#[derive(Clone)]
pub(crate) struct LogStore {
    log: Log,
    group: GroupId,
    /// The last durable vote. Log readers on other tasks may ask for it; the lock is held only to
    /// copy it.
    vote: Arc<Mutex<Option<RaftVote>>>,
    election_pause: Arc<ElectionPause>,
    /// `None` unless the group runs on an event loop, which may then write the entries itself.
    loop_writer: Option<Arc<LoopWriter>>,
    in_use: TaskTrackerToken,
}

impl LogStore {
    pub(crate) fn new(log: Log, group: GroupId, in_use: TaskTrackerToken) -> io::Result<Self> {
        let vote = match log.group_state(group).vote {
            Some(bytes) => Some(decode_vote(&bytes).map_err(invalid_data_error)?),
            None => None,
        };
        let vote = Arc::new(Mutex::new(vote));
        Ok(Self { log, group, vote, election_pause: Arc::default(), loop_writer: None, in_use })
    }

    /// The pause of elections that begins with each write of a vote.
    pub(crate) fn election_pause(&self) -> Arc<ElectionPause> {
        self.election_pause.clone()
    }

    /// Lets the calling runtime write and sync the entries while it has nothing else to do.
    pub(crate) fn write_on_loop(&mut self, overlap: Arc<Overlap>) {
        self.loop_writer = Some(Arc::new(LoopWriter::new(overlap, self.in_use.clone())));
    }

    /// Whether this replica ever voted. If so, a promise from before the restart may still bind it:
    /// not to vote during a leader's lease.
    pub(crate) fn has_voted(&self) -> bool {
        self.vote.lock().is_some()
    }

    /// Appends a record without waiting. After a failed write, every later write fails too and
    /// reports the error.
    fn append_unawaited(&self, record: Record) {
        self.log.append(
            vec![record],
            Box::new(|result| {
                if let Err(error) = result {
                    tracing::error!(%error, "log write failed");
                }
            }),
        );
    }

    /// The part of `range` that is in the log.
    fn clamp_to_log(&self, range: impl RangeBounds<u64>) -> Range<u64> {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index.saturating_add(1),
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        let state = self.log.group_state(self.group);
        let first = state.first.unwrap_or(u64::MAX);
        let next = state.last.map_or(0, |last| last.index.saturating_add(1));
        start.max(first)..end.min(next)
    }

    /// Reads entries of a [clamped](Self::clamp_to_log) range: at least one, and about `bytes_max`
    /// bytes. Old entries wait for the disk, so they are read off the event loop.
    async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<RaftEntry>> {
        // The entries are pinned now, so a later purge or truncation does not change the result.
        let pinned =
            self.log.pin_entries(self.group, range, bytes_max).map_err(io::Error::other)?;
        if pinned.iter().all(PinnedEntry::is_cached) {
            return read_pinned(&pinned);
        }
        tasks::run_independent(move || read_pinned(&pinned)).await.map_err(io::Error::other)?
    }

    /// What replication gets for an entry that is damaged or gone. openraft forbids an empty result,
    /// stops the group at an error, and purges nothing while a read waits.
    fn stand_in_for(&self, index: u64) -> RaftEntry {
        let log_id = self.log_id_at(index).unwrap_or(LogId { term: u64::MAX, index });
        RaftEntry { log_id: to_raft(log_id), payload: RaftPayload::Normal(EntryData::UNREADABLE) }
    }

    fn note_damage(&self, error: &io::Error) -> bool {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        cause.is_some_and(|cause| self.log.note_damage(cause))
    }

    fn log_id_at(&self, index: u64) -> io::Result<LogId> {
        self.log.log_id_at(self.group, index).ok_or_else(|| {
            io::Error::new(io::ErrorKind::NotFound, format!("no entry at index {index}"))
        })
    }

    /// The last entry in `first..=last` that has the term of `first`.
    ///
    /// Terms never decrease along the log, so this is a binary search.
    fn last_of_term(&self, first: LogId, last: LogId) -> io::Result<LogId> {
        let mut low = first;
        let mut high = last.index;
        while low.index < high {
            let middle = self.log_id_at(low.index + (high - low.index).div_ceil(2))?;
            if middle.term == first.term { low = middle } else { high = middle.index - 1 }
        }
        Ok(low)
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<RaftEntry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let store = self.clone();
        let range = store.clamp_to_log(range);
        let chunks = stream::unfold((store, range), |(store, mut range)| async move {
            if range.is_empty() {
                return None;
            }
            let entries = store.read(range.clone(), APPLY_READ_BYTES_MAX).await;
            match entries.as_ref().map(|entries| entries.len() as u64) {
                Ok(read) if read > 0 => range.start += read,
                Ok(_) | Err(_) => range.start = range.end,
            }
            Some((entries, (store, range)))
        });
        let entries = futures::StreamExt::flat_map(chunks, |chunk| match chunk {
            Ok(entries) => futures::future::Either::Left(stream::iter(entries.into_iter().map(Ok))),
            Err(error) => futures::future::Either::Right(stream::iter([Err(error)])),
        });
        Box::pin(entries)
    }

    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<RaftEntry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let range = self.clamp_to_log(range);
        if range.is_empty() { Ok(Vec::new()) } else { self.read(range, usize::MAX).await }
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<RaftEntry>> {
        if start >= end {
            return Ok(Vec::new());
        }
        let range = self.clamp_to_log(start..end);
        if range.is_empty() || range.start != start {
            return Ok(vec![self.stand_in_for(start)]);
        }
        // A follower that catches up gets one piece in each turn of the loop. It gets no pause, because
        // it has to be faster than the clients.
        if range.end - range.start >= CATCH_UP_PIECE_ENTRIES {
            tasks::wait_turns(1).await;
        }
        match self.read(range, APPEND_BYTES_MAX).await {
            // A compaction purges the entry, and the follower that needs it gets a snapshot.
            Err(error) if self.note_damage(&error) => {
                tokio::time::sleep(DAMAGED_ENTRY_RETRY_PAUSE).await;
                Ok(vec![self.stand_in_for(start)])
            }
            entries => entries,
        }
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        Ok(*self.vote.lock())
    }

    /// The last log id of each term in `range`.
    ///
    /// openraft's default implementation reads whole entries; the log has their ids in memory.
    async fn get_key_log_ids(
        &mut self,
        range: RangeInclusive<RaftLogId>,
    ) -> io::Result<Vec<RaftLogId>> {
        let mut first = to_engine(range.start());
        let last = to_engine(range.end());
        let mut last_log_ids = Vec::new();
        loop {
            let last_of_term = self.last_of_term(first, last)?;
            last_log_ids.push(to_raft(last_of_term));
            if last_of_term.index >= last.index {
                return Ok(last_log_ids);
            }
            first = self.log_id_at(last_of_term.index + 1)?;
        }
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let state = self.log.group_state(self.group);
        Ok(LogState {
            last_purged_log_id: state.purged.map(to_raft),
            last_log_id: state.last.map(to_raft),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &RaftVote) -> io::Result<()> {
        // The planted bug does not lose committed votes. If it did, openraft would notice the bug
        // after a restart: the vote would have a lower term than the last entry.
        if planted_bugs::LOST_VOTE.is_planted() && !vote.committed {
            *self.vote.lock() = Some(*vote);
            return Ok(());
        }
        let (sender, receiver) = oneshot::channel();
        self.log.append(
            vec![Record::Vote { group: self.group, bytes: encode_vote(vote) }],
            // Sending fails if the group was stopped meanwhile.
            Box::new(move |result| drop(sender.send(result))),
        );
        match self.election_pause.cover_write(vote.committed, receiver).await {
            Ok(result) => result.map_err(io::Error::other)?,
            Err(_) => return Err(io::Error::other("log was closed")),
        }
        *self.vote.lock() = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> io::Result<()> {
        if let Some(log_id) = committed {
            self.append_unawaited(Record::Committed {
                group: self.group,
                log_id: to_engine(&log_id),
            });
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<RaftLogId>> {
        Ok(self.log.group_state(self.group).committed.map(to_raft))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let group = self.group;
        let records: Vec<Record> = entries
            .into_iter()
            .map(|entry| Record::Entry {
                group,
                log_id: to_engine(&entry.log_id),
                payload: payload_to_engine(entry.payload),
            })
            .collect();
        if planted_bugs::ANSWER_BEFORE_SYNC.is_planted() {
            self.log.append(records, Box::new(|_| {}));
            callback.io_completed(Ok(()));
            return Ok(());
        }
        let failure = Arc::new(OnceLock::<AppendError>::new());
        let reported_failure = failure.clone();
        let on_flushed = Box::new(move |result: Result<(), AppendError>| {
            if let Err(error) = &result {
                reported_failure.get_or_init(|| error.clone());
            }
            callback.io_completed(result.map_err(io::Error::other));
        });
        match &self.loop_writer {
            Some(writer) => writer.append(&self.log, records, on_flushed),
            None => self.log.append(records, on_flushed),
        }
        // The log reports a refusal before it returns. After `Ok`, openraft relies on reading the
        // entries, and may apply them before it looks at the result of the callback.
        match failure.get() {
            Some(error) => Err(io::Error::other(error.clone())),
            None => Ok(()),
        }
    }

    async fn truncate_after(&mut self, last_log_id: Option<RaftLogId>) -> io::Result<()> {
        let after = last_log_id.as_ref().map(to_engine);
        self.append_unawaited(Record::Truncate { group: self.group, after });
        Ok(())
    }

    async fn purge(&mut self, log_id: RaftLogId) -> io::Result<()> {
        self.append_unawaited(Record::Purge { group: self.group, upto: to_engine(&log_id) });
        Ok(())
    }
}

fn read_pinned(entries: &[PinnedEntry]) -> io::Result<Vec<RaftEntry>> {
    let read = |entry: &PinnedEntry| {
        let payload = entry.payload().map_err(io::Error::other)?;
        entry_to_raft(entry.log_id(), payload).map_err(invalid_data_error)
    };
    entries.iter().map(read).collect()
}

fn invalid_data_error(error: impl std::error::Error + Send + Sync + 'static) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Writes a group's entries on its own event loop, while that loop has little else to do.
///
/// The write waits for the end of the loop's turn. By then, a leader has sent the entry to its
/// followers, and the other groups of the loop have added their entries to the same write.
struct LoopWriter {
    /// Until this time, the log's own thread writes. The lock is held for one access.
    busy_until: Mutex<Instant>,
    overlap: Arc<Overlap>,
    _in_use: TaskTrackerToken,
}

impl LoopWriter {
    fn new(overlap: Arc<Overlap>, in_use: TaskTrackerToken) -> Self {
        Self { busy_until: Mutex::new(Instant::now()), overlap, _in_use: in_use }
    }

    fn append(self: &Arc<Self>, log: &Log, records: Vec<Record>, done: AppendCallback) {
        let appended_at = Instant::now();
        if self.overlap.is_active() || appended_at < *self.busy_until.lock() {
            return log.append(records, done);
        }
        let Some(write) = log.append_deferred(records, done) else { return };
        let this = self.clone();
        tokio::spawn(async move {
            tokio::task::yield_now().await;
            let now = Instant::now();
            if now - appended_at <= IDLE_TURN_MAX {
                write.write();
            } else {
                drop(write);
                *this.busy_until.lock() = now + BUSY_LOOP_PAUSE;
            }
        });
    }
}
