//! Lets the updates of one key take turns at the leader of its shard.
//!
//! An update is a read and a conditional write. Without turns, the caller nearest to the leader would win
//! nearly every time. So after a conflict, the leader answers the reads of updates one by one, each after
//! the write of the one before. Turns are not replicated, because correctness does not depend on them.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use switchboard_engine::internal::{Command, UpdateTurn, UpdateTurns, ValueKey};
use tokio::time::{Instant, sleep_until, timeout};

/// How long the leader keeps the turn of an update that has had no conflict.
const UPDATE_TURN_FIRST: Duration = Duration::from_millis(100);
/// The longest turn of an update, and the longest wait for one.
const UPDATE_TURN_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct LeaderTurns {
    queues: UpdateTurns,
    /// The latest grant of each contended key. The lock is held to add, find or remove one.
    grants: Arc<Mutex<HashMap<ValueKey, TurnGrant>>>,
}

struct TurnGrant {
    /// `None` once the write has arrived. The key stays contended until `ends_at`.
    turn: Option<UpdateTurn>,
    /// The version that the holder has read.
    version: u64,
    ends_at: Instant,
}

impl LeaderTurns {
    /// Returns `None` if the key is not contended, or if the wait is too long.
    pub(super) async fn wait(&self, key: &ValueKey, conflicts: u32) -> Option<UpdateTurn> {
        if conflicts == 0 && !self.grants.lock().contains_key(key) && !self.queues.is_taken(key) {
            return None;
        }
        timeout(UPDATE_TURN_MAX, self.queues.take(key)).await.ok()
    }

    /// Keeps the turn until the write of `version` arrives. Each conflict doubles the time for that, so
    /// that a slow caller succeeds too.
    pub(super) fn grant(&self, key: ValueKey, turn: UpdateTurn, version: u64, conflicts: u32) {
        let duration = UPDATE_TURN_FIRST.saturating_mul(2_u32.saturating_pow(conflicts));
        let ends_at = Instant::now() + duration.min(UPDATE_TURN_MAX);
        let grants = self.grants.clone();
        grants.lock().insert(key.clone(), TurnGrant { turn: Some(turn), version, ends_at });
        tokio::spawn(async move {
            sleep_until(ends_at).await;
            let mut grants = grants.lock();
            if grants.get(&key).is_some_and(|grant| grant.ends_at <= ends_at) {
                grants.remove(&key);
            }
        });
    }

    /// The turn that ends when `command` is applied.
    pub(super) fn take_for_write(&self, command: &Command) -> Option<UpdateTurn> {
        let write = command.value_writes().first()?;
        let version = write.if_version?;
        self.grants.lock().get_mut(&write.key).filter(|grant| grant.version == version)?.turn.take()
    }
}
