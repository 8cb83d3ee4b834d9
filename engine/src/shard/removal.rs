//! Removing the files of a replica that has left this node.

use std::{
    io,
    path::Path,
    sync::{Arc, atomic::Ordering},
};

use super::{CheckpointError, Shard};
use crate::{
    GroupId,
    fs::Files,
    storage::{checkpoint, directory::remove_files},
};

impl Shard {
    /// Waits for a running checkpoint or import, and refuses later checkpoints and imports. Call it
    /// before the group is dropped from the log: a checkpoint record after the drop would belong to
    /// the next replica of the group on this node. Blocks the calling thread.
    pub fn begin_removal(&self) {
        let _guard = self.checkpoint_lock.lock();
        self.is_being_removed.store(true, Ordering::Release);
    }

    /// Fails once `begin_removal` has been called. The caller must hold `checkpoint_lock`.
    pub(super) fn check_not_being_removed(&self) -> Result<(), CheckpointError> {
        let is_being_removed = self.is_being_removed.load(Ordering::Acquire);
        if is_being_removed { Err(CheckpointError::Ended) } else { Ok(()) }
    }

    /// Removes all checkpoints, body files and id files of a group. First drop the group from the
    /// log, durably: while the log contains the group, opening it needs these files.
    ///
    /// If a crash interrupts the removal, call this function again before the group returns to this
    /// node.
    ///
    /// # Errors
    /// The system's error for the first file that cannot be removed.
    pub fn remove_files(files: &Arc<dyn Files>, data_dir: &Path, group: GroupId) -> io::Result<()> {
        for kind in ["bodies", "ids"] {
            let dir = data_dir.join(kind).join(group.to_string());
            remove_files(&**files, &dir, |_| true)?;
        }
        checkpoint::remove_all(&**files, data_dir, group)
    }
}
