//! Takes the data of a `Store` into a new cluster: [`ClusterOptions::grow_from`].

use std::{path::Path, sync::Arc};

use switchboard_engine::{
    DirectoryKind, LogOpenError,
    internal::{
        fs::{FileLock, RealFiles},
        log::Log,
    },
};
use switchboard_node::Replicas;
use switchboard_raft::{NodeOptions, RestoreError};

use crate::{ClusterError, ClusterOptions, options::SEGMENT_BYTES};

/// Imports the `Store` before the node starts, and returns the lock on that `Store`. The caller keeps
/// the lock until the cluster serves, because the cluster would miss later writes to the `Store`.
pub(crate) async fn import_store(
    options: &ClusterOptions,
) -> Result<Option<FileLock>, ClusterError> {
    let Some(source) = options.growth_source().map(Path::to_owned) else { return Ok(None) };
    let mut node = NodeOptions::new(&options.dir, options.node_id, options.address());
    node.log.segment_bytes = SEGMENT_BYTES;
    let import = tokio::task::spawn_blocking(move || {
        // If the lock is taken and the `Store` is still needed, the import fails with `InUse`.
        let lock = Log::lock_for_reading(&RealFiles, &source).ok();
        switchboard_raft::import_store(&source, &node).map(|()| lock)
    });
    match import.await.map_err(|error| ClusterError::Open(Arc::new(error)))? {
        Ok(lock) => Ok(lock),
        Err(RestoreError::WrongDirectory(wrong)) => {
            let may_be_at_peer = wrong.found == DirectoryKind::Unused && options.peers.len() > 1;
            if may_be_at_peer { Ok(None) } else { Err(wrong.into()) }
        }
        Err(RestoreError::Log(LogOpenError::InUse { dir })) => Err(ClusterError::InUse { dir }),
        Err(error @ RestoreError::InsideSource { .. }) => {
            Err(ClusterError::InvalidOption { option: "dir", reason: error.to_string() })
        }
        Err(error) => Err(ClusterError::Open(Arc::new(error))),
    }
}

/// Refuses a serving cluster that began empty, although the program expects the data of its `Store`.
pub(crate) fn check_grown(
    options: &ClusterOptions,
    replicas: &Replicas,
) -> Result<(), ClusterError> {
    let Some(source) = options.growth_source() else { return Ok(()) };
    if replicas.is_restored() {
        return Ok(());
    }
    let reason = format!(
        "the cluster was founded without the `Store` in {}: leave out the option, or start all \
         copies on new directories. Keep the present ones, which have the cluster's writes",
        source.display()
    );
    Err(ClusterError::InvalidOption { option: "grow_from", reason })
}
