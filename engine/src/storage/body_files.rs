//! Files for message bodies that outlive their log entries.
//!
//! Each message body is first written to the log. A checkpoint copies the bodies of messages that
//! are still queued into *body files*, so that the log can be purged. Messages that expire on
//! different days go to different files, so that whole files can be deleted when their day has
//! passed.
//!
//! The files are `DIR/bodies/GROUP/NUMBER.old`; [`format`](self::format) describes their bytes. A
//! checkpoint writes a file, then syncs the file and its directory, and only then refers to the
//! file. From then on the file is only read, through a memory map. Each queued message in memory
//! has the file number, offset and CRC of its record, and every read verifies the CRC.
//!
//! From format 3 on, a checkpoint compresses the records where that saves space ([`blocks`]).
//!
//! Invariant: every file that the newest durable checkpoint refers to exists and is complete.

mod blocks;
mod format;
mod reader;
mod writer;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use foldhash::fast::FixedState;
use parking_lot::{Mutex, RwLock};
use thiserror::Error;

use self::{
    format::{BodyFileVersion, HEADER_BYTES, plain_bytes},
    reader::{BodyReadError, LastBlock},
};
use super::list_numbers;
use crate::{
    budget::BackgroundBudget,
    fs::{FileHandle, Files, OpenMode, map::FileMap},
    limits::BODY_FILES_MAX,
    log::GroupId,
    state::{MessageLocation, QueuedMessage, UserRecord},
    value::FileLocation,
};

pub(crate) use self::blocks::measure_read_buffer;
pub(crate) use reader::{BlockInMemory, MappedBodyFile, find_damage};
pub(crate) use writer::BodyFileWriter;

pub(crate) const SUFFIX: &str = ".old";

/// Why a body file cannot be read or written.
#[derive(Debug, Error)]
pub enum BodyError {
    /// The operating system reported an error.
    #[error("cannot {doing} {path}: {source}")]
    Io {
        /// The failed operation.
        doing: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// A record does not match the queued message in memory that refers to it.
    #[error("{path} is damaged at byte {offset}: {reason}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// Offset of the record. In a compressed file, it is counted as if nothing were compressed.
        offset: u64,
        /// The check that failed.
        reason: &'static str,
    },
    /// The group has reached the limit of body files.
    #[error("too many body files in {dir}: at most {BODY_FILES_MAX} are supported")]
    TooMany {
        /// The directory.
        dir: PathBuf,
    },
}

impl BodyError {
    fn io(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { doing, path: path.to_owned(), source }
    }
}

/// The body files of one group.
pub(crate) struct BodyFiles {
    files: Arc<dyn Files>,
    dir: PathBuf,
    group: GroupId,
    /// This lock is held only to look up or insert a memory map, or to assign a file number.
    maps: Mutex<FileMaps>,
    /// Held for reading while a file is opened and its map is not in `maps` yet.
    mapping: RwLock<()>,
    last_block: LastBlock,
}

struct FileMaps {
    by_number: HashMap<u32, Arc<MappedBodyFile>, FixedState>,
    next_number: u32,
}

impl BodyFiles {
    /// Opens the group's directory and creates it if it is missing.
    pub(crate) fn open(
        files: Arc<dyn Files>,
        data_dir: &Path,
        group: GroupId,
    ) -> Result<Self, BodyError> {
        let dir = data_dir.join("bodies").join(group.to_string());
        files.create_dir_all(&dir).map_err(BodyError::io("create", &dir))?;
        let numbers: Vec<u32> =
            list_numbers(&*files, &dir, SUFFIX).map_err(BodyError::io("list", &dir))?;
        let next_number = numbers.last().map_or(1, |last| last.saturating_add(1));
        let maps = Mutex::new(FileMaps { by_number: HashMap::default(), next_number });
        Ok(Self {
            files,
            dir,
            group,
            maps,
            mapping: RwLock::new(()),
            last_block: LastBlock::default(),
        })
    }

