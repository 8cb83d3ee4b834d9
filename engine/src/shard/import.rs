//! Importing an export: as a snapshot from another replica, to restore a backup, or only to verify
//! that the export is intact.

mod reader;

use std::{
    cell::Cell,
    collections::BTreeSet,
    io::Read,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use parking_lot::MutexGuard;

use super::{CheckpointError, ImportError, Shard, export};
use crate::{
    budget::Urgency,
    codec::ByteReader,
    command::ShardRange,
    fs::{RetryRule, retry},
    log::{GroupId, LogId, Position},
    state::{GroupHeader, MessageLocation, MetaState, ReplicatedState, ShardStats, StateSnapshot},
    storage::{
        checkpoint::CheckpointMeta,
        sections::SectionReader,
        state_sections::{HEADER, StateLoadError},
    },
    value::ValueStats,
};

/// Describes an export.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportHeader {
    /// The last log entry in the export.
    pub at: Option<LogId>,
    /// The membership at that entry, and the log id that set it.
    pub membership: Option<(LogId, Bytes)>,
    /// The generation of the positions in the export.
    pub generation: u8,
}

impl ExportHeader {
    fn from_group_header(header: &GroupHeader) -> Self {
        Self {
            at: header.applied,
            membership: header.membership.clone(),
            generation: header.generation,
        }
    }
}

/// What changes in the state of a backup when it is restored into a new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restoration {
    /// The generation of all new positions. For [`Shard::restore`] it must exceed the backup's
    /// generation, so that new positions are higher than any in the old cluster.
    pub generation: u8,
    /// The new voters and learners of the group, encoded like the payload of a membership entry.
    pub membership: Bytes,
    /// The id of the new cluster.
    pub cluster_id: [u8; 16],
}

/// An export that is loaded, but not in use. Dropping it removes its files, unless it was adopted.
#[derive(Debug)]
pub struct PendingImport<'a> {
    shard: &'a Shard,
    state: Arc<ReplicatedState>,
    _excludes_checkpoints: MutexGuard<'a, ()>,
}

impl PendingImport<'_> {
    /// The header of the export.
    #[must_use]
    pub fn header(&self) -> ExportHeader {
        ExportHeader::from_group_header(&self.state.header())
    }

    /// Makes the state durable, and replaces that of the shard.
    ///
    /// # Errors
    ///
    /// See [`ImportError`]. The call can be repeated.
    pub fn adopt(&self) -> Result<(), ImportError> {
        let _guard = self.shard.apply_lock.lock();
        self.shard.replace_state(&self.state)
    }
}

impl Drop for PendingImport<'_> {
    fn drop(&mut self) {
        self.shard.remove_failed_checkpoint();
    }
}

impl Shard {
    /// Reads only the header of an export.
    ///
    /// # Errors
    /// If the input does not begin like an export.
    pub fn read_export_header(input: &mut dyn Read) -> Result<ExportHeader, ImportError> {
        Self::read_group_header(input).map(|header| ExportHeader::from_group_header(&header))
    }

    /// Reads which group has made an export.
    ///
    /// # Errors
    /// If the input does not begin like an export.
    pub fn read_export_group(input: &mut dyn Read) -> Result<GroupId, ImportError> {
        Self::read_group_header(input).map(|header| header.group)
    }

    fn read_group_header(input: &mut dyn Read) -> Result<GroupHeader, ImportError> {
        let mut sections = SectionReader::new(input, export::FILE_KIND)?;
        let at = sections.offset();
        let reason = "the header section does not come first";
        let missing = StateLoadError::Inconsistent { at, reason };
        let Some((HEADER, payload)) = sections.next()? else { return Err(missing.into()) };
        let header = GroupHeader::decode(&mut ByteReader::new(payload));
        Ok(header.map_err(|source| StateLoadError::Decode { at, source })?)
    }

    /// Reads a whole export of a group and verifies it as [`Self::import`] does, without writing to
    /// disk.
    ///
    /// # Errors
    /// See [`ImportError`].
    pub fn verify_export(
        group: GroupId,
        input: &mut dyn Read,
    ) -> Result<(ExportHeader, ShardStats), ImportError> {
        Self::verify_export_with_values(group, input).map(|(header, stats, _)| (header, stats))
    }

    /// Like [`Self::verify_export`], and also counts the values.
    ///
    /// # Errors
    /// See [`ImportError`].
    pub fn verify_export_with_values(
        group: GroupId,
        input: &mut dyn Read,
    ) -> Result<(ExportHeader, ShardStats, ValueStats), ImportError> {
        let state =
            reader::read_state(group, input, |_| Ok(()), |_, _, _| Ok(MessageLocation::Expired))?;
        let values = state.values.table.lock().stats();
        Ok((ExportHeader::from_group_header(&state.header()), state.stats(), values))
    }

