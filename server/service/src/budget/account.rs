//! What one connection has taken of the budget.

use std::{
    fmt,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;

use super::{ClientBudget, ShareSemaphores, new_semaphores};

type CloseConnection = Box<dyn Fn() + Send + Sync>;

pub struct ClientAccount {
    pub(super) budget: Arc<ClientBudget>,
    id: u64,
    /// Names the client in the log.
    name: String,
    /// The bytes of the account's charges.
    pub(super) bytes: AtomicUsize,
    /// Bytes that another account pays for, but this client keeps in memory. An example is a
    /// publication that waits for several subscribers.
    pub inbox_bytes: AtomicUsize,
    pub(super) shares: ShareSemaphores,
    /// Each new [`ClientTransfer`] holds a clone.
    transfers: Mutex<Arc<()>>,
    close: Option<CloseConnection>,
    is_closed: AtomicBool,
}

/// Exists while a request arrives or a reply leaves, so while the client sets the pace.
#[derive(Debug)]
pub struct ClientTransfer {
    _marker: Arc<()>,
}

impl ClientAccount {
    /// Opens the account of a connection. `close` must end the connection without waiting for it.
    pub fn open(
        budget: &Arc<ClientBudget>,
        name: String,
        close: impl Fn() + Send + Sync + 'static,
    ) -> Arc<Self> {
        let account = Self::new(budget, name, Some(Box::new(close)));
        budget.accounts.lock().insert(account.id, Arc::downgrade(&account));
        account
    }

    /// Opens an account that is never closed: for another node, or for bytes of several clients.
    #[must_use]
    pub fn open_lasting(budget: &Arc<ClientBudget>) -> Arc<Self> {
        Self::new(budget, String::new(), None)
    }

    fn new(budget: &Arc<ClientBudget>, name: String, close: Option<CloseConnection>) -> Arc<Self> {
        Arc::new(Self {
            budget: budget.clone(),
            id: budget.next_account_id.fetch_add(1, Relaxed),
            name,
            bytes: AtomicUsize::new(0),
            inbox_bytes: AtomicUsize::new(0),
            shares: new_semaphores(budget.client_units_max),
            transfers: Mutex::default(),
            close,
            is_closed: AtomicBool::new(false),
        })
    }

    #[must_use]
    pub fn begin_transfer(&self) -> ClientTransfer {
        ClientTransfer { _marker: self.transfers.lock().clone() }
    }

    /// The result has strong references until all present transfers have ended.
    pub(super) fn watch_transfers(&self) -> Weak<()> {
        let present = std::mem::take(&mut *self.transfers.lock());
        Arc::downgrade(&present)
    }

    /// What closing the connection would free at most.
    pub(super) fn held_bytes(&self) -> usize {
        self.bytes.load(Relaxed) + self.inbox_bytes.load(Relaxed)
    }

    pub(super) fn close(&self, reason: &str) {
        let Some(close) = &self.close else { return };
        if !self.is_closed.swap(true, Relaxed) {
            let bytes = self.held_bytes();
            tracing::warn!(client = self.name, bytes, "closing a connection: {reason}");
        }
        close();
    }
}

impl Drop for ClientAccount {
    fn drop(&mut self) {
        self.budget.accounts.lock().remove(&self.id);
    }
}

impl fmt::Debug for ClientAccount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClientAccount({})", self.name)
    }
}