    /// The numbers of all files, ascending.
    pub(crate) fn list_file_numbers(&self) -> Result<Vec<u32>, BodyError> {
        let listed = list_numbers(&*self.files, &self.dir, SUFFIX);
        listed.map_err(BodyError::io("list", &self.dir))
    }

    pub(crate) fn files(&self) -> &dyn Files {
        &*self.files
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn path(&self, number: u32) -> PathBuf {
        self.dir.join(format!("{number:010}{SUFFIX}"))
    }

    /// `None` unless the file is mapped already.
    pub(crate) fn find_map(&self, number: u32) -> Option<Arc<MappedBodyFile>> {
        self.maps.lock().by_number.get(&number).cloned()
    }

    /// Maps a whole file into memory.
    pub(crate) fn map_file(&self, number: u32) -> Result<Arc<MappedBodyFile>, BodyError> {
        if let Some(mapped) = self.find_map(number) {
            return Ok(mapped);
        }
        let _mapping = self.mapping.read();
        let path = self.path(number);
        let file = self.files.open(&path, OpenMode::Read).map_err(BodyError::io("open", &path))?;
        let map = FileMap::open(&file).map_err(BodyError::io("map", &path))?;
        let mapped = MappedBodyFile::new(number, map, self.group);
        let mapped = Arc::new(mapped.map_err(|error| self.to_body_error(error, number, 0))?);
        Ok(self.maps.lock().by_number.entry(number).or_insert(mapped).clone())
    }

    /// Reads a record, and verifies its CRC.
    pub(crate) fn read_record(
        &self,
        file: &MappedBodyFile,
        offset: u32,
        len: usize,
        crc: u32,
    ) -> Result<Bytes, BodyError> {
        let record = file.read_record(offset, len, crc, &self.last_block);
        record.map_err(|error| self.to_body_error(error, file.number, offset))
    }

    fn to_body_error(&self, error: BodyReadError, number: u32, offset: u32) -> BodyError {
        let path = self.path(number);
        let offset = u64::from(offset);
        match error {
            BodyReadError::Io(source) => BodyError::Io { doing: "read", path, source },
            BodyReadError::Damaged(reason) => BodyError::Damaged { path, offset, reason },
        }
    }

    /// A writer for the new files of one checkpoint or import. The shard's active `format` decides
    /// their version, so that an older release can read them until the format is raised.
    pub(crate) fn new_writer(&self, format: u8) -> BodyFileWriter<'_> {
        BodyFileWriter::new(self, BodyFileVersion::for_shard_format(format))
    }

    /// The number that the next new file gets.
    pub(crate) fn next_number(&self) -> u32 {
        self.maps.lock().next_number
    }

    /// The size of every file without compression.
    pub(crate) fn read_plain_sizes(&self) -> Result<BodyFileSizes, BodyError> {
        let read = |number| {
            Ok((number, self.inspect(number, |file| reader::read_plain_size(file, self.group))?))
        };
        self.list_file_numbers()?.into_iter().map(read).collect()
    }

    /// Checks that each file in use exists and was not cut short. Returns their plain sizes.
    pub(crate) fn check_complete(&self, usage: &BodyFileUsage) -> Result<BodyFileSizes, BodyError> {
        let check = |(number, end)| {
            let damaged =
                |offset, reason| BodyError::Damaged { path: self.path(number), offset, reason };
            let read = |file: &dyn FileHandle| {
                let cut = reader::find_cut(file, self.group, end)?;
                Ok((cut, reader::read_plain_size(file, self.group)?))
            };
            match self.inspect(number, read) {
                Ok((None, plain_size)) => Ok((number, plain_size)),
                Ok((Some(size), _)) => Err(damaged(size, "the end of the file is cut off")),
                Err(BodyError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
                    Err(damaged(0, "the file is missing"))
                }
                Err(error) => Err(error),
            }
        };
        usage.ends().map(check).collect()
    }

