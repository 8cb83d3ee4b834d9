//! Keeps an abandoned write to a cluster from taking effect after a later call.
//!
//! A write is *abandoned* if its future was dropped, or if it has failed with an unknown outcome. It may
//! still be on its way, in a queue or in the network. So a later call first commits a *fence*: a write
//! that changes nothing, with the same request id and the next sequence number. The shard has then
//! applied the abandoned write, or refuses it as superseded.

use std::{
    collections::BTreeMap,
    mem,
    sync::atomic::{AtomicBool, Ordering},
};

use futures_util::future::try_join_all;
use parking_lot::{Mutex, RwLock};

use super::{BackendFuture, ValueBackend, ValueError, scope::allow_conflict};
use crate::{
    command::{Command, ValueOperation, ValueReply, WriteValue},
    value::{Expiry, ValueKey},
};

/// A client of a cluster remembers its abandoned writes for this many keys and users, or up to twice as
/// many.
const ABANDONED_KEYS_MAX: usize = 65_536;
/// One call sends at most this many fences of abandoned writes at a time.
const FENCES_IN_FLIGHT_MAX: usize = 256;

/// No value has this version.
const IMPOSSIBLE_VERSION: u64 = u64::MAX;

#[derive(Clone, Copy, PartialEq, Eq)]
struct WriteId {
    id: u128,
    /// An even number. The fence of the write has the next one.
    sequence: u64,
}

/// Ids are reused and consecutive, so that a shard remembers their replies in few records.
#[derive(Default)]
struct WriteIdPool {
    free: Vec<WriteId>,
    newest: Option<u128>,
}

impl WriteIdPool {
    fn take(&mut self) -> Result<WriteId, ValueError> {
        if let Some(free) = self.free.pop() {
            return Ok(free);
        }
        let id = match self.newest {
            Some(newest) => newest.wrapping_add(1),
            None => draw_random_id()?,
        };
        self.newest = Some(id);
        Ok(WriteId { id, sequence: 0 })
    }
}

fn draw_random_id() -> Result<u128, ValueError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| ValueError::Cluster(error.into()))?;
    Ok(u128::from_be_bytes(bytes))
}

#[derive(Clone)]
struct Fence {
    key: ValueKey,
    write: WriteId,
}

impl Fence {
    fn build_command(&self) -> Command {
        Command::WriteValue(WriteValue {
            if_version: Some(IMPOSSIBLE_VERSION),
            request: Some((self.write.id.to_be_bytes(), self.write.sequence + 1)),
            ..WriteValue::new(self.key.clone(), ValueOperation::Touch, Expiry::Keep)
        })
    }
}

type FencesByRoutingKey = BTreeMap<Vec<u8>, Vec<Fence>>;

#[derive(Default)]
pub(super) struct WriteFences {
    /// The lock is held to take or return one id.
    ids: Mutex<WriteIdPool>,
    /// The fences that are not committed yet, in a newer and an older generation. When the newer one is
    /// full, the older one is forgotten.
    due: RwLock<[FencesByRoutingKey; 2]>,
    /// True if `due` has a fence. It saves most calls the lock.
    has_due: AtomicBool,
}

impl WriteFences {
    /// Sends a write or a batch, after the fences of its routing key.
    pub(super) async fn write(
        &self,
        backend: &dyn ValueBackend,
        mut command: Command,
    ) -> Result<ValueReply, ValueError> {
        let key = find_common_key(command.value_writes())?.clone();
        if self.is_due(&key) {
            self.commit_for_key(backend, &key).await?;
        }
        let write = self.ids.lock().take()?;
        let request = Some((write.id.to_be_bytes(), write.sequence));
        match &mut command {
            Command::WriteValue(single) => single.request = request,
            Command::WriteBatch(batch) => batch.request = request,
            _ => {}
        }
        let fence = Fence { key, write };
        let mut in_flight = WriteInFlight { fences: self, fence, has_outcome: false };
        let result = backend.write(command).await;
        in_flight.has_outcome = !result.as_ref().is_err_and(ValueError::may_have_taken_effect);
        result
    }

