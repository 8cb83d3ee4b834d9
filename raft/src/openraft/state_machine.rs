//! openraft's state machine: the group's [`Shard`].
//!
//! openraft calls it from one task, which makes that task the shard's only writer.
//!
//! openraft's snapshot is the engine's checkpoint. The
//! [checkpointer](crate::background::checkpointer) takes it outside of openraft, because an error
//! while openraft builds a snapshot stops the group permanently, and a full disk must not do that.
//! The checkpointer then reports the finished checkpoint to openraft, and tells it up to which
//! entry to purge the log.

use std::cell::Cell;
use std::error::Error;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::Stream;
use openraft::entry::RaftEntry as _;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{OptionalSend, Snapshot};
use switchboard_engine::internal::fs::{RetryRule, lacks_descriptors, lacks_space};
use switchboard_engine::{
    CheckpointError, ImportError,
    internal::{EntryPayload, EntryReader, Shard},
};
use tokio::time::{Instant, sleep};
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::apply_notifier::ApplyNotifier;
use super::catch_ups::CatchUps;
use super::checkpoint_wait::CheckpointWait;
use super::convert::{decode_stored_membership, payload_to_engine, to_engine, to_raft};
use super::snapshot::{RaftSnapshot, SnapshotData, SnapshotDir, SnapshotRoom};
use super::types::{RaftLogId, Replies, SnapshotMeta, StoredMembership, TypeConfig};
use crate::limits::SNAPSHOT_CANCEL_INTERVAL;
use crate::overlap::Overlap;
use crate::planted_bugs;
use crate::replica_health::ReplicaHealth;
use crate::tasks;

/// A group applies entries with about this many commands before it lets other tasks run.
const APPLY_COMMANDS_PER_TURN: usize = 64;
/// Pause before work that found no free file descriptor is repeated.
const DESCRIPTOR_RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Pause before a snapshot that found no room on the disk is installed again. It doubles up to the
/// maximum, because each attempt fills the disk.
const SPACE_RETRY_PAUSE_MIN: Duration = Duration::from_millis(500);
const SPACE_RETRY_PAUSE_MAX: Duration = Duration::from_secs(10);

/// The state machine of one group.
pub(crate) struct StateMachine {
    shard: Arc<Shard>,
    health: Arc<ReplicaHealth>,
    notifier: Arc<ApplyNotifier>,
    overlap: Arc<Overlap>,
    snapshots: SnapshotDir,
    in_use: TaskTrackerToken,
    checkpoint_wait: CheckpointWait,
    /// Set once openraft has started. From then on, it asks for a snapshot only to send it.
    pub(crate) catch_ups: Arc<OnceLock<CatchUps>>,
}

impl StateMachine {
    pub(crate) fn new(
        shard: Arc<Shard>,
        health: Arc<ReplicaHealth>,
        notifier: Arc<ApplyNotifier>,
        overlap: Arc<Overlap>,
        snapshots: SnapshotDir,
        in_use: TaskTrackerToken,
    ) -> Self {
        Self {
            shard,
            health,
            notifier,
            overlap,
            snapshots,
            in_use,
            checkpoint_wait: CheckpointWait::default(),
            catch_ups: Arc::default(),
        }
    }

    /// Lets the next entry go first, because the next commit waits for it.
    async fn yield_to_next_entry(&self, is_leader: bool) {
        if !is_leader {
            // A follower writes that entry in the next turn, and answers its leader.
            tasks::wait_turns(2).await;
        } else if self.overlap.is_active() {
            tasks::wait_turns(1).await;
        }
    }

