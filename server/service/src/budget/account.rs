//! What one connection has taken of the budget.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
};

use tokio::net::TcpStream;

use super::{ClientBudget, ShareSemaphores, TransferDirection, new_semaphores, pace::Pace};

type CloseConnection = Box<dyn Fn() + Send + Sync>;

/// Why a connection is closed in the middle of a request or a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CutReason {
    Pause,
    Slow,
    Largest,
}

impl CutReason {
    pub const ALL: [Self; 3] = [Self::Pause, Self::Slow, Self::Largest];

    /// The value of the label `reason` in the metric.
    #[must_use]
    pub fn label(self) -> &'static str {
        match self {
            Self::Pause => "pause",
            Self::Slow => "slow",
            Self::Largest => "largest",
        }
    }

    fn explain(self) -> &'static str {
        match self {
            Self::Pause => "it has paused for too long",
            Self::Slow => "it hardly reads or writes, while others wait for its memory",
            Self::Largest => {
                "the buffers of all clients are at their limit, and it has the largest"
            }
        }
    }
}

pub struct ClientAccount {
    pub(super) budget: Arc<ClientBudget>,
    pub(super) id: u64,
    /// Names the client in the log.
    name: String,
    /// The bytes of the account's charges.
    pub(super) bytes: AtomicUsize,
    /// Bytes that another account pays for, but this client keeps in memory. An example is a
    /// publication that waits for several subscribers.
    pub inbox_bytes: AtomicUsize,
    pub(super) shares: ShareSemaphores,
    /// What the account's charges have of the share for requests.
    pub(super) request_bytes: AtomicUsize,
    /// One for each [`TransferDirection`].
    paces: [Pace; 2],
    close: Option<CloseConnection>,
    is_closed: AtomicBool,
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
            request_bytes: AtomicUsize::new(0),
            paces: Default::default(),
            close,
            is_closed: AtomicBool::new(false),
        })
    }

    #[must_use]
    pub fn budget(&self) -> &ClientBudget {
        &self.budget
    }

    pub(crate) fn count_undelivered(&self, socket: &TcpStream) -> Option<u64> {
        (self.budget.count_undelivered)(socket)
    }

    pub fn note_moved(&self, direction: TransferDirection, bytes: usize) {
        self.pace(direction).add_moved(bytes as u64);
    }

    /// The bytes that have moved in both directions.
    #[must_use]
    pub fn moved_bytes(&self) -> u64 {
        self.paces.iter().map(Pace::moved_bytes).sum()
    }

    /// True while a reply that has room in a share waits for the client.
    #[must_use]
    pub fn is_sending(&self) -> bool {
        self.pace(TransferDirection::Outgoing).has_transfer_in([true; _])
    }

    pub(super) fn pace(&self, direction: TransferDirection) -> &Pace {
        &self.paces[direction as usize]
    }

    /// What closing the connection would free at most.
    #[must_use]
    pub fn held_bytes(&self) -> usize {
        self.bytes.load(Relaxed) + self.inbox_bytes.load(Relaxed)
    }

    pub(super) fn close(&self, reason: CutReason) {
        let Some(close) = &self.close else { return };
        if !self.is_closed.swap(true, Relaxed) {
            let bytes = self.held_bytes();
            tracing::warn!(client = self.name, bytes, "closing a connection: {}", reason.explain());
            self.budget.pressure.count_cut(reason);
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
