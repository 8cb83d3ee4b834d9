//! Reads the directory of an embedded store, which may be running.

use std::path::Path;

use switchboard_engine::{DirectoryKind, FetchError, Options, Store, StoreOpenError};
use switchboard_output::CommandError;

/// How often a command opens the snapshot of an embedded store, while its writer keeps reusing the files.
const OUTDATED_SNAPSHOTS_MAX: u32 = 10;

/// Why a snapshot was not read.
pub(crate) enum SnapshotReadError {
    Open(StoreOpenError),
    Fetch(FetchError),
    Other(CommandError),
}

impl From<SnapshotReadError> for CommandError {
    fn from(error: SnapshotReadError) -> Self {
        match error {
            SnapshotReadError::Open(error) => match error.wrong_directory() {
                Some(wrong)
                    if matches!(wrong.found, DirectoryKind::Node | DirectoryKind::NewNode) =>
                {
                    Self::new(format!("{} belongs to a node of a cluster", wrong.dir.display()))
                        .with_help("ask the node with --store instead")
                }
                _ => Self::new(error),
            },
            SnapshotReadError::Fetch(error) => Self::new(error),
            SnapshotReadError::Other(error) => error,
        }
    }
}

/// Calls `read` with a snapshot of the store, and again with a newer one if that was outdated.
pub(crate) fn read_snapshot<T>(
    dir: &Path,
    read: impl Fn(&Store) -> Result<T, SnapshotReadError>,
) -> Result<T, SnapshotReadError> {
    let attempt =
        || read(&Store::open_snapshot(dir, Options::default()).map_err(SnapshotReadError::Open)?);
    for _ in 1..OUTDATED_SNAPSHOTS_MAX {
        match attempt() {
            Err(SnapshotReadError::Fetch(FetchError::SnapshotOutdated { .. })) => {}
            result => return result,
        }
    }
    attempt()
}
