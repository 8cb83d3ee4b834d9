//! Builds this node's replica of a successor whose predecessor is in another cell. The steps are those of a
//! split, but snapshot, hash and entries come over the network, and the copy gets new voters at the end.

use std::collections::BTreeSet;
use std::sync::Arc;

use openraft::Membership;
use switchboard_engine::codec::ByteReader;
use switchboard_engine::{CellMove, EntryPayload, GroupId, LogId, MetaState, Shard};
use tokio::time::{Instant, sleep};

use super::copy::{self, ShardCopyError, is_copying};
use crate::cell_protocol::{CellRequest, CopyPart};
use crate::limits::{CELL_COPY_WAIT_MAX, CELL_REPORT_WAIT_MAX, CELL_STEP_PAUSE};
use crate::node::Node;
use crate::openraft::codec::encode_membership;
use crate::openraft::transport::HandOverProgress;
use crate::openraft::wire::read_engine_entry;
use crate::{blocking, planted_bugs};

/// The arrival whose replicas must begin as copies. After the decision, a node without a copy gets an empty
/// replica instead, unless it has the only one.
pub(crate) fn find_open(meta: &MetaState) -> Option<&CellMove> {
    let map = meta.cells()?;
    map.arrival
        .as_ref()
        .filter(|it| !map.is_decided(it.successor) || meta.replicas_of(it.range()).len() == 1)
}

pub(super) fn find_due(node: &Node) -> Option<GroupId> {
    let due = node.meta().shard().meta(|meta| {
        find_open(meta)
            .filter(|it| node.is_among(meta, meta.replicas_of(it.range())))
            .map(|it| it.successor)
    });
    due.filter(|id| node.group(*id).is_none())
}

/// `None` unless the group is arriving. `copied_for` names it, after the decision even without a copy.
pub(super) fn progress(node: &Node, id: GroupId) -> Option<HandOverProgress> {
    let arrival = node.meta().shard().meta(|meta| meta.cells()?.arrival.clone());
    arrival.filter(|it| it.successor == id)?;
    let Some(group) = node.group(id) else {
        let (reported_for, progress) = node.copy_progress().lock().clone();
        let mut progress = if reported_for == id { progress } else { HandOverProgress::default() };
        if node.meta().shard().meta(|meta| meta.cells().is_some_and(|map| map.is_decided(id))) {
            progress.copied_for = id.into();
        }
        return Some(progress);
    };
    let has_taken_over = group.shard().is_initialized() && group.shard().hand_over().is_none();
    Some(HandOverProgress {
        copied_for: id.into(),
        has_taken_over,
        is_done: true,
        failure: String::new(),
    })
}

/// The replicas of the predecessor.
struct RemoteShard<'a> {
    node: &'a Node,
    successor: GroupId,
    /// Selects the replica to ask.
    turn: usize,
}

impl<'a> RemoteShard<'a> {
    fn new(node: &'a Node, successor: GroupId) -> Self {
        Self { node, successor, turn: node.node_id() as usize }
    }

    /// Also returns whether the move is decided.
    fn arrival(&self) -> Result<(CellMove, bool), ShardCopyError> {
        let found = self.node.meta().shard().meta(|meta| {
            let map = meta.cells()?;
            Some((
                map.arrival.clone().filter(|it| it.successor == self.successor),
                map.is_decided(self.successor),
            ))
        });
        match found {
            Some((Some(arrival), is_decided)) => Ok((arrival, is_decided)),
            Some((None, true)) => Err(ShardCopyError::Outdated),
            _ => Err(ShardCopyError::Interrupted),
        }
    }

    fn report(&self, is_ready: bool, failure: String) {
        let copied_for = if is_ready { self.successor.into() } else { 0 };
        *self.node.copy_progress().lock() =
            (self.successor, HandOverProgress { copied_for, failure, ..Default::default() });
    }

    /// Asks one replica after the other for as long as the move lasts.
    async fn read(&mut self, part: CopyPart) -> Result<ByteReader, ShardCopyError> {
        let (request, started) =
            (CellRequest::Copy(self.successor, part).encode(false), Instant::now());
        loop {
            let sources = self.arrival()?.0.sources;
            let address =
                sources.get(self.turn % sources.len().max(1)).ok_or(ShardCopyError::Outdated)?;
            let call = self.node.call_address(address, request.clone(), CELL_COPY_WAIT_MAX);
            match self.node.stop_token().run_until_cancelled(call).await {
                None => return Err(ShardCopyError::Interrupted),
                Some(Ok(bytes)) => return Ok(ByteReader::new(bytes)),
                Some(Err(error)) if started.elapsed() > CELL_REPORT_WAIT_MAX => {
                    self.report(false, error.to_string())
                }
                Some(Err(_)) => self.report(false, String::new()),
            }
            self.turn = self.turn.wrapping_add(1);
            sleep(CELL_STEP_PAUSE).await;
        }
    }

