//! Remembers when an embedded store was last compacted, so that a program with only short runs also
//! erases deleted data.
//!
//! The mark is an empty file, so a full disk has room for it. It is not synced, because a lost mark only
//! costs one compaction.

use std::{io, path::Path, time::Duration};

use crate::{
    fs::{Files, OpenMode},
    limits::COMPACTION_INTERVAL,
};

const SUFFIX: &str = ".compacted";

/// No file has data that was deleted before this moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CompactionMark {
    pub(super) unix_ms: u64,
    /// The index of the last applied entry.
    pub(super) index: u64,
}

impl CompactionMark {
    /// The mark with the highest index. A crash can leave an older one beside it.
    pub(super) fn read(files: &dyn Files, dir: &Path) -> Option<Self> {
        let names = files.list(dir).ok()?;
        let marks = names.iter().filter_map(|name| Self::parse(name));
        marks.max_by_key(|mark| mark.index)
    }

    /// Replaces all other marks.
    pub(super) fn write(self, files: &dyn Files, dir: &Path) -> io::Result<()> {
        let path = dir.join(format!("{}-{}{SUFFIX}", self.unix_ms, self.index));
        for name in files.list(dir)? {
            if Self::parse(&name).is_some() {
                files.remove(&dir.join(name))?;
            }
        }
        files.open(&path, OpenMode::CreateNew).map(drop)
    }

    /// Also true if the clock was set back, because the age of the mark is then unknown.
    pub(super) fn is_old(self, now_ms: u64) -> bool {
        Duration::from_millis(now_ms.abs_diff(self.unix_ms)) >= COMPACTION_INTERVAL
    }

    fn parse(name: &str) -> Option<Self> {
        let (unix_ms, index) = name.strip_suffix(SUFFIX)?.split_once('-')?;
        Some(Self { unix_ms: unix_ms.parse().ok()?, index: index.parse().ok()? })
    }
}
