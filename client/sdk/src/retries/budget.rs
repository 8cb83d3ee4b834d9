//! Limits the retries of a lane, so that they do not multiply the load of a store in trouble.

use std::sync::atomic::{AtomicU32, Ordering};

use crate::limits::{RETRY_SUCCESSES_PER_TOKEN, RETRY_TOKENS_MAX};

/// A retry costs one token, and ten successful calls earn one. With an empty budget a failure is
/// returned to the caller at once, so a store in trouble gets each call about once.
#[derive(Debug)]
pub(crate) struct RetryBudget {
    /// The token count scaled by `RETRY_SUCCESSES_PER_TOKEN`, so that each success adds exactly 1.
    parts: AtomicU32,
}

const PARTS_MAX: u32 = RETRY_TOKENS_MAX * RETRY_SUCCESSES_PER_TOKEN;

impl RetryBudget {
    pub(crate) fn new() -> Self {
        Self { parts: AtomicU32::new(PARTS_MAX) }
    }

    pub(crate) fn record_success(&self) {
        let _ = self.parts.try_update(Ordering::Relaxed, Ordering::Relaxed, |parts| {
            (parts < PARTS_MAX).then_some(parts + 1)
        });
    }

    /// Takes a token for a retry. Returns false if there is none.
    pub(crate) fn try_spend_token(&self) -> bool {
        self.parts
            .try_update(Ordering::Relaxed, Ordering::Relaxed, |parts| {
                parts.checked_sub(RETRY_SUCCESSES_PER_TOKEN)
            })
            .is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_budget_is_earned_back_by_successes() {
        let budget = RetryBudget::new();
        let retries = std::iter::from_fn(|| budget.try_spend_token().then_some(())).count();
        assert_eq!(retries, RETRY_TOKENS_MAX as usize);
        for _ in 0..RETRY_SUCCESSES_PER_TOKEN {
            assert!(!budget.try_spend_token());
            budget.record_success();
        }
        assert!(budget.try_spend_token());
        assert!(!budget.try_spend_token());
    }
}
