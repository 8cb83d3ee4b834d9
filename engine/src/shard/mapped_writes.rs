//! Writes that are applied as soon as they are in the [mapped tail](MappedTail).
//!
//! ```text
//!   put ─ encoded once ─▶ open entry ─ copy ─▶ mapped tail ─▶ applied
//!                             └─ closed within a millisecond ─▶ log: one append, one sync
//! ```
//! The writes of small values in one millisecond share the *open entry*. They are applied one by one,
//! before the log has that entry. So a snapshot, and any other entry, close it first.
//!
//! While many expired values wait, the entry is *paced*: each command frees a few of them, and none
//! waits for hundreds.
//!
//! Writes share an entry because each entry costs 24 bytes in the log's index.

use std::sync::mpsc::SyncSender;

use bytes::Bytes;
use parking_lot::MutexGuard;

use super::{Shard, mapped_tail::MappedTail};
use crate::{
    command::{Command, EntryBuilder, Reply},
    log::{AppendError, EntryPayload, LogId, Position, Record},
    state::ApplyError,
};

/// Mapped writes share a log entry up to this length.
const OPEN_ENTRY_BYTES_MAX: usize = 128 * 1024;

/// An embedded store has no elections, so all its entries have the same term.
const TERM: u64 = 1;

pub(super) struct MappedWriter {
    tail: MappedTail,
    open: Option<OpenEntry>,
    /// The commands of the open entry.
    builder: EntryBuilder,
    /// Wakes the thread that closes entries, when an entry is opened.
    on_open: Option<SyncSender<()>>,
}

impl std::fmt::Debug for MappedWriter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MappedWriter")
    }
}

#[derive(Clone, Copy)]
struct OpenEntry {
    at: LogId,
    stamp_ms: u64,
    /// The room that the log has promised.
    bytes_max: usize,
    is_paced: bool,
}

impl Shard {
    /// The id of the next entry of an embedded store, which applies each entry that it appends.
    pub(crate) fn next_log_id(&self) -> LogId {
        LogId::new(TERM, self.applied().map_or(1, |last| last.index.saturating_add(1)))
    }

    pub(crate) fn build_entry(group: crate::log::GroupId, index: u64, payload: Bytes) -> Record {
        let log_id = LogId::new(TERM, index);
        let payload = EntryPayload::Commands(payload);
        Record::Entry { group, log_id, payload }
    }

    pub(crate) fn start_mapped_writes(&self, tail: MappedTail, on_open: Option<SyncSender<()>>) {
        let builder = EntryBuilder::new(0);
        *self.apply_lock.lock() = Some(MappedWriter { tail, open: None, builder, on_open });
    }

    pub(crate) fn end_mapped_writes(&self) {
        self.lock_between_entries().take();
    }

