//! Builds this node's replica of a successor: it imports a snapshot of the predecessor, compares
//! state hashes, follows the committed log up to the seal, and starts Raft.
//!
//! The hashes are compared before the seal, because hashing takes longer than a shard may pause. A
//! copy that cannot reach the seal is discarded. The node then gets an empty replica from the
//! placement.
//!
//! A node that finishes its copy only after the seal compares no hash. `shard compare` checks it
//! against the others.

use std::{sync::Arc, time::Duration};

use switchboard_engine::internal::budget::{Urgency, pause_if_due};
use switchboard_engine::internal::log::Log;
use switchboard_engine::{
    GroupId, LogId,
    internal::{HandOverPhase, Shard},
};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::arrival::{self, ShardArrival};
use super::copy::{self, CopyInstaller, ShardCopyError, is_copying};
use super::monitor::HandOverMonitor;
use crate::error::NodeOpenError;
use crate::group::Group;
use crate::limits::SNAPSHOT_BUFFER_BYTES;
use crate::local_node::{GroupTable, LocalNode};
use crate::openraft::transport::HandOverProgress;
use crate::split_memory::SplitMemory;
use crate::{planted_bugs, tasks};

/// How often a verified copy follows its shard's log before it is reported as ready.
const COPY_CATCH_UP_PASSES: usize = 4;
/// The pause after a failed copy of a shard. Meanwhile the shard can purge its log.
const HAND_OVER_RETRY_PAUSE: Duration = Duration::from_secs(10);

/// The task that makes this node's copies of shards, one at a time.
pub(crate) struct ShardCopier {
    local: Arc<LocalNode>,
    groups: Arc<GroupTable>,
    installer: CopyInstaller,
    monitor: Arc<HandOverMonitor>,
    stop: CancellationToken,
}

impl ShardCopier {
    pub(crate) fn new(
        local: Arc<LocalNode>,
        groups: Arc<GroupTable>,
        installer: CopyInstaller,
        monitor: Arc<HandOverMonitor>,
        stop: CancellationToken,
    ) -> Self {
        Self { local, groups, installer, monitor, stop }
    }

    pub(crate) async fn run(self) {
        let mut copy = None;
        while !self.stop.is_cancelled() {
            if self.advance(&mut copy).await.is_ok() {
                let pause = super::pause(self.groups.meta(), copy.is_some());
                self.stop.run_until_cancelled(pause).await;
            } else {
                self.stop.run_until_cancelled(sleep(HAND_OVER_RETRY_PAUSE)).await;
                self.monitor.forget_copy();
            }
        }
    }

