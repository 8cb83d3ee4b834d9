//! Checkpoints: the state of a group at one log index, in a file.
//!
//! ```text
//! DIR/checkpoints/GROUP-INDEX.ckpt     sections, magic number "SBCKPT01"
//!   kind 1   header: log ids, log time, generation, dedup key, rules     once, first
//!   kind 7   number of users                                             once
//!   kind 2   users, with the locations of their messages                 any number
//!   kind 10  values, with the locations of large ones                    any number
//!   kind 6   dedup index, with the numbers of the id files               once
//!   kind 8   revocations                                                 any number
//!   kind 9   access table                                                any number
//!   kind 4   meta state (meta group only)                                at most once
//! ```
//! INDEX is the log index, as 16 hexadecimal digits. Message bodies are in body files, message ids
//! in id files. These files are durable before the checkpoint that refers to them.
//!
//! A checkpoint is written to a temporary file, synced and renamed, so a file with a final name is
//! always complete.
//!
//! A checkpoint is not incremental. Otherwise a start would load a chain of files, and these files
//! would keep deleted data.

mod load;

use std::{
    io::{self, BufWriter},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::{Bytes, BytesMut};

use super::{
    body_files::BodyFileUsage,
    id_files::{IdFile, IdFiles},
    remove_and_free, remove_files,
    sections::{FileKind, SectionError, SectionIndex, SectionWriter},
    state_sections::StateLoadError,
};
use crate::{
    budget::BackgroundBudget,
    fs::{FileCursor, Files, OpenMode, map::FileMap},
    limits::FILE_WRITE_BYTES,
    log::{GroupId, LogId},
    planted,
    state::{DedupWindow, ReplicatedState, encode_dedup_index, encode_user_count},
};

const DEDUP_INDEX: u8 = 6;
const USER_COUNT: u8 = 7;

pub(crate) const FILE_KIND: FileKind = FileKind { magic: *b"SBCKPT01", name: "checkpoint" };
pub(crate) const SUFFIX: &str = ".ckpt";
const TEMPORARY_SUFFIX: &str = ".ckpt.tmp";

/// Describes the newest checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckpointMeta {
    /// The last log entry in the checkpoint.
    pub at: LogId,
    /// The membership of the group at that entry, and the log id of the entry that set it.
    pub membership: Option<(LogId, Bytes)>,
}

/// The checkpoints of one group.
pub(crate) struct CheckpointFiles {
    files: Arc<dyn Files>,
    dir: PathBuf,
    group: GroupId,
    has_unadopted: AtomicBool,
}

impl std::fmt::Debug for CheckpointFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "CheckpointFiles({}, group {})", self.dir.display(), self.group)
    }
}

