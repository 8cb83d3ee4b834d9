//! Divides the memory of the nodes among the shards (`docs/design/shard.md#memory`).
//!
//! Each node has a limit for all that its replicas store. A shard may grow into what is free on every
//! node that holds it. Shards have different leaders, which cannot ask each other before a write. So the
//! last part of a node's memory is shared out equally. A configured limit holds for values alone, on each
//! node and for all shards together.

use std::collections::{BTreeMap, BTreeSet};

use switchboard_engine::{
    GroupId,
    internal::{MemoryGauge, MemoryLevel, MemoryLevels, MetaState},
};
use switchboard_raft::{NodeId, NodeMemoryLimit};

use crate::limits::VALUE_MEMORY_ALARM_PERCENT;

/// A shard has little room if it may grow by less than this.
const MEMORY_TIGHT_BYTES: i64 = 128 << 20;
/// This last part of a node's limit is shared out equally among its shards.
const MEMORY_SHARED_OUT_DIVISOR: u64 = 10;

/// The cluster counts as one more node, which holds every group. No real node has this id.
const WHOLE_CLUSTER: NodeId = 0;

/// The memory of one group.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct GroupUsage {
    pub(super) value_bytes: u64,
    /// All other data, including the marks.
    pub(super) other_bytes: u64,
    /// Known only for a replica on this node.
    pub(super) mark_bytes: u64,
    /// What uses up the last reserve. Known only for a replica on this node.
    pub(super) record_bytes: u64,
    /// The group has been split, and still has data that the other half counts too.
    pub(super) has_both_halves: bool,
}

impl GroupUsage {
    pub(super) fn counted_value_bytes(self) -> u64 {
        self.count(self.value_bytes)
    }

    pub(super) fn counted_other_bytes(self) -> u64 {
        self.count(self.other_bytes)
    }

    fn counted_bytes(self) -> u64 {
        self.counted_value_bytes() + self.counted_other_bytes()
    }

    fn count(self, bytes: u64) -> u64 {
        if self.has_both_halves { bytes / 2 } else { bytes }
    }
}

/// What one node knows about the memory of all nodes.
pub(super) struct MemorySurvey {
    /// True if this node has a setting for the memory of values.
    pub(super) is_configured: bool,
    /// The limits of the nodes that are known.
    pub(super) limits: BTreeMap<NodeId, NodeMemoryLimit>,
    /// The groups of each node.
    pub(super) holdings: BTreeMap<NodeId, BTreeSet<GroupId>>,
    pub(super) usage: BTreeMap<GroupId, GroupUsage>,
    /// True if the process of a node with replicas has almost no memory left.
    pub(super) is_exhausted: bool,
}

impl MemorySurvey {
    fn usage_of(&self, group: GroupId) -> GroupUsage {
        self.usage.get(&group).copied().unwrap_or_default()
    }

    fn sum(&self, groups: &BTreeSet<GroupId>, bytes: fn(GroupUsage) -> u64) -> u64 {
        groups.iter().map(|group| bytes(self.usage_of(*group))).sum()
    }
}

/// What the fullest of its nodes allows one shard.
#[derive(Clone, Copy, Debug)]
struct GroupShare {
    value_bytes_max: u64,
    levels: MemoryLevels,
}

impl Default for GroupShare {
    fn default() -> Self {
        Self { value_bytes_max: u64::MAX, levels: MemoryLevels::default() }
    }
}

/// How far each shard may grow.
#[derive(Debug)]
pub(crate) struct MemoryShares {
    by_group: BTreeMap<GroupId, GroupShare>,
    /// The limit for values of this node, which holds for a group without a known placement.
    own_bytes_max: u64,
    /// The limit for the values of all shards together, if the shards are equally large.
    pub(crate) total_bytes_max: u64,
    /// The same limit for all that is stored.
    pub(crate) total_state_bytes_max: u64,
    /// See [`MemorySurvey::is_exhausted`].
    pub(crate) is_exhausted: bool,
    /// A shard could use up its share within moments, and then needs a new one.
    pub(super) is_tight: bool,
    /// The least that a shard may grow by within the limits for all that is stored.
    pub(super) state_growth_min: i64,
    /// The same within the configured limit for values.
    pub(super) value_growth_min: i64,
    values_near_limit: BTreeSet<NodeId>,
}

impl MemoryShares {
    pub(super) fn undivided(own_bytes_max: u64) -> Self {
        Self {
            by_group: BTreeMap::new(),
            values_near_limit: BTreeSet::new(),
            own_bytes_max,
            total_bytes_max: own_bytes_max,
            total_state_bytes_max: own_bytes_max,
            is_exhausted: false,
            is_tight: false,
            state_growth_min: i64::MAX,
            value_growth_min: i64::MAX,
        }
    }

