//! Builds this node's replica of a successor: it imports a snapshot of the predecessor, compares state
//! hashes, follows the committed log up to the seal, and starts Raft.
//!
//! The hashes are compared before the seal, because hashing takes longer than a shard may pause. A
//! copy that cannot reach the seal is discarded. The node then gets an empty replica from the placement.

use std::io;
use std::sync::Arc;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use switchboard_engine::log::{AppendError, Log, ReadError, Record};
use switchboard_engine::{
    ApplyError, Command, EntryPayload, EntryReader, GroupId, HandOverPhase, ImportError, LogId,
    Shard,
};
use tokio::time::{sleep, timeout};

use crate::error::NodeOpenError;
use crate::group::Group;
use crate::limits::{APPEND_BYTES_MAX, HAND_OVER_STEP_PAUSE};
use crate::node::Node;
use crate::openraft::codec::encode_vote;
use crate::openraft::config::ELECTION_TIMEOUT_MIN;
use crate::openraft::snapshot::SnapshotData;
use crate::openraft::transport::HandOverProgress;
use crate::openraft::types::RaftVote;
use crate::{blocking, planted_bugs};

#[derive(Debug, thiserror::Error)]
pub(super) enum ShardCopyError {
    #[error("the hand-over has gone on without this copy")]
    Outdated,
    #[error("the disk has no room for a copy of the shard: free space or enlarge the volume")]
    DiskFull,
    #[error("the copy differs from its shard at entry {0}")]
    Differs(LogId),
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

/// Takes the next step with `copy`, or begins one if that is due.
pub(super) async fn advance(
    node: &Node,
    copy: &mut Option<Arc<Shard>>,
) -> Result<(), ShardCopyError> {
    let is_stored =
        |id: &GroupId| node.group(*id).is_none() && node.opener().is_unfinished_copy(*id);
    let (id, result) = if let Some(shard) = copy.take() {
        (shard.group(), catch_up(node, shard).await)
    } else if let Some(id) = node.log().groups().into_iter().find(is_stored) {
        (id, node.opener().load(id).await.map(Some).map_err(Into::into))
    } else if let Some((predecessor, id)) = find_shard_to_copy(node) {
        (id, import(node, &predecessor, id).await)
    } else {
        return Ok(());
    };
    let Err(error) = result.map(|next| *copy = next) else { return Ok(()) };
    *node.copy_progress().lock() = Default::default();
    let error = if is_useless(node, id, &error) {
        discard(node, id).await.err().unwrap_or(error)
    } else {
        error
    };
    if matches!(error, ShardCopyError::Outdated) {
        return Ok(());
    }
    tracing::warn!(group = id, %error, "copy for a split failed and will be retried");
    *node.copy_progress().lock() =
        (id, HandOverProgress { failure: error.to_string(), ..Default::default() });
    Err(error)
}

/// Any other copy is loaded again later. A seal may rely on it, and no new one can be made then.
fn is_useless(node: &Node, id: GroupId, error: &ShardCopyError) -> bool {
    match error {
        ShardCopyError::Outdated | ShardCopyError::Differs(_) => true,
        ShardCopyError::Open(NodeOpenError::Shard { source, .. }) if source.is_damage() => {
            node.known_nodes().len() > 1
        }
        _ => !node.opener().is_unfinished_copy(id),
    }
}

/// Returns the predecessor and the id of its successor.
fn find_shard_to_copy(node: &Node) -> Option<(Arc<Group>, GroupId)> {
    node.meta().shard().meta(|meta| {
        let range = meta.split()?.range;
        let (predecessor, id) = (node.group(meta.group_of(range))?, range.successor_group());
        let hand_over = predecessor.shard().hand_over()?;
        // A node with a new disk replays old hand-overs, and must not take part in them again.
        let is_due = (hand_over.range, hand_over.phase) == (range, HandOverPhase::Copying)
            && node.is_among(meta, meta.replicas_of(range))
            && node.group(id).is_none();
        is_due.then_some((predecessor, id))
    })
}

async fn import(
    node: &Node,
    predecessor: &Group,
    id: GroupId,
) -> Result<Option<Arc<Shard>>, ShardCopyError> {
    let check_room = |bytes| {
        node.log().space().has_room_for(bytes).then_some(()).ok_or(ShardCopyError::DiskFull)
    };
    let (source, hand_over) = (predecessor.shard(), predecessor.shard().hand_over());
    check_room(2 * (source.stats().message_bytes + source.checkpoint_file_bytes()))?;
    let dir = node.opener().snapshots.clone();
    let file = SnapshotData::Live { shard: source.clone(), dir }.into_file().await?;
    check_room(file.size()?)?;

    let _lock = node.lock_opening().await;
    if source.hand_over() != hand_over || find_shard_to_copy(node).is_none_or(|it| it.1 != id) {
        return Ok(None);
    }
    remove_files(node, id).await?;
    let (copy, from) = (node.opener().load(id).await?, predecessor.id());
    blocking::run_or_panic(move || {
        copy.import_predecessor(from, &mut file.reader()?)?;
        Ok(Some(copy))
    })
    .await
}

/// Returns `None` once the copy has become a replica.
async fn catch_up(node: &Node, copy: Arc<Shard>) -> Result<Option<Arc<Shard>>, ShardCopyError> {
    let hand_over = copy.hand_over().ok_or(ShardCopyError::Outdated)?;
    let predecessor = node.group(hand_over.predecessor).ok_or(ShardCopyError::Outdated)?;
    let verified =
        (copy.group(), HandOverProgress { copied_for: hand_over.id, ..Default::default() });
    let is_verified = *node.copy_progress().lock() == verified;
    let (log, source, target) = (node.log().clone(), predecessor.shard().clone(), copy.clone());
    blocking::run_or_panic(move || {
        if !is_verified {
            verify(&log, &source, &target)?;
        }
        let skips_users = is_verified && planted_bugs::STALE_SUCCESSOR.is_planted();
        follow(&log, source.group(), &target, source.applied().unwrap_or_default(), skips_users)
    })
    .await?;
    if copy.hand_over().is_some_and(|it| it.phase == HandOverPhase::Sealed) {
        return take_over(node, &predecessor, copy).await.map(|()| None);
    }
    *node.copy_progress().lock() = verified;
    Ok(Some(copy))
}

/// A node that is late may find the predecessor sealed. The states then differ by design.
fn verify(log: &Log, predecessor: &Shard, copy: &Shard) -> Result<(), ShardCopyError> {
    let group = copy.group();
    if let Some(upto) = copy.applied().filter(|_| log.group_state(group).last.is_none()) {
        // The log starts after the snapshot.
        log.append_wait(vec![Record::Purge { group, upto }])?;
    }
    let (at, hash) = predecessor.state_hash_for(group);
    follow(log, predecessor.group(), copy, at, false)?;
    if is_copying(copy) && copy.state_hash() != (at, hash) {
        return Err(ShardCopyError::Differs(at));
    }
    Ok(())
}

fn is_copying(copy: &Shard) -> bool {
    copy.hand_over().is_some_and(|it| it.phase == HandOverPhase::Copying)
}

/// Applies and durably appends the predecessor's entries up to `end`, a seal or an abort.
fn follow(
    log: &Log,
    predecessor: GroupId,
    copy: &Shard,
    end: LogId,
    skips_users: bool,
) -> Result<(), ShardCopyError> {
    let group = copy.group();
    while let Some(mut last) = copy.applied().filter(|at| *at < end && is_copying(copy)) {
        // If `end` came with a snapshot, the log may hold entries that were never committed.
        let is_committed = log.log_id_at(predecessor, end.index) == Some(end);
        let entries = log.read(predecessor, last.index + 1..end.index + 1, APPEND_BYTES_MAX)?;
        if !is_committed || entries.first().is_none_or(|(at, _)| at.index != last.index + 1) {
            return Err(ShardCopyError::Outdated);
        }
        let mut records = Vec::new();
        for (log_id, payload) in entries.into_iter().take_while(|_| is_copying(copy)) {
            let is_skipped = skips_users && !has_hand_over_step(&payload);
            copy.apply(log_id, if is_skipped { &EntryPayload::Blank } else { &payload })?;
            records.push(Record::Entry { group, log_id, payload });
            last = log_id;
        }
        records.push(Record::Committed { group, log_id: last });
        log.append_wait(records)?;
    }
    Ok(())
}

/// For [`planted_bugs::STALE_SUCCESSOR`].
fn has_hand_over_step(payload: &EntryPayload) -> bool {
    let EntryPayload::Commands(bytes) = payload else { return false };
    let mut commands = EntryReader::new(bytes.clone()).into_iter().flatten().flatten();
    commands.any(|it| matches!(it.command, Command::HandOver(_)))
}

async fn take_over(
    node: &Node,
    predecessor: &Group,
    copy: Arc<Shard>,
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
    tracing::info!(group, from = predecessor.id(), %seal, "took over half of a shard");
    if predecessor.is_leader() {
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

async fn discard(node: &Node, group: GroupId) -> Result<(), ShardCopyError> {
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
