//! The latest judgement, and how this node compares with its peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_engine::GroupId;

use super::HealthFinding;
use super::links::LinkedPeers;
use super::report::{HealthReport, ReplicaReport};
use crate::NodeId;
use crate::replica_health::{OtherVoters, StateDigest};

/// Where the monitor publishes its judgement.
#[derive(Default)]
pub(crate) struct HealthBoard(Mutex<Arc<HealthView>>);

impl HealthBoard {
    pub(crate) fn view(&self) -> Arc<HealthView> {
        self.0.lock().clone()
    }

    pub(super) fn publish(&self, view: HealthView) {
        *self.0.lock() = Arc::new(view);
    }
}

#[derive(Default)]
pub(crate) struct HealthView {
    pub(super) node_id: NodeId,
    pub(super) is_stalled: bool,
    pub(super) own: HealthReport,
    pub(super) peers: LinkedPeers,
    /// The peers that answer this node, but cannot call it.
    pub(super) one_way_peers: BTreeMap<NodeId, Arc<HealthReport>>,
    /// For how long a majority has found each peer silent, or its disk stalled.
    pub(crate) outages: BTreeMap<NodeId, Duration>,
    pub(crate) findings: Vec<HealthFinding>,
}

/// How badly a node is suited to lead a group. The fields are compared in order; lower is better.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Handicap {
    is_unfit: bool,
    cut_links: u32,
    is_weak: bool,
}

/// The result of comparing this replica's hash with those of the other voters.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum HashVerdict {
    NoObjection,
    Outvoted,
    Undecided,
}

impl HealthView {
    pub(crate) fn encode_report(&self) -> Bytes {
        self.own.encode()
    }

    /// `None` unless `peer` is better suited to lead `group` than this node.
    pub(crate) fn rate_relief(&self, peer: NodeId, group: GroupId) -> Option<Handicap> {
        let (report, _) = self.find_replica(peer, group)?;
        // A disk that has room for only a moment must not get the lead back.
        let handicap = Handicap { is_weak: report.is_recovering, ..rate(report, group) };
        (!handicap.is_unfit && handicap < self.rate_own(group)).then_some(handicap)
    }

    /// Like [`Self::rate_relief`], for a peer that cannot call this node. Such a peer cannot forward
    /// requests to this leader, and never stands for election while heartbeats arrive.
    pub(crate) fn rate_one_way_relief(
        &self,
        peer: NodeId,
        group: GroupId,
        voters: &[NodeId],
    ) -> Option<Handicap> {
        let report = self.one_way_peers.get(&peer)?;
        // The peer counts its link to this node only if a third node hears this one.
        let handicap = Handicap { cut_links: report.cut_links.max(1), ..rate(report, group) };
        let is_better = !handicap.is_unfit && handicap.cut_links < self.own.cut_links;
        // The peer must win the election without the vote of this node.
        let reached = voters.iter().filter(|it| **it == peer || report.heard.contains(it)).count();
        (is_better && is_majority(reached, voters)).then_some(handicap)
    }

    /// Whether `peer` is known to be worse off than this node, so that it would return the lead.
    pub(crate) fn is_worse(&self, peer: NodeId, group: GroupId) -> bool {
        self.find_report(peer).is_some_and(|report| rate(report, group) > self.rate_own(group))
    }

    /// Whether `peer` is well, and has been for a while.
    pub(crate) fn is_well(&self, peer: NodeId, group: GroupId) -> bool {
        let is_well =
            |it: &Arc<HealthReport>| !it.is_recovering && rate(it, group) == Handicap::default();
        self.peers.get(&peer).is_some_and(|report| report.as_ref().is_none_or(is_well))
    }

    /// The last index of the peer's replica, if the peer has just reported one.
    pub(crate) fn find_last_index(&self, peer: NodeId, group: GroupId) -> Option<u64> {
        self.find_replica(peer, group).map(|(_, replica)| replica.last_index)
    }

    /// The peers whose replica of `group` waits for a snapshot, each with its last index.
    pub(crate) fn list_rebuilds(&self, group: GroupId) -> Vec<(NodeId, u64)> {
        let if_waiting = |peer: &NodeId| {
            let (_, replica) = self.find_replica(*peer, group)?;
            (replica.is_wrong && replica.is_frozen).then_some((*peer, replica.last_index))
        };
        self.peers.keys().filter_map(if_waiting).collect()
    }

    fn rate_own(&self, group: GroupId) -> Handicap {
        let own = &self.own;
        let is_unfit = self.is_stalled || own.is_disk_full || is_wrong(own, group);
        Handicap { is_unfit, ..rate(own, group) }
    }

    pub(super) fn assess_other_voters(&self, group: GroupId, voters: &[NodeId]) -> OtherVoters {
        let mut others = OtherVoters::default();
        let mut working = 0;
        for voter in voters {
            let Some((report, replica)) = self.find_replica(*voter, group) else { continue };
            if replica.is_wrong {
                others.wrong.push(*voter);
            }
            if report.is_disk_slow || report.is_disk_full || replica.is_frozen {
                continue;
            }
            others.has_stand_in |= !replica.is_wrong && !replica.is_behind;
            // Of two damaged replicas, the one with the lower id is rebuilt first.
            let goes_first =
                replica.is_wrong && *voter < self.node_id && is_wrong(&self.own, group);
            working += usize::from(!goes_first);
        }
        others.are_majority = is_majority(working, voters);
        others
    }

