//! Exchanges reports with all peers, for the [`DiskHistory`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use switchboard_engine::internal::{MetaState, NodeState};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::NodeId;
use crate::disk_history::{AcknowledgedEntry, DiskHistory, ReportOrigin};
use crate::group::Group;
use crate::local_node::{GroupTable, LocalNode};
use crate::openraft::codec::decode_vote;
use crate::openraft::types::vote_parts;
use crate::tasks::join_all;

/// How often a node exchanges disk reports with its peers, and how long it waits for one.
const DISK_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two exchanges while a peer has not checked this node's disk yet.
const DISK_REPORT_PAUSE: Duration = Duration::from_millis(100);
/// How often a node stores how far the logs of its peers have come.
const DISK_MARKS_SAVE_INTERVAL: Duration = Duration::from_secs(30);

/// Sends this node's reports, and answers those of its peers.
pub(crate) struct DiskReports {
    local: Arc<LocalNode>,
    groups: Arc<GroupTable>,
    /// Set when the disk is found old, after the finding is stored and the peers were told.
    has_reported_old_disk: watch::Sender<bool>,
}

impl DiskReports {
    pub(crate) fn new(local: Arc<LocalNode>, groups: Arc<GroupTable>) -> Arc<Self> {
        Arc::new(Self { local, groups, has_reported_old_disk: watch::Sender::new(false) })
    }

    fn history(&self) -> &DiskHistory {
        self.local.disk_history()
    }

    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) {
        stop.run_until_cancelled(self.exchange_repeatedly()).await;
        // A node that stops before its first exchange needs the file too: its directory may be copied.
        if self.history().is_in_use() || !self.list_peers().is_empty() {
            self.history().save(true).await;
        }
    }

    async fn exchange_repeatedly(&self) {
        let history = self.history();
        let mut saved_at = Instant::now();
        loop {
            let is_old = history.is_old();
            let peers = self.list_peers();
            let is_settled = peers.iter().all(|peer| history.is_checked_by(*peer));
            if is_old || !peers.is_empty() {
                let is_due = saved_at.elapsed() >= DISK_MARKS_SAVE_INTERVAL;
                if is_due {
                    saved_at = Instant::now();
                    let role = |node| self.groups.read_meta(|meta| meta.placement().role(node));
                    history.forget_peers(|node| role(node).state == NodeState::Removed);
                }
                history.save(is_due).await;
                join_all(peers.into_iter().map(|peer| self.ask(peer))).await;
            }
            if is_old {
                self.has_reported_old_disk.send_replace(true);
            }
            sleep(DISK_REPORT_PAUSE).await;
            if is_settled {
                let _ = timeout(DISK_REPORT_INTERVAL, history.wait_for_exchange_request()).await;
            }
        }
    }

    /// The nodes to ask: none if this disk has no history yet, and the cluster has not risen.
    fn list_peers(&self) -> BTreeSet<NodeId> {
        if !self.groups.read_meta(MetaState::has_served_format) && !self.history().is_in_use() {
            return BTreeSet::new();
        }
        let mut peers = self.history().take_refused();
        for status in self.groups.all().iter().map(|group| group.status()) {
            peers.extend(status.voters.into_iter().chain(status.learners));
        }
        peers.remove(&self.local.id());
        peers
    }

    fn write_report(&self, peer: NodeId) -> Bytes {
        let confirmed = |group: &Arc<Group>| {
            let status = group.is_leader().then(|| group.status())?;
            let (_, matched) = status.replication.iter().find(|(node, _)| *node == peer)?;
            let group = status.group;
            let term = status.term;
            matched.map(|at| AcknowledgedEntry { group, term, index: at.index })
        };
        self.history().write_report(peer, self.groups.all().iter().filter_map(confirmed).collect())
    }

    async fn ask(&self, peer: NodeId) {
        let request = self.write_report(peer);
        let response = self.local.transport().exchange_disk_reports(peer, request);
        match timeout(DISK_REPORT_INTERVAL, response).await {
            Ok(Ok(Some(response))) => drop(self.accept(response, ReportOrigin::Response).await),
            Ok(Ok(None)) => self.history().admit_unchecked(peer),
            Ok(Err(_)) | Err(_) => {}
        }
    }

    pub(crate) fn answer(&self, request: Bytes) -> BoxFuture<'_, Option<Bytes>> {
        Box::pin(async move {
            let peer = self.accept(request, ReportOrigin::Request).await?;
            self.history().record_response(peer);
            Some(self.write_report(peer))
        })
    }

    /// Returns the sender, or `None` if the report is invalid.
    async fn accept(&self, report: Bytes, origin: ReportOrigin) -> Option<NodeId> {
        let peer = self.history().read_report(report, origin, &|entry| self.lacks(entry));
        let peer = peer.inspect_err(|error| tracing::error!(%error, "invalid disk report")).ok()?;
        self.history().save(false).await;
        Some(peer)
    }

    /// Whether this node has lost an entry that it had confirmed. A later leader may have truncated
    /// the entry, and a replica may have been dropped and created again; these are no losses.
    fn lacks(&self, entry: &AcknowledgedEntry) -> bool {
        let group = self.groups.get(entry.group).filter(|it| !it.is_new() && !it.is_leaving());
        let Some(group) = group else { return false };
        let stored = self.local.log().group_state(entry.group);
        let Some(Ok(vote)) = stored.vote.as_ref().map(|vote| decode_vote(vote)) else {
            return false;
        };
        let held = [stored.last, stored.checkpoint, group.shard().applied()];
        vote_parts(&vote).0 <= entry.term && held.iter().flatten().all(|at| at.index < entry.index)
    }

    pub(crate) async fn wait_for_old_disk(&self) {
        // This value has the sender, so the wait cannot fail.
        let _ = self.has_reported_old_disk.subscribe().wait_for(|is_old| *is_old).await;
    }
}
