//! One budget of bytes for the clients of all ports (`docs/design/cluster.md#the-memory-of-clients`).
//!
//! ```text
//!  ClientBudget ─▶ a ClientAccount for each connection ─▶ a Charge for each call or buffer
//! ```
//! A charge counts bytes that exist. Before more of them come, it needs room in a *share*:
//!
//! | module | job |
//! |---|---|
//! | `request_share`, `incoming` | room for requests, as their bytes arrive |
//! | `charge`, `replies` | room for replies, in a [`BudgetShare`] |
//! | `pace`, `transfer` | how fast each client moves |
//! | `pressure` | closes the clients that stand still while others wait, and raises the alarm |
//!
//! If the total is exceeded nevertheless, the largest connections are closed.
//!
//! The size of a Redis reply is known only when its command has run. If the reply has no room, the
//! leader discards the command's effects, and the client's node sends it again when there is room.
//! A follower tells the leader how much room it has reserved.
//!
//! Rejected alternatives:
//! - Reserve the announced length of a request. A few slow or stalled uploads would hold all the
//!   memory without using it.
//! - A deadline for each transfer. On a narrow link, all transfers miss it together, and their
//!   clients repeat them.
//! - Stop reading a gRPC connection whose upload has no room. The leases, pings and small calls on
//!   that connection would wait too.
//! - Judge a reader by the node's writes. A full socket becomes writable only after up to a
//!   megabyte has left it.

mod account;
mod charge;
mod incoming;
mod pace;
mod pressure;
mod replies;
mod request_share;
#[cfg(test)]
mod tests;
mod transfer;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio::{
    net::TcpStream,
    sync::{Notify, Semaphore},
    time::sleep,
};

pub(crate) use self::request_share::RequestLane;
use self::request_share::RequestShare;
pub use self::{
    account::{ClientAccount, CutReason},
    charge::{BudgetFull, Charge},
    incoming::IncomingRequest,
    pace::TransferDirection,
    pressure::MemoryPressure,
    replies::{build_reply, reserve_reply},
    transfer::{ClientTransfer, DeliveryWatch},
};
use crate::limits::{
    BUDGET_CLOSE_PAUSE, BUDGET_FREE_BYTES, BUDGET_SHARE_DIVISOR, BUDGET_SMALL_BYTES,
    BUDGET_UNIT_BYTES,
};

/// A part of the budget for bytes whose size is known. A forwarded call waits only for
/// [`Self::Forwarded`], so two full nodes never wait for each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BudgetShare {
    /// Short requests and replies try this share first, so that they pass the long ones.
    Small,
    Replies,
    /// The replies to calls that other nodes have forwarded.
    Forwarded,
    /// What slow gRPC requests need beyond the share for requests. They cannot wait, and each one that
    /// is refused crosses its narrow link again.
    SlowUploads,
}

/// The number of [`BudgetShare`]s.
const SHARE_COUNT: usize = 4;
/// The position of the [`RequestShare`] in a [`PerShare`].
const REQUEST_SHARE: usize = SHARE_COUNT;

/// A value for each [`BudgetShare`], and one for the [`RequestShare`].
type PerShare<T> = [T; SHARE_COUNT + 1];

/// The room of each [`BudgetShare`], in units of [`BUDGET_UNIT_BYTES`].
type ShareSemaphores = [Semaphore; SHARE_COUNT];

fn new_semaphores(units: u32) -> ShareSemaphores {
    std::array::from_fn(|_| Semaphore::new(units as usize))
}

/// Returns the bytes that were written to a socket and have not reached its peer. `None` if the
/// system does not tell them.
pub type CountUndelivered = fn(&TcpStream) -> Option<u64>;

#[derive(Debug)]
pub struct ClientBudget {
    bytes_max: usize,
    bytes: AtomicUsize,
    shares: ShareSemaphores,
    requests: RequestShare,
    /// The number of units that one connection may take of each share.
    client_units_max: u32,
    /// The accounts that have a connection to close. The lock is not held while one is dropped.
    accounts: Mutex<BTreeMap<u64, Weak<ClientAccount>>>,
    next_account_id: AtomicU64,
    total_exceeded: Notify,
    pressure: MemoryPressure,
    count_undelivered: CountUndelivered,
}

