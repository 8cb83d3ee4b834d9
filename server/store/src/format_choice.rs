//! Chooses the format that the cluster writes. Every node must be able to read it.

use switchboard_api::v1::StatusResponse;
use switchboard_engine::Formats;
use switchboard_raft::NodeId;

/// Why the format cannot be raised.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum UpgradeError {
    #[error(
        "node {node} does not answer, so the formats that it reads are unknown: start it or \
         remove it"
    )]
    Unresponsive { node: NodeId },
    #[error(
        "node {node} runs {version}, which reads format {formats} but not {to}: upgrade it first"
    )]
    Unreadable { node: NodeId, version: String, formats: Formats, to: u32 },
    #[error("the cluster already writes format {active}, and a format cannot be lowered")]
    Lower { active: u32 },
}

/// A member and its status, if it answers.
pub(crate) type MemberStatus = (NodeId, Option<StatusResponse>);

/// Converts the format range that a node reported. Early releases report no range and read only
/// format 1.
pub(crate) fn reported_formats(oldest: u32, newest: u32) -> Formats {
    Formats { oldest: oldest.max(1), newest: newest.max(1) }
}

/// The formats that a node reads.
pub(crate) fn formats_of(status: &StatusResponse) -> Formats {
    reported_formats(status.format_oldest, status.format_newest)
}

/// Chooses the format to write: the requested one or, if `requested` is 0, the newest format that
/// any node reads. Fails if a node cannot read the chosen format.
pub(crate) fn choose_format(
    active: u32,
    requested: u32,
    nodes: &[MemberStatus],
) -> Result<u32, UpgradeError> {
    let newest =
        nodes.iter().flat_map(|(_, status)| status).map(|status| formats_of(status).newest);
    let to = match requested {
        0 => newest.max().unwrap_or(active).max(active),
        requested => requested,
    };
    if to < active {
        return Err(UpgradeError::Lower { active });
    }
    for (node, status) in nodes {
        let node = *node;
        let status = status.as_ref().ok_or(UpgradeError::Unresponsive { node })?;
        let formats = formats_of(status);
        if !formats.reads(to) {
            let version = status.version.clone();
            return Err(UpgradeError::Unreadable { node, version, formats, to });
        }
    }
    Ok(to)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(node_id: NodeId, newest: u32) -> MemberStatus {
        let status = StatusResponse {
            format_oldest: 1,
            format_newest: newest,
            version: "0.1.0".to_owned(),
            ..Default::default()
        };
        (node_id, Some(status))
    }

    #[test]
    fn the_format_rises_to_what_every_node_reads() {
        let nodes = [node(1, 2), node(2, 3), node(3, 2)];
        assert_eq!(choose_format(1, 2, &nodes), Ok(2));
        assert_eq!(choose_format(2, 2, &nodes), Ok(2), "the format stays");
        assert_eq!(choose_format(2, 1, &nodes), Err(UpgradeError::Lower { active: 2 }));
        // The newest format is 3, which two of the nodes cannot read.
        let chosen = choose_format(1, 0, &nodes);
        let is_refused = matches!(chosen, Err(UpgradeError::Unreadable { node: 1, to: 3, .. }));
        assert!(is_refused, "{chosen:?}");
    }

    #[test]
    fn a_node_with_unknown_formats_prevents_an_upgrade() {
        let chosen = choose_format(1, 0, &[node(1, 2), (2, None)]);
        assert_eq!(chosen, Err(UpgradeError::Unresponsive { node: 2 }));
        let first_release = (2, Some(StatusResponse::default()));
        let chosen = choose_format(1, 2, &[node(1, 2), first_release]);
        let is_refused = matches!(chosen, Err(UpgradeError::Unreadable { node: 2, .. }));
        assert!(is_refused, "{chosen:?}");
    }
}
