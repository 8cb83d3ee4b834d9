//! The calls that this node has lately refused: those of another cluster, and those for an earlier
//! node at its address. Decides whether the node must give way, and words the alarms.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use switchboard_api::v1::ClusterSummary;
use switchboard_raft::NodeId;
use switchboard_service::format_date;

use crate::hex;

/// A cluster that has not called for this time no longer claims the address of a node.
const ADDRESS_CLAIM_AGE_MAX: Duration = Duration::from_secs(5);
/// The most nodes of other clusters that a node remembers as callers.
const REFUSED_CALLERS_MAX: usize = 64;
/// An alarm leaves out a longer address of such a caller.
const CALLER_ADDRESS_BYTES_MAX: usize = 300;

/// No node knows which of two clusters the operator wants, so the advice is the same for both.
const TWO_CLUSTERS_ADVICE: &str = "Stop the nodes of the cluster that you do not want, and keep \
    their directories: each cluster may have the only copy of its writes. See `Two clusters meet` \
    in docs/operations/backup.md";

pub(crate) type ClusterId = [u8; 16];

/// Who calls this node's address, and means an earlier node that had it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AddressClaim {
    /// A node whose cluster has a member at this address. This claim outranks [`Self::OtherCell`].
    Member,
    /// A node of another cell.
    OtherCell,
}

impl AddressClaim {
    /// What has happened to the node `node_id`, and what the operator has to do. The advice for
    /// [`Self::Member`] is for a node without data.
    pub fn explain(self, node_id: NodeId) -> String {
        match self {
            Self::Member => format!(
                "a running cluster knows the address of node {node_id} with another disk. If that \
                 disk is only not mounted, start the node on it. If it is lost, start the node \
                 without `single`, and run `switchboard node add {node_id} ADDRESS --lost-disk` at \
                 another member"
            ),
            Self::OtherCell => format!(
                "another cell knows the address of node {node_id} as that of a cell, and a new \
                 cluster there would be a second owner of its shards. If that cell has other \
                 nodes, start them. If it is lost, restore its backup and run `switchboard cell \
                 resume`, or give it up with `switchboard cell remove` at another cell"
            ),
        }
    }
}

/// The cluster of this node.
pub(crate) struct OwnCluster {
    pub(crate) id: ClusterId,
    pub(crate) summary: ClusterSummary,
}

impl OwnCluster {
    /// The reason that a node of the cluster `other_id` gets. Every release shows it as an alarm.
    pub(crate) fn explain_refusal(&self, other_id: ClusterId, other: &ClusterSummary) -> String {
        format!(
            "the called node belongs to {}, and the calling node to {}. {TWO_CLUSTERS_ADVICE}",
            describe_cluster(self.id, &self.summary),
            describe_cluster(other_id, other),
        )
    }
}

type OwnClusterReader = Box<dyn Fn() -> Option<OwnCluster> + Send + Sync>;

/// Tells the links about this node's cluster. They start before the replicas, which know it.
#[derive(Clone, Default)]
pub(crate) struct OwnClusterSource(Arc<OnceLock<OwnClusterReader>>);

impl OwnClusterSource {
    /// Only the first call has an effect.
    pub(crate) fn set(&self, reader: OwnClusterReader) {
        let _ = self.0.set(reader);
    }

    /// `None` while this node starts or belongs to no cluster.
    pub(crate) fn read(&self) -> Option<OwnCluster> {
        self.0.get().and_then(|reader| reader())
    }
}

/// The latest refused call of one node.
pub(crate) struct RefusedCall {
    pub(crate) at: Instant,
    /// True if the caller has a member with this node's id at this address.
    pub(crate) claims_address: bool,
    pub(crate) summary: ClusterSummary,
}

/// The calling nodes of one cluster.
#[derive(Default)]
struct CallingCluster {
    calls: BTreeMap<NodeId, RefusedCall>,
}

impl CallingCluster {
    fn summaries(&self) -> impl Iterator<Item = &ClusterSummary> {
        self.calls.values().map(|call| &call.summary)
    }