    /// Gives the open entry to the log, and keeps further commands from being applied.
    pub(super) fn lock_between_entries(&self) -> MutexGuard<'_, Option<MappedWriter>> {
        let mut guard = self.apply_lock.lock();
        if let Some(writer) = guard.as_mut() {
            self.close_entry(writer);
        }
        guard
    }

    /// Gives the open entry to the log. Afterwards, a flush of the log makes all earlier writes durable.
    pub(crate) fn close_open_entry(&self) {
        drop(self.lock_between_entries());
    }

    fn close_entry(&self, writer: &mut MappedWriter) {
        let Some(open) = writer.open.take() else { return };
        if writer.builder.is_empty() {
            return;
        }
        let payload = Bytes::copy_from_slice(writer.builder.encoded());
        let entry = Self::build_entry(self.group, open.at.index, payload);
        // Only a closed log refuses the entry. It stays in the tail, and later calls get the error.
        let _ = self.log.append_admitted(vec![entry]);
    }

    /// Applies a tick or the write of a small value without waiting for the disk. Returns the command if
    /// that is not possible now, and with `may_wait` false also if another thread is applying.
    #[expect(clippy::result_large_err, reason = "a box would cost an allocation")]
    pub(crate) fn try_apply_mapped(
        &self,
        now_ms: u64,
        command: Command,
        may_wait: bool,
    ) -> Result<Reply, Command> {
        let guard =
            if may_wait { Some(self.apply_lock.lock()) } else { self.apply_lock.try_lock() };
        let Some(mut guard) = guard else { return Err(command) };
        let Some(writer) = guard.as_mut() else { return Err(command) };
        if self.is_poisoned() {
            return Err(command);
        }
        let Some((open, place)) = self.add_to_open_entry(writer, now_ms, &command) else {
            return Err(command);
        };
        let (reply, may_grow) = self.poison_on_panic(|| {
            self.state.load().apply_next(open.at, place, open.stamp_ms, open.is_paced, command)
        });
        if !may_grow {
            self.close_entry(writer);
        }
        if matches!(reply, Reply::Value(_)) {
            self.budget.note_client();
        }
        if open.is_paced {
            // Ticks follow each other without a pause, and would overtake a write that waits.
            MutexGuard::unlock_fair(guard);
        }
        Ok(reply)
    }

    /// Returns the entry, and the place of the command in it.
    fn add_to_open_entry(
        &self,
        writer: &mut MappedWriter,
        now_ms: u64,
        command: &Command,
    ) -> Option<(OpenEntry, u16)> {
        let len = command.encoded_len();
        // Another thread may have read the clock later, and got the lock first.
        let fits = |it: &OpenEntry| {
            now_ms <= it.stamp_ms
                && writer.builder.bytes() + len <= it.bytes_max
                && (!it.is_paced || self.may_pace(command))
        };
        let open = match writer.open.filter(fits) {
            Some(open) => open,
            None => {
                let is_paced = self.has_expiry_backlog(now_ms) && self.may_pace(command);
                self.open_entry(writer, now_ms, is_paced, len)?
            }
        };
        let place = writer.builder.len();
        let offset = writer.builder.bytes();
        writer.builder.push(command).ok()?;
        // The record of the first command includes the head of the entry.
        let start = if place == 0 { 0 } else { offset };
        let record = &writer.builder.encoded()[start..];
        if !writer.tail.has_room_for(record) || writer.tail.append(open.at.index, record).is_err() {
            writer.builder.pop(offset);
            self.close_entry(writer);
            return None;
        }
        Some((open, place as u16))
    }

    fn open_entry(
        &self,
        writer: &mut MappedWriter,
        stamp_ms: u64,
        is_paced: bool,
        len: usize,
    ) -> Option<OpenEntry> {
        self.close_entry(writer);
        let at = self.next_log_id();
        // The index must fit into a position.
        Position::new(0, at.index, 0)?;
        let bytes_max = self.log.admit_entry(OPEN_ENTRY_BYTES_MAX)?;
        if len > bytes_max || self.log.is_short_of_descriptors() {
            return None;
        }
        writer.builder.restart(stamp_ms, is_paced);
        if let Some(thread) = &writer.on_open {
            // If the channel is full, the thread is already about to wake.
            let _ = thread.try_send(());
        }
        Some(*writer.open.insert(OpenEntry { at, stamp_ms, bytes_max, is_paced }))
    }

    /// Appends and applies a whole entry. It waits for the disk only when the tail is full.
    pub(crate) fn apply_mapped_entry<E: From<AppendError> + From<ApplyError>>(
        &self,
        payload: Bytes,
    ) -> Result<Vec<Reply>, E> {
        let mut guard = self.lock_between_entries();
        if self.is_poisoned() {
            return Err(AppendError::Closed.into());
        }
        let tail = &mut guard.as_mut().ok_or(AppendError::Closed)?.tail;
        let at = self.next_log_id();
        let has_room = tail.has_room_for(&payload);
        let entry = Self::build_entry(self.group, at.index, payload.clone());
        self.log.append_in_background(vec![entry])?;
        if !has_room || tail.append(at.index, &payload).is_err() {
            // The log has the entry already. So the call succeeds or fails with the log's sync.
            self.log.append_wait(Vec::new())?;
            tail.rewind();
        }
        let payload = EntryPayload::Commands(payload);
        Ok(self.poison_on_panic(|| self.state.load().apply(at, &payload))?)
    }

    /// Continues in the tail that `create` returns, once the log has made all earlier writes durable.
    pub(crate) fn replace_mapped_tail<E: From<AppendError>>(
        &self,
        create: impl FnOnce() -> Result<MappedTail, E>,
    ) -> Result<(), E> {
        if let Some(writer) = self.lock_between_entries().as_mut() {
            self.log.flush()?;
            writer.tail = create()?;
        }
        Ok(())
    }

    /// Overwrites the tail with zeros. Returns whether that has succeeded.
    pub(crate) fn wipe_mapped_tail(&self) -> bool {
        let mut guard = self.lock_between_entries();
        let Some(writer) = guard.as_mut() else { return true };
        if self.log.flush().is_err() {
            return false;
        }
        writer.tail.rewind();
        writer.tail.wipe().is_ok()
    }
}
