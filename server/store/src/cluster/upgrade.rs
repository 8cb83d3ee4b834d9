//! `cluster upgrade` raises the format that the cluster writes. Every node must be able to read the
//! new format.
//!
//! An operator may downgrade a node between the check of its formats and the commit of the new
//! format. That node stops when it applies the change, and does not start again with the old
//! release.

use switchboard_api::v1;
use switchboard_engine::{Command, Formats, RaiseFormat};
use tonic::Status;

use crate::{
    errors,
    format_choice::{MemberStatus, choose_format, formats_of},
    store_node::StoreNode,
};

impl StoreNode {
    /// Raises the format. If a node cannot read the new format, the error names the node.
    pub(crate) async fn upgrade(
        &self,
        request: v1::UpgradeRequest,
    ) -> Result<v1::UpgradeResponse, Status> {
        let v1::UpgradeRequest { to_format, dry_run } = request;
        // Catches up with the meta group first: nodes may have been added while this node was down,
        // and their formats must be checked too.
        self.catch_up_with_leader(self.raft_node.meta()).await?;
        let nodes = self.list_nodes().await.nodes.into_iter();
        let (infos, statuses): (Vec<_>, Vec<MemberStatus>) = nodes
            .map(|node| {
                let info = node.node.unwrap_or_default();
                let node_id = info.node_id;
                (info, (node_id, node.status))
            })
            .unzip();
        let before = self.active_format();
        let to = choose_format(before, to_format, &statuses);
        let to = to.map_err(|error| errors::from_upgrade_error(&error))?;
        if to > before && !dry_run {
            self.ask_meta_leader(v1::RaiseFormatRequest { to }).await?;
            tracing::info!(before, to, "cluster format raised");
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

    /// Raises the format. Called on the leader of the meta group.
    pub(crate) async fn raise_format(
        &self,
        request: v1::RaiseFormatRequest,
    ) -> Result<v1::RaiseFormatResponse, Status> {
        self.change_meta(Command::RaiseFormat(RaiseFormat { to: request.to })).await?;
        Ok(v1::RaiseFormatResponse {})
    }
}