    /// Applies the next entries, up to the index `end`. Returns whether the replica had no further ones.
    async fn follow(&mut self, copy: &Arc<Shard>, end: u64) -> Result<bool, ShardCopyError> {
        let mut response = self.read(CopyPart::Entries(applied_index(copy))).await?;
        let (last, mut entries) = (response.u64()?, Vec::new());
        while response.remaining() > 0 {
            entries.push(read_engine_entry(&mut response)?);
        }
        entries.retain(|(at, _)| at.index <= end);
        let (log, target) = (self.node.log().clone(), copy.clone());
        let skips_users = end == u64::MAX && planted_bugs::STALE_SUCCESSOR.is_planted();
        blocking::run_or_panic(move || copy::apply_entries(&log, &target, entries, skips_users))
            .await?;
        Ok(applied_index(copy) >= last)
    }

    async fn verify(&mut self, copy: &Arc<Shard>) -> Result<(), ShardCopyError> {
        // After the decision, users wait for the copy.
        while is_copying(copy) && !self.arrival()?.1 {
            let mut response = self.read(CopyPart::Hash).await?;
            let (index, expected) = (response.u64()?, u128::from_le_bytes(response.array()?));
            while applied_index(copy) < index && is_copying(copy) {
                self.follow(copy, index).await?;
            }
            if applied_index(copy) == index && is_copying(copy) {
                let target = copy.clone();
                let (at, hash) = blocking::run_or_panic(move || target.state_hash()).await;
                return if hash == expected { Ok(()) } else { Err(ShardCopyError::Differs(at)) };
            }
            self.turn = self.turn.wrapping_add(1);
        }
        Ok(())
    }
}

fn applied_index(copy: &Shard) -> u64 {
    copy.applied().map_or(0, |at| at.index)
}

pub(super) async fn import(node: &Node, id: GroupId) -> Result<Option<Arc<Shard>>, ShardCopyError> {
    let (mut source, mut partial, mut origin) =
        (RemoteShard::new(node, id), node.begin_snapshot()?, None);
    loop {
        let mut response = source.read(CopyPart::Snapshot(partial.bytes())).await?;
        source.report(false, String::new());
        let (index, size) = (response.u64()?, response.u64()?);
        if *origin.get_or_insert((source.turn, index, size)) != (source.turn, index, size) {
            // The snapshots of two replicas differ in their bytes.
            (partial, origin) = (node.begin_snapshot()?, None);
            continue;
        }
        copy::check_room(node, size.saturating_mul(2).saturating_sub(partial.bytes()))?;
        let chunk = response.bytes(response.remaining())?;
        partial = blocking::run_or_panic(move || partial.write(&chunk).map(|()| partial)).await?;
        if partial.bytes() >= size {
            return copy::import(node, id, partial.finish(), || find_due(node) == Some(id)).await;
        }
    }
}

/// Returns when the copy has become a replica.
pub(super) async fn catch_up(node: &Node, copy: Arc<Shard>) -> Result<(), ShardCopyError> {
    let mut source = RemoteShard::new(node, copy.group());
    let (log, target) = (node.log().clone(), copy.clone());
    blocking::run_or_panic(move || copy::begin_log(&log, &target)).await?;
    source.verify(&copy).await?;
    while is_copying(&copy) {
        let is_current = source.follow(&copy, u64::MAX).await?;
        source.report(is_current, String::new());
    }
    let range = copy.hand_over().ok_or(ShardCopyError::Outdated)?.range;
    let nodes = node.meta().shard().meta(|meta| meta.replicas_of(range).to_vec());
    // The placement cannot change during the arrival. So every copy gets the same entry.
    source.arrival()?;
    let voters = encode_membership(&Membership::new_with_defaults(
        vec![BTreeSet::from_iter(nodes.clone())],
        [],
    ));
    if copy.membership().is_none_or(|(_, old)| old != voters) {
        let (log, target, seal) =
            (node.log().clone(), copy.clone(), copy.applied().unwrap_or_default());
        let entry = (LogId::new(seal.term, seal.index + 1), EntryPayload::Membership(voters));
        blocking::run_or_panic(move || copy::apply_entries(&log, &target, vec![entry], false))
            .await?;
    }
    let is_first_candidate =
        nodes.iter().cycle().nth(range.shard() as usize) == Some(&node.node_id());
    copy::take_over(node, copy, is_first_candidate).await
}
