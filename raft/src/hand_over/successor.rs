//! Builds this node's replica of a successor: it imports a snapshot of the predecessor, compares state
//! hashes, follows the committed log up to the seal, and starts Raft.
//!
//! The hashes are compared before the seal, because hashing takes longer than a shard may pause. A
//! copy that cannot reach the seal is discarded. The node then gets an empty replica from the placement.

use std::sync::Arc;

use switchboard_engine::log::Log;
use switchboard_engine::{GroupId, HandOverPhase, LogId, Shard};

use super::arrival;
use super::copy::{self, ShardCopyError, discard, is_copying};
use crate::error::NodeOpenError;
use crate::group::Group;
use crate::node::Node;
use crate::openraft::snapshot::SnapshotData;
use crate::openraft::transport::HandOverProgress;
use crate::{blocking, planted_bugs};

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
    } else if let Some(id) = arrival::find_due(node) {
        (id, arrival::import(node, id).await)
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
    if matches!(error, ShardCopyError::Outdated | ShardCopyError::Interrupted) {
        return Ok(());
    }
    tracing::warn!(group = id, %error, "copy of a shard failed and will be retried");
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
        let is_due = (hand_over.successor, hand_over.phase) == (id, HandOverPhase::Copying)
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
    let (source, hand_over) = (predecessor.shard(), predecessor.shard().hand_over());
    copy::check_room(node, 2 * (source.stats().message_bytes + source.checkpoint_file_bytes()))?;
    let dir = node.opener().snapshots.clone();
    let file = SnapshotData::Live { shard: source.clone(), dir }.into_file().await?;
    copy::check_room(node, file.size()?)?;
    let is_still_due =
        || source.hand_over() == hand_over && find_shard_to_copy(node).is_some_and(|it| it.1 == id);
    copy::import(node, id, file, is_still_due).await
}

/// Returns `None` once the copy has become a replica.
async fn catch_up(node: &Node, copy: Arc<Shard>) -> Result<Option<Arc<Shard>>, ShardCopyError> {
    let hand_over = copy.hand_over().ok_or(ShardCopyError::Outdated)?;
    if hand_over.is_move() {
        return arrival::catch_up(node, copy).await.map(|()| None);
    }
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
        return copy::take_over(node, copy, predecessor.is_leader()).await.map(|()| None);
    }
    *node.copy_progress().lock() = verified;
    Ok(Some(copy))
}

/// A node that is late may find the predecessor sealed. The states then differ by design.
fn verify(log: &Log, predecessor: &Shard, copy: &Shard) -> Result<(), ShardCopyError> {
    copy::begin_log(log, copy)?;
    let (at, hash) = predecessor.state_hash_for(copy.group());
    follow(log, predecessor.group(), copy, at, false)?;
    if is_copying(copy) && copy.state_hash() != (at, hash) {
        return Err(ShardCopyError::Differs(at));
    }
    Ok(())
}

/// Applies and durably appends the predecessor's entries up to `end`, a seal or an abort.
fn follow(
    log: &Log,
    predecessor: GroupId,
    copy: &Shard,
    end: LogId,
    skips_users: bool,
) -> Result<(), ShardCopyError> {
    while let Some(last) = copy.applied().filter(|at| *at < end && is_copying(copy)) {
        let entries = copy::read_committed(log, predecessor, last.index, end)?;
        copy::apply_entries(log, copy, entries, skips_users)?;
    }
    Ok(())
}
