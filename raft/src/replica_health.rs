//! What one replica may still do. The [health monitor](crate::health) keeps it up to date.
//!
//! | the replica is | if | and then |
//! |---|---|---|
//! | *withdrawn* | it has diverged, its disk alone has stalled, or it is damaged and has a stand-in | it answers no client, and hands the lead over |
//! | *frozen* | the same, but if it is damaged, the others must also be a majority | it takes no entries, and is no candidate |
//!
//! A replica has *diverged* if its history or its hash differs from those of the majority. Only a
//! snapshot ends that.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use switchboard_engine::internal::Shard;
use switchboard_tasks::BackgroundTasks;

use crate::{NodeId, planted_bugs, tasks};

/// The hash of a replica's state after the entry at `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateDigest {
    pub(crate) index: u64,
    pub(crate) hash: u128,
}

/// What the other voters of a group can do without this replica.
#[derive(Debug, Default)]
pub(crate) struct OtherVoters {
    /// One of them is whole and current, so it can lead.
    pub(crate) has_stand_in: bool,
    /// They can elect a leader and commit.
    pub(crate) are_majority: bool,
    /// Those that have reported a wrong replica.
    pub(crate) wrong: Vec<NodeId>,
}

pub(crate) struct ReplicaHealth {
    shard: Arc<Shard>,
    is_stalled_alone: AtomicBool,
    has_stand_in: AtomicBool,
    has_other_majority: AtomicBool,
    wrong_voters: Mutex<Vec<NodeId>>,
    /// The replica has diverged until the shard's count of imports reaches this number.
    whole_from_import: AtomicU64,
    /// The value of `whole_from_import` when this replica was last found to have entries that the
    /// majority lacks, and the value when these were last set aside.
    sole_copy_at: AtomicU64,
    set_aside_at: AtomicU64,
    hash_interval_ms: u64,
    /// False if the group has no other replica. Then no hash is computed.
    has_peers: AtomicBool,
    digest: Arc<Mutex<DigestSlot>>,
    tasks: BackgroundTasks,
}

#[derive(Default)]
struct DigestSlot {
    is_hashing: bool,
    /// With the shard's count of imports at that time.
    latest: Option<(StateDigest, u64)>,
}

impl ReplicaHealth {
    pub(crate) fn new(shard: Arc<Shard>, hash_interval: Duration, tasks: BackgroundTasks) -> Self {
        Self {
            shard,
            tasks,
            is_stalled_alone: false.into(),
            has_stand_in: false.into(),
            has_other_majority: false.into(),
            wrong_voters: Mutex::default(),
            whole_from_import: 0.into(),
            sole_copy_at: 0.into(),
            set_aside_at: 0.into(),
            hash_interval_ms: u64::try_from(hash_interval.as_millis()).unwrap_or(u64::MAX).max(1),
            has_peers: false.into(),
            digest: Arc::default(),
        }
    }

    pub(crate) fn update(&self, is_stalled: bool, others: OtherVoters, has_peers: bool) {
        // The replica stays out of the way if one of the others restarts.
        let is_alone = is_stalled && (others.are_majority || self.is_stalled_alone());
        self.is_stalled_alone.store(is_alone, Ordering::Relaxed);
        self.has_stand_in.store(others.has_stand_in, Ordering::Relaxed);
        self.has_other_majority.store(others.are_majority, Ordering::Relaxed);
        *self.wrong_voters.lock() = others.wrong;
        self.has_peers.store(has_peers, Ordering::Relaxed);
    }

    pub(crate) fn is_stalled_alone(&self) -> bool {
        self.is_stalled_alone.load(Ordering::Relaxed)
    }

    pub(crate) fn has_diverged(&self) -> bool {
        self.shard.import_count() < self.whole_from_import.load(Ordering::Relaxed)
    }

    pub(crate) fn mark_diverged(&self) {
        self.whole_from_import.store(self.shard.import_count() + 1, Ordering::Relaxed);
    }

    /// Like [`Self::mark_diverged`], for a replica that may have committed entries which no other has.
    pub(crate) fn mark_sole_copy(&self) {
        self.sole_copy_at.store(self.shard.import_count() + 1, Ordering::Relaxed);
        self.mark_diverged();
    }

    /// Whether a snapshot would overwrite the only copy of committed entries.
    pub(crate) fn awaits_set_aside(&self) -> bool {
        self.set_aside_at.load(Ordering::Relaxed) < self.sole_copy_at.load(Ordering::Relaxed)
    }

    pub(crate) fn note_set_aside(&self) {
        self.set_aside_at.store(self.sole_copy_at.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    pub(crate) fn is_wrong(&self) -> bool {
        self.has_diverged() || self.shard.is_damaged()
    }

    /// Whether the replica must not even hold the lead until it can hand it over.
    pub(crate) fn must_yield(&self) -> bool {
        self.has_diverged() || self.is_stalled_alone()
    }

    pub(crate) fn is_withdrawn(&self) -> bool {
        self.must_yield() || self.is_damaged_with_stand_in()
    }

    /// Whether one of `other_voters` may answer a read that has failed here, once it is current.
    pub(crate) fn may_get_stand_in(&self, other_voters: &[NodeId]) -> bool {
        let wrong = self.wrong_voters.lock();
        other_voters.iter().any(|voter| !wrong.contains(voter))
    }

    pub(crate) fn is_frozen(&self) -> bool {
        let has_other_majority = || self.has_other_majority.load(Ordering::Relaxed);
        self.must_yield() || (self.is_damaged_with_stand_in() && has_other_majority())
    }

    fn is_damaged_with_stand_in(&self) -> bool {
        self.shard.is_damaged()
            && self.has_stand_in.load(Ordering::Relaxed)
            && !planted_bugs::DAMAGED_REPLICA_SERVES.is_planted()
    }

    /// Hashes the state once in each interval of log time, after the first entry of that interval.
    /// So all replicas hash at the same entry. `before_ms` is the log time before the last entry.
    pub(crate) fn hash_if_due(&self, before_ms: u64) {
        // Groups have different offsets, so that they do not all hash at once.
        let offset_ms = u64::from(self.shard.group()) * (self.hash_interval_ms / 61);
        let period = |time_ms: u64| time_ms.wrapping_add(offset_ms) / self.hash_interval_ms;
        if period(before_ms) == period(self.shard.log_time_ms())
            || !self.has_peers.load(Ordering::Relaxed)
            || std::mem::replace(&mut self.digest.lock().is_hashing, true)
        {
            return;
        }
        let pending = self.shard.begin_state_hash();
        let imports = self.shard.import_count();
        let slot =
            std::mem::DropGuard::new(self.digest.clone(), |slot| slot.lock().is_hashing = false);
        self.tasks.start_once("state_hash", async move {
            let (at, hash) = tasks::run_or_panic(move || pending.finish()).await;
            slot.lock().latest = Some((StateDigest { index: at.index, hash }, imports));
        });
    }

    /// The latest hash, unless a snapshot has replaced the state since.
    pub(crate) fn digest(&self) -> Option<StateDigest> {
        let (digest, imports) = self.digest.lock().latest?;
        (imports == self.shard.import_count()).then_some(digest)
    }
}
