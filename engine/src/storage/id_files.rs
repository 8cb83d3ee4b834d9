//! Files that store the message ids of a group's dedup window. Each id is written to disk once.
//!
//! A group remembers up to a million ids, and only a few of them are new at the next checkpoint. So
//! a checkpoint does not contain ids. It writes the new ids to an *id file* and refers to this
//! file. The checkpoint also refers to every older id file that still holds a remembered id.
//!
//! ```text
//! DIR/ids/GROUP/NUMBER.ids     sections, magic number "SBIDS001"
//!   kind 1   header: group u32, ordinal of the first id u64, number of ids u64       once, first
//!   kind 2   for each id: keyed hash, 16 bytes; seq minus the previous seq, varint   any number
//!            (the previous seq is 0 at the start of each section)
//! ```
//! NUMBER has 16 decimal digits and is higher than the number of every existing file. The *ordinal*
//! of an id is the number of ids that this replica recorded before it.
//!
//! Invariant: the files that the newest durable checkpoint refers to exist and are complete, and
//! their ordinals are contiguous. Therefore a file and its directory are synced before a checkpoint
//! refers to the file. A file is removed only when the newest durable checkpoint does not need it.
//!
//! Writing all ids into each checkpoint would add half a byte for each byte of payload.

use std::{
    io::{self, BufReader, BufWriter},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;

use super::{
    list_numbers, remove_and_free,
    sections::{FileKind, SectionError, SectionReader, SectionWriter},
    state_sections::StateLoadError,
};
use crate::{
    budget::BackgroundBudget,
    codec::{ByteReader, DecodeError},
    fs::{FileCursor, Files, OpenMode},
    limits::{FILE_WRITE_BYTES, ID_FILE_SECTION_IDS, ID_FILES_MAX},
    log::GroupId,
    planted,
    state::{DedupEntry, DedupIndex, DedupWindow, decode_ids, encode_ids},
};

const HEADER: u8 = 1;
const IDS: u8 = 2;
pub(crate) const FILE_KIND: FileKind =
    FileKind { magic: *b"SBIDS001", name: "file of message ids" };
pub(crate) const SUFFIX: &str = ".ids";

/// An id file, and the ordinals of its ids: `first..end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IdFile {
    pub(crate) number: u64,
    first: u64,
    end: u64,
    /// The size of the file.
    bytes: u64,
}

/// The id files of one group.
pub(crate) struct IdFiles {
    files: Arc<dyn Files>,
    dir: PathBuf,
    group: GroupId,
    /// This lock is taken only to write, load or check a checkpoint.
    catalog: Mutex<IdFileCatalog>,
}

struct IdFileCatalog {
    /// The files that the newest checkpoint refers to.
    in_use: Vec<IdFile>,
    next_number: u64,
    /// False if one of the files in use may be damaged.
    may_reuse: bool,
}

impl std::fmt::Debug for IdFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "IdFiles({})", self.dir.display())
    }
}

impl IdFiles {
    /// Opens the group's directory and creates it if it is missing.
    pub(crate) fn open(files: Arc<dyn Files>, data_dir: &Path, group: GroupId) -> io::Result<Self> {
        let dir = data_dir.join("ids").join(group.to_string());
        files.create_dir_all(&dir)?;
        let numbers: Vec<u64> = list_numbers(&*files, &dir, SUFFIX)?;
        let next_number = numbers.last().map_or(1, |last| last.saturating_add(1));
        let catalog =
            Mutex::new(IdFileCatalog { in_use: Vec::new(), next_number, may_reuse: true });
        Ok(Self { files, dir, group, catalog })
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(format!("{number:016}{SUFFIX}"))
    }

    pub(crate) fn list_paths_in_use(&self) -> Vec<PathBuf> {
        self.catalog.lock().in_use.iter().map(|file| self.path(file.number)).collect()
    }

