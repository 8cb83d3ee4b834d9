//! Whom this node reaches, and for how long a peer has been out. All times are those of the
//! monitor's ticks.
//!
//! A link is *cut* if it fails in either direction although the peer is up. The peer is up if it
//! answers this node, or a third one.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use super::report::HealthReport;
use crate::{NodeId, openraft::config::ElectionTiming};

/// The pause between two questions to a peer about its health.
const HEALTH_POLL_INTERVAL: Duration = Duration::from_millis(300);

/// The peers that can be relied on now. One of an older release has no report.
pub(super) type LinkedPeers = BTreeMap<NodeId, Option<Arc<HealthReport>>>;

pub(super) struct PeerLinks {
    node_id: NodeId,
    timing: ElectionTiming,
    peers: BTreeMap<NodeId, PeerLink>,
}

struct PeerLink {
    /// When the node became a peer, or when this node started.
    added_at: Duration,
    /// At first, the same as `added_at`.
    answered_at: Duration,
    /// `None` while a question is open.
    next_poll_at: Option<Duration>,
    report: Option<Arc<HealthReport>>,
}

impl PeerLinks {
    pub(super) fn new(node_id: NodeId, timing: ElectionTiming) -> Self {
        Self { node_id, timing, peers: BTreeMap::new() }
    }

    pub(super) fn set_members(&mut self, members: &BTreeSet<NodeId>, now: Duration) {
        self.peers.retain(|peer, _| members.contains(peer));
        for peer in members.iter().filter(|member| **member != self.node_id) {
            let link =
                PeerLink { added_at: now, answered_at: now, next_poll_at: Some(now), report: None };
            self.peers.entry(*peer).or_insert(link);
        }
    }

    /// The peers to ask now. The outcome of each question must be noted.
    pub(super) fn take_due(&mut self, now: Duration) -> Vec<NodeId> {
        let take = |(peer, link): (&NodeId, &mut PeerLink)| {
            link.next_poll_at.take_if(|at| *at <= now).map(|_| *peer)
        };
        self.peers.iter_mut().filter_map(take).collect()
    }

    pub(super) fn note_answer(
        &mut self,
        peer: NodeId,
        report: Option<HealthReport>,
        now: Duration,
    ) {
        self.note_failure(peer, now);
        if let Some(link) = self.peers.get_mut(&peer) {
            link.answered_at = now;
            link.report = report.map(Arc::new);
        }
    }

    pub(super) fn note_failure(&mut self, peer: NodeId, now: Duration) {
        if let Some(link) = self.peers.get_mut(&peer) {
            link.next_poll_at = Some(now + HEALTH_POLL_INTERVAL);
        }
    }

    pub(super) fn list_linked(&self, now: Duration) -> LinkedPeers {
        let linked = self.fresh(now).filter(|(peer, _)| !self.is_unlinked(**peer, now));
        linked.map(|(peer, link)| (*peer, link.report.clone())).collect()
    }

    /// The peers that answer this node, but cannot call it.
    pub(super) fn list_one_way(&self, now: Duration) -> BTreeMap<NodeId, Arc<HealthReport>> {
        let one_way = self.fresh(now).filter(|(peer, _)| self.is_unlinked(**peer, now));
        one_way.filter_map(|(peer, link)| Some((*peer, link.report.clone()?))).collect()
    }

    pub(super) fn list_heard(&self, now: Duration) -> Vec<NodeId> {
        self.fresh(now).filter(|(_, link)| link.report.is_some()).map(|(peer, _)| *peer).collect()
    }

    pub(super) fn list_silent(&self, now: Duration) -> Vec<NodeId> {
        let silent = self.peers.iter().filter(|(_, link)| self.is_silent(link, now));
        silent.map(|(peer, _)| *peer).collect()
    }

    /// The peers that are silent, or have reported a stalled disk.
    pub(super) fn list_out(&self, now: Duration) -> BTreeSet<NodeId> {
        let is_out = |link: &PeerLink| {
            self.is_silent(link, now) || link.report.as_ref().is_some_and(|it| it.is_disk_stalled)
        };
        self.peers.iter().filter(|(_, link)| is_out(link)).map(|(peer, _)| *peer).collect()
    }

    pub(super) fn list_cut(&self, now: Duration) -> Vec<NodeId> {
        let is_up = |peer: &NodeId| {
            self.fresh(now).any(|(other, link)| {
                other == peer || link.report.as_ref().is_some_and(|it| it.heard.contains(peer))
            })
        };
        let unlinked = self.peers.keys().filter(|peer| self.is_unlinked(**peer, now));
        unlinked.copied().filter(is_up).collect()
    }

    pub(super) fn is_unlinked(&self, peer: NodeId, now: Duration) -> bool {
        let Some(link) = self.peers.get(&peer) else { return false };
        self.is_silent(link, now) || self.is_missed_by(link)
    }

    /// A peer's first reports do not count. They describe the time in which this node was down.
    fn is_missed_by(&self, link: &PeerLink) -> bool {
        let has_had_time = link.answered_at - link.added_at >= self.timing.peer_silence_max();
        has_had_time && link.report.as_ref().is_some_and(|it| it.silent.contains(&self.node_id))
    }

    fn is_silent(&self, link: &PeerLink, now: Duration) -> bool {
        now - link.answered_at >= self.timing.peer_silence_max()
    }

    /// A peer stops being fresh well before it is silent. So one that has died is not heard by
    /// anyone when the first node finds it silent.
    fn fresh(&self, now: Duration) -> impl Iterator<Item = (&NodeId, &PeerLink)> {
        let age_max = self.timing.peer_silence_max() / 2;
        self.peers.iter().filter(move |(_, link)| now - link.answered_at <= age_max)
    }
}

/// Counts for how long each peer has been silent, or its disk stalled. A new leader of the meta group
/// continues from these times.
///
/// Only a node that runs and reaches a majority counts, so the downtime of a cluster is no outage of a
/// node. A node that has restarted takes over what most others report. So a count also outlasts a restart
/// of all nodes, one after the other.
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

    use super::*;
    use crate::limits::{ELECTION_TIMEOUT, PEER_SILENCE_MAX};

    #[test]
    fn a_restarted_node_is_not_cut_off_by_reports_of_its_downtime() {
        let mut links = PeerLinks::new(1, ElectionTiming(ELECTION_TIMEOUT));
        links.set_members(&[1, 2].into(), Duration::ZERO);
        let report = HealthReport { silent: vec![1], ..HealthReport::default() };
        for (now, is_unlinked) in [(HEALTH_POLL_INTERVAL, false), (PEER_SILENCE_MAX, true)] {
            links.note_answer(2, Some(report.clone()), now);
            assert_eq!(links.is_unlinked(2, now), is_unlinked);
        }
    }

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
