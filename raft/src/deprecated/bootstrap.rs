//! The old calls that create a cluster, and their errors, whose variants had other names too.

use std::io;

use switchboard_engine::{GroupId, NodeInfo};

use crate::limits::SHARDS_MAX;
use crate::{
    BootstrapError, ClusterBootstrapError, GroupOpenError, MembershipError, Node, NodeId,
    NodeOpenError,
};

impl Node {
    /// Former name of [`Self::bootstrap_single_node`].
    #[deprecated(note = "renamed to `bootstrap_single_node`")]
    pub async fn initialize_single(&self, shards: u32) -> Result<(), InitializeError> {
        Ok(self.bootstrap_single_node(shards).await?)
    }

    /// Former name of [`Self::bootstrap_cluster`].
    #[deprecated(note = "renamed to `bootstrap_cluster`")]
    pub async fn found(
        &self,
        cluster_id: [u8; 16],
        shards: u32,
        members: &[NodeInfo],
    ) -> Result<(), FoundError> {
        Ok(self.bootstrap_cluster(cluster_id, shards, members).await?)
    }

    /// Former name of [`Self::add_cluster_members`].
    #[deprecated(note = "renamed to `add_cluster_members`")]
    pub async fn take_in_members(&self) -> Result<(), FoundError> {
        Ok(self.add_cluster_members().await?)
    }

    /// Former name of [`Self::random_bytes`].
    #[deprecated(note = "renamed to `random_bytes`")]
    pub fn random(&self) -> Result<[u8; 16], InitializeError> {
        Ok(self.random_bytes()?)
    }
}

/// Former form of [`BootstrapError`], which explains the variants.
#[deprecated(note = "use `BootstrapError`")]
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum InitializeError {
    #[error("invalid shard count {shards}: must be a power of two, at most {SHARDS_MAX}")]
    Shards { shards: u32 },
    #[error("cluster has {found} shards, not {asked}: only a split changes the number")]
    OtherShards { asked: u32, found: u32 },
    #[error("data directory belongs to nodes {voters:?}, not to node {node_id} alone")]
    OtherNode { node_id: NodeId, voters: Vec<NodeId> },
    #[error(transparent)]
    Open(#[from] NodeOpenError),
    #[error("group {group} did not become ready: {reason}")]
    NotReady { group: GroupId, reason: String },
    #[error("no random bytes available from the operating system")]
    Random(#[source] io::Error),
}

impl From<BootstrapError> for InitializeError {
    fn from(error: BootstrapError) -> Self {
        match error {
            BootstrapError::ShardCount { shards } => Self::Shards { shards },
            BootstrapError::OtherShardCount { requested, found } => {
                Self::OtherShards { asked: requested, found }
            }
            BootstrapError::OtherVoters { node_id, voters } => Self::OtherNode { node_id, voters },
            BootstrapError::Open(error) => Self::Open(error),
            BootstrapError::NotReady { group, reason } => Self::NotReady { group, reason },
            BootstrapError::Random(error) => Self::Random(error),
        }
    }
}

impl From<GroupOpenError> for InitializeError {
    fn from(error: GroupOpenError) -> Self {
        Self::Open(error.into())
    }
}

/// Former form of [`ClusterBootstrapError`], which explains the variants.
#[deprecated(note = "use `ClusterBootstrapError`")]
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs)]
pub enum FoundError {
    #[error(transparent)]
    Alone(#[from] InitializeError),
    #[error("this node has not created the cluster")]
    NotFounded,
    #[error("members of group {group} cannot be changed: {error}")]
    Membership { group: GroupId, error: MembershipError },
    #[error("group {group} did not get all its members in time: check that all nodes are running")]
    Unanswered { group: GroupId },
}

impl From<ClusterBootstrapError> for FoundError {
    fn from(error: ClusterBootstrapError) -> Self {
        match error {
            ClusterBootstrapError::Node(error) => Self::Alone(error.into()),
            ClusterBootstrapError::NoCluster => Self::NotFounded,
            ClusterBootstrapError::Membership { group, error } => Self::Membership { group, error },
            ClusterBootstrapError::Timeout { group } => Self::Unanswered { group },
        }
    }
}
