//! The keys that proposals write between their place in the log and their `apply`.
//!
//! The open round follows these proposals in the log. So no step joins it with an older value of such a key.

use std::{collections::VecDeque, task::Context};

use futures::FutureExt as _;
use switchboard_engine::{Command, ValueKey, ValueOperation, WriteValue};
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
            is_barrier |= matches!(command, Command::Erase(_)) || writes.iter().any(removes_many);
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
