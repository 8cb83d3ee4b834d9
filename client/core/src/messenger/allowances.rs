//! Bounds the work that other users can cause on this device.
//!
//! A *repair* is a message that the device sends to another user by itself: a request, a notice or a
//! repeat. The servers charge it to the budgets of this user, which no other user may exhaust.

use super::MessengerState;
use crate::limits::{
    CONTACT_REPAIR_COST_MAX, HEADS_PER_HOUR_MAX, HOUR_MS, STRANGERS_REPAIR_COST_MAX,
};

/// Adds up costs, and begins again in each period.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PeriodCounter<const PERIOD_MS: u64> {
    period: u64,
    sum: u32,
}

impl<const PERIOD_MS: u64> PeriodCounter<PERIOD_MS> {
    /// Returns the sum of the current period.
    pub(super) fn add(&mut self, cost: u32, now_ms: u64) -> u32 {
        let period = now_ms / PERIOD_MS;
        let sum = if self.period == period { self.sum.saturating_add(cost) } else { cost };
        *self = Self { period, sum };
        sum
    }
}

pub(super) type HourCounter = PeriodCounter<HOUR_MS>;

impl MessengerState {
    /// Returns whether the user's allowance has room for further repairs. Strangers share one
    /// allowance, because accounts are cheap.
    pub(super) fn charge_repair(&mut self, user: &[u8], cost: u32) -> bool {
        let contact = self.contacts.get_mut(user);
        match contact.filter(|_| self.presence_consent.has_written_to(user)) {
            _ if user == self.user => true,
            Some(contact) => contact.repair_cost.add(cost, self.now_ms) < CONTACT_REPAIR_COST_MAX,
            None => self.strangers_repair_cost.add(cost, self.now_ms) < STRANGERS_REPAIR_COST_MAX,
        }
    }

    /// Counts a head that a user has named. Returns false if there were too many.
    pub(super) fn allow_head(&mut self, user: &[u8]) -> bool {
        let contact = self.contacts.get_mut(user);
        user == self.user
            || contact.is_some_and(|it| it.heads.add(1, self.now_ms) <= HEADS_PER_HOUR_MAX)
    }

    pub(super) fn may_repair(&mut self, user: &[u8]) -> bool {
        self.may_answer(user) && self.charge_repair(user, 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{encryption::Head, messenger::RowTask};

    #[test]
    fn invented_heads_open_few_gaps() {
        let mut alice = MessengerState::new("alice", 1);
        alice.contacts.entry("mallory".into()).or_default();
        alice.take_row_work();
        let head = Head { from_user: "alice".into(), message_id: vec![1; 16], ..Head::default() };
        (0..10).for_each(|_| alice.accept_heads(("mallory".into(), 1), vec![head.clone(); 100]));
        let count_gaps = |task| match task {
            RowTask::AddHeads { missing, .. } => missing.len() as u32,
            _ => 0,
        };
        assert_eq!(
            alice.take_row_work().tasks.into_iter().map(count_gaps).sum::<u32>(),
            HEADS_PER_HOUR_MAX
        );
    }
}
