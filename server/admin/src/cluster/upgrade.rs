//! `cluster upgrade` raises the format that the cluster writes. Every node must be able to read the
//! new format.
//!
//! An operator may downgrade a node between the check of its formats and the commit of the new
//! format. That node stops when it applies the change, and does not start again with the old
//! release.

use std::{sync::Arc, time::Duration};

use switchboard_api::{
    reasons,
    v1::{self, StatusResponse},
};
use switchboard_engine::internal::{Command, FORMAT_OLDEST, Formats, RaiseFormat};
use switchboard_node::{Forwarder, Replicas, reported_formats};
use switchboard_raft::NodeId;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::read_points::ReadPoints;
use crate::{errors, inspection::status::NodeStatuses, limits};

/// How long `cluster init` and `cluster upgrade` wait for all nodes to apply a new format.
const FORMAT_APPLY_WAIT_MAX: Duration = Duration::from_secs(3);

/// Raises the format that the cluster writes.
pub(crate) struct Upgrades {
    replicas: Arc<Replicas>,
    forwarder: Arc<Forwarder>,
    read_points: Arc<ReadPoints>,
    statuses: Arc<NodeStatuses>,
}

impl Upgrades {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        forwarder: &Arc<Forwarder>,
        read_points: &Arc<ReadPoints>,
        statuses: &Arc<NodeStatuses>,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            forwarder: forwarder.clone(),
            read_points: read_points.clone(),
            statuses: statuses.clone(),
        })
    }

    /// Raises the format, and waits until the nodes use it.
    pub(crate) async fn upgrade(
        &self,
        request: v1::UpgradeRequest,
    ) -> Result<v1::UpgradeResponse, Status> {
        let response = self.commit_upgrade(request).await?;
        if !request.dry_run {
            self.wait_for_format(response.format_active).await;
        }
        Ok(response)
    }

    /// Waits until each node that answers has applied `format`. Until then, a follower refuses the
    /// calls that need it. The format is committed, so a node that stays behind is no failure.
    pub(crate) async fn wait_for_format(&self, format: u32) {
        let applied = async {
            loop {
                let nodes = self.statuses.list_nodes().await.nodes;
                if nodes.iter().flat_map(|node| &node.status).all(|it| it.format_active >= format) {
                    return;
                }
                sleep(limits::READ_POINT_PAUSE).await;
            }
        };
        if timeout(FORMAT_APPLY_WAIT_MAX, applied).await.is_err() {
            tracing::warn!(format, "a node has not applied the new format yet");
        }
    }

    /// Raises the oldest format to the newest one that all nodes read. Leaves any other as it is.
    pub(crate) async fn leave_oldest_format(&self) -> Result<(), Status> {
        // After a restart, this node may not have applied the entry that has raised the format.
        self.read_points.catch_up_with_leader(self.replicas.meta()).await?;
        if self.replicas.active_format() > FORMAT_OLDEST {
            return Ok(());
        }
        let nodes = self.statuses.list_nodes().await.nodes;
        let statuses = nodes.iter().flat_map(|node| &node.status);
        let to_format = statuses.map(|status| formats_of(status).newest).min().unwrap_or(0);
        self.commit_upgrade(v1::UpgradeRequest { to_format, dry_run: false }).await.map(drop)
    }

    /// Raises the format. If a node cannot read the new format, the error names the node.
    async fn commit_upgrade(
        &self,
        request: v1::UpgradeRequest,
    ) -> Result<v1::UpgradeResponse, Status> {
        let v1::UpgradeRequest { to_format, dry_run } = request;
        // Catches up with the meta group first: nodes may have been added while this node was down,
        // and their formats must be checked too.
        self.read_points.catch_up_with_leader(self.replicas.meta()).await?;
        let nodes = self.statuses.list_nodes().await.nodes.into_iter();
        let (infos, statuses): (Vec<_>, Vec<MemberStatus>) = nodes
            .map(|node| {
                let info = node.node.unwrap_or_default();
                let node_id = info.node_id;
                (info, (node_id, node.status))
            })
            .unzip();
        let before = self.replicas.active_format();
        let to = choose_format(before, to_format, &statuses);
        let to = to.map_err(|error| from_upgrade_error(&error))?;
        if to > before && !dry_run {
            self.request_raise(to).await?;
        }
        let nodes = infos.into_iter().zip(statuses).map(|(info, (_, status))| {
            let status = status.unwrap_or_default();
            let Formats { oldest, newest } = formats_of(&status);
            v1::NodeFormats {
                node: Some(info),
                version: status.version,
                format_oldest: oldest,
                format_newest: newest,
            }
        });
        Ok(v1::UpgradeResponse { format_before: before, format_active: to, nodes: nodes.collect() })
    }

    /// Has the leader of the meta group raise the format. The caller knows that the nodes can read it.
    pub(crate) async fn request_raise(&self, to: u32) -> Result<(), Status> {
        let before = self.replicas.active_format();
        let request = v1::RaiseFormatRequest { to };
        self.forwarder.ask_meta_leader(request, |it| self.raise_format(it)).await?;
        tracing::info!(before, to, "cluster format raised");
        Ok(())
    }

    /// Raises the format. Called on the leader of the meta group.
    pub(crate) async fn raise_format(
        &self,
        request: v1::RaiseFormatRequest,
    ) -> Result<v1::RaiseFormatResponse, Status> {
        self.replicas.change_meta(Command::RaiseFormat(RaiseFormat { to: request.to })).await?;
        Ok(v1::RaiseFormatResponse {})
    }
}

/// Why the format cannot be raised.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum UpgradeError {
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
type MemberStatus = (NodeId, Option<StatusResponse>);

/// The formats that a node reads.
fn formats_of(status: &StatusResponse) -> Formats {
    reported_formats(status.format_oldest, status.format_newest)
}

/// Chooses the format to write: the requested one or, if `requested` is 0, the newest format that
/// any node reads. Fails if a node cannot read the chosen format.
fn choose_format(active: u32, requested: u32, nodes: &[MemberStatus]) -> Result<u32, UpgradeError> {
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

fn from_upgrade_error(error: &UpgradeError) -> Status {
    let (code, reason) = match error {
        UpgradeError::Unresponsive { .. } => (Code::Unavailable, reasons::NODE_UNREACHABLE),
        UpgradeError::Unreadable { .. } => (Code::FailedPrecondition, reasons::FORMAT_NOT_READ),
        UpgradeError::Lower { .. } => (Code::FailedPrecondition, reasons::FORMAT_DOWN),
    };
    errors::status(code, reason, error.to_string(), None)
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