    fn inspect<T>(
        &self,
        number: u32,
        read: impl FnOnce(&dyn FileHandle) -> io::Result<T>,
    ) -> Result<T, BodyError> {
        let path = self.path(number);
        let found = self.files.open(&path, OpenMode::Read).and_then(|file| read(&*file));
        found.map_err(BodyError::io("open", &path))
    }

    /// Removes every file that no queued message refers to.
    pub(crate) fn remove_unused(
        &self,
        usage: &BodyFileUsage,
        budget: &Arc<BackgroundBudget>,
    ) -> Result<(), BodyError> {
        let mut has_removed = false;
        for number in self.list_file_numbers()? {
            if usage.contains(number) {
                continue;
            }
            let path = self.path(number);
            let held = budget.hold_file(&*self.files, &path);
            self.files.remove(&path).map_err(BodyError::io("remove", &path))?;
            let mapped = self.take_map_of_removed(number);
            if let Some(file) = held {
                self.sync_dir()?;
                match mapped {
                    // An export keeps its files mapped until it ends.
                    Some(mapped) => mapped.free_after_last_reader(budget, file),
                    None => budget.free_later(file),
                }
            }
            has_removed = true;
        }
        if has_removed { self.sync_dir() } else { Ok(()) }
    }

    fn take_map_of_removed(&self, number: u32) -> Option<Arc<MappedBodyFile>> {
        // A reader may have opened the file before its removal, and not have listed its map yet.
        drop(self.mapping.write());
        self.maps.lock().by_number.remove(&number)
    }

    /// Creates a file and returns its number, path and handle.
    fn create(&self) -> Result<(u32, PathBuf, Arc<dyn FileHandle>), BodyError> {
        let number = {
            let mut maps = self.maps.lock();
            let number = maps.next_number;
            let file_count = self.list_file_numbers()?.len();
            // `QueuedMessage` reserves file number `u32::MAX` for expired messages.
            if number >= u32::MAX - 1 || file_count >= BODY_FILES_MAX {
                return Err(BodyError::TooMany { dir: self.dir.clone() });
            }
            maps.next_number = number + 1;
            number
        };
        let path = self.path(number);
        let created = self.files.open(&path, OpenMode::CreateNew);
        let file = created.map_err(BodyError::io("create", &path))?;
        Ok((number, path, file))
    }

    fn sync_dir(&self) -> Result<(), BodyError> {
        self.files.sync_dir(&self.dir).map_err(BodyError::io("sync", &self.dir))
    }
}

impl std::fmt::Debug for BodyFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "BodyFiles({})", self.dir.display())
    }
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;
    use crate::{fs::RealFiles, limits::HURRIED_DISK_PIECE_BYTES};

    #[test]
    fn a_removed_file_is_freed_in_the_background_after_its_last_reader() {
        let dir = tempfile::tempdir().unwrap();
        let bodies = BodyFiles::open(Arc::new(RealFiles), dir.path(), 1).unwrap();
        let (number, _, file) = bodies.create().unwrap();
        let header = format::encode_header(format::BodyFileVersion::Plain, 1, 0);
        file.write_at(&header, 0).unwrap();
        let size = 2 * HURRIED_DISK_PIECE_BYTES;
        file.set_size(size).unwrap();
        let reader = bodies.map_file(number).unwrap();
        let budget = Arc::new(BackgroundBudget::new(false));
        let wait_for_chores = || {
            let (sender, done) = std::sync::mpsc::channel();
            budget.queue_chore(Box::new(move |_| sender.send(()).unwrap()));
            done.recv().unwrap();
        };

        bodies.remove_unused(&BodyFileUsage::default(), &budget).unwrap();
        wait_for_chores();
        assert_eq!(file.size().unwrap(), size);
        drop(reader);
        wait_for_chores();
        assert_eq!(file.size().unwrap(), 0);
    }
}

/// The sizes of body files, by file number.
pub(crate) type BodyFileSizes = BTreeMap<u32, u64>;