    /// Whether so many voters have a full disk that the others are no majority.
    pub(super) fn lacks_room(&self, voters: &[NodeId]) -> bool {
        let find = |voter: &NodeId| {
            if *voter == self.node_id { Some(&self.own) } else { self.find_report(*voter) }
        };
        let reports = || voters.iter().filter_map(find);
        let with_room = reports().filter(|report| !report.lacks_room).count();
        (self.own.lacks_room || reports().any(|it| it.lacks_room))
            && !is_majority(with_room, voters)
    }

    pub(super) fn compare_hashes(
        &self,
        group: GroupId,
        own: StateDigest,
        voters: &[NodeId],
    ) -> HashVerdict {
        let find = |voter: &NodeId| {
            if *voter == self.node_id {
                Some(own)
            } else {
                self.find_replica(*voter, group)?.1.digest.filter(|it| it.index == own.index)
            }
        };
        let digests: Vec<_> = voters.iter().filter_map(find).collect();
        let count = |digest: &StateDigest| digests.iter().filter(|it| *it == digest).count();
        match digests.iter().find(|digest| is_majority(count(digest), voters)) {
            Some(agreed) if *agreed != own => HashVerdict::Outvoted,
            None if count(&own) < digests.len() => HashVerdict::Undecided,
            _ => HashVerdict::NoObjection,
        }
    }

    fn find_report(&self, peer: NodeId) -> Option<&HealthReport> {
        self.peers.get(&peer)?.as_deref()
    }

    fn find_replica(
        &self,
        peer: NodeId,
        group: GroupId,
    ) -> Option<(&HealthReport, &ReplicaReport)> {
        let report = self.find_report(peer)?;
        Some((report, report.replicas.get(&group)?))
    }
}

fn rate(report: &HealthReport, group: GroupId) -> Handicap {
    Handicap {
        is_unfit: report.is_disk_slow || report.is_disk_full || is_wrong(report, group),
        cut_links: report.cut_links,
        is_weak: report.lacks_room,
    }
}

fn is_wrong(report: &HealthReport, group: GroupId) -> bool {
    report.replicas.get(&group).is_some_and(|replica| replica.is_wrong)
}

pub(super) fn is_majority(count: usize, voters: &[NodeId]) -> bool {
    2 * count > voters.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = 1;
    const VOTERS: [NodeId; 3] = [1, 2, 3];

    fn report(replica: ReplicaReport) -> HealthReport {
        HealthReport { replicas: [(GROUP, replica)].into(), ..HealthReport::default() }
    }

    fn well() -> HealthReport {
        report(ReplicaReport::default())
    }

    /// What `node_id` sees if the three nodes make these reports.
    fn view_of(node_id: NodeId, reports: &[HealthReport; 3]) -> HealthView {
        let peers = VOTERS.into_iter().zip(reports).filter(|(node, _)| *node != node_id);
        let peers = peers.map(|(node, report)| (node, Some(Arc::new(report.clone())))).collect();
        let own = reports[node_id as usize - 1].clone();
        HealthView { node_id, own, peers, ..HealthView::default() }
    }

    #[test]
    fn data_is_refused_only_if_no_majority_has_room() {
        let full = || HealthReport { lacks_room: true, is_recovering: true, ..well() };
        let one_full = view_of(1, &[full(), well(), well()]);
        assert!(!one_full.lacks_room(&VOTERS) && one_full.rate_relief(2, GROUP).is_some());
        assert!(view_of(1, &[well(), full(), full()]).lacks_room(&VOTERS));
        assert_eq!(view_of(1, &[full(), full(), full()]).rate_relief(2, GROUP), None);
    }

    #[test]
    fn a_peer_that_cannot_call_the_leader_relieves_it_only_with_a_majority_of_its_own() {
        let is_relieved = |cut_links, heard| {
            let peer = HealthReport { heard, silent: vec![1], ..well() };
            let view = HealthView {
                node_id: 1,
                own: HealthReport { cut_links, ..well() },
                one_way_peers: [(2, Arc::new(peer))].into(),
                ..HealthView::default()
            };
            view.rate_one_way_relief(2, GROUP, &VOTERS).is_some()
        };
        assert!(is_relieved(2, vec![3]));
        assert!(!is_relieved(2, Vec::new()), "node 2 would get no vote");
        assert!(!is_relieved(1, vec![3]), "node 2 is no better off");
    }

    #[test]
    fn of_two_damaged_replicas_only_one_leaves_the_majority() {
        let damaged = || report(ReplicaReport { is_wrong: true, ..ReplicaReport::default() });
        let reports = [damaged(), damaged(), well()];
        let may_leave =
            |node| view_of(node, &reports).assess_other_voters(GROUP, &VOTERS).are_majority;
        assert_eq!([may_leave(1), may_leave(2)], [true, false]);
    }

    #[test]
    fn only_a_majority_with_one_hash_of_the_same_entry_outvotes_a_replica() {
        let verdict = |digests: [(u64, u128); 3]| {
            let digests = digests.map(|(index, hash)| StateDigest { index, hash });
            let with =
                |digest| report(ReplicaReport { digest: Some(digest), ..Default::default() });
            view_of(1, &digests.map(with)).compare_hashes(GROUP, digests[0], &VOTERS)
        };
        assert_eq!(verdict([(5, 1), (5, 2), (5, 2)]), HashVerdict::Outvoted);
        assert_eq!(verdict([(5, 1), (5, 1), (5, 2)]), HashVerdict::NoObjection);
        assert_eq!(verdict([(5, 1), (6, 2), (6, 2)]), HashVerdict::NoObjection);
        assert_eq!(verdict([(5, 1), (5, 2), (4, 2)]), HashVerdict::Undecided);
        assert_eq!(verdict([(5, 1), (5, 2), (5, 3)]), HashVerdict::Undecided);
    }
}
