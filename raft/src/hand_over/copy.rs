//! What splits and moves between cells both do with the copy of a shard.

use std::io;
use std::sync::Arc;

use futures::stream::FuturesUnordered;
use futures::{StreamExt, future::BoxFuture};
use switchboard_engine::internal::budget::{Urgency, pause_if_due};
use switchboard_engine::{
    AppendError, ReadError,
    internal::log::{Log, Record},
};
use switchboard_engine::{
    ApplyError, DecodeError, GroupId, ImportError, LogId,
    internal::{Command, EntryPayload, EntryReader, HandOverPhase, Position, Shard, ShardRange},
};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::error::NodeOpenError;
use crate::group::Group;
use crate::limits::HAND_OVER_STEP_PAUSE;
use crate::local_node::{GroupOpener, GroupTable, LocalNode};
use crate::openraft::codec::encode_vote;
use crate::openraft::config::ELECTION_TIMEOUT_MIN;
use crate::openraft::snapshot::{SnapshotDir, SnapshotFile};
use crate::openraft::types::RaftVote;
use crate::split_memory::SplitShortage;
use crate::tasks;
use crate::time::clocks::ClusterClocks;

#[derive(Debug, thiserror::Error)]
pub(super) enum ShardCopyError {
    #[error("the hand-over has gone on without this copy")]
    Outdated,
    #[error("the node is stopping, or has not caught up with its meta group")]
    Interrupted,
    #[error("the disk has no room for a copy of the shard: free space or enlarge the volume")]
    DiskFull,
    #[error("{0}")]
    MemoryFull(SplitShortage),
    #[error("the copy differs from its shard at entry {0}")]
    Differs(LogId),
    #[error(transparent)]
    Decode(#[from] DecodeError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Open(#[from] NodeOpenError),
    #[error(transparent)]
    Import(#[from] ImportError),
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Apply(#[from] ApplyError),
    #[error(transparent)]
    Append(#[from] AppendError),
}

/// Creates and deletes copies on this node's disk, and turns a finished copy into a replica.
#[derive(Clone)]
pub(crate) struct CopyInstaller {
    local: Arc<LocalNode>,
    groups: Arc<GroupTable>,
    opener: Arc<GroupOpener>,
    /// Notified when a copy has become a replica.
    takeovers: Arc<Notify>,
}

impl CopyInstaller {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        groups: Arc<GroupTable>,
        opener: Arc<GroupOpener>,
        takeovers: Arc<Notify>,
    ) -> Self {
        Self { local, groups, opener, takeovers }
    }

    pub(super) fn snapshots(&self) -> &SnapshotDir {
        self.opener.snapshots()
    }

    pub(super) fn clocks(&self) -> &ClusterClocks {
        self.opener.clocks()
    }

    /// Whether the disk has a copy for the group that has not reached its seal.
    pub(super) fn has_unfinished(&self, id: GroupId) -> bool {
        self.opener.is_unfinished_copy(id)
    }

    /// Loads an unfinished copy from the disk.
    pub(super) async fn load(&self, id: GroupId) -> Result<Arc<Shard>, ShardCopyError> {
        Ok(self.opener.load(id).await?)
    }

    pub(super) fn check_room(&self, bytes: u64) -> Result<(), ShardCopyError> {
        let has_room = self.local.log().space().has_room_for(bytes);
        if has_room { Ok(()) } else { Err(ShardCopyError::DiskFull) }
    }

    /// Loads a snapshot of the predecessor as the copy `id`. Returns `None` unless the copy
    /// `is_still_due`.
    pub(super) fn import<'a>(
        &'a self,
        id: GroupId,
        file: SnapshotFile,
        is_still_due: &'a (dyn Fn() -> bool + Sync),
    ) -> BoxFuture<'a, Result<Option<Arc<Shard>>, ShardCopyError>> {
        Box::pin(async move {
            let _writer = self.groups.lock().await;
            if !is_still_due() {
                return Ok(None);
            }
            self.remove_files(id).await?;
            let copy = self.opener.load(id).await?;
            // A snapshot from after the seal has entries that other copies lack, so only a sole
            // replica may use it. Once the move is decided, a sole replica needs such a snapshot:
            // no other can get a new generation.
            let generation = self.groups.read_meta(|meta| {
                let is_sole = meta.replicas_of(ShardRange::of_successor(id)?).len() == 1;
                (is_sole && meta.cells()?.is_decided(id))
                    .then(|| Position::clamped(meta.version()).generation())
            });
            let budget = self.local.log().budget().clone();
            tasks::run_or_panic(move || {
                let _job = budget.begin_job(Urgency::Normal, file.size());
                copy.import_predecessor(
                    Shard::read_export_group(&mut file.reader()?)?,
                    generation,
                    &mut file.reader()?,
                )?;
                Ok(Some(copy))
            })
            .await
        })
    }

    /// Starts a copy that has reached the seal as a replica.
    pub(super) fn take_over(
        &self,
        copy: Arc<Shard>,
        is_first_candidate: bool,
    ) -> BoxFuture<'_, Result<(), ShardCopyError>> {
        Box::pin(async move {
            let group = copy.group();
            let seal = copy.applied().unwrap_or_default();
            let writer = self.groups.lock().await;
            // With this vote, the successor's own entries get higher terms than the copied ones.
            let bytes = encode_vote(&RaftVote::new(seal.term + 1, self.local.id()));
            self.append(Record::Vote { group, bytes }).await?;
            let successor = self.opener.start(copy, false).await?;
            writer.insert(successor.clone());
            self.groups.update_shard_table();
            drop(writer);
            self.takeovers.notify_one();
            tracing::info!(group, %seal, "took over the users of a shard");
            if is_first_candidate {
                let _ = timeout(ELECTION_TIMEOUT_MIN, elect_early(&successor)).await;
            }
            Ok(())
        })
    }

