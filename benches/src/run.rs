//! The options of a run, and its directory.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

/// One run of the report.
#[derive(Debug)]
pub struct BenchRun {
    is_quick: bool,
    dir: PathBuf,
    started: Instant,
}

/// The `f_type` that `statfs` reports for tmpfs.
const TMPFS_MAGIC: i64 = 0x0102_1994;

impl BenchRun {
    /// Creates a run that keeps its data in `dir`. This directory must be on a disk, because a sync
    /// on tmpfs costs nothing. A quick run does a twentieth of the work; its figures are not
    /// meaningful.
    pub fn new(dir: PathBuf, is_quick: bool) -> Result<Self> {
        std::fs::create_dir_all(&dir)
            .with_context(|| format!("cannot create {}", dir.display()))?;
        let file_system = rustix::fs::statfs(&dir)?.f_type;
        let is_in_memory = i128::from(file_system) == i128::from(TMPFS_MAGIC);
        ensure!(
            !is_in_memory,
            "{} is in memory: choose a directory on a disk with --dir",
            dir.display()
        );
        Ok(Self { is_quick, dir, started: Instant::now() })
    }

    /// Whether this is a quick run.
    pub fn is_quick(&self) -> bool {
        self.is_quick
    }

    /// Scales an amount of work: returns `full`, or `full / 20` in a quick run.
    pub fn scaled(&self, full: u64) -> u64 {
        if self.is_quick { full / 20 } else { full }
    }

    /// Like `scaled`, for a duration in seconds. Returns at least 1.
    pub fn scaled_seconds(&self, full: u64) -> u64 {
        self.scaled(full).max(1)
    }

    /// Creates a directory that is removed when the value is dropped.
    pub fn scratch_dir(&self) -> Result<TempDir> {
        create_scratch_dir(&self.dir)
    }

    /// The parent of scratch directories.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Prints the current step on standard error.
    pub fn print_progress(&self, step: impl std::fmt::Display) {
        eprintln!("{:6.1} s  {step}", self.started.elapsed().as_secs_f64());
    }
}

/// Reads a text file.
pub fn read_file(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

/// Writes a result to a file.
pub fn write_file(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

/// Creates a directory in `dir` that is removed when the value is dropped.
pub fn create_scratch_dir(dir: &Path) -> Result<TempDir> {
    let created = tempfile::Builder::new().prefix("switchboard-report-").tempdir_in(dir);
    created.with_context(|| format!("cannot create a directory in {}", dir.display()))
}
