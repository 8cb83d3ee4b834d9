//! Builds this node's replica of a successor whose predecessor is in another cell. The steps are
//! those of a split, but snapshot, hash and entries come over the network, and the copy gets new
//! voters at the end.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use openraft::Membership;
use switchboard_engine::internal::codec::ByteReader;
use switchboard_engine::{
    GroupId, LogId,
    internal::{CellMove, EntryPayload, MetaState, Shard, replayed::FORMAT_DATES},
};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::copy::{self, CopyInstaller, ShardCopyError, is_copying};
use super::monitor::HandOverMonitor;
use crate::cell_client::call_address;
use crate::cell_protocol::{CellRequest, CopyPart};
use crate::limits::{CELL_REPORT_WAIT_MAX, CELL_STEP_PAUSE};
use crate::local_node::{GroupTable, LocalNode};
use crate::openraft::codec::encode_membership;
use crate::openraft::transport::HandOverProgress;
use crate::openraft::wire::read_engine_entry;
use crate::{planted_bugs, tasks};

/// Time for another cell to export or hash a whole shard.
const CELL_COPY_WAIT_MAX: Duration = Duration::from_secs(1_800);

/// Returns the arriving move if its replicas must begin as copies. Once the move is decided, a node
/// without a copy gets an empty replica instead. A shard with only one replica always needs the
/// copy.
pub(crate) fn find_open(meta: &MetaState) -> Option<&CellMove> {
    let map = meta.cells()?;
    map.arrival
        .as_ref()
        .filter(|it| !map.is_decided(it.successor) || meta.replicas_of(it.range()).len() == 1)
}

/// The successor of an arriving shard that this node has to copy.
pub(super) fn find_due(local: &LocalNode, groups: &GroupTable) -> Option<GroupId> {
    let due = groups.read_meta(|meta| {
        find_open(meta)
            .filter(|it| local.is_among(meta, meta.replicas_of(it.range())))
            .map(|it| it.successor)
    });
    due.filter(|id| groups.get(*id).is_none())
}

/// Reads an arriving shard from the replicas of its predecessor.
pub(super) struct ShardArrival<'a> {
    local: &'a LocalNode,
    groups: &'a GroupTable,
    monitor: &'a HandOverMonitor,
    stop: &'a CancellationToken,
    successor: GroupId,
    /// Selects the replica to ask.
    turn: usize,
}

impl<'a> ShardArrival<'a> {
    pub(super) fn new(
        local: &'a LocalNode,
        groups: &'a GroupTable,
        monitor: &'a HandOverMonitor,
        stop: &'a CancellationToken,
        successor: GroupId,
    ) -> Self {
        Self { local, groups, monitor, stop, successor, turn: local.id() as usize }
    }

    /// Downloads a snapshot and loads it as the copy. Returns `None` if the copy is no longer due.
    pub(super) async fn import(
        mut self,
        installer: &CopyInstaller,
    ) -> Result<Option<Arc<Shard>>, ShardCopyError> {
        let mut partial = installer.snapshots().create_partial()?;
        let mut origin = None;
        loop {
            let mut response = self.read(CopyPart::Snapshot(partial.bytes())).await?;
            self.report(false, String::new());
            let index = response.u64()?;
            let size = response.u64()?;
            if *origin.get_or_insert((self.turn, index, size)) != (self.turn, index, size) {
                // The snapshots of two replicas differ in their bytes.
                partial = installer.snapshots().create_partial()?;
                origin = None;
                continue;
            }
            installer.check_room(size.saturating_mul(2).saturating_sub(partial.bytes()))?;
            let chunk = response.bytes(response.remaining())?;
            partial = tasks::run_or_panic(move || partial.write(&chunk).map(|()| partial)).await?;
            if partial.bytes() >= size {
                let is_still_due = || find_due(self.local, self.groups) == Some(self.successor);
                return installer.import(self.successor, partial.finish(), &is_still_due).await;
            }
        }
    }