    /// Verifies an export like [`Self::verify_export`]. Returns its header, the Unix time of its last
    /// entry in milliseconds, and its meta state, which is empty for a shard.
    ///
    /// # Errors
    /// See [`ImportError`].
    pub fn describe_export(
        group: GroupId,
        input: &mut dyn Read,
    ) -> Result<(ExportHeader, u64, Arc<MetaState>), ImportError> {
        let state =
            reader::read_state(group, input, |_| Ok(()), |_, _, _| Ok(MessageLocation::Expired))?;
        let unix_ms = state.calendar().to_unix_ms(state.log_time_ms());
        Ok((ExportHeader::from_group_header(&state.header()), unix_ms, state.meta()))
    }

    /// Replaces the whole state with an export of the same group and makes the new state durable.
    ///
    /// # Errors
    /// See [`ImportError`], which also says which state is in use after an error.
    pub fn import(&self, input: &mut dyn Read) -> Result<(), ImportError> {
        let _guard = self.lock_checkpoints();
        self.check_not_being_removed()?;
        self.import_with(self.group, input, |_| Ok(()))
    }

    /// The first half of [`Self::import`]: reads an export, and leaves the present state in use.
    ///
    /// # Errors
    ///
    /// See [`ImportError`].
    pub fn begin_import(&self, input: &mut dyn Read) -> Result<PendingImport<'_>, ImportError> {
        let guard = self.lock_checkpoints();
        self.check_not_being_removed()?;
        let state = self.read_state_and_bodies(self.group, input, None, || ());
        let state = state.inspect_err(|_| self.remove_failed_checkpoint())?;
        Ok(PendingImport { shard: self, state: Arc::new(state), _excludes_checkpoints: guard })
    }

    /// Like [`Self::import`], but frees the present state first, so that the shard is never in memory
    /// twice. Meanwhile the shard has applied nothing, and its [range](Self::range) is empty.
    ///
    /// `should_retry` is asked after a failed write or sync. So an input that can be read only once
    /// outlasts a full disk.
    ///
    /// # Errors
    /// See [`ImportError`]. After an error the shard may stay empty until another import succeeds, or
    /// until it is opened again from its files.
    pub fn import_in_place(
        &self,
        input: &mut dyn Read,
        should_retry: RetryRule<'_>,
    ) -> Result<(), ImportError> {
        let _checkpoint_guard = self.lock_checkpoints();
        self.check_not_being_removed()?;
        // This lock keeps a state hash from seeing the empty state.
        let _apply_guard = self.apply_lock.lock();
        let free_state = || {
            let mut header = GroupHeader::new(self.group);
            header.range = ShardRange::NONE;
            self.swap_state(Arc::new(ReplicatedState::new(header)));
        };
        let state = self.read_state_and_bodies(self.group, input, Some(should_retry), free_state);
        let imported = state.map(Arc::new).and_then(|state| {
            retry(should_retry, || {
                self.replace_state(&state).inspect_err(|_| self.remove_failed_state_files())
            })
        });
        imported.inspect_err(|_| self.remove_failed_checkpoint())
    }

    /// Like [`Self::import`], for an export that `predecessor` has made while it was
    /// [being copied](crate::state::HandOverPhase::Copying) for this group. With a `generation`, it must instead
    /// be sealed for another cell. It gets that generation, because a lost copy may have given out further
    /// positions.
    ///
    /// # Errors
    /// See [`ImportError`].
    pub fn import_predecessor(
        &self,
        predecessor: GroupId,
        generation: Option<u8>,
        input: &mut dyn Read,
    ) -> Result<(), ImportError> {
        let _guard = self.lock_checkpoints();
        self.import_with(predecessor, input, |state| {
            let reason = "the state is not being copied for this group";
            let refusal = StateLoadError::Inconsistent { at: 0, reason };
            if state.assign_to_successor(self.group, generation) {
                Ok(())
            } else {
                Err(refusal.into())
            }
        })
    }

    /// How often an import has replaced the state since the shard was opened. An import skips entries.
    #[must_use]
    pub fn import_count(&self) -> u64 {
        self.imports.load(Ordering::Relaxed)
    }

    /// No position that the shard has assigned is higher.
    #[must_use]
    pub fn last_position(&self) -> Position {
        Position::clamped(self.state.load().header().last_position())
    }

    /// Restores a backup into a group that has not applied any entry. The restored state gets a new
    /// generation and membership, and is made durable. The names of gateway and chat processes
    /// remain registered, but all their incarnations have ended. The nodes of the old cluster are
    /// removed.
    ///
    /// # Errors
    /// See [`ImportError`], which also says which state is in use after an error.
    pub fn restore(
        &self,
        input: &mut dyn Read,
        restoration: &Restoration,
    ) -> Result<(), ImportError> {
        self.restore_with(input, restoration, None)
    }

    /// Like [`Self::restore`], but the log continues after `index` and not after the backup's last
    /// entry. The generation may stay the same if the index is higher. [`Position::after_restore`]
    /// chooses both.
    ///
    /// # Errors
    /// See [`ImportError`], which also says which state is in use after an error.
    pub fn restore_at(
        &self,
        input: &mut dyn Read,
        restoration: &Restoration,
        index: u64,
    ) -> Result<(), ImportError> {
        self.restore_with(input, restoration, Some(index))
    }

    fn restore_with(
        &self,
        input: &mut dyn Read,
        restoration: &Restoration,
        index: Option<u64>,
    ) -> Result<(), ImportError> {
        let _guard = self.lock_checkpoints();
        if let Some(applied) = self.applied() {
            return Err(ImportError::Behind { at: None, applied });
        }
        let Restoration { generation, membership, cluster_id } = restoration;
        self.import_with(self.group, input, |state| {
            let header = state.header();
            let index = index.unwrap_or(header.applied.ok_or(CheckpointError::Empty)?.index);
            let start = Position::new(*generation, index, 0);
            if start.is_none_or(|it| it.get() <= header.last_position()) {
                return Err(ImportError::Generation {
                    found: header.generation,
                    asked: *generation,
                });
            }
            state.reset_after_restore(*generation, index, membership.clone(), *cluster_id);
            Ok(())
        })
    }

    /// Reads an export, lets `prepare` check or change its state, and adopts that state.
    fn import_with(
        &self,
        exporter: GroupId,
        input: &mut dyn Read,
        prepare: impl FnOnce(&ReplicatedState) -> Result<(), ImportError>,
    ) -> Result<(), ImportError> {
        let _job = self.begin_job(Urgency::Normal);
        let imported = self.read_state_and_bodies(exporter, input, None, || ()).and_then(|state| {
            prepare(&state)?;
            let _guard = self.apply_lock.lock();
            self.replace_state(&Arc::new(state))
        });
        imported.inspect_err(|_| self.remove_failed_checkpoint())
    }

    /// Reads the state of an export and writes its message bodies to body files. Calls
    /// `on_accepted` once the header has passed its checks.
    fn read_state_and_bodies(
        &self,
        exporter: GroupId,
        input: &mut dyn Read,
        should_retry: Option<RetryRule<'_>>,
        on_accepted: impl FnOnce(),
    ) -> Result<ReplicatedState, ImportError> {
        // The writer needs the format of the export, which is known only after its header is read.
        // So the writer is created at the first record.
        let format = Cell::new(0);
        let mut writer = None;
        let on_accepted = Cell::new(Some(on_accepted));
        let check_header = |header: &GroupHeader| {
            format.set(header.format);
            self.check_not_behind(header.applied)?;
            if let Some(on_accepted) = on_accepted.take() {
                on_accepted();
            }
            Ok(())
        };
        let state =
            reader::read_state(exporter, input, check_header, |expires_at_ms, record, crc| {
                let writer = writer.get_or_insert_with(|| {
                    self.body_files.new_writer(format.get()).with_retries(should_retry)
                });
                writer.append(expires_at_ms, record, crc)
            })?;
        if let Some(writer) = writer {
            writer.finish().map_err(CheckpointError::from)?;
        }
        Ok(state)
    }

    /// Refuses an export that would undo applied entries.
    fn check_not_behind(&self, at: Option<LogId>) -> Result<(), ImportError> {
        match self.applied() {
            Some(applied) if at < Some(applied) => Err(ImportError::Behind { at, applied }),
            _ => Ok(()),
        }
    }

    /// Makes an imported state durable and then replaces the current state.
    ///
    /// The caller must hold `apply_lock`. Otherwise an entry could be applied after the check below,
    /// and would be lost when the state is replaced.
    fn replace_state(&self, state: &Arc<ReplicatedState>) -> Result<(), ImportError> {
        let snapshot = StateSnapshot::new(state);
        let at = snapshot.header.applied.ok_or(CheckpointError::Empty)?;
        self.check_not_behind(Some(at))?;
        let written = self.write_checkpoint(&snapshot, at, BTreeSet::new(), true)?;
        let membership = snapshot.header.membership.clone();
        drop(snapshot);
        self.swap_state(Arc::clone(state));
        self.imports.fetch_add(1, Ordering::Relaxed);
        *self.checkpoint_meta.write() = Some(CheckpointMeta { at, membership });
        self.checkpoint_live_bytes.store(state.stored_bytes(), Ordering::Relaxed);
        self.dead_body_bytes.store(0, Ordering::Relaxed);
        Ok(self.adopt_checkpoint_files(at.index, written)?)
    }

    fn swap_state(&self, state: Arc<ReplicatedState>) {
        let index = Arc::clone(state.session_index());
        let previous = self.state.swap(state);
        self.session_index.replace(index);
        drop(previous);
    }
}