    /// The files in use, each with its size.
    pub(crate) fn list_sizes_in_use(&self) -> Vec<(PathBuf, u64)> {
        self.catalog.lock().in_use.iter().map(|file| (self.path(file.number), file.bytes)).collect()
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Makes the next checkpoint write all ids from memory.
    pub(crate) fn rewrite_all_next_time(&self) {
        self.catalog.lock().may_reuse = false;
    }

    /// Reads the ids of a checkpoint's dedup table.
    pub(crate) fn load(&self, index: DedupIndex) -> Result<DedupWindow, StateLoadError> {
        let DedupIndex { window: mut dedup, files: numbers } = index;
        let mut files = Vec::<IdFile>::new();
        let mut ids = Vec::new();
        for number in numbers {
            let loaded = self.load_file(number, &mut ids).and_then(|file| {
                let is_contiguous = files.last().is_none_or(|before| before.end == file.first);
                let reason = "the ids do not continue those of the previous file";
                let gap = StateLoadError::Inconsistent { at: 0, reason };
                if is_contiguous { Ok(file) } else { Err(gap) }
            });
            let path = self.path(number);
            let in_file = |source| StateLoadError::IdFile { path, source: Box::new(source) };
            files.push(loaded.map_err(in_file)?);
        }
        let first = files.first().map_or(dedup.first_ordinal, |file| file.first);
        if !dedup.load_ids(first, ids) {
            let reason = "the id files do not match the dedup index";
            return Err(StateLoadError::Inconsistent { at: 0, reason });
        }
        let mut catalog = self.catalog.lock();
        catalog.in_use = files;
        catalog.may_reuse = true;
        Ok(dedup)
    }

    fn load_file(&self, number: u64, ids: &mut Vec<DedupEntry>) -> Result<IdFile, StateLoadError> {
        let opened = self.files.open(&self.path(number), OpenMode::Read);
        let handle = opened.map_err(|source| SectionError::Io { at: 0, source })?;
        let bytes = handle.size().map_err(|source| SectionError::Io { at: 0, source })?;
        let mut input = BufReader::with_capacity(FILE_WRITE_BYTES, FileCursor::new(handle));
        let mut sections = SectionReader::new(&mut input, FILE_KIND)?;
        let inconsistent = |at, reason| StateLoadError::Inconsistent { at, reason };
        let mut header = None;
        let ids_before = ids.len();
        loop {
            let at = sections.offset();
            let Some((kind, payload)) = sections.next()? else { break };
            let invalid = |source| StateLoadError::Decode { at, source };
            match kind {
                HEADER if header.is_none() => {
                    let (group, file, count) = decode_header(number, payload).map_err(invalid)?;
                    if group != self.group {
                        return Err(inconsistent(at, "the file belongs to another group"));
                    }
                    header = Some((file, count));
                }
                IDS if header.is_some() => {
                    decode_ids(payload, |entry| ids.push(entry)).map_err(invalid)?;
                }
                _ => {
                    return Err(inconsistent(at, "a section of this kind is not allowed here"));
                }
            }
        }
        let end = sections.offset();
        let (file, count) = header.ok_or(inconsistent(end, "the header section is missing"))?;
        if (ids.len() - ids_before) as u64 != count {
            return Err(inconsistent(end, "the number of ids differs from the header"));
        }
        Ok(IdFile { bytes, ..file })
    }

    /// Writes the ids that are not yet in any id file, and makes them durable. Returns the files
    /// that the checkpoint must refer to. With `rewrite_all`, existing files are not reused,
    /// because they belong to a state that has been replaced.
    pub(crate) fn write(&self, dedup: &DedupWindow, rewrite_all: bool) -> io::Result<Vec<IdFile>> {
        let (mut files, number) = {
            let mut catalog = self.catalog.lock();
            catalog.next_number += 1;
            let reusable = if catalog.may_reuse { catalog.in_use.clone() } else { Vec::new() };
            (reusable, catalog.next_number - 1)
        };
        files.retain(|file| file.end > dedup.first_ordinal);
        if rewrite_all || files.len() >= ID_FILES_MAX {
            files.clear();
        }
        let first = files.last().map_or(dedup.first_ordinal, |file| file.end);
        let new_file = IdFile { number, first, end: dedup.ids.next_ordinal(), bytes: 0 };
        if new_file.first < new_file.end {
            let bytes = self.write_file(new_file, dedup)?;
            files.push(IdFile { bytes, ..new_file });
        }
        Ok(files)
    }

    /// Returns the size of the file.
    fn write_file(&self, file: IdFile, dedup: &DedupWindow) -> io::Result<u64> {
        let handle = self.files.open(&self.path(file.number), OpenMode::CreateNew)?;
        let mut out = BufWriter::with_capacity(FILE_WRITE_BYTES, FileCursor::new(handle.clone()));
        let mut sections = SectionWriter::new(&mut out, FILE_KIND)?;
        let mut bytes = BytesMut::new();
        bytes.put_u32_le(self.group);
        bytes.put_u64_le(file.first);
        bytes.put_u64_le(file.end - file.first);
        sections.write(HEADER, &bytes)?;
        let mut ids = dedup.ids.iter_from(file.first).peekable();
        while ids.peek().is_some() {
            bytes.clear();
            encode_ids(&mut bytes, ids.by_ref().take(ID_FILE_SECTION_IDS));
            sections.write(IDS, &bytes)?;
        }
        sections.finish()?;
        if !planted::ID_FILES_NOT_SYNCED.is_planted() {
            handle.sync_data()?;
            self.files.sync_dir(&self.dir)?;
        }
        handle.size()
    }

    /// Records which files the newest durable checkpoint refers to.
    pub(crate) fn set_in_use(&self, files: Vec<IdFile>) {
        let mut catalog = self.catalog.lock();
        catalog.in_use = files;
        catalog.may_reuse = true;
    }

    /// Removes the files that the newest checkpoint does not refer to.
    pub(crate) fn remove_unused(&self, budget: &Arc<BackgroundBudget>) -> io::Result<()> {
        let in_use: Vec<u64> = self.catalog.lock().in_use.iter().map(|file| file.number).collect();
        let numbers: Vec<u64> = list_numbers(&*self.files, &self.dir, SUFFIX)?;
        let unused = numbers.into_iter().filter(|number| !in_use.contains(number));
        let paths = Vec::from_iter(unused.map(|number| self.path(number)));
        remove_and_free(&*self.files, &self.dir, &paths, budget)
    }
}

/// Decodes the header section of an id file into its group, its `IdFile` and its id count.
fn decode_header(number: u64, payload: Bytes) -> Result<(GroupId, IdFile, u64), DecodeError> {
    let mut reader = ByteReader::new(payload);
    let group = reader.u32()?;
    let first = reader.u64()?;
    let count = reader.u64()?;
    reader.expect_end()?;
    let out_of_range = DecodeError::Range { what: "ordinals of ids", at: reader.offset() };
    let end = first.checked_add(count).ok_or(out_of_range)?;
    Ok((group, IdFile { number, first, end, bytes: 0 }, count))
}
