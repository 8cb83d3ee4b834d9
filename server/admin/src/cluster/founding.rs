//! Decides from the answers of its peers whether a new node may found a cluster.

use switchboard_api::v1::{IdentifyResponse, NodeInfo};
use tonic::Status;

/// A peer, and what it says about itself.
pub type PeerAnswer = (NodeInfo, Result<IdentifyResponse, Status>);

/// What a node without a cluster does next.
pub enum FoundingStep {
    Found,
    /// The founder has imported the same `Store`, and will send its data.
    DiscardImport,
    /// With the reason.
    Wait(String),
}

/// Why a node can neither found a cluster with its peers nor be invited by them.
pub enum PeerConflict {
    /// Their cluster knows this node with another disk.
    LostDisk,
    /// Their cluster does not know this node.
    NotMember,
    Disagreement {
        node_id: u64,
        reason: String,
    },
}

/// Checks a node without a cluster against its peers. The lowest id founds the cluster.
///
/// Founding needs the answer of every peer. So a node that has lost its disk always meets a member.
pub fn check_new_node(
    own: &IdentifyResponse,
    answers: &[PeerAnswer],
) -> Result<FoundingStep, PeerConflict> {
    if own.is_claimed {
        return Err(PeerConflict::LostDisk);
    }
    let mut is_begun = false;
    for (peer, other) in list_answered(answers) {
        check_id(peer, other)?;
        if !other.cluster_id.is_empty() {
            check_listed(own, other)?;
            is_begun = true;
        } else if !other.founders.is_empty() {
            check_same_plan(own, other)?;
        }
    }
    if let Some(silent) = describe_silent(answers) {
        return Ok(FoundingStep::Wait(silent));
    }
    let copies: Vec<_> = list_answered(answers).map(|(_, other)| other).chain([own]).collect();
    let lowest = copies.iter().map(|copy| copy.node_id).fold(own.node_id, u64::min);
    let founder = choose_importer(&copies)?.unwrap_or(lowest);
    Ok(if founder == own.node_id && !is_begun {
        FoundingStep::Found
    } else if founder != own.node_id && !own.import_id.is_empty() {
        FoundingStep::DiscardImport
    } else {
        FoundingStep::Wait(format!("node {founder} has not founded the cluster yet"))
    })
}

/// Names the peers that have not answered, if there are any.
pub fn describe_silent(answers: &[PeerAnswer]) -> Option<String> {
    let describe = |(peer, answer): &PeerAnswer| {
        let node_id = peer.node_id;
        let message = answer.as_ref().err()?.message();
        let is_named = message.contains(&peer.address);
        Some(if is_named { message.to_owned() } else { format!("node {node_id}: {message}") })
    };
    answers.iter().filter_map(describe).reduce(|all, next| format!("{all}; {next}"))
}

pub fn list_answered(
    answers: &[PeerAnswer],
) -> impl Iterator<Item = (&NodeInfo, &IdentifyResponse)> {
    answers.iter().filter_map(|(peer, answer)| Some((peer, answer.as_ref().ok()?)))
}

pub fn check_id(peer: &NodeInfo, other: &IdentifyResponse) -> Result<(), PeerConflict> {
    if other.node_id == peer.node_id {
        return Ok(());
    }
    let reason = format!("it answers at {}, the address of node {}", peer.address, peer.node_id);
    Err(PeerConflict::Disagreement { node_id: other.node_id, reason })
}

/// Fails unless `other` has this node among its members, with this disk.
pub fn check_listed(own: &IdentifyResponse, other: &IdentifyResponse) -> Result<(), PeerConflict> {
    match other.members.iter().find(|member| member.node_id == own.node_id) {
        Some(member) if member.disk_id == own.disk_id => Ok(()),
        Some(_) => Err(PeerConflict::LostDisk),
        None => Err(PeerConflict::NotMember),
    }
}

fn check_same_plan(own: &IdentifyResponse, other: &IdentifyResponse) -> Result<(), PeerConflict> {
    if (&own.founders, own.founding_shards) == (&other.founders, other.founding_shards) {
        return Ok(());
    }
    let describe = |it: &IdentifyResponse| {
        let peers = it.founders.iter().map(|peer| format!("{}={}", peer.node_id, peer.address));
        let peers = peers.collect::<Vec<_>>().join(",");
        match it.founding_shards {
            0 => format!("the peers {peers}"),
            shards => format!("the peers {peers} and {shards} shards"),
        }
    };
    let reason = format!("it has {}, but this node has {}", describe(other), describe(own));
    Err(PeerConflict::Disagreement { node_id: other.node_id, reason })
}

/// Chooses among all copies of a new cluster the one whose import it begins with. `None` if the cluster
/// is to begin empty.
fn choose_importer(copies: &[&IdentifyResponse]) -> Result<Option<u64>, PeerConflict> {
    let mut importers = copies.iter().filter(|copy| !copy.import_id.is_empty());
    // A copy that has begun to found the cluster stays its founder.
    let chosen = importers.clone().min_by_key(|copy| (copy.cluster_id.is_empty(), copy.node_id));
    let Some(chosen) = chosen else {
        let is_begun = copies.iter().any(|copy| !copy.cluster_id.is_empty());
        let Some(waiting) = copies.iter().find(|copy| copy.needs_import && !is_begun) else {
            return Ok(None);
        };
        let reason = "it has `grow_from`, but no copy has found a `Store` there: check the path";
        return Err(PeerConflict::Disagreement { node_id: waiting.node_id, reason: reason.into() });
    };
    let Some(other) = importers.find(|copy| copy.import_id != chosen.import_id) else {
        return Ok(Some(chosen.node_id));
    };
    let reason = format!(
        "it has imported another `Store` than node {}, and a cluster grows from only one. Start \
         one of the two on a new directory and without `grow_from`",
        chosen.node_id
    );
    Err(PeerConflict::Disagreement { node_id: other.node_id, reason })
}
