//! Decides from the answers of its peers whether a starting node may go on.

use switchboard_api::v1::{IdentifyResponse, NodeInfo};
use tonic::Status;

use crate::{ClusterError, ClusterOptions, growth};

/// A peer, and what it says about itself.
pub(crate) type PeerAnswer = (NodeInfo, Result<IdentifyResponse, Status>);

/// What a node without a cluster does next.
pub(crate) enum FoundingStep {
    Found,
    /// The founder has imported the same `Store`, and will send its data.
    DiscardImport,
    /// With the reason.
    Wait(String),
}

/// Checks a node without a cluster against its peers.
///
/// Founding needs the answer of every peer. So a node that has lost its disk always meets a member.
pub(crate) fn check_new_node(
    options: &ClusterOptions,
    own: &IdentifyResponse,
    answers: &[PeerAnswer],
) -> Result<FoundingStep, ClusterError> {
    if own.is_claimed {
        return Err(ClusterError::LostDisk { node_id: own.node_id, address: options.address() });
    }
    let mut is_begun = false;
    for (peer, other) in list_answered(answers) {
        check_id(peer, other)?;
        if !other.cluster_id.is_empty() {
            check_listed(options, own, other)?;
            is_begun = true;
        } else if !other.founders.is_empty() {
            check_same_plan(own, other)?;
        }
    }
    if let Some(silent) = describe_silent(answers) {
        return Ok(FoundingStep::Wait(silent));
    }
    let copies: Vec<_> = list_answered(answers).map(|(_, other)| other).chain([own]).collect();
    let founder = growth::choose_importer(&copies)?.unwrap_or(options.peers[0].node_id);
    Ok(if founder == own.node_id && !is_begun {
        FoundingStep::Found
    } else if founder != own.node_id && !own.import_id.is_empty() {
        FoundingStep::DiscardImport
    } else {
        FoundingStep::Wait(format!("node {founder} has not founded the cluster yet"))
    })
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
    if !own.members.is_empty() && check_listed(options, own, own).is_err() {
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
        check_id(peer, other)?;
        check_same_cluster(own, other)?;
        if other.cluster_id.is_empty() { Ok(()) } else { check_listed(options, own, other) }
    };
    let mut refusals: Vec<_> = list_answered(members).filter_map(|it| check(it).err()).collect();
    let is_hopeless = 2 * refusals.len() >= own.members.len();
    refusals.pop().filter(|_| is_hopeless).map_or(Ok(()), Err)
}

/// Names the peers that have not answered, if there are any.
pub(crate) fn describe_silent(answers: &[PeerAnswer]) -> Option<String> {
    let describe = |(peer, answer): &PeerAnswer| {
        let (node_id, message) = (peer.node_id, answer.as_ref().err()?.message());
        let is_named = message.contains(&peer.address);
        Some(if is_named { message.to_owned() } else { format!("node {node_id}: {message}") })
    };
    answers.iter().filter_map(describe).reduce(|all, next| format!("{all}; {next}"))
}

pub(crate) fn list_answered(
    answers: &[PeerAnswer],
) -> impl Iterator<Item = (&NodeInfo, &IdentifyResponse)> {
    answers.iter().filter_map(|(peer, answer)| Some((peer, answer.as_ref().ok()?)))
}

fn check_id(peer: &NodeInfo, other: &IdentifyResponse) -> Result<(), ClusterError> {
    if other.node_id == peer.node_id {
        return Ok(());
    }
    let reason = format!("it answers at {}, the address of node {}", peer.address, peer.node_id);
    Err(ClusterError::Disagreement { node_id: other.node_id, reason })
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

/// Fails unless `other` has this node among its members, with this disk.
fn check_listed(
    options: &ClusterOptions,
    own: &IdentifyResponse,
    other: &IdentifyResponse,
) -> Result<(), ClusterError> {
    let (node_id, address) = (own.node_id, options.address());
    match other.members.iter().find(|member| member.node_id == node_id) {
        Some(member) if member.disk_id == own.disk_id => Ok(()),
        Some(_) => Err(ClusterError::LostDisk { node_id, address }),
        None => Err(ClusterError::NotMember { node_id, address }),
    }
}

fn check_same_plan(own: &IdentifyResponse, other: &IdentifyResponse) -> Result<(), ClusterError> {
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
    Err(ClusterError::Disagreement { node_id: other.node_id, reason })
}