    fn new_snapshot_builder(&self, take_checkpoint: bool) -> SnapshotBuilder {
        SnapshotBuilder {
            shard: self.shard.clone(),
            snapshots: self.snapshots.clone(),
            take_checkpoint,
            _in_use: self.in_use.clone(),
        }
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<RaftLogId>, StoredMembership)> {
        let membership =
            decode_stored_membership(self.shard.membership()).map_err(io::Error::other)?;
        Ok((self.shard.applied().map(to_raft), membership))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut commands = 0;
        let mut is_first = true;
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            if is_first {
                is_first = false;
                self.yield_to_next_entry(responder.is_some()).await;
            }
            if self.shard.is_checkpoint_outrun() {
                self.checkpoint_wait.pause(&self.shard).await;
            }
            let log_id = to_engine(&entry.log_id());
            let mut payload = payload_to_engine(entry.payload);
            if planted_bugs::APPLY_BY_WALL_CLOCK.is_planted() {
                payload = replace_stamp(self.notifier.log_time.clock_ms(), payload);
            }
            let before_ms = self.shard.log_time_ms();
            let replies = self.shard.apply(log_id, &payload).map_err(io::Error::other)?;
            self.health.hash_if_due(before_ms);
            commands += replies.len().max(1);
            let replies = Replies::new(replies);
            self.notifier.log_time.set_calendar(self.shard.calendar());
            self.notifier.notify_entry(log_id, payload, &replies);
            if let Some(responder) = responder {
                responder.send(replies);
            }
            if commands >= APPLY_COMMANDS_PER_TURN {
                commands = 0;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    /// Without `force`, the builder reports the existing checkpoint and takes no new one.
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        (force || self.shard.checkpoint_meta().is_some()).then(|| self.new_snapshot_builder(force))
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.new_snapshot_builder(true)
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> io::Result<()> {
        let file = snapshot.into_file().await?;
        let bytes = file.size();
        let _installation = self.snapshots.begin_installation(self.shard.group());
        let shard = self.shard.clone();
        let expected = meta.clone();
        let install = move |should_retry: RetryRule<'_>| {
            let found = file.read_meta()?;
            if found != expected {
                let message = format!("snapshot file holds {found}, expected {expected}");
                return Err(io::Error::new(io::ErrorKind::InvalidData, message));
            }
            file.install(&shard, should_retry)
        };
        RoomWait::new(&self.shard, &self.snapshots, bytes).run(install).await?;
        tracing::info!(group = self.shard.group(), bytes, "snapshot installed");
        self.notifier.log_time.set_calendar(self.shard.calendar());
        self.notifier.notify_snapshot(self.shard.applied(), self.shard.log_time_ms());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        let mut snapshot = self.new_snapshot_builder(false).current_checkpoint()?;
        // openraft replicates from the entry after this one. With the checkpoint's entry, it would send
        // all the log since then, although the export has it.
        if let Some(snapshot) = &mut snapshot
            && let Some(catch_ups) = self.catch_ups.get()
        {
            let included = catch_ups.find_included_entry(self.shard.applied()).map(to_raft);
            snapshot.meta.last_log_id = snapshot.meta.last_log_id.max(included);
        }
        Ok(snapshot)
    }
}

/// Repeats the work on a snapshot while it lacks file descriptors or disk space. Any error stops the
/// group.
///
/// A check of the free space beforehand is not enough: it shows no quota, and other files grow too.
#[derive(Clone)]
struct RoomWait {
    shard: Arc<Shard>,
    room: Arc<SnapshotRoom>,
    snapshot_bytes: u64,
    space_pause: Cell<Duration>,
}

impl RoomWait {
    fn new(shard: &Arc<Shard>, snapshots: &SnapshotDir, snapshot_bytes: u64) -> Self {
        let space_pause = Cell::new(SPACE_RETRY_PAUSE_MIN);
        Self { shard: shard.clone(), room: snapshots.room().clone(), snapshot_bytes, space_pause }
    }

