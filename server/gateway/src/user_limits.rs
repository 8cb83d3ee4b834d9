//! Enforces each user's budgets and rates, across all of the user's connections.
//!
//! ```text
//!   frame ─▶ demand ─▶ the user's account ─▶ admitted, or a time to wait
//!                        │ costs    ▲ debts, also those made at other gateways
//!                        ▼          │
//!                     charging ─▶ the user's shard
//! ```
//! A *debt* is the time that a budget needs to refill. A *charge* reports spent amounts to the
//! user's shard. No frame waits for the store: the gateway decides from its own copy of the debts,
//! and sends charges in the background. Only recently active users have an account, so an idle
//! connection costs nothing.

mod account;
pub(crate) mod charging;
mod fair_share;
#[cfg(test)]
mod tests;

use std::{
    hash::BuildHasher as _,
    sync::atomic::{AtomicU8, Ordering},
    time::{Duration, Instant},
};

use bytes::Bytes;
use foldhash::{HashMap, quality::RandomState};
use parking_lot::Mutex;
use prost::Message as _;
use switchboard_api::{
    device::v1::{file_request::Operation, key_request::Request},
    limits::{BUDGETS, SENDS_PER_SECOND, SIGNALS_BURST, SIGNALS_PER_SECOND},
    v1::{Budget, charge_request::Recipient, charge_response},
};
use switchboard_sdk::Lane;
use tokio::sync::Notify;

use self::{
    account::{BudgetPrices, UserAccount},
    fair_share::FairShare,
};
use crate::{
    config::{BudgetsConfig, GatewayConfig},
    connection::ChargedFrame,
    limits::{
        ACCOUNT_STRIPES, DEVICE_REMOVAL_CHANGES, KEY_REQUESTS_PER_USER_MAX,
        KEY_REQUESTS_PER_USER_WHEN_BUSY, KEY_UPLOAD_BYTES_MIN, LOG_WRITE_WORK, LOGINS_UNCHECKED,
        WORK_PER_SECOND, WORK_STEP,
    },
    rate_limiter::SendRate,
};

/// Number of login counters. Users whose hashes share a counter may get an account sooner, but
/// their rate is not lowered.
const LOGIN_COUNTERS: usize = 65_536;

type AccountStripe = HashMap<Box<[u8]>, Box<UserAccount>>;

pub(crate) struct UserLimits {
    /// Each lock guards the accounts of the users whose hash selects it.
    stripes: Box<[Mutex<AccountStripe>]>,
    hasher: RandomState,
    /// Recent logins by hash of the user. Only a user whose counter is high needs an account.
    login_counters: Box<[AtomicU8]>,
    prices: BudgetPrices,
    send_rate: SendRate,
    fair_share: FairShare,
    /// Users to charge at once, before the next periodic round.
    urgent: Mutex<Vec<Box<[u8]>>>,
    urgent_added: Notify,
}

impl UserLimits {
    pub(crate) fn new(config: &GatewayConfig) -> Self {
        // If the operator raises `sends_per_second`, the default budgets grow by the same factor.
        let scale = config.sends_per_second.div_ceil(SENDS_PER_SECOND);
        let mut amounts = config.budgets.amounts();
        for ((_, amount), (_, default)) in
            amounts.iter_mut().zip(BudgetsConfig::default().amounts())
        {
            if *amount == default {
                *amount *= u64::from(scale);
            }
        }
        let cores = std::thread::available_parallelism().map_or(1, |it| it.get() as u32);
        Self {
            stripes: (0..ACCOUNT_STRIPES).map(|_| Mutex::default()).collect(),
            hasher: RandomState::default(),
            login_counters: (0..LOGIN_COUNTERS).map(|_| AtomicU8::new(0)).collect(),
            prices: BudgetPrices::new(amounts),
            send_rate: SendRate::new(config.sends_per_second, config.sends_burst),
            fair_share: FairShare::new(scale, cores),
            urgent: Mutex::default(),
            urgent_added: Notify::new(),
        }
    }

    fn stripe(&self, user: &[u8]) -> &Mutex<AccountStripe> {
        &self.stripes[self.hasher.hash_one(user) as usize % ACCOUNT_STRIPES]
    }

    fn with_account<R>(
        &self,
        user: &[u8],
        now: Instant,
        access: impl FnOnce(&mut UserAccount) -> R,
    ) -> R {
        let mut stripe = self.stripe(user).lock();
        let account = match stripe.get_mut(user) {
            Some(account) => account,
            None => stripe.entry(user.into()).or_insert(Box::new(UserAccount::new(now))),
        };
        account.used_at = now;
        access(account)
    }

    /// Takes `demand` from the user's budgets, and one send from the device's rate. If either is
    /// used up, takes nothing and returns how long the device has to wait.
    pub(crate) fn admit(
        &self,
        (user, device): (&[u8], u32),
        demand: &Demand,
        now: Instant,
    ) -> Option<Duration> {
        self.with_account(user, now, |account| {
            let mut sends = account.device(device, now).sends;
            if let Some(pause) = self.send_rate.pause(&mut sends, now) {
                return Some(account.hold_back("sends_per_second", pause));
            }
            let pause = account.spend(demand, &self.prices, now);
            if pause.is_none() {
                account.device(device, now).sends = sends;
            }
            if account.workload.is_ordinary(now) {
                self.fair_share.note_ordinary_user();
            }
            if account.has_large_costs(&self.prices) {
                self.mark_urgent(user, account);
            }
            pause
        })
    }

    pub(crate) fn admit_signal(&self, (user, device): (&[u8], u32), now: Instant) -> bool {
        let rate = SendRate::new(SIGNALS_PER_SECOND, SIGNALS_BURST);
        self.with_account(user, now, |it| rate.pause(&mut it.device(device, now).signals, now))
            .is_none()
    }

