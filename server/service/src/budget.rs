//! One budget of bytes for the clients of all ports (`docs/design/cluster.md#servers`).
//!
//! ```text
//!  ClientBudget ─▶ a ClientAccount for each connection ─▶ a Charge for each call or buffer
//! ```
//! Bytes that are not yet in memory come out of a [`BudgetShare`], and wait or are refused if it is
//! full. Bytes that are already there only count towards the total. Two rules close connections:
//! the largest go when the total is exceeded, and slow ones go when a share is full.
//!
//! A slow client is closed only while others need its room. A fixed timeout would also end clients
//! on slow links that harm no one.

mod account;
mod charge;
mod replies;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore},
    time::sleep,
};

pub use self::{
    account::{ClientAccount, ClientTransfer},
    charge::{BudgetFull, Charge},
    replies::{build_reply, reserve_reply},
};
use crate::limits::{
    BUDGET_CLOSE_PAUSE, BUDGET_FREE_BYTES, BUDGET_SHARE_DIVISOR, BUDGET_TRANSFER_TIME_MAX,
    BUDGET_UNIT_BYTES,
};

/// A part of the budget. A call never waits for a share of which it holds bytes, and a forwarded
/// call waits only for [`Self::Forwarded`]. So no calls wait for each other in a cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BudgetShare {
    /// Short requests and replies try this share first, so that they pass the long ones.
    Small,
    Requests,
    Replies,
    /// The replies to calls that other nodes have forwarded.
    Forwarded,
}

const SHARE_COUNT: usize = 4;

/// The room of each [`BudgetShare`], in units of [`BUDGET_UNIT_BYTES`].
type ShareSemaphores = [Semaphore; SHARE_COUNT];

fn new_semaphores(units: u32) -> ShareSemaphores {
    std::array::from_fn(|_| Semaphore::new(units as usize))
}

#[derive(Debug)]
pub struct ClientBudget {
    bytes_max: usize,
    bytes: AtomicUsize,
    shares: ShareSemaphores,
    /// The number of units that one connection may take of each share.
    client_units_max: u32,
    /// The accounts that have a connection to close. The lock is not held while one is dropped.
    accounts: Mutex<BTreeMap<u64, Weak<ClientAccount>>>,
    next_account_id: AtomicU64,
    total_exceeded: Notify,
    share_full: Notify,
}

impl ClientBudget {
    #[must_use]
    pub fn new(bytes_max: usize) -> Arc<Self> {
        let share_units = bytes_max / BUDGET_SHARE_DIVISOR / BUDGET_UNIT_BYTES;
        let share_units = u32::try_from(share_units).unwrap_or(u32::MAX).max(2);
        Arc::new(Self {
            bytes_max,
            bytes: AtomicUsize::new(0),
            shares: new_semaphores(share_units),
            client_units_max: share_units / 2,
            accounts: Mutex::default(),
            next_account_id: AtomicU64::new(0),
            total_exceeded: Notify::new(),
            share_full: Notify::new(),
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

    /// True if `bytes` more stay within the total.
    #[must_use]
    pub fn has_room_for(&self, bytes: usize) -> bool {
        self.bytes().saturating_add(bytes) <= self.bytes_max
    }

    /// Closes the connections that take memory from all others. Does not return.
    pub async fn enforce(self: Arc<Self>) {
        tokio::join!(self.keep_total(), self.keep_shares_moving());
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
            account.close("the buffers of all clients are at their limit, and it has the largest");
            excess = excess.saturating_sub(bytes);
        }
    }

    async fn keep_shares_moving(&self) {
        loop {
            // A call that waits has taken all that was left of its share.
            let has_waiters = self.shares.iter().any(|share| share.available_permits() == 0);
            if !has_waiters {
                self.share_full.notified().await;
            }
            self.close_slow_clients().await;
        }
    }

    /// Closes each connection that takes too long for a request or reply that is in transit now.
    async fn close_slow_clients(&self) {
        let mut watched = Vec::new();
        for account in self.list_accounts() {
            watched.push((Arc::downgrade(&account), account.watch_transfers()));
        }
        sleep(BUDGET_TRANSFER_TIME_MAX).await;
        for (account, transfers) in watched {
            if transfers.strong_count() > 0
                && let Some(account) = account.upgrade()
            {
                account.close("it reads or writes too slowly, while others wait for its memory");
            }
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