    /// Deletes a copy, unless it has become a replica.
    pub(super) async fn discard(&self, group: GroupId) -> Result<(), ShardCopyError> {
        let _writer = self.groups.lock().await;
        if self.groups.get(group).is_some() || self.local.log().group_state(group).vote.is_some() {
            return Ok(());
        }
        if self.opener.is_unfinished_copy(group) {
            self.append(Record::Drop { group }).await?;
        }
        Ok(self.remove_files(group).await?)
    }

    async fn append(&self, record: Record) -> Result<(), AppendError> {
        let log = self.local.log().clone();
        tasks::run_or_panic(move || log.append_wait(vec![record])).await
    }

    async fn remove_files(&self, group: GroupId) -> io::Result<()> {
        let files = self.local.options().files.clone();
        let dir = self.local.options().data_dir.clone();
        tasks::run_or_panic(move || Shard::remove_files(&files, &dir, group)).await
    }
}

/// Lets the log start after the snapshot.
pub(super) fn begin_log(log: &Log, copy: &Shard) -> Result<(), AppendError> {
    let group = copy.group();
    if let Some(upto) = copy.applied()
        && log.group_state(group).last.is_none()
    {
        log.append_wait(vec![Record::Purge { group, upto }])?;
    }
    Ok(())
}

pub(super) fn is_copying(copy: &Shard) -> bool {
    copy.hand_over().is_some_and(|it| it.phase == HandOverPhase::Copying)
}

/// Reads at least one entry after the index `after`, up to the applied entry `end`.
pub(super) fn read_committed(
    log: &Log,
    group: GroupId,
    after: u64,
    end: LogId,
    bytes_max: usize,
) -> Result<Vec<(LogId, EntryPayload)>, ShardCopyError> {
    // If `end` came with a snapshot, the log may hold entries that were never committed.
    let is_committed = log.log_id_at(group, end.index) == Some(end);
    let entries = log.read(group, after + 1..end.index + 1, bytes_max)?;
    let is_complete = is_committed && entries.first().is_some_and(|(at, _)| at.index == after + 1);
    is_complete.then_some(entries).ok_or(ShardCopyError::Outdated)
}

/// Applies and durably appends entries. Stops after a seal or an abort.
pub(super) fn apply_entries(
    log: &Log,
    copy: &Shard,
    entries: Vec<(LogId, EntryPayload)>,
    skips_users: bool,
) -> Result<(), ShardCopyError> {
    let group = copy.group();
    let mut records = Vec::new();
    for (log_id, payload) in entries {
        pause_if_due();
        let is_skipped = skips_users && !has_hand_over_step(&payload);
        copy.apply(log_id, if is_skipped { &EntryPayload::Blank } else { &payload })?;
        records.push(Record::Entry { group, log_id, payload });
        if !is_copying(copy) {
            break;
        }
    }
    if records.is_empty() {
        return Ok(());
    }
    let Some(log_id) = copy.applied() else { return Ok(()) };
    records.push(Record::Committed { group, log_id });
    Ok(log.append_wait(records)?)
}

/// For [`crate::planted_bugs::STALE_SUCCESSOR`].
fn has_hand_over_step(payload: &EntryPayload) -> bool {
    let EntryPayload::Commands(bytes) = payload else { return false };
    let mut commands = EntryReader::new(bytes.clone()).into_iter().flatten().flatten();
    commands.any(|it| matches!(it.command, Command::HandOver(_)))
}

/// Saves the election timeout: asks for votes as soon as a majority has started its replicas.
async fn elect_early(successor: &Group) {
    let voters = successor.voters().await.unwrap_or_default();
    let started = |node| async move {
        while node != successor.node_id() && !successor.can_peer_vote(node).await {
            sleep(HAND_OVER_STEP_PAUSE).await;
        }
    };
    let starts: FuturesUnordered<_> = voters.iter().copied().map(started).collect();
    starts.take(voters.len() / 2 + 1).count().await;
    if successor.leader().is_none() {
        let _ = successor.raft().start_election().await;
    }
}
