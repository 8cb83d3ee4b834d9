//! What refused calls show about this node: that its address belongs to a cluster that it does not
//! know. Also the addresses that replace those of the membership until the cluster records them.

use std::{collections::BTreeMap, time::Instant};

use parking_lot::MutexGuard;
use switchboard_engine::{NodeInfo, planted::PlantedBug};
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
