//! The bytes of one call or buffer.

use std::{
    collections::HashMap,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::{BudgetShare, ClientAccount, ClientTransfer, SHARE_COUNT};
use crate::limits::{BUDGET_FREE_BYTES, BUDGET_RETRY_AFTER, BUDGET_SMALL_BYTES, BUDGET_UNIT_BYTES};

/// A call was refused before it had an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this node's memory for requests and replies is in use: try again, with fewer at once")]
pub struct BudgetFull;

impl From<BudgetFull> for Status {
    fn from(error: BudgetFull) -> Self {
        let mut details =
            ErrorDetails::with_error_info("OVERLOADED", "switchboard", HashMap::new());
        details.set_retry_info(Some(BUDGET_RETRY_AFTER));
        Self::with_error_details(Code::ResourceExhausted, error.to_string(), details)
    }
}

/// Counts some bytes for an account, until it is dropped.
#[derive(Debug)]
pub struct Charge {
    account: Arc<ClientAccount>,
    bytes: usize,
    /// What the charge has taken of each share, from the budget and from the account alike.
    units: [u32; SHARE_COUNT],
}

impl Charge {
    /// Counts bytes that are in memory already. They take nothing of a share.
    #[must_use]
    pub fn new(account: &Arc<ClientAccount>, bytes: usize) -> Self {
        let mut charge = Self { account: account.clone(), bytes: 0, units: [0; SHARE_COUNT] };
        charge.set_bytes(bytes);
        charge
    }

    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    #[must_use]
    pub fn account(&self) -> &Arc<ClientAccount> {
        &self.account
    }

    /// Changes what the charge counts. Its part of the shares stays.
    pub fn set_bytes(&mut self, bytes: usize) {
        let account = &self.account;
        if bytes > self.bytes {
            account.bytes.fetch_add(bytes - self.bytes, Relaxed);
            account.budget.add(bytes - self.bytes);
        } else if bytes < self.bytes {
            account.bytes.fetch_sub(self.bytes - bytes, Relaxed);
            account.budget.bytes.fetch_sub(self.bytes - bytes, Relaxed);
        }
        self.bytes = bytes;
    }

    /// Takes over a charge of the same account.
    pub fn merge(&mut self, mut other: Self) {
        self.bytes += std::mem::take(&mut other.bytes);
        for (units, other_units) in self.units.iter_mut().zip(&mut other.units) {
            *units += std::mem::take(other_units);
        }
    }

    /// Adds `bytes` if there is room for them now.
    pub fn try_grow(&mut self, share: BudgetShare, bytes: usize) -> Result<(), BudgetFull> {
        // A quiet connection is served even if all shares are full.
        let is_free = self.account.bytes.load(Relaxed) + bytes <= BUDGET_FREE_BYTES;
        let is_small = self.bytes + bytes <= BUDGET_SMALL_BYTES;
        let has_room = is_free
            || (is_small && self.try_take(BudgetShare::Small, bytes))
            || self.try_take(share, bytes);
        if !has_room {
            return Err(BudgetFull);
        }
        self.set_bytes(self.bytes + bytes);
        Ok(())
    }

    /// Charges `bytes` as soon as there is room for them. Calls get their turns in order.
    pub async fn wait(
        account: &Arc<ClientAccount>,
        share: BudgetShare,
        bytes: usize,
        deadline: Instant,
    ) -> Result<Self, BudgetFull> {
        let mut charge = Self::new(account, 0);
        if charge.try_grow(share, bytes).is_err() {
            let taken = timeout_at(deadline, charge.take(share, bytes)).await;
            taken.ok().flatten().ok_or(BudgetFull)?;
            charge.set_bytes(bytes);
        }
        Ok(charge)
    }

    /// A charge takes at most all that its account may have, so one of any size passes when it is
    /// alone.
    fn count_units(&self, share: BudgetShare, bytes: usize) -> u32 {
        let wanted = u32::try_from(bytes.div_ceil(BUDGET_UNIT_BYTES)).unwrap_or(u32::MAX);
        let allowed = self.account.budget.client_units_max;
        wanted.min(allowed.saturating_sub(self.units[share as usize]))
    }

    fn try_take(&mut self, share: BudgetShare, bytes: usize) -> bool {
        let units = self.count_units(share, bytes);
        let budget = &self.account.budget;
        let Ok(own) = self.account.shares[share as usize].try_acquire_many(units) else {
            return false;
        };
        let Ok(common) = budget.shares[share as usize].try_acquire_many(units) else {
            budget.share_full.notify_one();
            return false;
        };
        own.forget();
        common.forget();
        self.units[share as usize] += units;
        true
    }

    /// Waits in the account's queue first, so that a burst of one client does not fill the common one.
    async fn take(&mut self, share: BudgetShare, bytes: usize) -> Option<()> {
        let units = self.count_units(share, bytes);
        let budget = &self.account.budget;
        let own = self.account.shares[share as usize].acquire_many(units).await.ok()?;
        let semaphore = &budget.shares[share as usize];
        if semaphore.available_permits() < units as usize {
            budget.share_full.notify_one();
        }
        let common = semaphore.acquire_many(units).await.ok()?;
        own.forget();
        common.forget();
        self.units[share as usize] += units;
        Some(())
    }

    /// Returns a transfer if other calls may have to wait for this charge.
    #[must_use]
    pub fn begin_transfer(&self) -> Option<ClientTransfer> {
        let holds_share = self.units != [0; SHARE_COUNT];
        holds_share.then(|| self.account.begin_transfer())
    }

    /// Keeps the charge until the last copy of the result is dropped, usually by the socket's writer.
    #[must_use]
    pub fn attach_to(self, data: impl AsRef<[u8]> + Send + 'static) -> Bytes {
        let transfer = self.begin_transfer();
        Bytes::from_owner(ChargedBytes { data, _charge: self, _transfer: transfer })
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.set_bytes(0);
        for (share, units) in self.units.into_iter().enumerate() {
            if units > 0 {
                self.account.budget.shares[share].add_permits(units as usize);
                self.account.shares[share].add_permits(units as usize);
            }
        }
    }
}

struct ChargedBytes<T> {
    data: T,
    _charge: Charge,
    _transfer: Option<ClientTransfer>,
}

impl<T: AsRef<[u8]>> AsRef<[u8]> for ChargedBytes<T> {
    fn as_ref(&self) -> &[u8] {
        self.data.as_ref()
    }
}
