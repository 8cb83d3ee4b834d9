//! What users have spent of their budgets, and to whom they have written.

use super::{AccessBucket, AccessTable, hash_other_user};
use crate::{
    AccessMark, BudgetCharge, CommandStatus,
    limits::{BUDGETS, DEBT_MS_MAX, NEW_RECIPIENTS_BUDGET, RECIPIENTS_MAX},
};

/// Hashes of users, ascending. The lowest bit is set if the owner has written to the user.
#[derive(Clone, Debug, Default)]
pub(super) struct RecipientSet(pub(super) Vec<u32>);

impl RecipientSet {
    /// Returns whether the recipient is new.
    fn insert(&mut self, hash: u32, has_written: bool) -> bool {
        let found = self.0.binary_search_by_key(&hash, |entry| entry & !1);
        let entry = hash | u32::from(has_written);
        let len = self.0.len();
        match found {
            Ok(index) => self.0[index] |= entry,
            // Other users can cause automatic messages, so these never displace a recipient.
            Err(_) if !has_written && len >= RECIPIENTS_MAX / 2 => {}
            // The neighbour in the order of hashes is a random choice.
            Err(index) if len >= RECIPIENTS_MAX => self.0[index.min(len - 1)] = entry,
            Err(index) => self.0.insert(index, entry),
        }
        found.is_err()
    }
}

impl AccessTable {
    pub(super) fn charge(
        &mut self,
        key: &[u8; 16],
        user: &[u8],
        charge: &BudgetCharge,
        now_ms: u64,
    ) -> CommandStatus {
        let factor = self.list(user).map_or(1, |list| list.budget_factor.max(1));
        let bucket = self.bucket_mut(user);
        let mut new_recipients = 0;
        if !charge.recipients.is_empty() {
            let known = bucket.recipients.entry(user.into()).or_default();
            for (recipient, has_written) in &charge.recipients {
                let hash = hash_other_user(key, user, recipient);
                new_recipients += u64::from(known.insert(hash, *has_written));
            }
        }
        let mut costs_ns = charge.costs_ns;
        let cost_ns = &mut costs_ns[NEW_RECIPIENTS_BUDGET];
        *cost_ns = cost_ns.saturating_mul(new_recipients);
        let now_ns = to_ns(now_ms);
        let latest_ns = to_ns(now_ms.saturating_add(DEBT_MS_MAX));
        let paid_at_ns = bucket.paid_at_ns.entry(user.into()).or_default();
        for (at_ns, cost_ns) in paid_at_ns.iter_mut().zip(costs_ns).filter(|(_, cost)| *cost > 0) {
            *at_ns = now_ns.max(*at_ns).saturating_add(cost_ns / u64::from(factor)).min(latest_ns);
        }
        CommandStatus::Ok
    }

    pub(super) fn debts_ns(&self, user: &[u8], now_ms: u64) -> [u64; BUDGETS] {
        let paid_at_ns = self.bucket(user).and_then(|bucket| bucket.paid_at_ns.get(user));
        paid_at_ns.copied().unwrap_or_default().map(|at_ns| at_ns.saturating_sub(to_ns(now_ms)))
    }

    /// A stranger is a user whom `user` has neither allowed nor written to.
    pub(in crate::state) fn is_stranger(&self, key: &[u8; 16], user: &[u8], other: &[u8]) -> bool {
        let recipients = self.bucket(user).and_then(|bucket| bucket.recipients.get(user));
        let entry = hash_other_user(key, user, other) | 1;
        user != other
            && recipients.is_none_or(|known| known.0.binary_search(&entry).is_err())
            && self.list(user).is_none_or(|list| !list.marks(other).has(AccessMark::Allowed))
    }
}

impl AccessBucket {
    pub(super) fn forget_paid_debts(&mut self, now_ms: u64) {
        self.paid_at_ns.retain(|_, times| times.iter().any(|at_ns| *at_ns > to_ns(now_ms)));
    }
}

fn to_ns(ms: u64) -> u64 {
    ms.saturating_mul(1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recipients_are_bounded_and_automatic_messages_displace_none() {
        let mut set = RecipientSet::default();
        let mut hashes = (0..2 * RECIPIENTS_MAX as u32).map(|n| n.wrapping_mul(0x9e37_79b1) << 2);
        assert!(hashes.clone().all(|hash| set.insert(hash, true) && !set.insert(hash, false)));
        assert!(set.0.len() == RECIPIENTS_MAX && set.0.is_sorted());
        let before = set.0.clone();
        assert!(hashes.all(|hash| set.insert(hash | 2, false)));
        assert_eq!(set.0, before);
    }
}
