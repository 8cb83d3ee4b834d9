//! The keys for which steps and proposals wait for each other.
//!
//! A step can hold keys, so that others do not write them for a moment. A proposal holds its keys
//! between its place in the log and its `apply`. The open round follows that proposal in the log, so
//! no step may join the round with an older value of such a key.

use std::{
    collections::{HashMap, VecDeque},
    sync::Arc,
    task::Context,
};

use futures::FutureExt as _;
use parking_lot::Mutex;
use switchboard_engine::internal::{Command, ValueKey, ValueOperation, WriteValue};
use tokio::sync::oneshot::{self, error::TryRecvError};
use xxhash_rust::xxh3::xxh3_64;

/// Holds back the steps that read the keys of some proposals. Drop the guard when these proposals
/// are applied or have failed.
pub(crate) type ProposalGuard = oneshot::Sender<()>;

struct ProposedBatch {
    /// The sorted hashes of the routing keys, so all values of a user count as one key. A collision
    /// only makes a step wait.
    key_hashes: Vec<u64>,
    /// True if a command removes values without naming them.
    is_barrier: bool,
    ended: oneshot::Receiver<()>,
}

/// The keys of the proposals in flight, in the order of the log.
#[derive(Default)]
pub(super) struct ProposedKeys(VecDeque<ProposedBatch>);

impl ProposedKeys {
    /// Returns `None` if the commands change no value.
    pub(super) fn add<'a>(
        &mut self,
        commands: impl Iterator<Item = &'a Command>,
    ) -> Option<ProposalGuard> {
        self.0.retain_mut(|batch| batch.ended.try_recv() == Err(TryRecvError::Empty));
        let mut key_hashes = Vec::new();
        let mut is_barrier = false;
        for command in commands {
            let writes = command.value_writes();
            key_hashes.extend(writes.iter().map(|write| hash_key(&write.key)));
            let is_erasure = matches!(command.unmarked(), Command::Erase(_));
            is_barrier |= is_erasure || writes.iter().any(removes_many);
        }
        if key_hashes.is_empty() && !is_barrier {
            return None;
        }
        key_hashes.sort_unstable();
        let (guard, ended) = oneshot::channel();
        self.0.push_back(ProposedBatch { key_hashes, is_barrier, ended });
        Some(guard)
    }

    /// Forgets the proposals that have ended. The end of the others wakes the task.
    pub(super) fn remove_ended(&mut self, task: &mut Context<'_>) {
        self.0.retain_mut(|batch| batch.ended.poll_unpin(task).is_pending());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains_any<'a>(&self, keys: impl Iterator<Item = &'a ValueKey>) -> bool {
        !self.is_empty() && keys.map(hash_key).any(|hash| self.contains(hash))
    }

    fn contains(&self, hash: u64) -> bool {
        self.0.iter().any(|batch| batch.is_barrier || batch.key_hashes.binary_search(&hash).is_ok())
    }
}

fn hash_key(key: &ValueKey) -> u64 {
    xxh3_64(key.routing_key())
}

fn removes_many(write: &WriteValue) -> bool {
    matches!(write.operation, ValueOperation::DeleteAll | ValueOperation::Flush)
}

/// The number of holds on each key. A clone shares them. The lock is held for one call.
#[derive(Clone, Default)]
pub(super) struct HeldKeys(Arc<Mutex<HashMap<ValueKey, usize>>>);

/// Holds its keys until it is dropped.
pub(super) struct KeyHold {
    keys: Vec<ValueKey>,
    all: HeldKeys,
}

impl HeldKeys {
    pub(super) fn hold(&self, keys: Vec<ValueKey>) -> KeyHold {
        let mut counts = self.0.lock();
        for key in &keys {
            *counts.entry(key.clone()).or_default() += 1;
        }
        KeyHold { keys, all: self.clone() }
    }

    /// The first of `keys` that is held.
    pub(super) fn find<'a>(
        &self,
        keys: impl IntoIterator<Item = &'a ValueKey>,
    ) -> Option<&'a ValueKey> {
        let counts = self.0.lock();
        if counts.is_empty() {
            return None;
        }
        keys.into_iter().find(|key| counts.contains_key(*key))
    }
}

impl Drop for KeyHold {
    fn drop(&mut self) {
        let mut counts = self.all.0.lock();
        for key in &self.keys {
            match counts.get_mut(key) {
                Some(count @ 2..) => *count -= 1,
                _ => drop(counts.remove(key)),
            }
        }
    }
}