    fn arrival(&self, successor: GroupId) -> ShardArrival<'_> {
        ShardArrival::new(&self.local, &self.groups, &self.monitor, &self.stop, successor)
    }

    /// Takes the next step with `copy`, or begins one if that is due.
    async fn advance(&self, copy: &mut Option<Arc<Shard>>) -> Result<(), ShardCopyError> {
        let is_stored =
            |id: &GroupId| self.groups.get(*id).is_none() && self.installer.has_unfinished(*id);
        let (id, result) = if let Some(shard) = copy.take() {
            (shard.group(), self.catch_up(shard).await)
        } else if let Some(id) = self.local.log().groups().into_iter().find(is_stored) {
            (id, self.installer.load(id).await.map(Some))
        } else if let Some((predecessor, id)) = self.find_shard_to_copy() {
            (id, self.import(&predecessor, id).await)
        } else if let Some(id) = arrival::find_due(&self.local, &self.groups) {
            (id, self.arrival(id).import(&self.installer).await)
        } else {
            return Ok(());
        };
        let Err(error) = result.map(|next| *copy = next) else { return Ok(()) };
        self.monitor.forget_copy();
        let error = if self.is_useless(id, &error) {
            self.installer.discard(id).await.err().unwrap_or(error)
        } else {
            error
        };
        if matches!(error, ShardCopyError::Outdated | ShardCopyError::Interrupted) {
            return Ok(());
        }
        tracing::warn!(group = id, %error, "copy of a shard failed and will be retried");
        self.monitor
            .report_copy(id, HandOverProgress { failure: error.to_string(), ..Default::default() });
        Err(error)
    }

    /// Whether a failed copy should be discarded. A copy that is kept is loaded again later: a seal
    /// may rely on it, and no new copy can be made after the seal.
    fn is_useless(&self, id: GroupId, error: &ShardCopyError) -> bool {
        match error {
            ShardCopyError::Outdated | ShardCopyError::Differs(_) => true,
            ShardCopyError::Open(NodeOpenError::Shard { source, .. }) if source.is_damage() => {
                self.groups.known_nodes().len() > 1
            }
            _ => !self.installer.has_unfinished(id),
        }
    }

    /// Returns the predecessor and the id of its successor.
    fn find_shard_to_copy(&self) -> Option<(Arc<Group>, GroupId)> {
        self.groups.read_meta(|meta| {
            let range = meta.split()?.range;
            let predecessor = self.groups.get(meta.group_of(range))?;
            let id = range.successor_group();
            let hand_over = predecessor.shard().hand_over()?;
            // A node with a new disk replays old hand-overs, and must not take part in them again.
            let is_due = (hand_over.successor, hand_over.phase) == (id, HandOverPhase::Copying)
                && self.local.is_among(meta, meta.replicas_of(range))
                && self.groups.get(id).is_none();
            is_due.then_some((predecessor, id))
        })
    }

    async fn import(
        &self,
        predecessor: &Group,
        id: GroupId,
    ) -> Result<Option<Arc<Shard>>, ShardCopyError> {
        let source = predecessor.shard();
        let hand_over = predecessor.shard().hand_over();
        let memory = SplitMemory::measure(self.local.machine_bytes(), &self.groups.by_shard());
        memory.check_copy(source.memory()).map_err(ShardCopyError::MemoryFull)?;
        self.installer.check_room(source.snapshot_bytes() + source.live_bytes())?;
        let snapshots = self.installer.snapshots();
        let file = if tasks::has_threads() {
            snapshots.stream(source.clone(), Urgency::Normal).await?
        } else {
            snapshots.export(source.clone(), drop).await?
        };
        self.installer.check_room(file.size())?;
        let is_still_due = || {
            source.hand_over() == hand_over
                && self.find_shard_to_copy().is_some_and(|(_, successor)| successor == id)
        };
        self.installer.import(id, file, &is_still_due).await
    }

    /// Returns `None` once the copy has become a replica.
    async fn catch_up(&self, copy: Arc<Shard>) -> Result<Option<Arc<Shard>>, ShardCopyError> {
        let hand_over = copy.hand_over().ok_or(ShardCopyError::Outdated)?;
        if hand_over.is_move() {
            return self.arrival(copy.group()).catch_up(&self.installer, copy).await.map(|()| None);
        }
        let predecessor = self.groups.get(hand_over.predecessor).ok_or(ShardCopyError::Outdated)?;
        let verified = HandOverProgress { copied_for: hand_over.id, ..Default::default() };
        let is_verified = self.monitor.copy_progress(copy.group()) == verified;
        let log = self.local.log().clone();
        let source = predecessor.shard().clone();
        let target = copy.clone();
        tasks::run_or_panic(move || {
            if !is_verified {
                verify(&log, &source, &target)?;
                // The seal pauses users for as long as the copy is behind. Each pass leaves less.
                for _ in 0..COPY_CATCH_UP_PASSES {
                    follow(
                        &log,
                        source.group(),
                        &target,
                        source.applied().unwrap_or_default(),
                        false,
                    )?;
                }
            }
            let skips_users = is_verified && planted_bugs::STALE_SUCCESSOR.is_planted();
            follow(&log, source.group(), &target, source.applied().unwrap_or_default(), skips_users)
        })
        .await?;
        if copy.hand_over().is_some_and(|it| it.phase == HandOverPhase::Sealed) {
            return self.installer.take_over(copy, predecessor.is_leader()).await.map(|()| None);
        }
        self.monitor.report_copy(copy.group(), verified);
        Ok(Some(copy))
    }
}

/// Compares the state hashes of the copy and its predecessor. A late node may find the predecessor
/// sealed. The two states then differ by design, and are not compared.
fn verify(log: &Log, predecessor: &Shard, copy: &Shard) -> Result<(), ShardCopyError> {
    let _job = copy.begin_job(Urgency::Normal);
    copy::begin_log(log, copy)?;
    if !is_copying(predecessor) {
        return Ok(());
    }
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
        pause_if_due();
        let entries =
            copy::read_committed(log, predecessor, last.index, end, SNAPSHOT_BUFFER_BYTES)?;
        copy::apply_entries(log, copy, entries, skips_users)?;
    }
    Ok(())
}