impl CheckpointFiles {
    /// Opens the directory of checkpoints and creates it if it is missing.
    pub(crate) fn open(files: Arc<dyn Files>, data_dir: &Path, group: GroupId) -> io::Result<Self> {
        let dir = data_dir.join("checkpoints");
        files.create_dir_all(&dir)?;
        Ok(Self { files, dir, group, has_unadopted: AtomicBool::new(false) })
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The path of the checkpoint at a log index.
    pub(crate) fn path(&self, index: u64) -> PathBuf {
        self.dir.join(format!("{}-{index:016x}{SUFFIX}", self.group))
    }

    fn temporary_path(&self) -> PathBuf {
        self.dir.join(format!("{}{TEMPORARY_SUFFIX}", self.group))
    }

    /// The log indexes of the group's checkpoints, ascending.
    pub(crate) fn list_log_indexes(&self) -> io::Result<Vec<u64>> {
        let prefix = format!("{}-", self.group);
        let index = |name: &String| {
            let digits = name.strip_prefix(&prefix)?.strip_suffix(SUFFIX)?;
            u64::from_str_radix(digits, 16).ok()
        };
        let mut indexes: Vec<u64> = self.files.list(&self.dir)?.iter().filter_map(index).collect();
        indexes.sort_unstable();
        Ok(indexes)
    }

    /// Writes a checkpoint with the sections that `write_content` produces. The checkpoint is
    /// durable when this returns. `write_content` must sync every file that the checkpoint refers
    /// to.
    pub(crate) fn write<T, E: From<io::Error>>(
        &self,
        index: u64,
        write_content: impl FnOnce(&mut SectionWriter<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let temporary = self.temporary_path();
        match self.files.remove(&temporary) {
            Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e.into()),
            _ => {}
        }
        let handle = self.files.open(&temporary, OpenMode::CreateNew)?;
        let stream = FileCursor::new(handle.clone());
        let mut out = BufWriter::with_capacity(FILE_WRITE_BYTES, stream);
        let mut sections = SectionWriter::new(&mut out, FILE_KIND)?;
        let written = write_content(&mut sections)?;
        sections.finish()?;
        handle.sync_data()?;
        self.has_unadopted.store(true, Ordering::Relaxed);
        self.files.rename(&temporary, &self.path(index))?;
        if !planted::CHECKPOINT_NAME_NOT_SYNCED.is_planted() {
            self.files.sync_dir(&self.dir)?;
        }
        Ok(written)
    }

    /// Whether the next start may load a checkpoint that the state in memory does not refer to. It
    /// may even have replaced the file of the adopted one.
    pub(crate) fn has_unadopted(&self) -> bool {
        self.has_unadopted.load(Ordering::Relaxed)
    }

    pub(crate) fn note_adoption(&self) {
        self.has_unadopted.store(false, Ordering::Relaxed);
    }

    /// Loads a checkpoint and the id files that it refers to. Also returns how much of each body
    /// file the state uses.
    pub(crate) fn load(
        &self,
        index: u64,
        id_files: &IdFiles,
    ) -> Result<(ReplicatedState, BodyFileUsage), StateLoadError> {
        let opened = self.files.open(&self.path(index), OpenMode::Read);
        let map = opened.and_then(|file| FileMap::open(&file));
        let map = map.map_err(|source| SectionError::Io { at: 0, source })?;
        load::load(&SectionIndex::new(map, FILE_KIND)?, self.group, id_files)
    }

    pub(crate) fn size(&self, index: u64) -> io::Result<u64> {
        self.files.open(&self.path(index), OpenMode::Read)?.size()
    }

    /// Makes the directory entries of checkpoints durable.
    pub(crate) fn sync_dir(&self) -> io::Result<()> {
        self.files.sync_dir(&self.dir)
    }

    /// Removes the temporary file of a failed checkpoint. The error is ignored, because the next
    /// checkpoint removes the file as well.
    pub(crate) fn remove_temporary(&self) {
        let _ = self.files.remove(&self.temporary_path());
    }

    /// Removes the group's checkpoints below a log index.
    pub(crate) fn remove_below(
        &self,
        index: u64,
        budget: &Arc<BackgroundBudget>,
    ) -> io::Result<()> {
        let older = self.list_log_indexes()?.into_iter().filter(|found| *found < index);
        let paths = Vec::from_iter(older.map(|index| self.path(index)));
        remove_and_free(&*self.files, &self.dir, &paths, budget)
    }
}

/// Removes all checkpoints of a group, including an unfinished one.
pub(crate) fn remove_all(files: &dyn Files, data_dir: &Path, group: GroupId) -> io::Result<()> {
    let prefix = format!("{group}-");
    let temporary = format!("{group}{TEMPORARY_SUFFIX}");
    let is_of_group =
        |name: &str| (name.starts_with(&prefix) && name.ends_with(SUFFIX)) || name == temporary;
    remove_files(files, &data_dir.join("checkpoints"), is_of_group)
}

/// Writes the user count, which lets the loader detect a missing users section.
pub(crate) fn write_user_count(sections: &mut SectionWriter<'_>, users: u64) -> io::Result<()> {
    let mut bytes = BytesMut::new();
    encode_user_count(&mut bytes, users);
    sections.write(USER_COUNT, &bytes)
}

/// Writes the dedup table without its message ids, which are in `id_files`.
pub(crate) fn write_dedup_index(
    sections: &mut SectionWriter<'_>,
    dedup: &DedupWindow,
    id_files: &[IdFile],
) -> io::Result<()> {
    let numbers: Vec<u64> = id_files.iter().map(|file| file.number).collect();
    let mut bytes = BytesMut::new();
    encode_dedup_index(&mut bytes, dedup, &numbers);
    sections.write(DEDUP_INDEX, &bytes)
}