    /// `work` blocks. It gets a rule for the steps after which it could not begin again.
    async fn run(
        self,
        work: impl FnOnce(RetryRule<'_>) -> io::Result<()> + Clone + Send + 'static,
    ) -> io::Result<()> {
        loop {
            let work = work.clone();
            let wait = self.clone();
            let attempt = tasks::run_blocking(move || work(&|error| wait.block_after(error)));
            let Err(error) = attempt.await.map_err(io::Error::other)? else {
                self.room.end_problem(self.shard.group());
                return Ok(());
            };
            let Some(pause) = self.choose_pause(&error) else { return Err(error) };
            let retry_at = Instant::now() + pause;
            while Instant::now() < retry_at && !self.shard.is_closing() {
                sleep(SNAPSHOT_CANCEL_INTERVAL).await;
            }
            if self.shard.is_closing() {
                return Err(error);
            }
        }
    }

    /// Pauses the calling thread, and returns whether to try again.
    fn block_after(&self, error: &(dyn Error + 'static)) -> bool {
        let Some(mut pause) = self.choose_pause(error) else { return false };
        while !pause.is_zero() && !self.shard.is_closing() {
            std::thread::sleep(SNAPSHOT_CANCEL_INTERVAL);
            pause = pause.saturating_sub(SNAPSHOT_CANCEL_INTERVAL);
        }
        !self.shard.is_closing()
    }

    /// `None` if the error will not pass.
    fn choose_pause(&self, error: &(dyn Error + 'static)) -> Option<Duration> {
        if lacks_descriptors(error) {
            return Some(DESCRIPTOR_RETRY_PAUSE);
        }
        if !is_disk_full(error) {
            return None;
        }
        let group = self.shard.group();
        let snapshot_bytes = self.snapshot_bytes;
        tracing::warn!(group, snapshot_bytes, %error, "snapshot waits for room on the disk");
        self.room.note_failed_write(group, snapshot_bytes);
        let pause = self.space_pause.get();
        self.space_pause.set((2 * pause).min(SPACE_RETRY_PAUSE_MAX));
        Some(pause)
    }
}

fn is_disk_full(error: &(dyn Error + 'static)) -> bool {
    if let Some(error) = error.downcast_ref::<io::Error>() {
        return lacks_space(error) || error.get_ref().is_some_and(|cause| is_disk_full(cause));
    }
    if let Some(ImportError::Checkpoint(error)) = error.downcast_ref::<ImportError>() {
        return error.is_disk_full();
    }
    match error.downcast_ref::<CheckpointError>() {
        Some(error) => error.is_disk_full(),
        None => error.source().is_some_and(is_disk_full),
    }
}

/// Replaces the stamp of an entry, for [`planted_bugs::APPLY_BY_WALL_CLOCK`].
fn replace_stamp(stamp_ms: u64, payload: EntryPayload) -> EntryPayload {
    let EntryPayload::Commands(bytes) = &payload else { return payload };
    let Ok(reader) = EntryReader::new(bytes.clone()) else { return payload };
    let mut builder = switchboard_engine::internal::EntryBuilder::new(stamp_ms);
    for decoded in reader.into_iter().map_while(Result::ok) {
        // All commands were in one entry before, so they fit.
        let _ = builder.push(&decoded.command);
    }
    EntryPayload::Commands(builder.finish())
}

/// Reports the shard's checkpoint to openraft as a snapshot.
pub(crate) struct SnapshotBuilder {
    shard: Arc<Shard>,
    snapshots: SnapshotDir,
    /// Whether to take a new checkpoint first.
    take_checkpoint: bool,
    _in_use: TaskTrackerToken,
}

impl SnapshotBuilder {
    fn current_checkpoint(&self) -> io::Result<Option<RaftSnapshot>> {
        let Some(checkpoint) = self.shard.checkpoint_meta() else { return Ok(None) };
        let meta = SnapshotMeta {
            last_log_id: Some(to_raft(checkpoint.at)),
            last_membership: decode_stored_membership(checkpoint.membership)
                .map_err(io::Error::other)?,
        };
        Ok(Some(Snapshot { meta, snapshot: self.snapshot_data() }))
    }

    fn snapshot_data(&self) -> SnapshotData {
        SnapshotData::Live { shard: self.shard.clone(), dir: self.snapshots.clone() }
    }
}

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        // Before the first entry there is no state to checkpoint, and an empty snapshot is correct.
        if self.take_checkpoint && self.shard.applied().is_some() {
            let shard = self.shard.clone();
            let bytes = shard.live_bytes();
            let take =
                move |_: RetryRule<'_>| shard.checkpoint().map(drop).map_err(io::Error::other);
            RoomWait::new(&self.shard, &self.snapshots, bytes).run(take).await?;
        }
        let current = self.current_checkpoint()?;
        Ok(current.unwrap_or_else(|| Snapshot {
            meta: SnapshotMeta::default(),
            snapshot: self.snapshot_data(),
        }))
    }
}
