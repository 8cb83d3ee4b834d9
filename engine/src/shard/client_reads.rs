//! Reads for clients that must not block their thread. What is in memory is read at once, and the
//! rest waits for the [`ReadPool`].

use std::{convert::Infallible, sync::Arc};

use super::{
    FetchError, Shard,
    fetch::{Page, PageBounds, PinnedBody, PublishedKeys},
};
use crate::{
    command::DeviceId,
    fs::read_pool::ReadPool,
    log::Position,
    state::{MailboxPage, MessageLocation, QueuedMessage},
    storage::body_files::{BlockInMemory, measure_read_buffer},
    time::Calendar,
    value::{FileLocation, Value, ValueInfo, ValueKey},
};

/// A read of more records from files goes to the pool, even if they are in the page cache. Each costs
/// a system call to find that out, and may have to be decompressed.
const CACHED_RECORDS_MAX: usize = 32;

impl Shard {
    /// The threads on which clients' reads wait for the disk.
    #[must_use]
    pub fn read_pool(&self) -> &Arc<ReadPool> {
        self.log.read_pool()
    }

    /// Like [`Self::load_value`].
    pub async fn load_value_for_client(
        self: &Arc<Self>,
        info: ValueInfo,
    ) -> Result<Option<Value>, FetchError> {
        if self.is_value_in_memory(&info) {
            return self.load_value(info);
        }
        let shard = self.clone();
        self.read_pool().run(Self::measure_value_read(&info), move || shard.load_value(info)).await
    }

    /// Like [`Self::fetch_at`].
    pub async fn fetch_for_client(
        self: &Arc<Self>,
        device: DeviceId,
        after_seq: u64,
        messages_max: usize,
        bytes_max: usize,
        now_ms: u64,
    ) -> Result<Page, FetchError> {
        let bounds = PageBounds { after_seq, messages_max, bytes_max, now_ms };
        if let Some((pinned, calendar)) = self.pin_page_in_memory(&device, bounds) {
            self.budget.note_reads(1);
            return self.read_pinned_page(&pinned, &calendar).map(|(page, _)| page);
        }
        let bytes = self.measure_page(&device, bounds);
        let shard = self.clone();
        let fetch = move || shard.fetch_at(&device, after_seq, messages_max, bytes_max, now_ms);
        self.read_pool().run(bytes, fetch).await
    }

    /// Like [`Self::published_keys`].
    pub async fn read_keys_for_client(
        self: &Arc<Self>,
        device: DeviceId,
    ) -> Result<Option<PublishedKeys>, FetchError> {
        let pin = |record: &QueuedMessage| {
            let pinned = self.pin_body_in_memory(record, &mut BlockInMemory::default());
            pinned.ok_or(measure_read_buffer(record.record_len()))
        };
        let found = self.state().device_keys().published_keys(&device, pin);
        let bytes = match found {
            Ok(None) => return Ok(None),
            Ok(Some((record, pinned))) => return self.read_pinned_keys(&record, &pinned).map(Some),
            Err(bytes) => bytes,
        };
        let shard = self.clone();
        self.read_pool().run(bytes, move || shard.published_keys(&device)).await
    }

    /// The buffer that the pool needs to load a value.
    #[must_use]
    pub fn measure_value_read(info: &ValueInfo) -> usize {
        measure_read_buffer(info.size())
    }

    /// The buffer that the pool needs to load the values of `keys`. `None` if they need no disk.
    pub fn measure_values_on_disk<'a>(
        &self,
        keys: impl Iterator<Item = &'a ValueKey>,
    ) -> Option<usize> {
        let found = keys.filter_map(|key| self.peek_value(key));
        let large = Vec::from_iter(found.filter(|info| info.0.location().is_some()));
        if large.len() <= CACHED_RECORDS_MAX && large.iter().all(|it| self.is_value_in_memory(it)) {
            return None;
        }
        Some(large.iter().map(Self::measure_value_read).sum())
    }

    /// Reads a page if that needs no disk, and if no message has expired since the last entry.
    pub(crate) fn read_settled_page(
        &self,
        device: &DeviceId,
        bounds: PageBounds,
    ) -> Result<Option<Page>, FetchError> {
        match self.pin_page_in_memory(device, bounds) {
            Some((pinned, calendar)) if !pinned.has_newly_expired => {
                self.read_pinned_page(&pinned, &calendar).map(|(page, _)| Some(page))
            }
            _ => Ok(None),
        }
    }

    /// True if [`Self::load_value`] will not wait for the disk. In a simulation, each large value
    /// counts as on the disk, so that steps take their longest path.
    pub(crate) fn is_value_in_memory(&self, info: &ValueInfo) -> bool {
        let Some(FileLocation { file, offset, .. }) = info.0.location() else { return true };
        if self.budget.is_simulated() {
            return false;
        }
        if file != 0 {
            let map = self.body_files.find_map(file);
            return map.is_some_and(|map| {
                map.is_in_memory(offset, info.size(), &mut BlockInMemory::default())
            });
        }
        let entry = self.log.pin_entry(self.group, Position::clamped(info.0.version()).index());
        entry.is_ok_and(|entry| entry.is_part_in_memory(offset as usize, info.size()))
    }

    fn pin_body_in_memory(
        &self,
        message: &QueuedMessage,
        known: &mut BlockInMemory,
    ) -> Option<PinnedBody> {
        let len = message.record_len();
        match message.location() {
            MessageLocation::InLog { index, offset } => {
                let entry = self.log.pin_entry(self.group, index).ok()?;
                entry.is_part_in_memory(offset as usize, len).then_some(PinnedBody::InLog(entry))
            }
            MessageLocation::InBodyFile { file, offset } => {
                let map = self.body_files.find_map(file)?;
                map.is_in_memory(offset, len, known).then_some(PinnedBody::InBodyFile(map))
            }
            MessageLocation::Expired => None,
        }
    }

    fn pin_page_in_memory(
        &self,
        device: &DeviceId,
        bounds: PageBounds,
    ) -> Option<(MailboxPage<PinnedBody>, Calendar)> {
        let mut from_files = 0;
        let mut known = BlockInMemory::default();
        let pin = |message: &QueuedMessage| {
            let pinned = self.pin_body_in_memory(message, &mut known).ok_or(())?;
            if !matches!(&pinned, PinnedBody::InLog(entry) if entry.is_cached()) {
                from_files += 1;
            }
            if from_files <= CACHED_RECORDS_MAX { Ok(pinned) } else { Err(()) }
        };
        bounds.visit(&self.state.load(), device, pin).ok()
    }

    /// The buffer that the pool needs to fetch a page.
    pub(crate) fn measure_page(&self, device: &DeviceId, bounds: PageBounds) -> usize {
        let mut bytes = 0;
        let add = |message: &QueuedMessage| {
            bytes += measure_read_buffer(message.record_len());
            Ok::<(), Infallible>(())
        };
        let Ok(_) = bounds.visit(&self.state.load(), device, add);
        bytes
    }
}
