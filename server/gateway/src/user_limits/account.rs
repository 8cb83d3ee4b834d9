//! One user's budgets and rates, as this gateway knows them.

use std::{
    hash::BuildHasher as _,
    time::{Duration, Instant},
};

use bytes::Bytes;
use foldhash::HashSet;
use switchboard_api::{
    limits::{BUDGET_REFILL_NS, BUDGETS, CHARGE_RECIPIENTS_MAX, DEVICES_PER_USER_MAX},
    v1::{
        Budget,
        charge_request::{self, Recipient},
        charge_response,
    },
};
use switchboard_sdk::Lane;

use super::{Demand, fair_share::Workload};
use crate::{
    limits::{ACCOUNT_IDLE_MAX, BUDGET_PAUSE_MAX, UNCHARGED_NS_MAX},
    metrics::GatewayMetrics,
    rate_limiter::RateLimiter,
};

/// Maximum number of a user's recipients that wait for a charge. A further recipient is not
/// reported, so the store treats it as a stranger until the next message.
const UNCHARGED_RECIPIENTS_MAX: usize = 4_096;

/// How many recipients an account remembers, so that it does not name them in each charge.
const RECENT_RECIPIENTS_MAX: usize = 448;

const NEW_RECIPIENTS: usize = Budget::NewRecipients as usize;
const REFILL: Duration = Duration::from_nanos(BUDGET_REFILL_NS);

/// For each budget, its name and the time in which it regains one unit.
pub(super) struct BudgetPrices {
    names: [&'static str; BUDGETS],
    unit_ns: [u64; BUDGETS],
}

impl BudgetPrices {
    pub(super) fn new(amounts: [(&'static str, u64); BUDGETS]) -> Self {
        let unit_ns = amounts.map(|(_, amount)| BUDGET_REFILL_NS / amount.max(1));
        Self { names: amounts.map(|(name, _)| name), unit_ns }
    }
}

pub(super) struct DeviceRates {
    number: u32,
    pub(super) sends: RateLimiter,
    pub(super) signals: RateLimiter,
}

pub(super) struct UserAccount {
    /// For each budget, the time at which it will be full again.
    paid_at: [Instant; BUDGETS],
    pub(super) factor: u32,
    /// Amounts spent since the last charge. A recipient counts as new until it has been charged.
    uncharged: [u64; BUDGETS],
    uncharged_recipients: Vec<Recipient>,
    /// Hashes of recipients that were already charged or queued for a charge.
    recent_recipients: HashSet<u64>,
    devices: Vec<DeviceRates>,
    pub(super) workload: Workload,
    /// The lane of each key request in flight.
    pub(super) key_requests: Vec<Lane>,
    pub(super) used_at: Instant,
    pub(super) is_urgent: bool,
    /// The limit that last delayed the user. Each round reports and clears this field.
    pub(super) limited_by: Option<&'static str>,
    is_charging: bool,
    /// The store has reported much lower debts. The next charge asks it again, even without costs.
    pub(super) doubts_debts: bool,
}

impl UserAccount {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            paid_at: [now; BUDGETS],
            factor: 1,
            uncharged: [0; BUDGETS],
            uncharged_recipients: Vec::new(),
            recent_recipients: HashSet::default(),
            devices: Vec::with_capacity(1),
            workload: Workload::new(now),
            key_requests: Vec::new(),
            used_at: now,
            is_urgent: false,
            limited_by: None,
            is_charging: false,
            doubts_debts: false,
        }
    }

    /// Returns the rates of a device. Devices beyond `DEVICES_PER_USER_MAX` share the last entry,
    /// so new device numbers gain a user nothing.
    pub(super) fn device(&mut self, number: u32, now: Instant) -> &mut DeviceRates {
        let known = self.devices.iter().position(|device| device.number == number);
        if known.is_none() && self.devices.len() < DEVICES_PER_USER_MAX {
            let unused = RateLimiter::new(now);
            self.devices.push(DeviceRates { number, sends: unused, signals: unused });
        }
        let index = known.unwrap_or(self.devices.len() - 1);
        &mut self.devices[index]
    }

    pub(super) fn hold_back(&mut self, limit: &'static str, pause: Duration) -> Duration {
        GatewayMetrics::count_limited(limit);
        self.limited_by = Some(limit);
        pause
    }

    fn cost(&self, prices: &BudgetPrices, budget: usize, amount: u64) -> Duration {
        Duration::from_nanos(prices.unit_ns[budget].saturating_mul(amount) / u64::from(self.factor))
    }

