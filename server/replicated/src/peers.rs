//! Decides from the answers of its peers whether a starting member may go on.

use switchboard_admin::founding::{
    PeerAnswer, PeerConflict, check_id, check_listed, list_answered,
};
use switchboard_api::v1::{IdentifyResponse, NodeInfo};

use crate::{ClusterError, ClusterOptions};

/// Says what the program has to do about a conflict.
pub(crate) fn explain_conflict(options: &ClusterOptions, conflict: PeerConflict) -> ClusterError {
    let node_id = options.node_id;
    let address = options.address();
    match conflict {
        PeerConflict::LostDisk => ClusterError::LostDisk { node_id, address },
        PeerConflict::NotMember => ClusterError::NotMember { node_id, address },
        PeerConflict::Disagreement { node_id, reason } => {
            ClusterError::Disagreement { node_id, reason }
        }
    }
}

/// Checks that the options fit the cluster that the directory belongs to. `outsiders` are the peers
/// that the directory does not know; they may have joined while this node was down.
pub(crate) fn check_directory(
    options: &ClusterOptions,
    own: &IdentifyResponse,
    outsiders: &[PeerAnswer],
) -> Result<(), ClusterError> {
    let node_id = own.node_id;
    if own.members.is_empty() && options.peers.len() > 1 {
        let reason = format!(
            "{} holds a cluster of this node alone. Start it as its only peer, and add the others \
             with `ClusterOptions::join` and `switchboard node add`",
            options.dir.display()
        );
        return Err(ClusterError::Disagreement { node_id, reason });
    }
    if !own.members.is_empty() && check_listed(own, own).is_err() {
        return Err(ClusterError::OtherNode { node_id, dir: options.dir.clone() });
    }
    list_answered(outsiders).try_for_each(|(_, other)| check_same_cluster(own, other))
}

/// Fails if so many members refuse this one that it can be in no majority. Fewer are their own problem.
pub(crate) fn check_member(
    options: &ClusterOptions,
    own: &IdentifyResponse,
    members: &[PeerAnswer],
) -> Result<(), ClusterError> {
    let check = |(peer, other): (&NodeInfo, &IdentifyResponse)| {
        let explain = |conflict| explain_conflict(options, conflict);
        check_id(peer, other).map_err(explain)?;
        check_same_cluster(own, other)?;
        if other.cluster_id.is_empty() { Ok(()) } else { check_listed(own, other).map_err(explain) }
    };
    let mut refusals: Vec<_> = list_answered(members).filter_map(|it| check(it).err()).collect();
    let is_hopeless = 2 * refusals.len() >= own.members.len();
    if is_hopeless && let Some(refusal) = refusals.pop() {
        return Err(refusal);
    }
    Ok(())
}

fn check_same_cluster(
    own: &IdentifyResponse,
    other: &IdentifyResponse,
) -> Result<(), ClusterError> {
    if other.cluster_id.is_empty() || other.cluster_id == own.cluster_id {
        return Ok(());
    }
    let reason = "its directory belongs to another cluster".to_owned();
    Err(ClusterError::Disagreement { node_id: other.node_id, reason })
}
