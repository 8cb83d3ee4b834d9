//! What refused calls show about this node: that its address belongs to a cluster that it does not
//! know. Also the addresses that replace those of the membership until the cluster records them.

use std::{collections::BTreeMap, time::Instant};

use switchboard_engine::NodeInfo;
use switchboard_raft::NodeId;

use super::PeerNodes;
use crate::limits;

/// For each node that has moved: its address in the membership, and its new one.
pub(super) type NewAddresses = BTreeMap<NodeId, (String, String)>;

/// The latest call that was meant for an earlier node at this address.
#[derive(Clone, Copy, Debug)]
pub struct AddressClaim {
    /// The node that has called.
    pub caller: NodeId,
    /// The caller is in another cell, and does not count this node as a member.
    pub is_from_other_cell: bool,
    at: Instant,
}

impl PeerNodes {
    pub(crate) fn record_claim(&self, caller: NodeId, is_from_other_cell: bool) {
        *self.claim.lock() = Some(AddressClaim { caller, is_from_other_cell, at: Instant::now() });
    }

    /// The claim of a running cluster on this node's address. That cluster calls several times a
    /// second, so a claim ends soon after the cluster stops or removes the node.
    pub fn address_claim(&self) -> Option<AddressClaim> {
        self.claim.lock().filter(|claim| claim.at.elapsed() < limits::ADDRESS_CLAIM_AGE_MAX)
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
