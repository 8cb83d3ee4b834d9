//! Saves a replica that has committed entries which the majority has lost, before it is rebuilt.
//!
//! The copy is an export in the folder `set-aside`, with all entries of the replica's log. An export of
//! the meta group goes with it, because a backup needs one. Only an operator deletes these files.

use std::io::{self, BufWriter, Write as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use switchboard_engine::internal::fs::OpenMode;
use switchboard_engine::{
    GroupId, LogId,
    internal::{META_GROUP, Shard},
};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::limits::{REBUILD_INTERVAL, REBUILD_RETRY_PAUSE, SNAPSHOT_BUFFER_BYTES};
use crate::local_node::{GroupTable, LocalNode};
use crate::openraft::snapshot::FileStream;
use crate::tasks;

const FOLDER: &str = "set-aside";
const SUFFIX: &str = ".export";
const PARTIAL_NAME: &str = "partial";

pub(super) fn format_name(group: GroupId, LogId { term, index }: LogId) -> String {
    format!("{group}-{term}-{index}{SUFFIX}")
}

/// The group and the last entry of the copy with this file name.
pub(super) fn parse_name(name: &str) -> Option<(GroupId, LogId)> {
    let mut numbers = name.strip_suffix(SUFFIX)?.splitn(3, '-');
    let group = numbers.next()?.parse().ok()?;
    let term = numbers.next()?.parse().ok()?;
    let index = numbers.next()?.parse().ok()?;
    Some((group, LogId::new(term, index)))
}

/// The folder of a node with the copies that it has set aside.
pub(crate) struct SetAsideCopies {
    local: Arc<LocalNode>,
    has_copies: AtomicBool,
}

impl SetAsideCopies {
    pub(crate) fn new(local: Arc<LocalNode>) -> Arc<Self> {
        Arc::new(Self { local, has_copies: AtomicBool::new(false) })
    }

    /// The folder, while it has a copy.
    pub(crate) fn find_folder(&self) -> Option<PathBuf> {
        self.has_copies.load(Ordering::Relaxed).then(|| self.folder())
    }

    pub(crate) async fn run(self: Arc<Self>, groups: Arc<GroupTable>, stop: CancellationToken) {
        let mut may_have_copies = true;
        let mut pause = REBUILD_INTERVAL;
        while stop.run_until_cancelled(sleep(pause)).await.is_some() {
            pause = REBUILD_INTERVAL;
            for group in groups.all().iter().filter(|it| it.health().awaits_set_aside()) {
                let this = self.clone();
                let id = group.id();
                match tasks::run_or_panic(move || this.save_with_meta(id)).await {
                    Ok(()) => {
                        tracing::warn!(group = id, "a replica with lost entries was set aside");
                        group.health().note_set_aside();
                        may_have_copies = true;
                    }
                    Err(error) => {
                        tracing::error!(group = id, %error, "replica cannot be set aside and rebuilt");
                        pause = REBUILD_RETRY_PAUSE;
                    }
                }
            }
            if may_have_copies {
                let this = self.clone();
                may_have_copies = !tasks::run_or_panic(move || this.list_groups()).await.is_empty();
                self.has_copies.store(may_have_copies, Ordering::Relaxed);
            }
        }
    }

    fn folder(&self) -> PathBuf {
        self.local.options().data_dir.join(FOLDER)
    }

    fn list_groups(&self) -> Vec<GroupId> {
        let names = self.local.options().files.list(&self.folder()).unwrap_or_default();
        names.iter().filter_map(|name| Some(parse_name(name)?.0)).collect()
    }

    fn save_with_meta(&self, group: GroupId) -> io::Result<()> {
        self.save(group)?;
        if self.list_groups().contains(&META_GROUP) { Ok(()) } else { self.save(META_GROUP) }
    }

    /// Loads the group a second time, because the running replica may apply only committed entries.
    fn save(&self, group: GroupId) -> io::Result<()> {
        let log = self.local.log();
        let options = self.local.options();
        let files = &options.files;
        let shard =
            Shard::open_with_whole_log(log.clone(), files.clone(), &options.data_dir, group);
        let shard = shard.map_err(io::Error::other)?;
        let Some(last) = shard.applied() else { return Ok(()) };
        if !log.space().has_room_for(shard.snapshot_bytes()) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let folder = self.folder();
        let partial = folder.join(PARTIAL_NAME);
        files.create_dir_all(&folder)?;
        // An interrupted attempt may have left the file.
        let _ = files.remove(&partial);
        let handle = files.open(&partial, OpenMode::CreateNew)?;
        let stream = FileStream::new(handle.clone());
        let mut out = BufWriter::with_capacity(SNAPSHOT_BUFFER_BYTES, stream);
        shard.export(&mut out).map_err(io::Error::other)?;
        out.flush()?;
        handle.sync_data()?;
        files.rename(&partial, &folder.join(format_name(group, last)))?;
        files.sync_dir(&folder)?;
        files.sync_dir(&options.data_dir)
    }
}
