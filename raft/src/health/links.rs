//! Whom this node reaches. All times are those of the monitor's ticks.
//!
//! A link is *cut* if it fails in either direction although the peer is up. The peer is up if it
//! answers this node, or a third one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::report::HealthReport;
use crate::NodeId;
use crate::limits::HEALTH_POLL_INTERVAL;
use crate::openraft::config::ElectionTiming;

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
            (link.answered_at, link.report) = (now, report.map(Arc::new));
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

#[cfg(test)]
mod tests {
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
}
