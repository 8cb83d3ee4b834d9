//! Backs up the cluster of a node.

use std::path::Path;

use switchboard_admin::backup_file::{BackupFileError, create_backup};

use crate::supervisor::RunningNode;

/// Ends with the node, so that a long backup does not keep the directory after a close.
pub(crate) async fn back_up(running: &RunningNode, file: &Path) -> Result<(), BackupFileError> {
    let stopped = || BackupFileError::Cluster { reason: running.explain_stop().to_string() };
    let admin = running.admin.upgrade().ok_or_else(stopped)?;
    let shutdown = running.node.upgrade().ok_or_else(stopped)?.shutdown.token();
    let created = shutdown.run_until_cancelled(create_backup(&*admin, file)).await;
    created.ok_or_else(stopped)??;
    admin.record_backup("the program of this node", false);
    Ok(())
}
