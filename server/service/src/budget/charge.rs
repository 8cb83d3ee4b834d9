//! The bytes of one call or buffer.

use std::{
    collections::HashMap,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use switchboard_api::reasons;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use super::{
    BudgetShare, ClientAccount, ClientTransfer, REQUEST_SHARE, RequestLane, SHARE_COUNT,
    TransferDirection, pressure::WaitingCall,
};
use crate::limits::{BUDGET_FREE_BYTES, BUDGET_RETRY_AFTER, BUDGET_SMALL_BYTES, BUDGET_UNIT_BYTES};

/// A call was refused before it had an effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this node's memory for requests and replies is in use: try again, with fewer at once")]
pub struct BudgetFull;

impl From<BudgetFull> for Status {
    fn from(error: BudgetFull) -> Self {
        let mut details =
            ErrorDetails::with_error_info(reasons::OVERLOADED, "switchboard", HashMap::new());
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
    /// The same for the share of requests.
    request_bytes: usize,
}

impl Charge {
    /// Counts bytes that are in memory already. They take nothing of a share.
    #[must_use]
    pub fn new(account: &Arc<ClientAccount>, bytes: usize) -> Self {
        let account = account.clone();
        let mut charge = Self { account, bytes: 0, units: [0; SHARE_COUNT], request_bytes: 0 };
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

    /// Counts at most `bytes`, and returns the rest of its room for replies.
    pub fn shrink_to(&mut self, bytes: usize) {
        self.set_bytes(self.bytes.min(bytes));
        let mut kept_units = to_units(self.bytes);
        // The small share comes last, so it gets its units back first.
        for (share, units) in self.units.iter_mut().enumerate().rev() {
            let returned = units.saturating_sub(kept_units);
            *units -= returned;
            kept_units -= *units;
            if returned > 0 {
                self.account.budget.shares[share].add_permits(returned as usize);
                self.account.shares[share].add_permits(returned as usize);
            }
        }
    }

    /// Takes over a charge of the same account.
    pub fn merge(&mut self, mut other: Self) {
        self.bytes += std::mem::take(&mut other.bytes);
        self.request_bytes += std::mem::take(&mut other.request_bytes);
        for (units, other_units) in self.units.iter_mut().zip(&mut other.units) {
            *units += std::mem::take(other_units);
        }
    }

    /// Adds `bytes` of a reply if there is room for them now.
    pub fn try_grow(&mut self, share: BudgetShare, bytes: usize) -> Result<(), BudgetFull> {
        let is_small = self.bytes + bytes <= BUDGET_SMALL_BYTES;
        let has_room = self.is_free(bytes)
            || (is_small && self.try_take(BudgetShare::Small, bytes))
            || self.try_take(share, bytes);
        if !has_room {
            return Err(BudgetFull);
        }
        self.set_bytes(self.bytes + bytes);
        Ok(())
    }

    /// Adds a request that has arrived as a whole, if there is room for it now.
    pub fn try_add_request(&mut self, bytes: usize) -> Result<(), BudgetFull> {
        let all_bytes = self.bytes + bytes;
        self.try_grow_request(bytes, all_bytes, RequestLane::choose(all_bytes, Default::default()))
    }

    /// Adds `bytes` of a request that cannot wait, and that will have `expected_bytes` in the end.
    pub(crate) fn try_grow_request(
        &mut self,
        bytes: usize,
        expected_bytes: usize,
        lane: RequestLane,
    ) -> Result<(), BudgetFull> {
        let is_small = expected_bytes <= BUDGET_SMALL_BYTES;
        let has_small_room =
            is_small && (self.is_free(bytes) || self.try_take(BudgetShare::Small, bytes));
        let has_room = has_small_room
            || self.try_take_for_request(bytes, expected_bytes, lane)
            || (lane == RequestLane::Slow && self.try_take_for_slow_upload(bytes));
        if !has_room {
            if is_small {
                self.account.budget.pressure.note_wanted(BudgetShare::Small as usize);
            }
            return Err(BudgetFull);
        }
        self.set_bytes(self.bytes + bytes);
        Ok(())
    }

    /// A request is refused at its start if it is unlikely to fit. Later, its own bytes do not count
    /// against it. So the requests that have come furthest are refused last, and one of any size
    /// passes when it is alone.
    fn try_take_for_request(
        &mut self,
        bytes: usize,
        expected_bytes: usize,
        lane: RequestLane,
    ) -> bool {
        let budget = &self.account.budget;
        let client_bytes_max = budget.requests.client_bytes_max();
        let own_bytes = self.request_bytes;
        let needed = if own_bytes == 0 { expected_bytes.min(client_bytes_max) } else { 0 };
        if self.account.request_bytes.load(Relaxed) - own_bytes + needed > client_bytes_max {
            return false;
        }
        if budget.requests.used_bytes() - own_bytes + needed > budget.requests.bytes_max(lane) {
            budget.pressure.note_wanted(REQUEST_SHARE);
            return false;
        }
        self.set_request_bytes(own_bytes + bytes);
        true
    }

    /// The other shares may need this memory, so it is granted only while they leave it unused.
    fn try_take_for_slow_upload(&mut self, bytes: usize) -> bool {
        !self.account.budget.is_short() && self.try_take(BudgetShare::SlowUploads, bytes)
    }

    pub(super) fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    /// Changes the charge's part of the share for requests, whether that has room or not.
    pub(super) fn set_request_bytes(&mut self, bytes: usize) {
        let account = &self.account;
        if bytes > self.request_bytes {
            account.request_bytes.fetch_add(bytes - self.request_bytes, Relaxed);
            account.budget.requests.add(bytes - self.request_bytes);
        } else if bytes < self.request_bytes {
            account.request_bytes.fetch_sub(self.request_bytes - bytes, Relaxed);
            account.budget.requests.remove(self.request_bytes - bytes);
        }
        self.request_bytes = bytes;
    }

    /// A quiet connection is served even if all shares are full.
    fn is_free(&self, bytes: usize) -> bool {
        self.account.bytes.load(Relaxed) + bytes <= BUDGET_FREE_BYTES
    }

    /// Charges `bytes` of a reply as soon as there is room for them. Calls get their turns in order.
    pub async fn wait(account: &Arc<ClientAccount>, share: BudgetShare, bytes: usize) -> Self {
        let mut charge = Self::new(account, 0);
        if charge.try_grow(share, bytes).is_ok() {
            return charge;
        }
        let mut waiting = WaitingCall::begin(account);
        let units = charge.count_units(share, bytes);
        let taken_share = if share == BudgetShare::Replies && bytes <= BUDGET_SMALL_BYTES {
            // Either share may be the one that slow clients have filled.
            tokio::select! {
                biased;
                () = take(account, BudgetShare::Small, units, Some(&mut waiting)) => BudgetShare::Small,
                () = take(account, share, units, None) => share,
            }
        } else {
            take(account, share, units, Some(&mut waiting)).await;
            share
        };
        charge.units[taken_share as usize] = units;
        charge.set_bytes(bytes);
        charge
    }

    /// A charge takes at most all that its account may have, so one of any size passes when it is
    /// alone.
    fn count_units(&self, share: BudgetShare, bytes: usize) -> u32 {
        let allowed = self.account.budget.client_units_max;
        to_units(bytes).min(allowed.saturating_sub(self.units[share as usize]))
    }

    fn try_take(&mut self, share: BudgetShare, bytes: usize) -> bool {
        let units = self.count_units(share, bytes);
        let Ok(own) = self.account.shares[share as usize].try_acquire_many(units) else {
            return false;
        };
        let Ok(common) = self.account.budget.shares[share as usize].try_acquire_many(units) else {
            return false;
        };
        own.forget();
        common.forget();
        self.units[share as usize] += units;
        true
    }

    /// Returns a transfer if other calls may have to wait for this charge.
    #[must_use]
    pub fn begin_transfer(&self, direction: TransferDirection) -> Option<ClientTransfer> {
        let [small, replies, forwarded, slow_uploads] = self.units.map(|units| units > 0);
        let shares = [small, replies, forwarded, slow_uploads, self.request_bytes > 0];
        shares.contains(&true).then(|| ClientTransfer::begin(&self.account, direction, shares))
    }

    /// Keeps the charge until the last copy of the result is dropped, usually by the socket's writer.
    #[must_use]
    pub fn attach_to(self, data: impl AsRef<[u8]> + Send + 'static) -> Bytes {
        let transfer = self.begin_transfer(TransferDirection::Outgoing);
        Bytes::from_owner(ChargedBytes { data, _charge: self, _transfer: transfer })
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.shrink_to(0);
        self.set_request_bytes(0);
    }
}

fn to_units(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(BUDGET_UNIT_BYTES)).unwrap_or(u32::MAX)
}

/// Waits in the account's queue first, so that a burst of one client does not fill the common one.
/// The caller has to put the units into a charge.
async fn take(
    account: &ClientAccount,
    share: BudgetShare,
    units: u32,
    waiting: Option<&mut WaitingCall>,
) {
    let own = account.shares[share as usize].acquire_many(units).await;
    let semaphore = &account.budget.shares[share as usize];
    let common = match semaphore.try_acquire_many(units) {
        Ok(permit) => Ok(permit),
        Err(_) => {
            if let Some(waiting) = waiting {
                waiting.wait_for(share as usize);
            }
            semaphore.acquire_many(units).await
        }
    };
    // The semaphores are never closed.
    own.into_iter().chain(common).for_each(|permit| permit.forget());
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
