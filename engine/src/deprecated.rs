//! Old names of renamed public items. Each is re-exported at its old path.
//!
//! Old names of the crate's root are directly in this file. Old names of a public module are in a
//! module of the same name.

use std::{io, path::Path, sync::Arc};

use bytes::Bytes;

use crate::{
    EntryBuilder, GroupId, Placement, Session, SessionRecord, Shard,
    backup::{BackupReader, BackupWriter, Part, PartReader},
    fs::Files,
    reply, state,
};

impl Shard {
    /// Renamed.
    #[deprecated(note = "renamed to `begin_removal`")]
    pub fn end(&self) {
        self.begin_removal();
    }

    /// Renamed.
    #[deprecated(note = "renamed to `remove_files`")]
    pub fn forget(files: &Arc<dyn Files>, data_dir: &Path, group: GroupId) -> io::Result<()> {
        Self::remove_files(files, data_dir, group)
    }
}

impl BackupWriter<'_> {
    /// Renamed.
    #[deprecated(note = "renamed to `begin_part`")]
    pub fn begin(&mut self, part: &Part) -> io::Result<()> {
        self.begin_part(part)
    }

    /// Renamed.
    #[deprecated(note = "renamed to `write_part`")]
    pub fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_part(bytes)
    }

    /// Renamed.
    #[deprecated(note = "renamed to `end_part`")]
    pub fn end(&mut self) -> io::Result<()> {
        self.end_part()
    }
}

impl BackupReader<'_> {
    /// Renamed.
    #[deprecated(note = "renamed to `bytes_read`")]
    #[must_use]
    pub fn at(&self) -> u64 {
        self.bytes_read()
    }
}

impl PartReader<'_, '_> {
    /// Renamed.
    #[deprecated(note = "renamed to `bytes_read`")]
    #[must_use]
    pub fn at(&self) -> u64 {
        self.bytes_read()
    }
}

/// Former name of [`AckReply`](crate::AckReply).
#[deprecated(note = "renamed to `AckReply`")]
pub type Acked = reply::AckReply;
/// Former name of [`ClaimReply`](crate::ClaimReply).
#[deprecated(note = "renamed to `ClaimReply`")]
pub type Claimed = reply::ClaimReply;
/// Former name of [`EnqueueReply`](crate::EnqueueReply).
#[deprecated(note = "renamed to `EnqueueReply`")]
pub type Enqueued = reply::EnqueueReply;
/// Former name of [`PurgeReply`](crate::PurgeReply).
#[deprecated(note = "renamed to `PurgeReply`")]
pub type Purged = reply::PurgeReply;
/// Former name of [`RegisterReply`](crate::RegisterReply).
#[deprecated(note = "renamed to `RegisterReply`")]
pub type Registered = reply::RegisterReply;
/// Former name of [`ReleaseReply`](crate::ReleaseReply).
#[deprecated(note = "renamed to `ReleaseReply`")]
pub type Released = reply::ReleaseReply;
/// Former name of [`DeviceEnqueueReply`](crate::DeviceEnqueueReply).
#[deprecated(note = "renamed to `DeviceEnqueueReply`")]
pub type Stored = reply::DeviceEnqueueReply;
/// Former name of [`SweepReply`](crate::SweepReply).
#[deprecated(note = "renamed to `SweepReply`")]
pub type Swept = reply::SweepReply;
/// Former name of [`UnregisterReply`](crate::UnregisterReply).
#[deprecated(note = "renamed to `UnregisterReply`")]
pub type Unregistered = reply::UnregisterReply;
/// Former name of [`UserPresence`](crate::UserPresence).
#[deprecated(note = "renamed to `UserPresence`")]
pub type Located = state::UserPresence;
// Enums are re-exported: with a type alias, `use Status::Ok` would not compile.
#[doc(hidden)]
pub use crate::{reply::CommandStatus as Status, state::CompactUserPresence as LocatedOne};
/// Former name of [`ActiveMove`](crate::ActiveMove).
#[deprecated(note = "renamed to `ActiveMove`")]
pub type Move = state::ActiveMove;

impl SessionRecord {
    /// Former name of [`SessionRecord::to_session`].
    #[deprecated(note = "renamed to `to_session`")]
    #[must_use]
    pub fn of(&self, user: &Bytes, device: u16) -> Session {
        self.to_session(user, device)
    }
}

impl Placement {
    /// Former name of [`Placement::may_have_replica`].
    #[deprecated(note = "renamed to `may_have_replica`")]
    #[must_use]
    pub fn names(&self, shard: u32, node_id: u64) -> bool {
        self.may_have_replica(shard, node_id)
    }
}

impl EntryBuilder {
    /// Former name of [`EntryBuilder::with_capacity`].
    #[deprecated(note = "renamed to `with_capacity`")]
    pub fn with_room(stamp_ms: u64, bytes: usize) -> Self {
        Self::with_capacity(stamp_ms, bytes)
    }
}

