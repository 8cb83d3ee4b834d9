//! Bounds the work that other users can cause on this device.
//!
//! A *repair* is a message that the device sends to another user automatically: a request, a notice
//! or a repeat. The servers charge it to the budgets of this user, which no other user may exhaust.

use super::Contacts;
use crate::{
    limits::{
        CONTACT_REPAIR_COST_MAX, HEADS_PER_HOUR_MAX, HOUR_MS, SIGNALS_PER_MINUTE_MAX,
        STRANGERS_REPAIR_COST_MAX,
    },
    messenger::{access::AccessState, io::MessengerIo},
};

/// Adds up costs, and begins again in each period.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PeriodCounter<const PERIOD_MS: u64> {
    period: u64,
    sum: u32,
}

impl<const PERIOD_MS: u64> PeriodCounter<PERIOD_MS> {
    /// Returns the sum of the current period.
    pub(crate) fn add(&mut self, cost: u32, now_ms: u64) -> u32 {
        let period = now_ms / PERIOD_MS;
        let sum = if self.period == period { self.sum.saturating_add(cost) } else { cost };
        *self = Self { period, sum };
        sum
    }
}

pub(crate) type HourCounter = PeriodCounter<HOUR_MS>;

impl Contacts {
    /// Returns whether the user's allowance has room for further repairs. Strangers share one
    /// allowance, because accounts are cheap.
    pub(crate) fn charge_repair(&mut self, user: &[u8], cost: u32, io: &MessengerIo) -> bool {
        if user == io.user() {
            return true;
        }
        let now_ms = io.now_ms();
        if let Some(contact) = self.by_user.get_mut(user)
            && self.recipients.contains(user)
        {
            contact.repair_cost.add(cost, now_ms) < CONTACT_REPAIR_COST_MAX
        } else {
            self.strangers_repair_cost.add(cost, now_ms) < STRANGERS_REPAIR_COST_MAX
        }
    }

    pub(crate) fn may_repair(
        &mut self,
        user: &[u8],
        access: &AccessState,
        io: &MessengerIo,
    ) -> bool {
        access.may_answer(user, io) && self.charge_repair(user, 0, io)
    }

    /// Counts a catch-up or a new session that a user has caused. Returns false if there were too
    /// many.
    pub(crate) fn allow_repair(&mut self, user: &[u8], io: &MessengerIo) -> bool {
        self.by_user.get_mut(user).is_some_and(|it| it.allow_repair(io.now_ms()))
    }

    /// Counts a head that a user has named. Returns false if there were too many.
    pub(crate) fn allow_head(&mut self, user: &[u8], io: &MessengerIo) -> bool {
        let contact = self.by_user.get_mut(user);
        user == io.user()
            || contact.is_some_and(|it| it.heads.add(1, io.now_ms()) <= HEADS_PER_HOUR_MAX)
    }

    /// Counts a signal. Returns false if there were too many, or if the user is unknown.
    pub(crate) fn allow_signal(&mut self, user: &[u8], io: &MessengerIo) -> bool {
        let contact = self.by_user.get_mut(user);
        contact.is_some_and(|it| it.signals.add(1, io.now_ms()) <= SIGNALS_PER_MINUTE_MAX)
    }
}
