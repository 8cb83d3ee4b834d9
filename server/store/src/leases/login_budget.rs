//! Limits the logins per second of each gateway, so that reconnecting devices do not overload the
//! store.

use std::time::Duration;

use switchboard_engine::{GatewayInfo, GatewayKind};

use crate::store_node::lease_table::Incarnation;
use crate::{limits, store_node::StoreNode};

impl StoreNode {
    /// How many logins per second one gateway may accept now.
    pub(super) fn login_budget(&self, now: Duration) -> u32 {
        budget_per_gateway(
            self.logins_per_s,
            self.proposal_queue_fullness(),
            self.active_gateways(now),
        )
    }

    /// The number of gateways that renewed their lease recently. A gateway that missed its last
    /// renewal has probably failed. Its devices then connect to the other gateways, which need its
    /// share of the login budget.
    fn active_gateways(&self, now: Duration) -> usize {
        let is_active = |gateway: &&GatewayInfo| {
            let GatewayInfo { gateway_id, incarnation, live, kind, .. } = **gateway;
            let left = || self.leases.time_left(Incarnation { gateway_id, incarnation }, now).0;
            live && kind == GatewayKind::Gateway && left() > self.leases.duration() / 2
        };
        self.raft_node.meta().shard().meta(|meta| meta.gateways().filter(is_active).count())
    }

    /// Returns the highest utilization of any proposal queue on this node, from 0 to 1.
    fn proposal_queue_fullness(&self) -> f64 {
        let options = self.raft_node.options();
        let fullness = |waiting: usize, max: usize| waiting as f64 / max.max(1) as f64;
        let groups = self.raft_node.groups();
        groups.iter().map(|group| group.status().proposer).fold(0.0, |fullest: f64, proposer| {
            let items = fullness(proposer.waiting_items, options.waiting_items_max);
            let bytes = fullness(proposer.waiting_bytes, options.waiting_bytes_max);
            fullest.max(items).max(bytes)
        })
    }
}

/// Scales `total` by `1 - fullness`, but not below `LOGINS_MIN_PER_S`, and divides the result
/// equally among the gateways.
fn budget_per_gateway(total: u32, fullness: f64, gateways: usize) -> u32 {
    let free = 1.0 - fullness.clamp(0.0, 1.0);
    let available = (f64::from(total) * free) as u32;
    let gateways = u32::try_from(gateways.max(1)).unwrap_or(u32::MAX);
    (available.max(limits::LOGINS_MIN_PER_S) / gateways).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateways_share_the_free_capacity_and_each_gets_something() {
        let total = 40_000;
        assert_eq!(budget_per_gateway(total, 0.0, 1), total);
        assert_eq!(budget_per_gateway(total, 0.0, 8), total / 8);
        assert_eq!(budget_per_gateway(total, 0.5, 1), total / 2);
        for full in [1.0, 7.0] {
            assert_eq!(budget_per_gateway(total, full, 1), limits::LOGINS_MIN_PER_S);
            assert_eq!(budget_per_gateway(total, full, usize::MAX), 1);
        }
        assert_eq!(budget_per_gateway(total, 0.0, 0), total);
    }
}
