//! Lets time pass in the log. Only entries free expired data, so an idle store commits *ticks*.

use std::time::Duration;

use super::{CommitMode, Committer, StoreError, dropped_writes::CallResult};
use crate::{
    budget::Urgency,
    command::{Command, DeviceId, EntryBuilder},
    limits::{FREQUENT_WRITE_INTERVAL, STORE_EXPIRY_TICKS},
    shard::{Page, PageBounds},
};

/// What a call does if many expired values wait to be freed. Freeing some costs it a commit.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::store) enum ExpiryBacklog {
    Free,
    Leave,
}

impl Committer {
    /// Commits a `Tick`, unless that would use the room that a full disk has left for removals.
    pub(in crate::store) fn tick_if_room(&self) -> CallResult {
        if self.mode != CommitMode::ReadOnly {
            self.log.check_spare_room()?;
        }
        self.commit(vec![Command::Tick])
    }

    /// Lets the log pass an expiry before a read reports it, so that no restart and no clock brings
    /// the value back. Reads go on while the store refuses writes, so an error is not returned.
    pub(in crate::store) fn record_time(&self) {
        if self.tick_if_room().is_err() {
            self.time.hold(self.time.read().log_time_ms);
        }
    }

    pub(in crate::store) fn fetch(
        &self,
        device: &DeviceId,
        after_seq: u64,
        messages_max: usize,
        bytes_max: usize,
    ) -> Result<Page, StoreError> {
        let now_ms = self.tick_if_due(ExpiryBacklog::Leave)?;
        let (page, has_newly_expired) =
            self.shard.read_page(device, after_seq, messages_max, bytes_max, now_ms)?;
        if has_newly_expired {
            self.record_time();
        }
        Ok(page)
    }

    /// Like [`Self::fetch`], but returns `None` if that would wait for the disk or for a tick.
    pub(in crate::store) fn try_fetch(
        &self,
        device: &DeviceId,
        after_seq: u64,
        messages_max: usize,
        bytes_max: usize,
    ) -> Result<Option<Page>, StoreError> {
        // The page itself shows whether a message has expired.
        let Some(now_ms) = self.try_prepare_mailbox_read(&[]) else { return Ok(None) };
        let bounds = PageBounds { after_seq, messages_max, bytes_max, now_ms };
        Ok(self.shard.read_settled_page(device, bounds)?)
    }

    /// Returns the log time for a read of mailboxes. First lets the log pass the expiries in them.
    pub(in crate::store) fn prepare_mailbox_read(
        &self,
        devices: &[DeviceId],
    ) -> Result<u64, StoreError> {
        let now_ms = self.tick_if_due(ExpiryBacklog::Leave)?;
        if self.has_newly_expired_message(devices, now_ms) {
            self.record_time();
        }
        Ok(now_ms)
    }

    /// Like [`Self::prepare_mailbox_read`], but returns `None` if the read has to follow a tick.
    pub(in crate::store) fn try_prepare_mailbox_read(&self, devices: &[DeviceId]) -> Option<u64> {
        let reading = self.time.read();
        let needs_tick = reading.correction.is_some()
            || self.has_newly_expired_message(devices, reading.log_time_ms);
        if needs_tick { None } else { Some(reading.log_time_ms) }
    }

    fn has_newly_expired_message(&self, devices: &[DeviceId], now_ms: u64) -> bool {
        devices.iter().any(|device| self.shard.has_newly_expired_message(device, now_ms))
    }

    /// Adds ticks to the entry of a writer, if the disk is slow and there is a backlog. Ticks in an entry
    /// of their own would make the writer wait for one more sync.
    pub(super) fn add_expiry_piece(&self, entry: &mut EntryBuilder, now_ms: u64) {
        if self.disk_wait() > FREQUENT_WRITE_INTERVAL
            && self.log.budget().should_yield(Urgency::Normal)
            && self.shard.may_free_backlog(now_ms)
        {
            for _ in 0..STORE_EXPIRY_TICKS {
                // A full entry frees enough without them.
                let _ = entry.push(&Command::Tick);
            }
        }
    }

    pub(in crate::store) fn has_expiry_backlog(&self) -> bool {
        self.shard.has_expiry_backlog(self.time.read().log_time_ms)
    }

    pub(in crate::store) fn has_expired_data(&self) -> bool {
        let now_ms = self.time.read().log_time_ms;
        self.shard.next_due_ms().is_some_and(|due_ms| due_ms <= now_ms)
    }

    pub(in crate::store) fn has_expired_values(&self, namespace: &[u8]) -> bool {
        self.shard.has_expired_values(namespace, self.time.read().log_time_ms)
    }

    /// Makes the next notices, for a take. A shortage of space or descriptors is no error.
    pub(in crate::store) fn free_expired_values(&self) -> Result<(), StoreError> {
        let freed = if self.shard.may_free_backlog(self.time.read().log_time_ms) {
            self.free_expiry_piece()
        } else {
            self.tick_if_room().map(drop)
        };
        freed.or_else(|error| if error.is_shortage() { Ok(()) } else { Err(error) })
    }

    pub(in crate::store) fn choose_ack_piece(&self) -> usize {
        self.shard.choose_ack_piece(self.disk_wait())
    }

    pub(in crate::store) fn add_ticks_to_ack(&self, command: Command) -> Vec<Command> {
        self.shard.add_ticks_to_ack(command, self.time.read().log_time_ms)
    }

    /// Frees a piece of a backlog. Under load, the piece is so small that mapped writes hardly wait.
    pub(in crate::store) fn free_expiry_piece(&self) -> Result<(), StoreError> {
        if self.log.budget().should_yield(Urgency::Normal)
            && self.try_write_mapped(Command::Tick, true).is_ok()
        {
            return Ok(());
        }
        // These ticks remove many values, so they may use the room for removals.
        self.commit(self.shard.list_expiry_ticks(STORE_EXPIRY_TICKS)).map(drop)
    }

    /// Commits a `Tick` if something is due to expire, because only new entries advance log time. That
    /// happens at most once a second, unless the call frees a backlog.
    ///
    /// Reads call it, so a shortage of space or descriptors is no error. Returns the log time of the call.
    pub(in crate::store) fn tick_if_due(&self, backlog: ExpiryBacklog) -> Result<u64, StoreError> {
        self.check_usable()?;
        match self.try_tick_if_due(backlog) {
            Err(error) if error.is_shortage() => Ok(self.time.read().log_time_ms),
            result => result,
        }
    }

    fn try_tick_if_due(&self, backlog: ExpiryBacklog) -> Result<u64, StoreError> {
        let mut reading = self.time.read();
        if reading.correction.is_some() {
            self.commit(vec![Command::Tick])?;
            reading = self.time.read();
        }
        let now_ms = reading.log_time_ms;
        let since_last_entry =
            Duration::from_millis(now_ms.saturating_sub(self.shard.log_time_ms()));
        let is_due = since_last_entry >= Duration::from_secs(1)
            && self.shard.next_due_ms().is_some_and(|due_ms| due_ms <= now_ms);
        if backlog == ExpiryBacklog::Free && self.shard.may_free_backlog(now_ms) {
            // These ticks remove many values, so they may use the room for removals.
            self.commit(self.shard.list_expiry_ticks(STORE_EXPIRY_TICKS))?;
        } else if is_due {
            self.tick_if_room()?;
        }
        Ok(now_ms)
    }
}