    /// Returns when the copy has become a replica.
    pub(super) async fn catch_up(
        mut self,
        installer: &CopyInstaller,
        copy: Arc<Shard>,
    ) -> Result<(), ShardCopyError> {
        let log = self.local.log().clone();
        let target = copy.clone();
        tasks::run_or_panic(move || copy::begin_log(&log, &target)).await?;
        // The other cell may run the release before, in any format.
        if is_copying(&copy) && copy.format() >= FORMAT_DATES {
            // The clocks of the two cells may differ, so only this tells how long the move takes.
            let log_time_ms = self.read(CopyPart::Time).await?.u64()?;
            installer.clocks().observe_arrival(self.successor, log_time_ms);
        }
        self.verify(&copy).await?;
        while is_copying(&copy) {
            let is_current = self.follow(&copy, u64::MAX).await?;
            self.report(is_current, String::new());
        }
        let range = copy.hand_over().ok_or(ShardCopyError::Outdated)?.range;
        let nodes = self.groups.read_meta(|meta| meta.replicas_of(range).to_vec());
        // The placement cannot change during the arrival. So every copy gets the same entry.
        self.read_move()?;
        let voters = encode_membership(&Membership::new_with_defaults(
            vec![BTreeSet::from_iter(nodes.clone())],
            [],
        ));
        if copy.membership().is_none_or(|(_, old)| old != voters) {
            let log = self.local.log().clone();
            let target = copy.clone();
            let seal = copy.applied().unwrap_or_default();
            let entry = (LogId::new(seal.term, seal.index + 1), EntryPayload::Membership(voters));
            tasks::run_or_panic(move || copy::apply_entries(&log, &target, vec![entry], false))
                .await?;
        }
        let is_first_candidate =
            nodes.iter().cycle().nth(range.shard() as usize) == Some(&self.local.id());
        installer.take_over(copy, is_first_candidate).await
    }

    /// Returns the move, and whether it is decided.
    fn read_move(&self) -> Result<(CellMove, bool), ShardCopyError> {
        let found = self.groups.read_meta(|meta| {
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
        self.monitor.report_copy(
            self.successor,
            HandOverProgress { copied_for, failure, ..Default::default() },
        );
    }

    /// Asks one replica after the other for as long as the move lasts.
    fn read(&mut self, part: CopyPart) -> BoxFuture<'_, Result<ByteReader, ShardCopyError>> {
        Box::pin(async move {
            let request = CellRequest::Copy(self.successor, part).encode(false);
            let started = Instant::now();
            loop {
                let sources = self.read_move()?.0.sources;
                let address = sources
                    .get(self.turn % sources.len().max(1))
                    .ok_or(ShardCopyError::Outdated)?;
                let call = call_address(
                    self.local.transport(),
                    address,
                    request.clone(),
                    CELL_COPY_WAIT_MAX,
                );
                match self.stop.run_until_cancelled(call).await {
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
        })
    }

    /// Applies the next entries, up to the index `end`. Returns whether the replica had no further
    /// ones.
    async fn follow(&mut self, copy: &Arc<Shard>, end: u64) -> Result<bool, ShardCopyError> {
        let mut response = self.read(CopyPart::Entries(applied_index(copy))).await?;
        let last = response.u64()?;
        let mut entries = Vec::new();
        while response.remaining() > 0 {
            entries.push(read_engine_entry(&mut response)?);
        }
        entries.retain(|(at, _)| at.index <= end);
        let log = self.local.log().clone();
        let target = copy.clone();
        let skips_users = end == u64::MAX && planted_bugs::STALE_SUCCESSOR.is_planted();
        tasks::run_or_panic(move || copy::apply_entries(&log, &target, entries, skips_users))
            .await?;
        Ok(applied_index(copy) >= last)
    }

    async fn verify(&mut self, copy: &Arc<Shard>) -> Result<(), ShardCopyError> {
        // After the decision, users wait for the copy.
        while is_copying(copy) && !self.read_move()?.1 {
            let mut response = self.read(CopyPart::Hash).await?;
            let index = response.u64()?;
            let expected = u128::from_le_bytes(response.array()?);
            while applied_index(copy) < index && is_copying(copy) {
                self.follow(copy, index).await?;
            }
            if applied_index(copy) == index && is_copying(copy) {
                let target = copy.clone();
                let (at, hash) = tasks::run_or_panic(move || target.state_hash()).await;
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
