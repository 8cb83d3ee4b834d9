//! Gives the nodes of another cell what they need to copy a shard.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use switchboard_engine::GroupId;
use tokio::time::Instant;

use crate::cell_protocol::{CellError, CopyPart};
use crate::group::Group;
use crate::limits::APPEND_BYTES_MAX;
use crate::local_node::{GroupTable, LocalNode};
use crate::openraft::snapshot::{SnapshotData, SnapshotDir, SnapshotFile};
use crate::openraft::wire::put_entry;
use crate::tasks;

/// How long a request for entries waits for the first one.
const CELL_ENTRIES_WAIT_MAX: Duration = Duration::from_millis(100);
/// Entries in one answer to another cell.
const CELL_ENTRIES_MAX: usize = 8_192;

/// Reads snapshots, entries and state hashes of departing shards.
pub(crate) struct CopySource {
    local: Arc<LocalNode>,
    groups: Arc<GroupTable>,
    snapshots: SnapshotDir,
    /// The lock is held while the snapshot is written, so that concurrent readers share one file.
    export: tokio::sync::Mutex<Option<ShardExport>>,
}

/// The snapshot of a departing shard.
struct ShardExport {
    successor: GroupId,
    /// True if the snapshot was begun before the seal.
    is_copying: bool,
    file: SnapshotFile,
}

impl CopySource {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        groups: Arc<GroupTable>,
        snapshots: SnapshotDir,
    ) -> Self {
        Self { local, groups, snapshots, export: tokio::sync::Mutex::default() }
    }

    pub(crate) async fn read(
        &self,
        successor: GroupId,
        part: CopyPart,
    ) -> Result<Bytes, CellError> {
        let group = self.find_predecessor(successor);
        let group = group.ok_or_else(|| CellError::unavailable("the old owner has not begun"))?;
        let read = match part {
            CopyPart::Snapshot(offset) => self.read_snapshot(&group, successor, offset).await,
            CopyPart::Entries(after) => self.read_entries(group, after).await,
            CopyPart::Time => match group.known_time_ms() {
                Some(now_ms) => Ok(Bytes::copy_from_slice(&now_ms.to_le_bytes())),
                None => Err(io::Error::other("it does not know the time yet")),
            },
            CopyPart::Hash => {
                let (at, hash) =
                    tasks::run_or_panic(move || group.shard().state_hash_for(successor)).await;
                Ok([&at.index.to_le_bytes()[..], &hash.to_le_bytes()].concat().into())
            }
        };
        read.map_err(|error| {
            CellError::Unavailable(format!("node {} of the old owner: {error}", self.local.id()))
        })
    }

    fn find_predecessor(&self, successor: GroupId) -> Option<Arc<Group>> {
        let mut others = self.groups.all().into_iter().filter(|group| group.id() != successor);
        others.find(|group| group.shard().hand_over().is_some_and(|it| it.successor == successor))
    }

    pub(super) fn drop_unused_export(&self) {
        if let Ok(mut export) = self.export.try_lock() {
            export.take_if(|it| self.find_predecessor(it.successor).is_none());
        }
    }

    async fn read_snapshot(
        &self,
        group: &Group,
        successor: GroupId,
        offset: u64,
    ) -> io::Result<Bytes> {
        let mut export = self.export.lock().await;
        let is_copying = super::copy::is_copying(group.shard());
        let file = match export
            .take()
            .filter(|it| (it.successor, it.is_copying) == (successor, is_copying))
        {
            Some(export) => export.file,
            None => {
                let shard = group.shard().clone();
                let dir = self.snapshots.clone();
                if !self.local.log().space().has_room_for(shard.snapshot_bytes()) {
                    return Err(io::ErrorKind::StorageFull.into());
                }
                SnapshotData::Live { shard, dir }.into_file().await?
            }
        };
        *export = Some(ShardExport { successor, is_copying, file: file.clone() });
        drop(export);
        tasks::run_or_panic(move || {
            let mut out = Vec::new();
            out.put_u64_le(file.read_meta()?.last_log_id.map_or(0, |at| at.index));
            out.put_u64_le(file.size());
            file.reader_from(offset)?.take(APPEND_BYTES_MAX as u64).read_to_end(&mut out)?;
            Ok(out.into())
        })
        .await
    }

    /// Waits a moment for the next entry, so that a seal travels at once.
    async fn read_entries(&self, group: Arc<Group>, after: u64) -> io::Result<Bytes> {
        let id = group.id();
        let first = after.saturating_add(1);
        let is_idle =
            group.wait_applied(first, Instant::now() + CELL_ENTRIES_WAIT_MAX).await.is_err();
        if is_idle && !group.is_current() {
            return Err(io::Error::other("its replica is behind"));
        }
        let log = self.local.log().clone();
        let end = group.shard().applied().unwrap_or_default();
        tasks::run_or_panic(move || {
            let mut out = BytesMut::from(&end.index.to_le_bytes()[..]);
            if first <= end.index {
                let entries = super::copy::read_committed(&log, id, after, end, APPEND_BYTES_MAX)
                    .map_err(io::Error::other)?;
                entries
                    .into_iter()
                    .take(CELL_ENTRIES_MAX)
                    .for_each(|(at, payload)| put_entry(&mut out, at, payload));
            }
            Ok(out.freeze())
        })
        .await
    }
}
