//! What refused calls show about this node: that its address belongs to a cluster that it does not
//! know. Also the addresses that replace those of the membership until the cluster records them.

use std::{collections::BTreeMap, time::Instant};

use switchboard_engine::{NodeInfo, planted::PlantedBug};
use switchboard_raft::NodeId;

use super::PeerNodes;
use crate::limits;

/// For each node that has moved: its address in the membership, and its new one.
pub(super) type NewAddresses = BTreeMap<NodeId, (String, String)>;

/// A node overlooks that another cluster calls its address.
const CLAIM_IGNORED: PlantedBug = PlantedBug("claim-ignored");

/// Who calls this node's address, and means an earlier node that had it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AddressClaim {
    /// A node whose cluster has a member at this address. This claim outranks [`Self::OtherCell`].
    Member,
    /// A node of another cell.
    OtherCell,
}

impl AddressClaim {
    /// What has happened to the node `node_id`, and what the operator has to do.
    pub fn explain(self, node_id: NodeId) -> String {
        match self {
            Self::Member => format!(
                "a running cluster knows the address of node {node_id} with another disk. If that \
                 disk is lost, start the node with an empty directory and without `single`, and \
                 run `switchboard node add {node_id} ADDRESS --lost-disk` at another member"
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

impl PeerNodes {
    pub(crate) fn record_claim(&self, claim: AddressClaim) {
        if CLAIM_IGNORED.is_planted() {
            return;
        }
        let before = self.address_claim();
        self.claims.lock().insert(claim, Instant::now());
        if let Some(claim) = self.address_claim().filter(|it| Some(*it) != before) {
            tracing::error!("{}", claim.explain(self.node_id));
        }
    }

    /// The claim of a running cluster on the address of this node, while it has no other members.
    /// That cluster calls several times a second, so a claim ends soon after the cluster stops or
    /// removes the node.
    pub fn address_claim(&self) -> Option<AddressClaim> {
        if self.membership().is_some() {
            return None;
        }
        let is_recent = |at: &Instant| at.elapsed() < limits::ADDRESS_CLAIM_AGE_MAX;
        self.claims.lock().iter().find(|(_, at)| is_recent(at)).map(|(claim, _)| *claim)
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
