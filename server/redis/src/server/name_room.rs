//! Bounds the names that connections keep: their subscriptions, and the keys that they watch.
//!
//! A name stays for as long as its client likes, so nothing could wait for its memory. That is why
//! names are not in the budget of all clients, and why a command without room is refused.

use std::sync::Arc;

use switchboard_process::limits::BUDGET_FREE_BYTES;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::{RespError, results::RespResult};

/// What a name takes in the tables that hold it, beside its bytes.
const NAME_OVERHEAD_BYTES: usize = 256;

#[derive(Clone)]
pub(crate) struct NameRoom {
    bytes: Arc<Semaphore>,
    bytes_max: usize,
}

/// Counts the names of one connection, until it is dropped. The first few always have room.
pub(crate) struct NameCharge {
    room: NameRoom,
    bytes: usize,
    /// Has the bytes above [`BUDGET_FREE_BYTES`].
    permit: Option<OwnedSemaphorePermit>,
}

impl NameRoom {
    pub(crate) fn new(bytes_max: usize) -> Self {
        let bytes_max = bytes_max.min(Semaphore::MAX_PERMITS);
        Self { bytes: Arc::new(Semaphore::new(bytes_max)), bytes_max }
    }

    pub(crate) fn open_charge(&self) -> NameCharge {
        NameCharge { room: self.clone(), bytes: 0, permit: None }
    }

    fn take(&self, bytes: usize) -> RespResult<OwnedSemaphorePermit> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        self.bytes.clone().try_acquire_many_owned(bytes).map_err(|_| {
            RespError::new(format!(
                "OOM the subscriptions and watched keys of all clients would exceed {} bytes: \
                 use fewer, or give the node more memory",
                self.bytes_max
            ))
        })
    }
}

impl NameCharge {
    /// Adds all the names, or none.
    pub(crate) fn try_add<'a>(&mut self, names: impl Iterator<Item = &'a [u8]>) -> RespResult<()> {
        let bytes = self.bytes + names.map(measure_name).sum::<usize>();
        let missing_bytes = bytes.saturating_sub(BUDGET_FREE_BYTES) - self.taken_bytes();
        if missing_bytes > 0 {
            let more = self.room.take(missing_bytes)?;
            match &mut self.permit {
                Some(permit) => permit.merge(more),
                None => self.permit = Some(more),
            }
        }
        self.bytes = bytes;
        Ok(())
    }

    pub(crate) fn remove(&mut self, name: &[u8]) {
        self.bytes -= measure_name(name);
        let spare_bytes = self.taken_bytes() - self.bytes.saturating_sub(BUDGET_FREE_BYTES);
        if let Some(permit) = &mut self.permit {
            drop(permit.split(spare_bytes));
        }
    }

    fn taken_bytes(&self) -> usize {
        self.permit.as_ref().map_or(0, OwnedSemaphorePermit::num_permits)
    }
}

fn measure_name(name: &[u8]) -> usize {
    NAME_OVERHEAD_BYTES + name.len()
}
