//! Counts for how long each peer has been silent, or its disk stalled. A new leader of the meta group
//! continues from these times.
//!
//! Only a node that runs and reaches a majority counts, so the downtime of a cluster is no outage of a
//! node. A node that has restarted takes over what most others report. So a count also outlasts a restart
//! of all nodes, one after the other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::links::LinkedPeers;
use crate::NodeId;

#[derive(Default)]
pub(super) struct PeerOutages {
    /// What this node reports.
    pub(super) own: BTreeMap<NodeId, Duration>,
    /// What a majority of the other members reports, this node included.
    pub(super) agreed: BTreeMap<NodeId, Duration>,
}

impl PeerOutages {
    /// Adds `elapsed` to the outage of each peer that is `out`, and ends all other outages.
    pub(super) fn advance(
        &mut self,
        out: &BTreeSet<NodeId>,
        elapsed: Duration,
        peers: &LinkedPeers,
        member_count: usize,
    ) {
        self.own.retain(|node, _| out.contains(node));
        self.agreed.clear();
        let majority = member_count.saturating_sub(1) / 2 + 1;
        for node in out {
            let own = self.own.entry(*node).or_default();
            *own += elapsed;
            let reports = peers.values().flatten();
            let mut seen = Vec::from_iter(reports.filter_map(|it| it.outages.get(node).copied()));
            seen.push(*own);
            seen.sort_unstable();
            if let Some(&agreed) = seen.iter().rev().nth(majority - 1) {
                *own = agreed.max(*own);
                self.agreed.insert(*node, agreed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::report::HealthReport;
    use super::*;

    const DEAD: NodeId = 9;
    const SECOND: Duration = Duration::from_secs(1);

    /// Peers that report an outage of [`DEAD`], of these many seconds.
    fn peers(seconds: &[u32]) -> LinkedPeers {
        let report = |seconds: &u32| {
            let outages = [(DEAD, SECOND * *seconds)].into();
            Some(Arc::new(HealthReport { outages, ..HealthReport::default() }))
        };
        (2..).zip(seconds.iter().map(report)).collect()
    }

    #[test]
    fn a_restarted_node_takes_over_only_what_a_majority_has_seen() {
        for (reported, expected) in [([600, 500, 400], 400), ([600, 500, 0], 1)] {
            let mut outages = PeerOutages::default();
            outages.advance(&[DEAD].into(), SECOND, &peers(&reported), 5);
            assert_eq!(outages.agreed[&DEAD], SECOND * expected);
            assert_eq!(outages.own[&DEAD], SECOND * expected);
        }
    }

    #[test]
    fn the_count_of_one_node_is_not_agreed_and_an_answer_ends_it() {
        let mut outages = PeerOutages::default();
        outages.advance(&[DEAD].into(), SECOND * 600, &peers(&[]), 3);
        assert!(outages.agreed.is_empty());
        outages.advance(&BTreeSet::new(), SECOND, &peers(&[600]), 3);
        assert!(outages.own.is_empty() && outages.agreed.is_empty());
    }
}