    /// `gauges` follow the nodes from one division to the next.
    pub(super) fn divide(
        own_bytes_max: u64,
        survey: &MemorySurvey,
        gauges: &mut BTreeMap<NodeId, MemoryGauge>,
    ) -> Self {
        let mut shares = Self::undivided(own_bytes_max);
        shares.is_exhausted = survey.is_exhausted;
        let all_groups = BTreeSet::from_iter(survey.holdings.values().flatten().copied());
        let mut value_totals = Vec::new();
        let mut state_totals = Vec::new();
        for (node, groups) in &survey.holdings {
            let Some(limit) = survey.limits.get(node) else { continue };
            let value_limit = limit.bytes_for(groups.len(), all_groups.len());
            let state_limit = limit.state_bytes_for(groups.len(), all_groups.len());
            if limit.is_configured() {
                shares.limit_values(*node, value_limit, groups, survey);
            }
            shares.limit_state(gauges.entry(*node).or_default(), state_limit, groups, survey);
            value_totals.push(scale_up(value_limit, groups.len(), all_groups.len()));
            state_totals.push(scale_up(state_limit, groups.len(), all_groups.len()));
        }
        // If the settings differ, all leaders take the highest. A lower one still limits its node.
        let highest = survey.limits.values().map(|limit| limit.bytes_max).max();
        if survey.is_configured
            && !all_groups.is_empty()
            && let Some(limit) = highest
        {
            shares.limit_values(WHOLE_CLUSTER, limit, &all_groups, survey);
            value_totals.push(limit);
        }
        shares.total_bytes_max = value_totals.into_iter().min().unwrap_or(own_bytes_max);
        shares.total_state_bytes_max = state_totals.into_iter().min().unwrap_or(own_bytes_max);
        shares.is_tight = shares.state_growth_min.min(shares.value_growth_min) < MEMORY_TIGHT_BYTES;
        shares
    }

    fn limit_values(
        &mut self,
        node: NodeId,
        limit: u64,
        groups: &BTreeSet<GroupId>,
        survey: &MemorySurvey,
    ) {
        let used = survey.sum(groups, GroupUsage::counted_value_bytes);
        if used > limit / 100 * VALUE_MEMORY_ALARM_PERCENT {
            self.values_near_limit.insert(node);
        }
        let growth = allow_growth(limit, used, groups.len());
        self.value_growth_min = self.value_growth_min.min(growth);
        for group in groups {
            self.limit_growth(*group, survey.usage_of(*group), growth);
        }
    }

    fn limit_state(
        &mut self,
        gauge: &mut MemoryGauge,
        limit: u64,
        groups: &BTreeSet<GroupId>,
        survey: &MemorySurvey,
    ) {
        let used = survey.sum(groups, GroupUsage::counted_bytes);
        let record_bytes = survey.sum(groups, |usage| usage.record_bytes);
        let level = gauge.measure(used, record_bytes, limit, survey.is_exhausted);
        let growth = allow_growth(limit, used, groups.len());
        self.state_growth_min = self.state_growth_min.min(growth);
        let mark_bytes = survey.sum(groups, |usage| usage.mark_bytes);
        let allowed = MemoryLevels::new(level, mark_bytes, limit);
        for group in groups {
            let usage = survey.usage_of(*group);
            let levels = &mut self.limit_growth(*group, usage, growth).levels;
            levels.state = levels.state.max(allowed.state);
            levels.marks = levels.marks.max(allowed.marks);
            levels.is_exhausted = survey.is_exhausted;
        }
    }

    fn limit_growth(&mut self, group: GroupId, usage: GroupUsage, growth: i64) -> &mut GroupShare {
        let share = self.by_group.entry(group).or_default();
        let bytes_max = usage.value_bytes.saturating_add_signed(growth);
        share.value_bytes_max = share.value_bytes_max.min(bytes_max);
        share
    }

    /// Whether the values of `node`, or those of the cluster, have almost reached a configured limit.
    pub(super) fn are_values_near_limit(&self, node: NodeId) -> bool {
        self.values_near_limit.contains(&node) || self.values_near_limit.contains(&WHOLE_CLUSTER)
    }

    /// The memory that the values of a group may take.
    pub(crate) fn value_bytes_max(&self, group: GroupId) -> u64 {
        // A limit of 0 still lets writes succeed that need no more memory.
        if self.is_exhausted {
            return 0;
        }
        self.by_group.get(&group).map_or(self.own_bytes_max, |share| share.value_bytes_max)
    }

    /// The levels by which a group admits all other commands.
    pub(super) fn levels(&self, group: GroupId) -> MemoryLevels {
        self.by_group.get(&group).map(|share| share.levels).unwrap_or_default()
    }

    /// True if a shard has reached the limit for all that is stored.
    pub(super) fn is_state_full(&self) -> bool {
        self.by_group.values().any(|share| share.levels.state != MemoryLevel::Ample)
    }

    /// True if a node has used up its budget for marks.
    pub(super) fn are_marks_full(&self) -> bool {
        self.by_group.values().any(|share| share.levels.marks != MemoryLevel::Ample)
    }
}

