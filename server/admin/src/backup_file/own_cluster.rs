//! A node backs up its own cluster. It calls other nodes only for shards that it cannot export.

use futures::StreamExt as _;
use switchboard_api::v1::{self, cluster_service_client::ClusterServiceClient};

use super::{BackupClient, BackupSource, BackupSources, BackupStream};
use crate::admin::Admin;

impl BackupClient for Admin {
    async fn list_sources(&self) -> Result<BackupSources, String> {
        let own = self.replicas.raft().node_info();
        let nodes = self.statuses.list_nodes().await.nodes;
        let shards = self.statuses.list_shards().await.shards;
        Ok(BackupSources::new(own.node_id, &own.address, nodes, shards))
    }

    async fn open_stream(&self, source: &BackupSource) -> Result<BackupStream, tonic::Status> {
        let groups = source.groups.clone();
        if source.node_id == self.replicas.node_id() {
            return Ok(self.backups.backup(groups)?.boxed());
        }
        let channel = self.members.open_channel(source.node_id, &source.address).await?;
        let stream =
            ClusterServiceClient::new(channel).backup(v1::BackupRequest { groups }).await?;
        Ok(stream.into_inner().boxed())
    }

    fn warn(&self, warning: &str) {
        tracing::warn!("{warning}");
    }
}
