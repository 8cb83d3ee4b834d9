//! Counts the bytes that wait in the buffers of all clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use tokio::sync::Notify;

use crate::limits::RESP_BUFFER_STEP_BYTES;

pub(crate) struct BufferBudget {
    bytes_max: usize,
    bytes: AtomicUsize,
    exceeded: Notify,
}

impl BufferBudget {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes_max, bytes: 0.into(), exceeded: Notify::new() })
    }

    fn add(&self, bytes: usize) {
        if self.bytes.fetch_add(bytes, Relaxed) + bytes > self.bytes_max {
            self.exceeded.notify_one();
        }
    }

    /// Returns by how much the limit is exceeded, as soon as it is.
    pub(crate) async fn wait_for_excess(&self) -> usize {
        loop {
            match self.bytes.load(Relaxed).saturating_sub(self.bytes_max) {
                0 => self.exceeded.notified().await,
                excess => return excess,
            }
        }
    }

    /// Copies a message. It counts once, for as long as any subscriber has it.
    pub(crate) fn share(self: &Arc<Self>, message: &[u8]) -> Bytes {
        let _charge = BufferCharge::new(self, message.len());
        Bytes::from_owner(SharedMessage { bytes: message.into(), _charge })
    }
}

struct SharedMessage {
    bytes: Box<[u8]>,
    _charge: BufferCharge,
}

impl AsRef<[u8]> for SharedMessage {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The part of one connection.
pub(crate) struct ClientBuffers {
    budget: Arc<BufferBudget>,
    /// Commands and replies.
    own_bytes: AtomicUsize,
    /// Transactions that run as tasks, whose size the pipeline does not know.
    task_bytes: AtomicUsize,
    /// Publications that wait for the connection.
    pub(super) inbox_bytes: AtomicUsize,
}

impl ClientBuffers {
    pub(crate) fn new(budget: Arc<BufferBudget>) -> Arc<Self> {
        Arc::new(Self { budget, own_bytes: 0.into(), task_bytes: 0.into(), inbox_bytes: 0.into() })
    }

    pub(super) fn bytes(&self) -> usize {
        self.own_bytes.load(Relaxed)
            + self.task_bytes.load(Relaxed)
            + self.inbox_bytes.load(Relaxed)
    }

    pub(crate) fn charge_task(self: &Arc<Self>, bytes: usize) -> TaskCharge {
        self.task_bytes.fetch_add(bytes, Relaxed);
        TaskCharge { client: Arc::clone(self), charge: BufferCharge::new(&self.budget, bytes) }
    }

    /// Only the connection's task calls it. Small changes are ignored, because all loops share the total.
    pub(crate) fn set_own_bytes(&self, bytes: usize) {
        let bytes = bytes - bytes % RESP_BUFFER_STEP_BYTES;
        let before = self.own_bytes.load(Relaxed);
        if bytes != before {
            self.own_bytes.store(bytes, Relaxed);
            self.budget.bytes.fetch_sub(before, Relaxed);
            self.budget.add(bytes);
        }
    }
}

impl Drop for ClientBuffers {
    fn drop(&mut self) {
        self.set_own_bytes(0);
    }
}

/// Counts the bytes of a task for its connection, until it is dropped.
pub(crate) struct TaskCharge {
    client: Arc<ClientBuffers>,
    charge: BufferCharge,
}

impl Drop for TaskCharge {
    fn drop(&mut self) {
        self.client.task_bytes.fetch_sub(self.charge.bytes, Relaxed);
    }
}

/// Counts some bytes until it is dropped.
pub(super) struct BufferCharge {
    budget: Arc<BufferBudget>,
    bytes: usize,
}

impl BufferCharge {
    pub(super) fn new(budget: &Arc<BufferBudget>, bytes: usize) -> Self {
        budget.add(bytes);
        Self { budget: Arc::clone(budget), bytes }
    }
}

impl Drop for BufferCharge {
    fn drop(&mut self) {
        self.budget.bytes.fetch_sub(self.bytes, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_message_counts_once_and_a_closed_connection_not_at_all() {
        let budget = BufferBudget::new(RESP_BUFFER_STEP_BYTES);
        let excess = || budget.wait_for_excess().now_or_never();
        let client = ClientBuffers::new(budget.clone());
        client.set_own_bytes(RESP_BUFFER_STEP_BYTES);
        assert_eq!(excess(), None);
        let copies = vec![budget.share(b"hello"); 100];
        assert_eq!(excess(), Some(5));
        drop((copies, client));
        assert_eq!(budget.bytes.load(Relaxed), 0);
    }
}
