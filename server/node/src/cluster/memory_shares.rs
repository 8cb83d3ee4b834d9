//! Divides the memory of the nodes among the shards (`docs/design/shard.md#values`).
//!
//! Each node has a limit for the values of all its replicas. A shard may grow into what is free on every
//! node that holds it. Shards have different leaders, which cannot ask each other before a write. So the
//! last part of a node's memory is shared out equally. A configured limit also holds for all shards
//! together.

use std::collections::{BTreeMap, BTreeSet};

use switchboard_engine::{GroupId, internal::MetaState};
use switchboard_raft::{NodeId, NodeMemoryLimit};

use crate::limits::VALUE_MEMORY_ALARM_PERCENT;

/// A shard has little room if it may grow by less than this.
const MEMORY_TIGHT_BYTES: i64 = 128 << 20;
/// This last part of a node's limit is shared out equally among its shards.
const MEMORY_SHARED_OUT_DIVISOR: u64 = 10;

/// The cluster counts as one more node, which holds every group. No real node has this id.
const WHOLE_CLUSTER: NodeId = 0;

/// The values of one group.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct GroupUsage {
    pub(super) bytes: u64,
    /// The group has been split, and still has values that the other half counts too.
    pub(super) has_both_halves: bool,
}

impl GroupUsage {
    pub(super) fn counted_bytes(self) -> u64 {
        if self.has_both_halves { self.bytes / 2 } else { self.bytes }
    }
}

/// How much memory the values of each shard may take.
#[derive(Debug)]
pub(crate) struct MemoryShares {
    by_group: BTreeMap<GroupId, u64>,
    /// The limit of this node, which holds for a group without a known placement.
    own_bytes_max: u64,
    /// The limit for all shards together, if they are equally large.
    pub(crate) total_bytes_max: u64,
    /// A shard could use up its share within moments, and then needs a new one.
    pub(super) is_tight: bool,
    near_limit: BTreeSet<NodeId>,
}

impl MemoryShares {
    pub(super) fn undivided(own_bytes_max: u64) -> Self {
        Self {
            by_group: BTreeMap::new(),
            near_limit: BTreeSet::new(),
            own_bytes_max,
            total_bytes_max: own_bytes_max,
            is_tight: false,
        }
    }

    /// `limits` has the limits of the nodes that are known, and `holdings` the groups of each node.
    pub(super) fn divide(
        own_bytes_max: u64,
        is_configured: bool,
        limits: &BTreeMap<NodeId, NodeMemoryLimit>,
        holdings: &BTreeMap<NodeId, BTreeSet<GroupId>>,
        usage: &BTreeMap<GroupId, GroupUsage>,
    ) -> Self {
        let mut shares = Self::undivided(own_bytes_max);
        let all_groups = BTreeSet::from_iter(holdings.values().flatten().copied());
        let nodes = holdings.iter().filter_map(|(node, groups)| {
            Some((*node, limits.get(node)?.bytes_for(groups.len(), all_groups.len()), groups))
        });
        // If the settings differ, all leaders take the highest. A lower one still limits its node.
        let highest = limits.values().map(|limit| limit.bytes_max).max();
        let cluster_limit = if is_configured && !all_groups.is_empty() { highest } else { None };
        let cluster = cluster_limit.map(|limit| (WHOLE_CLUSTER, limit, &all_groups));
        let usage_of = |group: &GroupId| usage.get(group).copied().unwrap_or_default();
        let mut totals = Vec::new();
        for (node, limit, groups) in nodes.chain(cluster) {
            let used: u64 = groups.iter().map(|group| usage_of(group).counted_bytes()).sum();
            if used > limit / 100 * VALUE_MEMORY_ALARM_PERCENT {
                shares.near_limit.insert(node);
            }
            let growth = allow_growth(limit, used, groups.len());
            shares.is_tight |= groups.len() > 1 && growth < MEMORY_TIGHT_BYTES;
            for group in groups {
                let bytes_max = usage_of(group).bytes.saturating_add_signed(growth);
                let lowest = shares.by_group.entry(*group).or_insert(bytes_max);
                *lowest = bytes_max.min(*lowest);
            }
            let total = u128::from(limit) * all_groups.len() as u128 / groups.len() as u128;
            totals.push(u64::try_from(total).unwrap_or(u64::MAX));
        }
        shares.total_bytes_max = totals.into_iter().min().unwrap_or(own_bytes_max);
        shares
    }

    /// Whether the values of `node`, or those of the cluster, have almost reached their limit.
    pub(super) fn is_near_limit(&self, node: NodeId) -> bool {
        self.near_limit.contains(&node) || self.near_limit.contains(&WHOLE_CLUSTER)
    }

