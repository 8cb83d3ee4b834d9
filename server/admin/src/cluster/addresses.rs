//! `cluster init` on an existing cluster gives its nodes new addresses.
//!
//! ```text
//!  identify each node at its new address ─▶ each of them calls the others there
//!      ─▶ the meta group elects a leader ─▶ it records the addresses, as for `node add`
//! ```
//! The nodes cannot agree on anything before they reach each other, so the second step changes only
//! their memory. After a crash, the same command finishes the work.

use switchboard_api::v1::{self, change_placement_request::Change};
use switchboard_engine::{NodeInfo, planted::PlantedBug};
use switchboard_node::{Membership, hex};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::members::Members;
use crate::{errors, limits};

/// New addresses stay in the memory of the nodes.
const ADDRESSES_NOT_RECORDED: PlantedBug = PlantedBug("addresses-not-recorded");

/// Whether a request names only members, and another address for one of them.
pub(crate) fn has_new_addresses(membership: &Membership, peers: &[v1::NodeInfo]) -> bool {
    let known = |peer: &v1::NodeInfo| membership.member(peer.node_id);
    peers.iter().all(|peer| known(peer).is_some())
        && peers.iter().any(|peer| known(peer).is_some_and(|it| it.address != peer.address))
}

/// Moves the nodes that answer. `record` has the leader of the meta group make a change.
pub(crate) async fn change_addresses<F: Future<Output = Result<u64, Status>>>(
    members: &Members,
    membership: &Membership,
    peers: &[v1::NodeInfo],
    record: impl Fn(Change) -> F,
) -> Result<v1::InitClusterResponse, Status> {
    let mut moved = Vec::<NodeInfo>::new();
    let mut unreachable_node_ids = Vec::new();
    for (at, v1::NodeInfo { node_id, address }) in peers.iter().enumerate() {
        if peers[..at].iter().any(|earlier| earlier.node_id == *node_id) {
            return Err(errors::invalid_members(members.identity().node_id));
        }
        match members.find_member(membership, *node_id, address).await {
            Ok(member) => moved.push(member),
            Err(status) if status.code() == Code::FailedPrecondition => return Err(status),
            Err(_) => unreachable_node_ids.push(*node_id),
        }
    }
    members.redirect_all(Membership { members: moved.clone(), as_of: 0, ..*membership }).await?;
    moved.retain(|_| !ADDRESSES_NOT_RECORDED.is_planted());
    let deadline = Instant::now() + limits::NEW_ADDRESSES_TIMEOUT;
    for NodeInfo { node_id, address, .. } in moved {
        let node = Some(v1::NodeInfo { node_id, address });
        let change = Change::AddNode(v1::AddNodeRequest { node, ..Default::default() });
        while let Err(status) = record(change.clone()).await {
            if status.code() == Code::FailedPrecondition {
                return Err(status);
            }
            if Instant::now() >= deadline {
                return Err(errors::addresses_not_recorded(&status, &unreachable_node_ids));
            }
            sleep(limits::READ_POINT_PAUSE).await;
        }
    }
    let cluster_id = hex(&membership.cluster_id);
    Ok(v1::InitClusterResponse { cluster_id, shards: members.shard_count(), unreachable_node_ids })
}