    #[inline]
    pub(super) fn is_due(&self, key: &ValueKey) -> bool {
        self.has_due.load(Ordering::Acquire) && !self.list_for_key(key).is_empty()
    }

    fn list_for_key(&self, key: &ValueKey) -> Vec<Fence> {
        let due = self.due.read();
        let found = due.iter().filter_map(|generation| generation.get(key.routing_key()));
        found.flatten().cloned().collect()
    }

    fn list_without_user(&self) -> Vec<Fence> {
        let due = self.due.read();
        let all = due.iter().flat_map(BTreeMap::values).flatten();
        all.filter(|fence| !fence.key.has_user()).cloned().collect()
    }

    pub(super) fn commit_for_key<'a>(
        &'a self,
        backend: &'a dyn ValueBackend,
        key: &ValueKey,
    ) -> BackendFuture<'a, ()> {
        Box::pin(self.commit_all(backend, self.list_for_key(key)))
    }

    /// Commits the fences for all values of the user of `scope`, or for all values without a user.
    pub(super) fn commit_for_scope<'a>(
        &'a self,
        backend: &'a dyn ValueBackend,
        scope: &ValueKey,
    ) -> BackendFuture<'a, ()> {
        let fences =
            if scope.has_user() { self.list_for_key(scope) } else { self.list_without_user() };
        Box::pin(self.commit_all(backend, fences))
    }

    async fn commit_all(
        &self,
        backend: &dyn ValueBackend,
        fences: Vec<Fence>,
    ) -> Result<(), ValueError> {
        for chunk in fences.chunks(FENCES_IN_FLIGHT_MAX) {
            try_join_all(chunk.iter().map(|fence| self.commit(backend, fence))).await?;
        }
        Ok(())
    }

    async fn commit(&self, backend: &dyn ValueBackend, fence: &Fence) -> Result<(), ValueError> {
        let result = allow_conflict(backend.write(fence.build_command()).await);
        if result.as_ref().is_err_and(ValueError::may_have_taken_effect) {
            let reason = "the cluster does not answer, and an earlier write has no outcome yet: \
                          the call was not sent";
            return Err(ValueError::Cluster(reason.into()));
        }
        result?;
        self.remove(fence);
        Ok(())
    }

    fn add(&self, fence: Fence) {
        let [newer, older] = &mut *self.due.write();
        if newer.len() >= ABANDONED_KEYS_MAX {
            *older = mem::take(newer);
        }
        newer.entry(fence.key.routing_key().to_vec()).or_default().push(fence);
        self.has_due.store(true, Ordering::Release);
    }

    fn remove(&self, fence: &Fence) {
        let mut due = self.due.write();
        for generation in due.iter_mut() {
            let Some(fences) = generation.get_mut(fence.key.routing_key()) else { continue };
            fences.retain(|other| other.write != fence.write);
            if fences.is_empty() {
                generation.remove(fence.key.routing_key());
            }
        }
        self.has_due.store(!due.iter().all(BTreeMap::is_empty), Ordering::Release);
    }
}

/// The key of the first write, if all writes have its routing key.
fn find_common_key(writes: &[WriteValue]) -> Result<&ValueKey, ValueError> {
    let Some((first, others)) = writes.split_first() else {
        return Err(ValueError::ScatteredBatch);
    };
    if others.iter().any(|other| other.key.routing_key() != first.key.routing_key()) {
        return Err(ValueError::ScatteredBatch);
    }
    Ok(&first.key)
}

struct WriteInFlight<'a> {
    fences: &'a WriteFences,
    fence: Fence,
    has_outcome: bool,
}

impl Drop for WriteInFlight<'_> {
    fn drop(&mut self) {
        if !self.has_outcome {
            self.fences.add(self.fence.clone());
        }
        // If the next write with this id supersedes the fence, it supersedes the abandoned write too.
        let WriteId { id, sequence } = self.fence.write;
        self.fences.ids.lock().free.push(WriteId { id, sequence: sequence + 2 });
    }
}
