//! Detects when files have to be reloaded.

use std::{path::PathBuf, time::Duration};

use switchboard_transport::hash_file_content;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    time::{Instant, timeout_at},
};
use tracing::warn;

/// Watches the content of files, and the process for SIGHUP.
#[derive(Debug)]
pub struct FileChanges {
    paths: Vec<PathBuf>,
    interval: Duration,
    check_at: Instant,
    versions: Vec<Option<u64>>,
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

fn read_versions(paths: &[PathBuf]) -> Vec<Option<u64>> {
    paths.iter().map(|path| hash_file_content(path)).collect()
}

#[cfg(test)]
mod tests {
    use std::{fs::File, io::Write as _, time::UNIX_EPOCH};

    use super::*;

    #[tokio::test]
    async fn a_file_with_the_same_date_and_length_is_noticed_by_its_content() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        let write = |key: &[u8]| {
            let mut file = File::create(&path).unwrap();
            file.write_all(key).unwrap();
            file.set_modified(UNIX_EPOCH).unwrap();
        };
        write(b"old key");
        let mut changes = FileChanges::watch(vec![path.clone()], Duration::from_millis(1));
        write(b"new key");
        tokio::time::timeout(Duration::from_secs(60), changes.next()).await.unwrap();
    }
}
