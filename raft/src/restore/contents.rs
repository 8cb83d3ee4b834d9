//! Reads a whole backup, with one group in memory at a time.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;

use switchboard_engine::internal::backup::{BackupError, BackupReader, Manifest, Part, PartReader};
use switchboard_engine::internal::owner::STORE_GROUP;
use switchboard_engine::{
    GroupId, ImportError, ShardStats, ValueStats,
    internal::{META_GROUP, MetaState, SectionError, Shard},
};

use super::store_import::{describe_backup, describe_part};
use super::{ValueCounts, VerifiedGroup, VerifyError};

/// The usual memory of a user with keys and a signed list, of a queued message, and of a message id.
const USER_MEMORY_BYTES: u64 = 400;
const MESSAGE_MEMORY_BYTES: u64 = 64;
const DEDUP_ID_MEMORY_BYTES: u64 = 24;

/// The size of one replica of a group.
#[derive(Clone, Copy, Debug, Default)]
pub struct GroupSize {
    /// Its part of the backup.
    pub file_bytes: u64,
    /// The memory of its values, as their limit counts it.
    pub value_bytes: u64,
    /// An estimate of all its memory.
    pub memory_bytes: u64,
}

/// What a verified backup holds.
pub struct BackupContents {
    /// The backup's manifest.
    pub manifest: Manifest,
    /// In the order of the file.
    pub groups: Vec<VerifiedGroup>,
    /// The number of values in each group.
    pub values: ValueCounts,
    /// The size of each group.
    pub sizes: BTreeMap<GroupId, GroupSize>,
    /// `None` for the backup of an embedded store.
    pub meta: Option<Arc<MetaState>>,
    /// Every node of a cluster gets this.
    pub(super) meta_export: Vec<u8>,
}

impl std::fmt::Debug for BackupContents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackupContents").field("manifest", &self.manifest).finish_non_exhaustive()
    }
}

impl BackupContents {
    /// Reads a whole backup, and checks its structure, its checksums and the state of every group.
    ///
    /// The backup of an embedded store has one group, and zeros for its cluster id and its time.
    /// `on_progress` gets the number of bytes read, after each group.
    ///
    /// # Errors
    /// See [`VerifyError`]. Damage is reported with its offset.
    pub fn read(
        input: &mut dyn Read,
        mut on_progress: impl FnMut(u64),
    ) -> Result<Self, VerifyError> {
        let mut magic = Vec::new();
        let peeked = input.take(Shard::EXPORT_MAGIC.len() as u64).read_to_end(&mut magic);
        peeked.map_err(|source| BackupError::from(SectionError::Io { at: 0, source }))?;
        let mut input = magic.chain(input);
        if magic == Shard::EXPORT_MAGIC {
            return Self::read_embedded_store(&mut input);
        }
        let mut backup = BackupReader::new(&mut input)?;
        let mut contents = Self::new(backup.manifest().clone());
        while let Some(mut reader) = backup.next_part()? {
            let verified = contents.read_part(&mut reader);
            if let Some(failure) = reader.take_failure() {
                return Err(failure.into());
            }
            verified?;
            on_progress(reader.bytes_read());
            reader.finish()?;
        }
        Ok(contents)
    }

    fn new(manifest: Manifest) -> Self {
        Self {
            manifest,
            groups: Vec::new(),
            values: ValueCounts::new(),
            sizes: BTreeMap::new(),
            meta: None,
            meta_export: Vec::new(),
        }
    }

    /// Verifies what [`Store::back_up`](switchboard_engine::Store::back_up) has written.
    fn read_embedded_store(input: &mut dyn Read) -> Result<Self, VerifyError> {
        let verified = Shard::verify_export_with_values(STORE_GROUP, input);
        let (header, stats, values) =
            verified.map_err(|source| invalid_state(STORE_GROUP, source))?;
        let mut contents = Self::new(describe_backup());
        contents.add_group(describe_part(&header), stats, &values, 0);
        Ok(contents)
    }

    fn read_part(&mut self, reader: &mut PartReader<'_, '_>) -> Result<(), VerifyError> {
        let part = reader.part();
        let first_byte = reader.bytes_read();
        let invalid = |source| invalid_state(part.group, source);
        let verified = if part.group == META_GROUP {
            let read = reader.read_to_end(&mut self.meta_export);
            read.map_err(|source| BackupError::from(SectionError::Io { at: first_byte, source }))?;
            let described = Shard::describe_export(META_GROUP, &mut &self.meta_export[..]);
            let (_, _, meta) = described.map_err(invalid)?;
            self.meta = Some(meta);
            Shard::verify_export_with_values(META_GROUP, &mut &self.meta_export[..])
        } else {
            Shard::verify_export_with_values(part.group, reader)
        };
        let (header, stats, values) = verified.map_err(invalid)?;
        if header.at != Some(part.at) || header.generation != part.generation {
            return Err(VerifyError::StateMismatch { group: part.group });
        }
        self.add_group(part, stats, &values, reader.bytes_read() - first_byte);
        Ok(())
    }

    fn add_group(&mut self, part: Part, stats: ShardStats, values: &ValueStats, file_bytes: u64) {
        let memory_bytes = values.memory_bytes
            + stats.users * USER_MEMORY_BYTES
            + stats.messages * MESSAGE_MEMORY_BYTES
            + stats.dedup_ids * DEDUP_ID_MEMORY_BYTES;
        let size = GroupSize { file_bytes, value_bytes: values.memory_bytes, memory_bytes };
        self.sizes.insert(part.group, size);
        self.values.insert(part.group, values.values);
        self.groups.push(VerifiedGroup { part, stats });
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = Part> {
        self.groups.iter().map(|group| group.part)
    }

    /// The size of one replica of each of these groups, together.
    pub fn sum_sizes(&self, groups: impl Iterator<Item = GroupId>) -> GroupSize {
        let mut sum = GroupSize::default();
        for size in groups.filter_map(|group| self.sizes.get(&group)) {
            sum.file_bytes += size.file_bytes;
            sum.value_bytes += size.value_bytes;
            sum.memory_bytes += size.memory_bytes;
        }
        sum
    }
}

fn invalid_state(group: GroupId, source: ImportError) -> VerifyError {
    VerifyError::Group { group, source: source.into() }
}
