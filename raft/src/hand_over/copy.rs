//! What splits and moves between cells both do with the copy of a shard.

use std::io;
use std::sync::Arc;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use switchboard_engine::log::{AppendError, Log, ReadError, Record};
use switchboard_engine::{
    ApplyError, Command, DecodeError, EntryPayload, EntryReader, GroupId, HandOverPhase,
    ImportError, LogId, Position, Shard, ShardRange,
};
use tokio::time::{sleep, timeout};

use crate::blocking;
use crate::error::NodeOpenError;
use crate::group::Group;
use crate::limits::{APPEND_BYTES_MAX, HAND_OVER_STEP_PAUSE};
use crate::node::Node;
use crate::openraft::codec::encode_vote;
use crate::openraft::config::ELECTION_TIMEOUT_MIN;
use crate::openraft::snapshot::SnapshotFile;
use crate::openraft::types::RaftVote;

#[derive(Debug, thiserror::Error)]
pub(super) enum ShardCopyError {
    #[error("the hand-over has gone on without this copy")]
    Outdated,
    #[error("the node is stopping, or has not caught up with its meta group")]
    Interrupted,
    #[error("the disk has no room for a copy of the shard: free space or enlarge the volume")]
    DiskFull,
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

pub(super) fn check_room(node: &Node, bytes: u64) -> Result<(), ShardCopyError> {
    node.log().space().has_room_for(bytes).then_some(()).ok_or(ShardCopyError::DiskFull)
}

pub(super) async fn import(
    node: &Node,
    id: GroupId,
    file: SnapshotFile,
    is_still_due: impl FnOnce() -> bool,
) -> Result<Option<Arc<Shard>>, ShardCopyError> {
    let _lock = node.lock_opening().await;
    if !is_still_due() {
        return Ok(None);
    }
    remove_files(node, id).await?;
    let copy = node.opener().load(id).await?;
    // A snapshot from after the seal has entries that other copies lack, so only a sole replica may use it.
    // Once the move is decided, a sole replica needs such a snapshot: no other can get a new generation.
    let generation = node.meta().shard().meta(|meta| {
        let is_sole = meta.replicas_of(ShardRange::of_successor(id)?).len() == 1;
        (is_sole && meta.cells()?.is_decided(id))
            .then(|| Position::clamped(meta.version()).generation())
    });
    blocking::run_or_panic(move || {
        copy.import_predecessor(
            Shard::read_export_group(&mut file.reader()?)?,
            generation,
            &mut file.reader()?,
        )?;
        Ok(Some(copy))
    })
    .await
}

/// Lets the log start after the snapshot.
pub(super) fn begin_log(log: &Log, copy: &Shard) -> Result<(), AppendError> {
    let group = copy.group();
    let upto = copy.applied().filter(|_| log.group_state(group).last.is_none());
    upto.map_or(Ok(()), |upto| log.append_wait(vec![Record::Purge { group, upto }]))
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
) -> Result<Vec<(LogId, EntryPayload)>, ShardCopyError> {
    // If `end` came with a snapshot, the log may hold entries that were never committed.
    let is_committed = log.log_id_at(group, end.index) == Some(end);
    let entries = log.read(group, after + 1..end.index + 1, APPEND_BYTES_MAX)?;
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
    let (group, mut records) = (copy.group(), Vec::new());
    for (log_id, payload) in entries {
        let is_skipped = skips_users && !has_hand_over_step(&payload);
        copy.apply(log_id, if is_skipped { &EntryPayload::Blank } else { &payload })?;
        records.push(Record::Entry { group, log_id, payload });
        if !is_copying(copy) {
            break;
        }
    }
    let Some(log_id) = copy.applied().filter(|_| !records.is_empty()) else { return Ok(()) };
    records.push(Record::Committed { group, log_id });
    Ok(log.append_wait(records)?)
}

/// For [`crate::planted_bugs::STALE_SUCCESSOR`].
fn has_hand_over_step(payload: &EntryPayload) -> bool {
    let EntryPayload::Commands(bytes) = payload else { return false };
    let mut commands = EntryReader::new(bytes.clone()).into_iter().flatten().flatten();
    commands.any(|it| matches!(it.command, Command::HandOver(_)))
}

pub(super) async fn take_over(
    node: &Node,
    copy: Arc<Shard>,
    is_first_candidate: bool,
) -> Result<(), ShardCopyError> {
    let (group, seal) = (copy.group(), copy.applied().unwrap_or_default());
    let lock = node.lock_opening().await;
    // With this vote, the successor's own entries get higher terms than the copied ones.
    let bytes = encode_vote(&RaftVote::new(seal.term + 1, node.node_id()));
    append(node, Record::Vote { group, bytes }).await?;
    let successor = node.opener().start(copy, false).await?;
    node.insert_group(successor.clone());
    node.update_shard_table();
    drop(lock);
    node.takeovers().notify_one();
    tracing::info!(group, %seal, "took over the users of a shard");
    if is_first_candidate {
        let _ = timeout(ELECTION_TIMEOUT_MIN, elect_early(&successor)).await;
    }
    Ok(())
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
        let _ = successor.raft().trigger().elect(false).boxed().await;
    }
}

pub(super) async fn discard(node: &Node, group: GroupId) -> Result<(), ShardCopyError> {
    let _lock = node.lock_opening().await;
    if node.group(group).is_some() || node.log().group_state(group).vote.is_some() {
        return Ok(());
    }
    if node.opener().is_unfinished_copy(group) {
        append(node, Record::Drop { group }).await?;
    }
    Ok(remove_files(node, group).await?)
}

async fn append(node: &Node, record: Record) -> Result<(), AppendError> {
    let log = node.log().clone();
    blocking::run_or_panic(move || log.append_wait(vec![record])).await
}

async fn remove_files(node: &Node, group: GroupId) -> io::Result<()> {
    let (files, dir) = (node.options().files.clone(), node.options().data_dir.clone());
    blocking::run_or_panic(move || Shard::remove_files(&files, &dir, group)).await
}