    /// Takes `demand` from the budgets. If one is too low, takes nothing and returns the wait.
    pub(super) fn spend(
        &mut self,
        demand: &Demand,
        prices: &BudgetPrices,
        now: Instant,
    ) -> Option<Duration> {
        let recent = &self.recent_recipients;
        let recipient = demand.recipient.as_ref().map(|it| (recent.hasher().hash_one(it), it));
        let recipient = recipient.filter(|(hash, _)| !recent.contains(hash));
        let mut amounts = demand.amounts;
        let mut paid_at = self.paid_at;
        amounts[NEW_RECIPIENTS] = recipient.is_some().into();
        for (budget, amount) in amounts.into_iter().enumerate().filter(|(_, it)| *it > 0) {
            // A demand that exceeds the whole budget is admitted once the budget is full.
            let cost = self.cost(prices, budget, amount).min(REFILL);
            let debt = paid_at[budget].saturating_duration_since(now) + cost;
            if debt > REFILL {
                let pause = (debt - REFILL).min(BUDGET_PAUSE_MAX);
                return Some(self.hold_back(prices.names[budget], pause));
            }
            paid_at[budget] = now + debt;
        }
        self.paid_at = paid_at;
        self.uncharged.iter_mut().zip(amounts).for_each(|(sum, amount)| *sum += amount);
        if let Some((hash, recipient)) = recipient
            && self.uncharged_recipients.len() < UNCHARGED_RECIPIENTS_MAX
        {
            if self.recent_recipients.len() >= RECENT_RECIPIENTS_MAX {
                self.recent_recipients.clear();
            }
            self.recent_recipients.insert(hash);
            // A slice would keep the frame's buffer in memory.
            let user = Bytes::copy_from_slice(&recipient.user);
            self.uncharged_recipients.push(Recipient { user, ..*recipient });
        }
        None
    }

    pub(super) fn has_large_costs(&self, prices: &BudgetPrices) -> bool {
        let mut costs = self.uncharged.iter().zip(prices.unit_ns);
        costs.any(|(amount, unit_ns)| unit_ns.saturating_mul(*amount) >= UNCHARGED_NS_MAX)
    }

    /// Moves the uncharged amounts into a request. Returns `None` if there is nothing to tell or
    /// ask, or if the previous charge is still in flight.
    pub(super) fn begin_charge(
        &mut self,
        user: &[u8],
        prices: &BudgetPrices,
    ) -> Option<charge_request::Item> {
        // While a charge is in flight, keep the flag: its completion starts the urgent charge.
        self.is_urgent &= self.is_charging;
        let is_needed = self.doubts_debts || self.uncharged != [0; BUDGETS];
        if self.is_charging || !is_needed {
            return None;
        }
        self.is_charging = true;
        self.doubts_debts = false;
        let mut amounts = std::mem::take(&mut self.uncharged);
        let mut recipients = std::mem::take(&mut self.uncharged_recipients);
        self.keep_recipients(recipients.split_off(recipients.len().min(CHARGE_RECIPIENTS_MAX)));
        amounts[NEW_RECIPIENTS] = 1;
        let costs = amounts.iter().zip(prices.unit_ns).map(|(it, ns)| ns.saturating_mul(*it));
        let user = Bytes::copy_from_slice(user);
        Some(charge_request::Item { user, costs_ns: costs.collect(), recipients })
    }

    /// Completes the charge in flight. After a failure, `to_repeat` has its recipients. The other
    /// costs are not retried, because the store may already have applied them.
    pub(super) fn end_charge(&mut self, to_repeat: Vec<Recipient>) {
        self.is_charging = false;
        self.keep_recipients(to_repeat);
    }

    fn keep_recipients(&mut self, recipients: Vec<Recipient>) {
        self.uncharged_recipients.extend(recipients);
        self.uncharged[NEW_RECIPIENTS] = self.uncharged_recipients.len() as u64;
    }

    /// Takes debts that came with a login or a notice. They may be older than the last charge, so
    /// they lower no debt. Only a new factor, which refills the budgets, is believed at once.
    pub(super) fn merge_debts(
        &mut self,
        budgets: &charge_response::Result,
        prices: &BudgetPrices,
        now: Instant,
    ) {
        let known_paid_at = self.paid_at;
        let known_factor = self.factor;
        self.replace_debts(budgets, prices, now);
        if self.factor != known_factor {
            return;
        }
        for (paid_at, known) in self.paid_at.iter_mut().zip(known_paid_at) {
            self.doubts_debts |= *paid_at + Duration::from_nanos(UNCHARGED_NS_MAX) < known;
            *paid_at = known.max(*paid_at);
        }
    }

    /// Takes debts that include all charges of this gateway.
    pub(super) fn replace_debts(
        &mut self,
        budgets: &charge_response::Result,
        prices: &BudgetPrices,
        now: Instant,
    ) {
        if budgets.budget_factor > self.factor {
            self.workload = Workload::new(now);
        }
        self.factor = budgets.budget_factor.max(1);
        for (budget, debt_ns) in budgets.debts_ns.iter().enumerate().take(BUDGETS) {
            let uncharged = self.cost(prices, budget, self.uncharged[budget]);
            self.paid_at[budget] = now + Duration::from_nanos(*debt_ns) + uncharged;
        }
    }

    /// True if the account is idle and its budgets are almost full, so evicting it changes little.
    pub(super) fn can_be_forgotten(&self, now: Instant) -> bool {
        let soon = now + Duration::from_nanos(UNCHARGED_NS_MAX);
        now >= self.used_at + ACCOUNT_IDLE_MAX
            && !self.is_charging
            && self.workload.is_paid(now)
            && self.key_requests.is_empty()
            && self.paid_at.iter().all(|at| *at <= soon)
            && self.devices.iter().all(|device| device.sends.is_unused(now))
    }
}