impl ClientBudget {
    #[must_use]
    pub fn new(bytes_max: usize, count_undelivered: CountUndelivered) -> Arc<Self> {
        let share_units = bytes_max / BUDGET_SHARE_DIVISOR / BUDGET_UNIT_BYTES;
        let share_units = u32::try_from(share_units).unwrap_or(u32::MAX).max(2);
        Arc::new(Self {
            bytes_max,
            bytes: AtomicUsize::new(0),
            shares: new_semaphores(share_units),
            requests: RequestShare::new(bytes_max / BUDGET_SHARE_DIVISOR),
            client_units_max: share_units / 2,
            accounts: Mutex::default(),
            next_account_id: AtomicU64::new(0),
            total_exceeded: Notify::new(),
            pressure: MemoryPressure::default(),
            count_undelivered,
        })
    }

    #[must_use]
    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// The bytes of all charges.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    #[must_use]
    pub fn pressure(&self) -> &MemoryPressure {
        &self.pressure
    }

    /// A larger request can never fit.
    #[must_use]
    pub fn request_bytes_max(&self) -> usize {
        self.bytes_max / 4 * 3
    }

    /// Requests that wait outside of any share are taken until the total has reached this size. The
    /// rest is left to the shares, so that no connection is closed for a backlog.
    #[must_use]
    pub fn backlog_bytes_max(&self) -> usize {
        self.bytes_max / 2
    }

    #[must_use]
    pub fn has_backlog_room(&self) -> bool {
        self.bytes() < self.backlog_bytes_max()
    }

    /// True if `bytes` more leave room for one share. For a reply that grows outside of the shares.
    #[must_use]
    pub fn has_room_for(&self, bytes: usize) -> bool {
        self.bytes().saturating_add(bytes) <= self.bytes_max - self.bytes_max / BUDGET_SHARE_DIVISOR
    }

    /// True if connections should keep their buffers as small as they can.
    #[must_use]
    pub fn is_short(&self) -> bool {
        self.bytes() > self.bytes_max / 3 * 2
    }

    /// The size of a buffer that a connection may fill now, without room in a share.
    #[must_use]
    pub fn free_buffer_bytes(&self) -> usize {
        if self.is_short() { BUDGET_FREE_BYTES } else { BUDGET_SMALL_BYTES }
    }

    /// Closes the connections that take memory from all others. Does not return.
    pub async fn enforce(self: Arc<Self>) {
        tokio::join!(self.keep_total(), self.pressure.watch(|| self.list_accounts()));
    }

    async fn keep_total(&self) {
        loop {
            match self.bytes().saturating_sub(self.bytes_max) {
                0 => self.total_exceeded.notified().await,
                excess => {
                    self.close_largest(excess);
                    sleep(BUDGET_CLOSE_PAUSE).await;
                }
            }
        }
    }

    /// Closes connections that have at least `excess` bytes together.
    fn close_largest(&self, mut excess: usize) {
        let mut accounts = self.list_accounts();
        accounts.sort_by_cached_key(|account| account.held_bytes());
        while excess > 0
            && let Some(account) = accounts.pop()
        {
            let bytes = account.held_bytes();
            if bytes < BUDGET_FREE_BYTES {
                return;
            }
            account.close(CutReason::Largest);
            excess = excess.saturating_sub(bytes);
        }
    }

    fn list_accounts(&self) -> Vec<Arc<ClientAccount>> {
        self.accounts.lock().values().filter_map(Weak::upgrade).collect()
    }

    fn add(&self, bytes: usize) {
        if self.bytes.fetch_add(bytes, Relaxed) + bytes > self.bytes_max {
            self.total_exceeded.notify_one();
        }
    }
}