pub(crate) mod fs {
    use std::{io, path::Path};

    use crate::fs::{Files, write_atomic};

    /// Renamed.
    #[deprecated(note = "renamed to `write_atomic`")]
    pub fn write_whole(files: &dyn Files, dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
        write_atomic(files, dir, name, bytes)
    }

    pub(crate) mod sim {
        use crate::fs::sim::{DiskOperation, OperationWatcher};

        /// Renamed.
        #[deprecated(note = "renamed to `DiskOperation`")]
        pub type Touch<'a> = DiskOperation<'a>;

        #[doc(hidden)]
        pub use crate::fs::sim::DiskOperationKind as TouchKind;

        /// Renamed.
        #[deprecated(note = "renamed to `OperationWatcher`")]
        pub type Watch = OperationWatcher;
    }
}

pub(crate) mod limits {
    use crate::limits;

    /// Former name of [`limits::BODY_FILE_BYTES_MAX`].
    #[deprecated(note = "renamed to `BODY_FILE_BYTES_MAX`")]
    pub const OLD_FILE_BYTES_MAX: u64 = limits::BODY_FILE_BYTES_MAX;
    /// Former name of [`limits::BODY_FILES_MAX`].
    #[deprecated(note = "renamed to `BODY_FILES_MAX`")]
    pub const OLD_FILES_MAX: usize = limits::BODY_FILES_MAX;
    /// Former name of [`limits::FILE_WRITE_BYTES`].
    #[deprecated(note = "renamed to `FILE_WRITE_BYTES`")]
    pub const OLD_WRITE_BYTES: usize = limits::FILE_WRITE_BYTES;
    /// Former name of [`limits::BODY_FILE_SMALL_BYTES`].
    #[deprecated(note = "renamed to `BODY_FILE_SMALL_BYTES`")]
    pub const OLD_FILE_SMALL_BYTES: u64 = limits::BODY_FILE_SMALL_BYTES;
    /// Former name of [`limits::BODY_FILES_SMALL_MAX`].
    #[deprecated(note = "renamed to `BODY_FILES_SMALL_MAX`")]
    pub const OLD_FILES_SMALL_MAX: usize = limits::BODY_FILES_SMALL_MAX;
    /// Former name of [`limits::ORIGIN_REPLIES_BYTES_MAX`].
    #[deprecated(note = "renamed to `ORIGIN_REPLIES_BYTES_MAX`")]
    pub const RECEIPT_BYTES_MAX: usize = limits::ORIGIN_REPLIES_BYTES_MAX;
}

pub(crate) mod log {
    use std::path::Path;

    use crate::{
        fs::Files,
        log::{AppendCallback, FileError, Log},
    };

    /// Renamed.
    #[deprecated(note = "renamed to `FileError`")]
    pub type Fault = FileError;

    /// Renamed.
    #[deprecated(note = "renamed to `AppendCallback`")]
    pub type Done = AppendCallback;

    impl Log {
        /// Renamed.
        #[deprecated(note = "renamed to `is_closed`")]
        #[must_use]
        pub fn is_free(files: &dyn Files, dir: &Path) -> bool {
            Self::is_closed(files, dir)
        }
    }
}

#[cfg(feature = "planted-bugs")]
#[allow(deprecated)]
pub(crate) mod planted {
    use crate::planted;

    /// Each variant stands for a constant of this module.
    #[deprecated(note = "use the constants of `planted`")]
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    #[allow(missing_docs)]
    pub enum Bug {
        SkippedSync,
        EarlyRecycle,
        WrongChain,
        HeldSegmentReused,
        VoteLeftBehind,
        LastFrameNotSecured,
        OldFilesNotSynced,
        IdFilesNotSynced,
        CheckpointNameNotSynced,
        EarlyPurge,
        EarlyRemoval,
    }

    /// Plants a bug, or none, for the calling thread.
    #[deprecated(note = "call `plant` on a constant of `planted`")]
    pub fn plant(bug: Option<Bug>) {
        planted::set_bug_of_thread(bug.map(|bug| match bug {
            Bug::SkippedSync => planted::SKIPPED_SYNC,
            Bug::EarlyRecycle => planted::EARLY_RECYCLE,
            Bug::WrongChain => planted::WRONG_CHAIN,
            Bug::HeldSegmentReused => planted::HELD_SEGMENT_REUSED,
            Bug::VoteLeftBehind => planted::VOTE_LEFT_BEHIND,
            Bug::LastFrameNotSecured => planted::LAST_FRAME_NOT_SECURED,
            Bug::OldFilesNotSynced => planted::BODY_FILES_NOT_SYNCED,
            Bug::IdFilesNotSynced => planted::ID_FILES_NOT_SYNCED,
            Bug::CheckpointNameNotSynced => planted::CHECKPOINT_NAME_NOT_SYNCED,
            Bug::EarlyPurge => planted::EARLY_PURGE,
            Bug::EarlyRemoval => planted::EARLY_REMOVAL,
        }));
    }
}
