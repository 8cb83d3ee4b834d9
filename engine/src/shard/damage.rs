//! Damage in the files of an open shard: how it is found, remembered and mended.
//!
//! ```text
//!  scrub finds wrong bytes ─▶ the file is written again ─┬─ mended
//!                                                        └─ a body in use is lost ─┐
//!  a read, checkpoint or export meets a lost body ─────────────────────────────────┴─▶ damaged
//! ```
//! A shard stays damaged until an import replaces its state, or no checkpoint needs the file.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Read},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use parking_lot::Mutex;

use super::{CheckpointError, FetchError, Shard};
use crate::{
    fs::{Files, OpenMode},
    storage::{
        body_files::{self, BodyError},
        checkpoint, id_files, scrub,
    },
};

/// What is wrong with each file in which a body was lost.
#[derive(Debug, Default)]
pub(super) struct LostBodies {
    by_file: Mutex<BTreeMap<PathBuf, String>>,
    /// Whether `by_file` has an entry. Each request asks, so this takes no lock.
    is_any: AtomicBool,
}

impl LostBodies {
    pub(super) fn contains(&self, file: &Path) -> bool {
        self.by_file.lock().contains_key(file)
    }

    fn edit(&self, edit: impl FnOnce(&mut BTreeMap<PathBuf, String>)) {
        let mut by_file = self.by_file.lock();
        edit(&mut by_file);
        self.is_any.store(!by_file.is_empty(), Ordering::Relaxed);
    }
}

impl Shard {
    /// Whether a message or a large value was found unreadable.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.lost_bodies.is_any.load(Ordering::Relaxed)
    }

    /// The file and the place, if the shard [is damaged](Self::is_damaged).
    #[must_use]
    pub fn damage(&self) -> Option<String> {
        self.lost_bodies.by_file.lock().values().next().cloned()
    }

    /// Verifies the files of the newest checkpoint, and writes damaged ones again. Returns what was
    /// wrong with each. Calls `pace` with the size of each read, and stops if that returns false.
    /// Blocks the calling thread.
    ///
    /// # Errors
    /// If a damaged file cannot be written again. If a body is lost, the shard is damaged from now on.
    pub fn scrub(&self, pace: &mut dyn FnMut(u64) -> bool) -> Result<Vec<String>, CheckpointError> {
        let mut verifier =
            FileVerifier { files: self.body_files.files(), pace, faults: Vec::new() };
        if let Some(newest) = self.checkpoint_meta() {
            let path = self.checkpoint_files.path(newest.at.index);
            verifier.verify(path, |it| scrub::find_section_damage(it, checkpoint::FILE_KIND));
        }
        for path in self.id_files.list_paths_in_use() {
            verifier.verify(path, |it| scrub::find_section_damage(it, id_files::FILE_KIND));
        }
        for (_, path) in self.list_body_files_in_use() {
            verifier.verify(path, |it| body_files::find_damage(it, self.group));
        }
        self.rewrite_files(verifier.faults)
    }

    /// Writes the files of the newest checkpoint again, if another program has removed or shortened
    /// them. It reads only names and sizes, so it can run every second.
    ///
    /// # Errors
    /// If a file cannot be written again. A body file is lost unless a read has mapped it.
    pub(crate) fn rewrite_lost_files(&self) -> Result<(), CheckpointError> {
        let files = self.body_files.files();
        for dir in [self.checkpoint_files.dir(), self.id_files.dir(), self.body_files.dir()] {
            if files.list(dir).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
                files.create_dir_all(dir)?;
            }
        }
        let faults = self.list_lost_files().into_iter().map(|path| (path, String::new()));
        self.rewrite_files(faults.collect()).map(drop)
    }

    /// Errors other than a missing file prove nothing, and are ignored.
    fn list_lost_files(&self) -> Vec<PathBuf> {
        let files = self.body_files.files();
        let is_lost = |path: &Path, bytes| match files
            .open(path, OpenMode::Read)
            .and_then(|file| file.size())
        {
            Ok(size) => size < bytes,
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        let mut expected = self.id_files.list_sizes_in_use();
        // A running checkpoint changes the name and the size one after the other.
        let size = if self.checkpoint_lock.is_locked() { 0 } else { self.checkpoint_file_bytes() };
        expected.extend(
            self.checkpoint_meta().map(|it| (self.checkpoint_files.path(it.at.index), size)),
        );
        expected.retain(|(path, bytes)| is_lost(path, *bytes));
        let mut lost: Vec<PathBuf> = expected.into_iter().map(|(path, _)| path).collect();

        let in_use: Vec<u32> = self.body_file_usage.lock().files().collect();
        if let Ok(found) = self.body_files.list_file_numbers() {
            let missing = in_use.into_iter().filter(|number| found.binary_search(number).is_err());
            lost.extend(missing.map(|number| self.body_files.path(number)));
        }
        lost
    }

    /// Fails if a body file in use is missing or cut short. Opens each of them.
    pub(crate) fn check_body_files(&self) -> Result<(), CheckpointError> {
        match self.body_files.check_complete(&self.body_file_usage.lock()) {
            Err(error @ BodyError::Damaged { .. }) => Err(error.into()),
            _ => Ok(()),
        }
    }

    fn rewrite_files(
        &self,
        mut faults: Vec<(PathBuf, String)>,
    ) -> Result<Vec<String>, CheckpointError> {
        if faults.is_empty() {
            return Ok(Vec::new());
        }
        let _guard = self.lock_checkpoints();
        self.check_not_being_removed()?;
        // A checkpoint may have removed a file while it was read.
        let body_files = self.list_body_files_in_use();
        let mut in_use = self.id_files.list_paths_in_use();
        in_use.extend(self.checkpoint_meta().map(|it| self.checkpoint_files.path(it.at.index)));
        in_use.extend(body_files.values().cloned());
        faults.retain(|(path, _)| in_use.contains(path));
        if !faults.is_empty() {
            let is_faulty = |path: &PathBuf| faults.iter().any(|(faulty, _)| faulty == path);
            let faulty = body_files.iter().filter(|(_, path)| is_faulty(path));
            let to_rewrite: BTreeSet<u32> = faulty.map(|(number, _)| *number).collect();
            self.id_files.rewrite_all_next_time();
            self.take_checkpoint(to_rewrite, &self.body_files.read_plain_sizes()?)?;
        }
        Ok(faults.into_iter().map(|(_, text)| text).collect())
    }

    /// Remembers the error of a read that was not repeated, if it means that a body is lost.
    pub(super) fn note_failed_read(&self, error: &FetchError) {
        let file = match error {
            // A rebuild mends the shard, but no log opens while it has the damaged segment.
            FetchError::Log(error) if self.log.note_damage(error) => error.damaged_file(),
            FetchError::Bodies(BodyError::Damaged { path, .. }) => Some(path.as_path()),
            FetchError::Bodies(BodyError::Io { doing, path, source }) => {
                let is_lost = *doing == "read" || source.kind() == io::ErrorKind::NotFound;
                is_lost.then_some(path.as_path())
            }
            _ => None,
        };
        if let Some(file) = file {
            self.lost_bodies.edit(|lost| drop(lost.insert(file.to_owned(), error.to_string())));
        }
    }

    /// Forgets the damage in files that a new checkpoint does not need.
    pub(super) fn forget_unused_damage(&self) {
        let in_use = self.list_body_files_in_use();
        self.lost_bodies.edit(|lost| lost.retain(|file, _| in_use.values().any(|it| it == file)));
    }

    fn list_body_files_in_use(&self) -> BTreeMap<u32, PathBuf> {
        let usage = self.body_file_usage.lock();
        usage.files().map(|number| (number, self.body_files.path(number))).collect()
    }
}