/// What all groups may take, if a node with `groups` of them has this limit.
fn scale_up(limit: u64, groups: usize, all_groups: usize) -> u64 {
    u64::try_from(u128::from(limit) * all_groups as u128 / groups as u128).unwrap_or(u64::MAX)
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
        let usage =
            used.iter().map(|&value_bytes| GroupUsage { value_bytes, ..Default::default() });
        let usage = (1..).zip(usage).collect();
        let is_configured = setting.is_some();
        let survey = MemorySurvey { is_configured, limits, holdings, usage, is_exhausted: false };
        MemoryShares::divide(nodes[0].0, &survey, &mut BTreeMap::new())
    }

    #[test]
    fn a_configured_limit_holds_for_all_shards_together() {
        let shares = divide_with_setting(Some(1_000), &[(9_000, &[1]), (9_000, &[2])], &[700, 260]);
        assert_eq!([shares.value_bytes_max(1), shares.value_bytes_max(2)], [720, 280]);
        assert_eq!(shares.total_bytes_max, 1_000);
        assert!(shares.are_values_near_limit(2));
    }

    #[test]
    fn a_configured_limit_beyond_a_machine_gives_it_only_the_part_of_its_shards() {
        let shares = divide_with_setting(Some(1_000), &[(300, &[1]), (600, &[2])], &[0, 0]);
        assert_eq!([shares.value_bytes_max(1), shares.value_bytes_max(2)], [500, 600]);
        assert_eq!(shares.total_bytes_max, 1_000);
    }

    #[test]
    fn a_shard_may_use_what_its_neighbours_do_not() {
        let shares = divide(&[(1_000, &[1, 2, 3, 4])], &[600, 50, 0, 0]);
        assert_eq!([1, 2, 3].map(|group| shares.value_bytes_max(group)), [850, 300, 250]);
        assert_eq!(divide(&[(1_000, &[1])], &[600]).value_bytes_max(1), 1_000);
    }

    #[test]
    fn the_last_memory_of_a_node_is_given_out_only_once() {
        let shares = divide(&[(1_000, &[1, 2, 3, 4])], &[900, 20, 0, 0]);
        assert_eq!((1..=4).map(|group| shares.value_bytes_max(group)).sum::<u64>(), 1_000);
        assert!(shares.is_tight);
        let over = divide(&[(1_000, &[1, 2])], &[900, 300]);
        assert_eq!([over.value_bytes_max(1), over.value_bytes_max(2)], [700, 100]);
    }

    #[test]
    fn the_fullest_node_of_a_shard_decides_whoever_leads() {
        let shares = divide(&[(9_000, &[1]), (1_000, &[1, 2]), (9_000, &[3])], &[100, 880, 0]);
        assert_eq!([shares.value_bytes_max(1), shares.value_bytes_max(3)], [110, 9_000]);
        assert_eq!(shares.total_bytes_max, 1_500);
    }

    /// Node 1 has group 1 and 9,000 bytes. Node 2 has groups 1 and 2, and 1,000 bytes. Node 3 has group 3.
    fn divide_with_backlog(setting: u64, other_bytes: u64) -> MemoryShares {
        let to_limit = |default_bytes| NodeMemoryLimit {
            bytes_max: if setting == 0 { default_bytes } else { setting },
            default_bytes,
        };
        let groups: [&[GroupId]; 3] = [&[1], &[1, 2], &[3]];
        let survey = MemorySurvey {
            is_configured: setting != 0,
            limits: (1..).zip([9_000, 1_000, 9_000].map(to_limit)).collect(),
            holdings: (1..).zip(groups.map(|it| it.iter().copied().collect())).collect(),
            usage: [(2, GroupUsage { value_bytes: 100, other_bytes, ..Default::default() })].into(),
            is_exhausted: false,
        };
        MemoryShares::divide(9_000, &survey, &mut BTreeMap::new())
    }

    #[test]
    fn a_backlog_stops_the_growth_of_all_shards_on_its_fullest_node() {
        let levels = |shares: &MemoryShares| [1, 2, 3].map(|group| shares.levels(group).state);
        let shares = divide_with_backlog(0, 880);
        assert_eq!([1, 2].map(|group| shares.value_bytes_max(group)), [10, 110]);
        assert_eq!(levels(&shares), [MemoryLevel::Ample; 3]);
        let shares = divide_with_backlog(0, 900);
        assert_eq!([1, 2].map(|group| shares.value_bytes_max(group)), [0, 100]);
        assert_eq!(
            levels(&shares),
            [MemoryLevel::Reserve, MemoryLevel::Reserve, MemoryLevel::Ample]
        );
    }

    #[test]
    fn a_configured_limit_counts_only_values_and_stops_no_message() {
        let shares = divide_with_backlog(100, 500);
        assert_eq!(shares.value_bytes_max(2), 100);
        assert!(shares.levels(2).is_ample());
        assert_eq!(divide_with_backlog(400, 500).value_bytes_max(2), 360);
    }
}
