//! How fast entries are applied, computed from two samples.

use std::collections::BTreeMap;
use std::time::Duration;

use super::sample::{ClusterSample, NodeSample, ShardSample};

/// Entries applied per second. A rate is unknown after a restart or a missing answer. A shard's
/// rate is also unknown if its two samples come from different replicas.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct ApplyRates {
    /// The rate of each node, summed over its replicas.
    pub(super) nodes: BTreeMap<u64, f64>,
    pub(super) shards: BTreeMap<u32, f64>,
}

/// The rates between two samples.
pub(super) fn compute_apply_rates(before: &ClusterSample, after: &ClusterSample) -> ApplyRates {
    let nodes = after.nodes.iter().filter_map(|node| {
        let previous = before.nodes.iter().find(|previous| previous.node_id == node.node_id)?;
        Some((node.node_id, node_rate(previous, node)?))
    });
    let shards = after.shards.iter().filter_map(|shard| {
        let previous = before.shards.iter().find(|previous| previous.shard == shard.shard)?;
        Some((shard.shard, shard_rate(previous, shard)?))
    });
    ApplyRates { nodes: nodes.collect(), shards: shards.collect() }
}

fn node_rate(before: &NodeSample, after: &NodeSample) -> Option<f64> {
    // After a restart, a node applies its log again. These entries are not new.
    if after.applied.is_empty() || after.uptime_ms < before.uptime_ms {
        return None;
    }
    // Skips new replicas, and replicas whose index went back because of a snapshot.
    let applied = after.applied.iter().filter_map(|(shard, index)| {
        let index_before = before.applied.get(shard)?;
        index.checked_sub(*index_before)
    });
    per_second(applied.sum(), before.at, after.at)
}

fn shard_rate(before: &ShardSample, after: &ShardSample) -> Option<f64> {
    // A rate cannot be computed across two different replicas, which are rarely at the same index.
    let is_same_source = (before.reporting_node, before.term) == (after.reporting_node, after.term);
    if !is_same_source || after.reporting_node == 0 {
        return None;
    }
    per_second(after.applied_index.checked_sub(before.applied_index)?, before.at, after.at)
}

fn per_second(entries: u64, from: Duration, to: Duration) -> Option<f64> {
    let seconds = to.checked_sub(from)?.as_secs_f64();
    (seconds > 0.0).then(|| entries as f64 / seconds)
}

#[cfg(test)]
mod tests {
    use super::super::test_cluster::{TestNode, poll_result};
    use super::*;

    fn sample(at_s: u64, nodes: &[TestNode]) -> ClusterSample {
        ClusterSample::new(poll_result(at_s, nodes))
    }

    #[test]
    fn a_rate_is_the_difference_divided_by_the_time() {
        let before = sample(10, &[TestNode::new(1).applied(100)]);
        let after = sample(14, &[TestNode::new(1).applied(140)]);
        let rates = compute_apply_rates(&before, &after);
        assert_eq!(rates.nodes, BTreeMap::from([(1, 20.0)]), "two shards with a rate of 10 each");
        assert_eq!(rates.shards, BTreeMap::from([(0, 10.0), (1, 10.0)]));
        assert_eq!(
            compute_apply_rates(&before, &before),
            ApplyRates::default(),
            "no time has passed"
        );
    }

    #[test]
    fn a_restarted_node_has_no_rate() {
        let before = sample(1, &[TestNode::new(1).applied(100).up_ms(9_000)]);
        let after = sample(2, &[TestNode::new(1).applied(40).up_ms(300)]);
        assert_eq!(compute_apply_rates(&before, &after), ApplyRates::default());
        let caught_up = sample(2, &[TestNode::new(1).applied(400).up_ms(300)]);
        assert!(compute_apply_rates(&before, &caught_up).nodes.is_empty());
    }

    #[test]
    fn a_shard_with_a_new_leader_has_no_rate() {
        let nodes = |leader, term, applied_by_first| {
            [1, 2, 3].map(|id| {
                let applied = if id == 1 { applied_by_first } else { 90 };
                TestNode::new(id).applied(applied).led_by(leader, term)
            })
        };
        let before = sample(1, &nodes(1, 3, 100));
        let after = sample(2, &nodes(2, 4, 100));
        let rates = compute_apply_rates(&before, &after);
        assert!(rates.shards.is_empty(), "{rates:?}");
        assert!(rates.nodes.values().all(|rate| *rate >= 0.0), "{rates:?}");
    }

    #[test]
    fn a_node_that_answers_again_has_the_mean_rate_since_its_last_answer() {
        let first = sample(1, &[TestNode::new(1).applied(100).up_ms(1_000)]);
        let silent = first.next(poll_result(2, &[TestNode::new(1).silent()]));
        assert_eq!(compute_apply_rates(&first, &silent), ApplyRates::default());
        let answered = silent.next(poll_result(5, &[TestNode::new(1).applied(180).up_ms(5_000)]));
        assert_eq!(compute_apply_rates(&silent, &answered).nodes[&1], 40.0, "160 entries in 4 s");
    }
}
