//! An empty file whose name says which segment is the newest.
//!
//! The segments alone cannot show that the newest ones are missing: the rest is a valid, older log.
//!
//! ```text
//! SEQUENCE.newest           this segment has a durable header; newer ones may exist
//! SEQUENCE-OFFSET.newest    the log was closed, and ends at this offset of the segment
//! ```
//! The name changes after the fact, so it is never ahead of the log. If a rename fails or a crash
//! undoes it, the mark is behind and proves less.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::error::FileError;
use crate::fs::{Files, OpenMode};

const SUFFIX: &str = ".newest";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NewestMark {
    pub(super) sequence: u64,
    pub(super) closed_at: Option<u64>,
}

impl NewestMark {
    pub(super) fn open_at(sequence: u64) -> Self {
        Self { sequence, closed_at: None }
    }

    pub(super) fn read(files: &dyn Files, dir: &Path) -> Result<Option<Self>, FileError> {
        let names = files.list(dir).map_err(|e| FileError::new("list", dir, e))?;
        Ok(names.iter().filter_map(|name| Self::parse(name)).max())
    }

    fn parse(name: &str) -> Option<Self> {
        let mut numbers = name.strip_suffix(SUFFIX)?.split('-').map(|it| it.parse().ok());
        let mark = Self { sequence: numbers.next()??, closed_at: numbers.next().flatten() };
        (mark.file_name() == name).then_some(mark)
    }

    pub(super) fn file_name(self) -> String {
        let offset = self.closed_at.map(|offset| format!("-{offset}")).unwrap_or_default();
        format!("{:016}{offset}{SUFFIX}", self.sequence)
    }
}

/// The mark of an open log.
pub(super) struct NewestMarkFile {
    files: Arc<dyn Files>,
    dir: PathBuf,
    /// `None` while the directory has no mark. Held during a change of the file.
    current: Mutex<Option<NewestMark>>,
}

impl NewestMarkFile {
    pub(super) fn new(files: Arc<dyn Files>, dir: &Path, found: Option<NewestMark>) -> Self {
        Self { files, dir: dir.to_owned(), current: Mutex::new(found) }
    }

    pub(super) fn exists(&self) -> bool {
        self.current.lock().is_some()
    }

    pub(super) fn is_closed(&self) -> bool {
        self.current.lock().is_some_and(|mark| mark.closed_at.is_some())
    }

    pub(super) fn create_if_missing(&self, sequence: u64) -> io::Result<()> {
        let mut current = self.current.lock();
        if current.is_none() {
            let mark = NewestMark::open_at(sequence);
            self.files.open(&self.dir.join(mark.file_name()), OpenMode::CreateNew)?;
            *current = Some(mark);
        }
        Ok(())
    }

    pub(super) fn reopen(&self) -> io::Result<()> {
        let current = *self.current.lock();
        let Some(mark) = current else { return Ok(()) };
        self.update(NewestMark::open_at(mark.sequence))
    }

    /// Renames the mark, if there is one.
    pub(super) fn update(&self, mark: NewestMark) -> io::Result<()> {
        let mut current = self.current.lock();
        if let Some(old) = *current
            && old != mark
        {
            self.files.rename(&self.dir.join(old.file_name()), &self.dir.join(mark.file_name()))?;
            *current = Some(mark);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_are_those_of_the_file_format() {
        for (name, closed_at) in
            [("0000000000000007.newest", None), ("0000000000000007-8192.newest", Some(8192))]
        {
            assert_eq!(NewestMark::parse(name), Some(NewestMark { sequence: 7, closed_at }));
        }
        for name in ["7.newest", "0000000000000007-x.newest", ".newest", "0000000000000007.log"] {
            assert_eq!(NewestMark::parse(name), None, "{name}");
        }
    }
}
