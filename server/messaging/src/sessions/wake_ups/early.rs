//! Remembers the ended gateways whose devices this node has woken before their sessions were released.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use switchboard_engine::{GroupId, internal::Position};

/// Pairs of a gateway and a shard. A forgotten pair only causes needless wake-ups.
const WOKEN_GATEWAYS_MAX: usize = 64 * 1024;

/// The incarnation comes first, so that the oldest pair is the lowest.
type GatewayInShard = (u64, u32, GroupId);

/// Has the shard's position at the end of the wake-ups. The lock is held for one access.
#[derive(Default)]
pub(crate) struct EarlyWakeUps(Mutex<BTreeMap<GatewayInShard, Position>>);

impl EarlyWakeUps {
    pub(crate) fn add(&self, group: GroupId, (id, incarnation): (u32, u64), position: Position) {
        let mut woken = self.0.lock();
        woken.insert((incarnation, id, group), position);
        if woken.len() > WOKEN_GATEWAYS_MAX {
            woken.pop_first();
        }
    }

    pub(crate) fn has_woken(&self, group: GroupId, (id, incarnation): (u32, u64)) -> bool {
        self.0.lock().contains_key(&(incarnation, id, group))
    }

    /// False for a session that has ended before the wake-ups did, because they may have missed it.
    pub(super) fn include(
        &self,
        group: GroupId,
        (id, incarnation): (u32, u64),
        ended_at: Position,
    ) -> bool {
        let woken = self.0.lock();
        woken.get(&(incarnation, id, group)).is_some_and(|at| at.index() < ended_at.index())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_session_of_that_gateway_and_shard_that_outlasts_the_wake_ups_is_included() {
        let at = |index| Position::new(0, index, 0).unwrap();
        let early = EarlyWakeUps::default();
        early.add(1, (3, 40), at(100));
        assert!(early.include(1, (3, 40), at(101)));
        assert!(!early.include(1, (3, 40), at(100)));
        assert!(!early.include(1, (3, 41), at(101)));
        assert!(!early.include(2, (3, 40), at(101)));
    }
}
