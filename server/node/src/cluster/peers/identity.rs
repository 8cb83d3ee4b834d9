//! What the calls of other nodes show about the address of this node: that they do not reach it, or
//! that it belongs to a cluster which this node does not know.
//!
//! Also keeps the addresses that replace those of the membership until the cluster records them.

use std::{collections::BTreeMap, sync::atomic::Ordering, time::Instant};

use parking_lot::MutexGuard;
use switchboard_api::alarm;
use switchboard_engine::internal::{NodeInfo, planted::PlantedBug};
use switchboard_raft::NodeId;

use super::{
    PeerNodes,
    claims::{AddressClaim, ClusterId, RefusedCall, RefusedCallers},
};

/// For each node that has moved: its address in the membership, and its new one.
pub(super) type NewAddresses = BTreeMap<NodeId, (String, String)>;

/// A node overlooks that another cluster calls its address.
const CLAIM_IGNORED: PlantedBug = PlantedBug("claim-ignored");

impl PeerNodes {
    /// Notes a refused call of a node of the cluster `id`.
    pub(crate) fn record_refused_node(&self, id: ClusterId, node: NodeId, call: RefusedCall) {
        self.record_refusal(|callers| callers.record_node(id, node, call));
    }

    /// Notes a call that was meant for a cell which this node does not belong to.
    pub(crate) fn record_refused_cell(&self) {
        self.record_refusal(|callers| callers.record_cell(Instant::now()));
    }

    /// `record` returns true if the caller is new.
    fn record_refusal(&self, record: impl FnOnce(&mut RefusedCallers) -> bool) {
        if CLAIM_IGNORED.is_planted() {
            return;
        }
        let is_new = record(&mut self.lock_recent_callers());
        if is_new {
            for alarm in self.explain_refused_callers() {
                tracing::error!("{alarm}");
            }
        }
    }

    fn lock_recent_callers(&self) -> MutexGuard<'_, RefusedCallers> {
        let mut callers = self.refused_callers.lock();
        callers.forget_silent(Instant::now());
        callers
    }

    /// The claim of a running cluster on the address of this node, while it has no other members.
    /// A claim ends soon after that cluster stops or removes the node.
    pub fn address_claim(&self) -> Option<AddressClaim> {
        if self.membership().is_some() || self.lock_recent_callers().is_empty() {
            return None;
        }
        let own = self.own_cluster.read();
        self.lock_recent_callers().find_claim(own.as_ref())
    }

    /// The texts of the alarm `claimed`.
    pub(super) fn explain_refused_callers(&self) -> Vec<String> {
        let claim = self.address_claim();
        let Some(own) = self.own_cluster.read() else {
            return Vec::from_iter(claim.map(|claim| claim.explain(self.node_id)));
        };
        let mut alarms = self.lock_recent_callers().explain_clusters(&own);
        if claim == Some(AddressClaim::OtherCell) {
            alarms.push(AddressClaim::OtherCell.explain(self.node_id));
        }
        alarms
    }

    /// Calls these members at new addresses, until the membership changes their addresses or this
    /// node restarts. `disk_id` is that of this node.
    pub fn redirect(&self, moved: &[NodeInfo], disk_id: [u8; 16]) {
        let mut table = self.table.write();
        let Some(membership) = table.membership.clone() else { return };
        for member in moved {
            if let Some(known) = membership.member(member.node_id) {
                let addresses = (known.address.clone(), member.address.clone());
                table.new_addresses.insert(member.node_id, addresses);
            }
        }
        drop(table);
        self.connect(disk_id);
    }
}

/// The members with the addresses to call. Forgets each new address that has been superseded.
pub(super) fn apply_new_addresses(members: &[NodeInfo], new: &mut NewAddresses) -> Vec<NodeInfo> {
    new.retain(|node, (old, _)| members.iter().any(|it| it.node_id == *node && it.address == *old));
    let moved = |member: &NodeInfo| match new.get(&member.node_id) {
        Some((_, address)) => NodeInfo { address: address.clone(), ..member.clone() },
        None => member.clone(),
    };
    members.iter().map(moved).collect()
}

impl PeerNodes {
    /// Raises an alarm while this node has fewer incoming than outgoing streams to other nodes.
    /// Does not return.
    pub(crate) async fn watch_reachability(&self) {
        let report = |missing: usize| {
            let was_unreachable = self.is_unreachable.swap(missing > 0, Ordering::Relaxed);
            if missing > 0 && !was_unreachable {
                tracing::warn!("{}", self.unreachable_alarm());
            }
        };
        self.inbound.report_missing(|| self.open_link_count(), report).await;
    }

    /// The number of open links to other nodes, without the urgent and the bulk links. The other nodes
    /// should have as many links to this node.
    ///
    /// Only accepted links count. A node that loads its data listens already, but calls nobody yet.
    fn open_link_count(&self) -> usize {
        let table = self.table.read();
        let links = table.links.values().flat_map(|links| [&links.entries, &links.requests]);
        links.filter(|link| link.is_accepted()).count()
    }

    fn unreachable_alarm(&self) -> String {
        let membership = self.membership();
        let own = membership.as_ref().and_then(|membership| membership.member(self.node_id));
        let address = own.map_or("its address", |own| &own.address);
        format!(
            "other nodes cannot connect to this node at {address}. If it listens elsewhere, run \
             `switchboard node add {} ADDRESS` with an address that they reach",
            self.node_id
        )
    }

    /// The problems between this node and other nodes that an operator has to correct: nodes that
    /// refuse this node or cannot reach it. Each has a name and a text.
    pub fn alarms(&self) -> Vec<(&'static str, String)> {
        let unreached = self
            .is_unreachable
            .load(Ordering::Relaxed)
            .then(|| (alarm::ADVERTISE, self.unreachable_alarm()));
        let claimed = self.explain_refused_callers().into_iter().map(|text| (alarm::CLAIMED, text));
        let table = self.table.read();
        let refusals = table.links.iter().filter_map(|(node, links)| {
            Some((
                alarm::REFUSED,
                format!("the handshake with node {node} fails: {}", links.entries.refusal()?),
            ))
        });
        refusals.chain(unreached).chain(claimed).chain(self.cell_alarms()).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use switchboard_engine::internal::{Formats, NodeInfo};
    use switchboard_transport::Credentials;
    use tokio::io::AsyncReadExt as _;

    use crate::cluster::peers::{PeerNodes, membership::Membership};

    #[tokio::test]
    async fn a_node_that_loads_its_data_raises_no_advertise_alarm_on_the_others() {
        // Like such a node, it accepts connections, never answers, and calls nobody.
        let loading = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = loading.local_addr().expect("bound").to_string();
        let members = vec![NodeInfo { node_id: 2, address, disk_id: [2; 16] }];
        let membership = Membership { cluster_id: [7; 16], as_of: 0, members };
        let dir = tempfile::tempdir().expect("a directory");
        let files = switchboard_engine::internal::fs::RealFiles;
        let peers = PeerNodes::open(
            1,
            Formats::OF_THIS_BUILD,
            &files,
            dir.path(),
            Credentials::default(),
            Default::default(),
        )
        .expect("an empty directory opens");
        peers.table.write().membership = Some(Arc::new(membership));
        peers.connect([1; 16]);
        let (mut connection, _) = loading.accept().await.expect("a link connects");
        connection.read_u8().await.expect("the link begins to speak");
        assert_eq!(peers.open_link_count(), 0, "no stream from that node is expected yet");
        peers.disconnect();
    }
}
