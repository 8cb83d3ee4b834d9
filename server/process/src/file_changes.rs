//! Detects when files have to be reloaded.

use std::{
    fs,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    time::{Instant, timeout_at},
};
use tracing::warn;

/// A file's modification time and length. The mtime alone is not enough: two writes can have the
/// same mtime, and the file may be read between them.
type FileVersion = (SystemTime, u64);

/// Watches files for changes, and the process for SIGHUP.
#[derive(Debug)]
pub struct FileChanges {
    paths: Vec<PathBuf>,
    interval: Duration,
    check_at: Instant,
    versions: Vec<Option<FileVersion>>,
    hangup: Option<Signal>,
}

impl FileChanges {
    /// Starts to watch the files. Checks every `interval` whether they have changed.
    ///
    /// # Panics
    /// Outside a Tokio runtime.
    #[must_use]
    pub fn watch(paths: Vec<PathBuf>, interval: Duration) -> Self {
        let hangup = signal(SignalKind::hangup())
            .inspect_err(|error| warn!(%error, "cannot handle SIGHUP: it will not reload files"))
            .ok();
        let versions = read_versions(&paths);
        Self { paths, interval, check_at: Instant::now() + interval, versions, hangup }
    }

    /// Waits until a file has changed or the process gets SIGHUP. The future can be dropped without
    /// losing a change.
    pub async fn next(&mut self) {
        loop {
            let requested = async {
                match &mut self.hangup {
                    Some(hangup) => hangup.recv().await,
                    None => std::future::pending().await,
                }
            };
            let is_requested = timeout_at(self.check_at, requested).await.is_ok();
            self.check_at = Instant::now() + self.interval;
            let versions = read_versions(&self.paths);
            let has_changed = self.versions != versions;
            self.versions = versions;
            if is_requested || has_changed {
                return;
            }
        }
    }
}

fn read_versions(paths: &[PathBuf]) -> Vec<Option<FileVersion>> {
    let version = |path: &PathBuf| {
        let metadata = fs::metadata(path).ok()?;
        Some((metadata.modified().ok()?, metadata.len()))
    };
    paths.iter().map(version).collect()
}
