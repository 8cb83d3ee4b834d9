//! When messages of blocked senders were discarded. The reply to a repeated message has the time of
//! the original, which comes from the mailbox. Without that time, a sender would notice the block.

use std::sync::Arc;

use super::AccessTable;
use crate::state::apply::ApplyContext;

impl AccessTable {
    pub(in crate::state) fn record_discard(&mut self, context: &ApplyContext) {
        let (times, rules) = (Arc::make_mut(&mut self.discard_times), &context.rules);
        // The dedup window forgets its ids in slices, so it keeps some beyond the horizon.
        let oldest_ms = context.now_ms.saturating_sub(rules.dedup_horizon_ms.saturating_mul(2));
        let excess = times.len().saturating_sub(rules.dedup_ids_max as usize);
        times.drain(..times.partition_point(|(_, at_ms)| *at_ms < oldest_ms).max(excess));
        if times.back().is_none_or(|(_, at_ms)| *at_ms != context.now_ms) {
            times.push_back((context.position.get(), context.now_ms));
        }
    }

    /// 0 if the time is forgotten.
    pub(in crate::state) fn discarded_at_ms(&self, seq: u64) -> u64 {
        let index = self.discard_times.partition_point(|(first, _)| *first <= seq).checked_sub(1);
        index.and_then(|index| self.discard_times.get(index)).map_or(0, |(_, at_ms)| *at_ms)
    }
}