struct FileVerifier<'a> {
    files: &'a dyn Files,
    pace: &'a mut dyn FnMut(u64) -> bool,
    faults: Vec<(PathBuf, String)>,
}

impl FileVerifier<'_> {
    fn verify(
        &mut self,
        path: PathBuf,
        find_damage: impl FnOnce(&mut dyn Read) -> io::Result<Option<(u64, String)>>,
    ) {
        let mut is_stopped = false;
        let paced = |input: &mut dyn Read| {
            find_damage(&mut PacedReader { input, pace: self.pace, is_stopped: &mut is_stopped })
        };
        let text = match scrub::verify_stream(self.files, &path, paced) {
            _ if is_stopped => return,
            Ok(None) => return,
            Ok(Some((offset, what))) => {
                format!("{} is damaged at byte {offset}: {what}", path.display())
            }
            Err(fault) if fault.action == "read" => fault.to_string(),
            Err(fault) if fault.error.kind() == io::ErrorKind::NotFound => fault.to_string(),
            // A lack of descriptors, for example, says nothing about the file.
            Err(_) => return,
        };
        self.faults.push((path, text));
    }
}

/// Ends early once `pace` has returned false.
struct PacedReader<'a> {
    input: &'a mut dyn Read,
    pace: &'a mut dyn FnMut(u64) -> bool,
    is_stopped: &'a mut bool,
}

impl Read for PacedReader<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let read = self.input.read(bytes)?;
        *self.is_stopped |= !(self.pace)(read as u64);
        Ok(if *self.is_stopped { 0 } else { read })
    }
}