    /// Counts a login. Returns how long the device has to wait if its user exceeds the fair share.
    pub(crate) fn admit_login(&self, user: &[u8], now: Instant) -> Option<Duration> {
        let counter = &self.login_counters[self.hasher.hash_one(user) as usize % LOGIN_COUNTERS];
        let count = |count: u8| (count < LOGINS_UNCHECKED).then(|| count + 1);
        let is_rare = counter.try_update(Ordering::Relaxed, Ordering::Relaxed, count).is_ok();
        if is_rare && !self.stripe(user).lock().contains_key(user) {
            return None;
        }
        self.with_account(user, now, |account| {
            // A busy device pauses its user for at most one `WORK_STEP`. Tolerate that much, so
            // that the user's other devices can still log in.
            let step = Duration::from_secs(WORK_STEP.div_ceil(WORK_PER_SECOND).into());
            if let Some(pause) = account.workload.pause(now + step) {
                return Some(account.hold_back("logins", pause));
            }
            self.fair_share.count(&mut account.workload, LOG_WRITE_WORK, account.factor, now);
            None
        })
    }

    /// Records completed work. Returns how long the connection must stop reading its socket.
    pub(crate) fn count_work(&self, user: &[u8], units: u32, now: Instant) -> Option<Duration> {
        self.with_account(user, now, |account| {
            self.fair_share.count(&mut account.workload, units, account.factor, now);
            let pause = account.workload.pause(now)?;
            Some(account.hold_back("frames", pause))
        })
    }

    /// Takes one of the user's slots for key requests to a cell, until [`Self::end_key_request`].
    pub(crate) fn begin_key_request(
        &self,
        user: &[u8],
        lane: Lane,
        is_busy: bool,
        now: Instant,
    ) -> bool {
        let max = if is_busy { KEY_REQUESTS_PER_USER_WHEN_BUSY } else { KEY_REQUESTS_PER_USER_MAX };
        self.with_account(user, now, |account| {
            let has_room =
                account.key_requests.iter().filter(|it| **it == lane).count() < max as usize;
            if has_room {
                account.key_requests.push(lane);
            }
            has_room
        })
    }

    pub(crate) fn end_key_request(&self, user: &[u8], lane: Lane, now: Instant) {
        self.with_account(user, now, |account| {
            if let Some(index) = account.key_requests.iter().position(|it| *it == lane) {
                account.key_requests.swap_remove(index);
            }
        });
    }

    /// Updates the user's account with the debts and the budget factor from a login or a notice.
    pub(crate) fn update(&self, user: &[u8], budgets: &charge_response::Result, now: Instant) {
        self.with_account(user, now, |account| {
            account.merge_debts(budgets, &self.prices, now);
            if account.doubts_debts {
                self.mark_urgent(user, account);
            }
        });
    }

    /// Charges the user without waiting for the next round, because a device may reconnect to
    /// another gateway.
    pub(crate) fn charge_soon(&self, user: &[u8]) {
        if let Some(account) = self.stripe(user).lock().get_mut(user) {
            self.mark_urgent(user, account);
        }
    }

    fn mark_urgent(&self, user: &[u8], account: &mut UserAccount) {
        if !std::mem::replace(&mut account.is_urgent, true) {
            self.urgent.lock().push(user.into());
            self.urgent_added.notify_one();
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Demand {
    /// The amount for each budget, indexed by [`Budget`].
    amounts: [u64; BUDGETS],
    recipient: Option<Recipient>,
}

impl Demand {
    pub(crate) fn of_frame(frame: ChargedFrame<'_>) -> Self {
        match frame {
            ChargedFrame::Send(send) => {
                let copies = 1 + usize::from(send.to_own_devices);
                let demand = Self::with_recipient(&send.to_user, send.is_automatic);
                demand
                    .and(Budget::Messages, copies)
                    .and(Budget::MessageBytes, copies * send.body.len())
            }
            ChargedFrame::Read(read) => {
                Self::default().and(Budget::ReadReceipts, read.message_ids.len())
            }
        }
    }

    pub(crate) fn of_request(user: &[u8], request: &Request) -> Self {
        let (budget, amount) = match request {
            Request::Publish(it) => (Budget::KeyBytes, it.encoded_len().max(KEY_UPLOAD_BYTES_MIN)),
            // Claims of the user's own keys are free: every message needs them, and they affect no
            // other user.
            Request::Claim(claim) if claim.user == user => return Self::default(),
            Request::Claim(claim) => (Budget::KeyClaims, claim.devices.len()),
            Request::Remove(_) => (Budget::AccountChanges, DEVICE_REMOVAL_CHANGES),
            Request::ChangeAccess(change) => (Budget::AccountChanges, change.entries.len().max(1)),
            Request::Report(_) => (Budget::Reports, 1),
            Request::File(it) => match it.operation() {
                Operation::Read | Operation::ReadIndex => return Self::default(),
                Operation::Write if !it.is_backup => return Self::default(),
                // These write records to the store.
                _ => (Budget::AccountChanges, 1),
            },
            Request::Devices(_) | Request::GetAccess(_) => return Self::default(),
        };
        Self::default().and(budget, amount)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.amounts == [0; BUDGETS]
    }

    fn with_recipient(user: &Bytes, is_automatic: bool) -> Self {
        Self { recipient: Some(Recipient { user: user.clone(), is_automatic }), ..Self::default() }
    }

    fn and(mut self, budget: Budget, amount: usize) -> Self {
        self.amounts[budget as usize] = amount as u64;
        self
    }
}