    fn claims_address(&self) -> bool {
        self.calls.values().any(|call| call.claims_address)
    }

    fn has_majority(&self) -> bool {
        self.summaries().any(|summary| summary.has_majority)
    }

    fn explain(&self, id: ClusterId, own: &OwnCluster) -> String {
        let newest = self.summaries().max_by_key(|summary| summary.last_write_ms);
        let nodes = Vec::from_iter(self.calls.iter().map(|(id, call)| describe_node(*id, call)));
        let majority = if self.has_majority() {
            "The other cluster has a majority, so it may serve clients"
        } else {
            "The other cluster shows no majority"
        };
        format!(
            "this node belongs to {}, but {} calls it from {}. {majority}. {TWO_CLUSTERS_ADVICE}",
            describe_cluster(own.id, &own.summary),
            describe_cluster(id, newest.unwrap_or(&ClusterSummary::default())),
            nodes.join(", "),
        )
    }
}

/// A refused node calls several times a second, so it is forgotten soon after it stops.
#[derive(Default)]
pub(super) struct RefusedCallers {
    clusters: BTreeMap<ClusterId, CallingCluster>,
    last_cell_call: Option<Instant>,
}

impl RefusedCallers {
    pub(super) fn forget_silent(&mut self, now: Instant) {
        let is_recent = |at: Instant| now.duration_since(at) < ADDRESS_CLAIM_AGE_MAX;
        self.last_cell_call.take_if(|at| !is_recent(*at));
        self.clusters.retain(|_, cluster| {
            cluster.calls.retain(|_, call| is_recent(call.at));
            !cluster.calls.is_empty()
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.clusters.is_empty() && self.last_cell_call.is_none()
    }

    /// Returns true for the first call of a cluster.
    pub(super) fn record_node(&mut self, id: ClusterId, node: NodeId, call: RefusedCall) -> bool {
        let is_known = self.clusters.get(&id).is_some_and(|it| it.calls.contains_key(&node));
        let count: usize = self.clusters.values().map(|cluster| cluster.calls.len()).sum();
        if !is_known && count >= REFUSED_CALLERS_MAX {
            return false;
        }
        let cluster = self.clusters.entry(id).or_default();
        let is_first = cluster.calls.is_empty();
        cluster.calls.insert(node, call);
        is_first
    }

    /// Returns true for the first call of a cell.
    pub(super) fn record_cell(&mut self, now: Instant) -> bool {
        self.last_cell_call.replace(now).is_none()
    }

    /// The claim that a node without other members must respect. A restored node may have the only
    /// current copy, so it gives way to another cluster only if that can serve in its place.
    pub(super) fn find_claim(&self, own: Option<&OwnCluster>) -> Option<AddressClaim> {
        for (id, cluster) in &self.clusters {
            let needs_majority = own.is_some_and(|own| own.summary.is_restored && own.id != *id);
            if cluster.claims_address() && (cluster.has_majority() || !needs_majority) {
                return Some(AddressClaim::Member);
            }
        }
        self.last_cell_call.and(Some(AddressClaim::OtherCell))
    }

    /// The text of an alarm for each calling cluster.
    pub(super) fn explain_clusters(&self, own: &OwnCluster) -> Vec<String> {
        self.clusters.iter().map(|(id, cluster)| cluster.explain(*id, own)).collect()
    }
}

/// The time has no seconds, because a refused node logs each new wording.
fn describe_cluster(id: ClusterId, summary: &ClusterSummary) -> String {
    let kind = if summary.is_restored { "the restored cluster" } else { "the cluster" };
    let last_write = match summary.last_write_ms {
        0 => "unknown".to_owned(),
        unix_ms => format_date((unix_ms / 1_000).cast_signed()),
    };
    format!("{kind} {} (last write {last_write})", hex(&id))
}

fn describe_node(node: NodeId, call: &RefusedCall) -> String {
    let address = &call.summary.address;
    if (1..=CALLER_ADDRESS_BYTES_MAX).contains(&address.len()) {
        format!("node {node} at {}", address.escape_debug())
    } else {
        format!("node {node}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: ClusterId = [0xaa; 16];
    /// 2027-01-15 08:00 UTC
    const MORNING_MS: u64 = 1_800_000_000_000;

    fn call(at: Instant, has_majority: bool) -> RefusedCall {
        let summary = ClusterSummary { has_majority, ..Default::default() };
        RefusedCall { at, claims_address: true, summary }
    }

    fn find_claim_when_restored(callers: &RefusedCallers) -> Option<AddressClaim> {
        let summary = ClusterSummary { is_restored: true, ..Default::default() };
        callers.find_claim(Some(&OwnCluster { id: [0xcc; 16], summary }))
    }

    #[test]
    fn a_restored_node_gives_way_only_while_a_majority_calls() {
        let start = Instant::now();
        let mut callers = RefusedCallers::default();
        assert!(callers.record_node(OLD, 2, call(start, false)));
        assert!(!callers.record_node(OLD, 3, call(start, false)));
        assert_eq!(find_claim_when_restored(&callers), None, "two nodes of five");
        assert_eq!(callers.find_claim(None), Some(AddressClaim::Member));

        callers.record_node(OLD, 4, call(start, true));
        assert_eq!(find_claim_when_restored(&callers), Some(AddressClaim::Member));

        let later = start + ADDRESS_CLAIM_AGE_MAX;
        callers.record_node(OLD, 2, call(later, false));
        callers.forget_silent(later);
        assert_eq!(find_claim_when_restored(&callers), None);
        callers.forget_silent(later + ADDRESS_CLAIM_AGE_MAX);
        assert!(callers.is_empty());
    }

    #[test]
    fn a_cluster_that_means_another_node_id_claims_nothing() {
        let mut callers = RefusedCallers::default();
        let call = RefusedCall { claims_address: false, ..call(Instant::now(), true) };
        callers.record_node(OLD, 2, call);
        assert_eq!(callers.find_claim(None), None);
    }

    #[test]
    fn the_alarm_names_both_clusters_and_their_newest_writes() {
        let at = Instant::now();
        let mut callers = RefusedCallers::default();
        for (node, last_write_ms) in [(2, MORNING_MS + 60_000), (3, MORNING_MS)] {
            let address = format!("old-{node}:7400");
            let summary = ClusterSummary { address, last_write_ms, ..Default::default() };
            callers.record_node(OLD, node, RefusedCall { at, claims_address: true, summary });
        }
        let last_write_ms = MORNING_MS + 3_600_000;
        let summary = ClusterSummary { is_restored: true, last_write_ms, ..Default::default() };
        let own = OwnCluster { id: [0xcc; 16], summary };
        let restored =
            format!("the restored cluster {} (last write 2027-01-15 09:00 UTC)", hex(&own.id));
        let expected = format!(
            "this node belongs to {restored}, but the cluster {} (last write 2027-01-15 08:01 UTC) \
             calls it from node 2 at old-2:7400, node 3 at old-3:7400. The other cluster shows no \
             majority. {TWO_CLUSTERS_ADVICE}",
            hex(&OLD)
        );
        assert_eq!(callers.explain_clusters(&own), [expected]);
        let refusal = own.explain_refusal(OLD, &ClusterSummary::default());
        assert!(refusal.contains(&restored) && refusal.contains("last write unknown"), "{refusal}");
    }

    #[test]
    fn the_callers_are_bounded() {
        let now = Instant::now();
        let mut callers = RefusedCallers::default();
        for node in 0..=REFUSED_CALLERS_MAX as u64 {
            callers.record_node(OLD, node, call(now, false));
        }
        assert_eq!(callers.clusters[&OLD].calls.len(), REFUSED_CALLERS_MAX);
        callers.record_node(OLD, 0, call(now, true));
        assert_eq!(find_claim_when_restored(&callers), Some(AddressClaim::Member));
    }
}
