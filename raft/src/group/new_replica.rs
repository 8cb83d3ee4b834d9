//! Prevents a new replica from voting before it has caught up.
//!
//! A node may get an empty replica of a group that it has belonged to before. The earlier replica
//! was dropped, or lost with its disk. It may have voted, and it may have stored entries that a
//! majority relied on.
//!
//! ```text
//!  empty, marked on disk ─▶ holds all that a leader had committed ─▶ mark removed: it votes
//! ```
//! Another node may have been removed from the group while it was down. After a restart, the
//! removed node still believes that it is a member, and requests votes. An empty replica would vote
//! for it. So would a replica with only old entries, which still list the removed node as a member.
//! A new replica therefore votes only when it holds all entries up to a leader's commit index. That
//! leader must have committed an entry in its own term. The replica then knows of every earlier
//! membership change, and its log is ahead of the removed node's log.
//!
//! A replica is marked as new by an empty file, `newcomers/GROUP`. The file is created before the
//! replica. It is removed when the replica has caught up and its entries are durable.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use switchboard_engine::GroupId;
use switchboard_engine::internal::fs::{Files, write_atomic};
use switchboard_engine::internal::owner::NEW_REPLICAS_DIR;

use crate::openraft::convert::to_engine;
use crate::openraft::types::{TypeConfig, vote_parts};
use crate::tasks;

/// The information in an append that shows whether a new replica has caught up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AppendProgress {
    /// The commit index, if the leader has committed an entry of its own term. Before that, the
    /// leader may not know which entries are committed.
    committed_in_term: Option<u64>,
    /// The last index that the replica holds after the append.
    last_index: Option<u64>,
}

impl AppendProgress {
    pub(crate) fn of(append: &AppendEntriesRequest<TypeConfig>) -> Self {
        let (term, _) = vote_parts(&append.vote);
        let committed = append.leader_commit.as_ref().map(to_engine);
        let last = append.entries.last().map(|entry| entry.log_id).or(append.prev_log_id);
        Self {
            committed_in_term: committed.filter(|at| at.term == term).map(|at| at.index),
            last_index: last.as_ref().map(|at| to_engine(at).index),
        }
    }
}

/// The durable mark that a replica is new and must neither vote nor become a candidate.
pub(crate) struct NewReplicaMark {
    files: Arc<dyn Files>,
    dir: PathBuf,
    group: GroupId,
    is_set: AtomicBool,
    /// The index up to which the replica has to catch up, or `None` until a leader has sent this
    /// index.
    ///
    /// The lock is needed because appends may be answered concurrently. It is held only for a
    /// comparison.
    target_index: Mutex<Option<u64>>,
}

fn mark_dir(data_dir: &Path) -> PathBuf {
    data_dir.join(NEW_REPLICAS_DIR)
}

impl NewReplicaMark {
    /// Marks a replica that is about to be created. Blocks the calling thread.
    pub(crate) fn create(files: &dyn Files, data_dir: &Path, group: GroupId) -> io::Result<()> {
        let dir = mark_dir(data_dir);
        files.create_dir_all(&dir)?;
        write_atomic(files, &dir, &group.to_string(), &[])
    }

    /// Reads whether a replica is marked. Blocks the calling thread.
    pub(crate) fn open(files: Arc<dyn Files>, data_dir: &Path, group: GroupId) -> io::Result<Self> {
        let dir = mark_dir(data_dir);
        let is_set = match files.list(&dir) {
            Ok(names) => names.contains(&group.to_string()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => false,
            Err(error) => return Err(error),
        };
        let is_set = AtomicBool::new(is_set);
        Ok(Self { files, dir, group, is_set, target_index: Mutex::default() })
    }

    /// Whether the replica is still new.
    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    /// Records that an append is durable. Returns whether the replica has caught up, so that the
    /// mark can be removed.
    pub(crate) fn observe_append(&self, append: AppendProgress) -> bool {
        if !self.is_set() {
            return false;
        }
        let mut target_index = self.target_index.lock();
        if target_index.is_none() {
            *target_index = append.committed_in_term;
        }
        target_index.is_some() && append.last_index >= *target_index
    }

    /// Removes the mark, first from the disk and then in memory.
    pub(crate) async fn remove(&self) -> io::Result<()> {
        if !self.is_set() {
            return Ok(());
        }
        let files = self.files.clone();
        let dir = self.dir.clone();
        let name = self.group.to_string();
        let removed = tasks::run_blocking(move || {
            match files.remove(&dir.join(name)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                // A concurrent call may have removed the file.
                _ => {}
            }
            files.sync_dir(&dir)
        });
        removed.await.map_err(io::Error::other)??;
        self.is_set.store(false, Ordering::Release);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use switchboard_engine::internal::fs::sim::SimFiles;

    use super::*;

    const DATA_DIR: &str = "/data";
    const GROUP: GroupId = 3;

    fn create_mark(files: &Arc<dyn Files>) {
        NewReplicaMark::create(&**files, Path::new(DATA_DIR), GROUP).expect("created");
    }

    fn open_mark(files: &Arc<dyn Files>) -> NewReplicaMark {
        NewReplicaMark::open(files.clone(), Path::new(DATA_DIR), GROUP).expect("readable")
    }

    fn append_progress(committed_in_term: Option<u64>, last_index: u64) -> AppendProgress {
        AppendProgress { committed_in_term, last_index: Some(last_index) }
    }

    #[tokio::test]
    async fn a_replica_is_new_until_it_holds_what_a_leader_committed_in_its_term() {
        let files: Arc<dyn Files> = Arc::new(SimFiles::new(1));
        assert!(!open_mark(&files).is_set(), "not created yet");
        create_mark(&files);
        let mark = open_mark(&files);
        assert!(mark.is_set());
        assert!(
            !mark.observe_append(append_progress(None, 9)),
            "the leader may not know what is committed"
        );
        assert!(!mark.observe_append(append_progress(Some(7), 2)));
        assert!(!mark.observe_append(append_progress(Some(9), 6)));
        assert!(mark.observe_append(append_progress(Some(20), 7)));
        mark.remove().await.expect("removed");
        assert!(!mark.is_set() && !open_mark(&files).is_set());
        mark.remove().await.expect("removing it again does nothing");
    }

    #[test]
    fn the_mark_survives_a_restart() {
        let files: Arc<dyn Files> = Arc::new(SimFiles::new(2));
        create_mark(&files);
        create_mark(&files);
        assert!(!open_mark(&files).observe_append(append_progress(Some(7), 6)));
        let mark = open_mark(&files);
        assert!(mark.is_set());
        assert!(
            !mark.observe_append(append_progress(Some(8), 7)),
            "a restart forgets the target of 7"
        );
    }
}