    pub(crate) fn bytes_max(&self, group: GroupId) -> u64 {
        self.by_group.get(&group).copied().unwrap_or(self.own_bytes_max)
    }
}

/// The bytes by which each of a node's `groups` may grow. Negative if the node is over its limit.
fn allow_growth(limit: u64, used: u64, groups: usize) -> i64 {
    let to_signed = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
    let free = to_signed(limit) - to_signed(used);
    if free < 0 {
        return free;
    }
    let equal_part = free / to_signed(groups as u64);
    equal_part.max(free - to_signed(limit / MEMORY_SHARED_OUT_DIVISOR))
}

/// The groups that each node has, or is about to get.
pub(super) fn list_holdings(meta: &MetaState) -> BTreeMap<NodeId, BTreeSet<GroupId>> {
    let placement = meta.placement();
    let mut holdings = BTreeMap::<NodeId, BTreeSet<GroupId>>::new();
    // Until a shard has a placement, it is on all nodes.
    let all_nodes = Vec::from_iter(meta.nodes().map(|node| node.node_id));
    for (shard, group) in meta.shard_groups().filter(|(shard, _)| meta.serves(*shard)) {
        let placed = placement.replicas(shard).unwrap_or(&all_nodes).iter().copied();
        let target = placement.move_of(shard).map(|moving| moving.replica.to);
        for node in placed.chain(target.filter(|node| *node != 0)) {
            holdings.entry(node).or_default().insert(group);
        }
    }
    holdings
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each node is its limit and its groups. Group `n` uses the bytes at place `n - 1`.
    fn divide(nodes: &[(u64, &[GroupId])], used: &[u64]) -> MemoryShares {
        divide_with_setting(None, nodes, used)
    }

    fn divide_with_setting(
        setting: Option<u64>,
        nodes: &[(u64, &[GroupId])],
        used: &[u64],
    ) -> MemoryShares {
        let to_limit = |default_bytes| NodeMemoryLimit {
            bytes_max: setting.unwrap_or(default_bytes),
            default_bytes,
        };
        let limits = (1..).zip(nodes.iter().map(|(bytes, _)| to_limit(*bytes))).collect();
        let holdings =
            (1..).zip(nodes.iter().map(|(_, it)| it.iter().copied().collect())).collect();
        let usage = used.iter().map(|&bytes| GroupUsage { bytes, has_both_halves: false });
        MemoryShares::divide(
            nodes[0].0,
            setting.is_some(),
            &limits,
            &holdings,
            &(1..).zip(usage).collect(),
        )
    }

    #[test]
    fn a_configured_limit_holds_for_all_shards_together() {
        let shares = divide_with_setting(Some(1_000), &[(9_000, &[1]), (9_000, &[2])], &[700, 260]);
        assert_eq!([shares.bytes_max(1), shares.bytes_max(2)], [720, 280]);
        assert_eq!(shares.total_bytes_max, 1_000);
        assert!(shares.is_near_limit(2));
    }

    #[test]
    fn a_configured_limit_beyond_a_machine_gives_it_only_the_part_of_its_shards() {
        let shares = divide_with_setting(Some(1_000), &[(300, &[1]), (600, &[2])], &[0, 0]);
        assert_eq!([shares.bytes_max(1), shares.bytes_max(2)], [500, 600]);
        assert_eq!(shares.total_bytes_max, 1_000);
    }

    #[test]
    fn a_shard_may_use_what_its_neighbours_do_not() {
        let shares = divide(&[(1_000, &[1, 2, 3, 4])], &[600, 50, 0, 0]);
        assert_eq!([1, 2, 3].map(|group| shares.bytes_max(group)), [850, 300, 250]);
        assert_eq!(divide(&[(1_000, &[1])], &[600]).bytes_max(1), 1_000);
    }

    #[test]
    fn the_last_memory_of_a_node_is_given_out_only_once() {
        let shares = divide(&[(1_000, &[1, 2, 3, 4])], &[900, 20, 0, 0]);
        assert_eq!((1..=4).map(|group| shares.bytes_max(group)).sum::<u64>(), 1_000);
        assert!(shares.is_tight);
        let over = divide(&[(1_000, &[1, 2])], &[900, 300]);
        assert_eq!([over.bytes_max(1), over.bytes_max(2)], [700, 100]);
    }

    #[test]
    fn the_fullest_node_of_a_shard_decides_whoever_leads() {
        let shares = divide(&[(9_000, &[1]), (1_000, &[1, 2]), (9_000, &[3])], &[100, 880, 0]);
        assert_eq!([shares.bytes_max(1), shares.bytes_max(3)], [110, 9_000]);
        assert_eq!(shares.total_bytes_max, 1_500);
    }
}