/// The records in use, by file number. Files without such a record are absent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BodyFileUsage {
    files: BTreeMap<u32, UsedRecords>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct UsedRecords {
    bytes: u64,
    /// Where the last one ends.
    end: u64,
}

impl BodyFileUsage {
    /// Counts a message's record as in use, if `location` is in a body file.
    pub(crate) fn add_message(&mut self, location: MessageLocation, message: &QueuedMessage) {
        if let MessageLocation::InBodyFile { file, offset } = location {
            self.add_record(file, offset, message.record_len());
        }
    }

    pub(crate) fn add_value(&mut self, location: FileLocation, len: usize) {
        self.add_record(location.file, location.offset, len);
    }

    fn add_record(&mut self, file: u32, offset: u32, len: usize) {
        self.add(
            file,
            UsedRecords { bytes: plain_bytes(len), end: u64::from(offset) + len as u64 },
        );
    }

    fn add(&mut self, file: u32, records: UsedRecords) {
        let used = self.files.entry(file).or_default();
        used.bytes += records.bytes;
        used.end = used.end.max(records.end);
    }

    /// Adds the messages of a user that have not expired by `now_ms`. Several devices may share one
    /// message record, whose bytes are added only once.
    pub(crate) fn add_user(&mut self, user: &UserRecord<'_>, now_ms: u64) {
        let mut seen = HashSet::<(MessageLocation, usize), FixedState>::default();
        let may_share = user.devices.len() > 1;
        for message in user.devices.iter().flat_map(|device| device.stored_records()) {
            // The key includes the length, so that a copy with a damaged length is checked too.
            let record = (message.location(), message.record_len());
            if !message.is_expired(now_ms) && (!may_share || seen.insert(record)) {
                self.add_message(message.location(), message);
            }
        }
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        for (file, records) in &other.files {
            self.add(*file, *records);
        }
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = u32> {
        self.files.keys().copied()
    }

    pub(crate) fn contains(&self, file: u32) -> bool {
        self.files.contains_key(&file)
    }

    /// Yields each file with the size that it must have at least.
    fn ends(&self) -> impl Iterator<Item = (u32, u64)> {
        self.files.iter().map(|(file, used)| (*file, used.end))
    }

    /// Yields `(file, used bytes, dead bytes)` for each file in use that is in `sizes`.
    fn split(&self, sizes: &BodyFileSizes) -> impl Iterator<Item = (u32, u64, u64)> {
        self.files.iter().filter_map(|(file, used)| {
            let dead = sizes.get(file)?.saturating_sub(HEADER_BYTES as u64 + used.bytes);
            Some((*file, used.bytes, dead))
        })
    }

    /// The bytes of records that are no longer in use, in files that are.
    pub(crate) fn dead_bytes(&self, sizes: &BodyFileSizes) -> u64 {
        self.split(sizes).map(|(_, _, dead)| dead).sum()
    }

    /// Chooses files to rewrite, among those for which `is_wanted(file, used bytes, dead bytes)`
    /// holds. Their copies take at most `room_bytes`, and the emptiest files come first. Also
    /// returns whether all wanted files were chosen.
    pub(crate) fn choose_to_rewrite(
        &self,
        sizes: &BodyFileSizes,
        mut room_bytes: u64,
        is_wanted: impl Fn(u32, u64, u64) -> bool,
    ) -> (BTreeSet<u32>, bool) {
        let mut wanted: Vec<_> =
            self.split(sizes).filter(|&(file, used, dead)| is_wanted(file, used, dead)).collect();
        wanted.sort_by_key(|(_, used, dead)| (used << 16) / (used + dead));
        let mut chosen = BTreeSet::new();
        for &(file, used, _) in &wanted {
            if let Some(left) = room_bytes.checked_sub(used) {
                room_bytes = left;
                chosen.insert(file);
            }
        }
        let is_all = chosen.len() == wanted.len();
        (chosen, is_all)
    }
}
