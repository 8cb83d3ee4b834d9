//! Why a node does not start, or has stopped.

use std::path::PathBuf;

use switchboard_engine::LogOpenError;
use switchboard_node::MembershipFileError;
use switchboard_raft::{BootstrapError, NodeOpenError};
use switchboard_service::{BindError, CredentialsError, is_wrong_content};
use switchboard_transport::CertificateFileError;

/// Why a store did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreStartError {
    /// An address cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The data directory cannot be opened.
    #[error(transparent)]
    Open(#[from] NodeOpenError),
    /// A one-node cluster cannot be created, or differs from the configuration.
    #[error(transparent)]
    Initialize(#[from] BootstrapError),
    /// The members of the cluster cannot be read.
    #[error(transparent)]
    Membership(#[from] MembershipFileError),
    /// The certificate of this node cannot be used.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// The certificate for the Redis protocol cannot be used.
    #[error(transparent)]
    RespCertificate(#[from] CertificateFileError),
    /// The passwords for the Redis protocol are wrong. A missing file is [`Self::Serve`].
    #[error("{reason}")]
    RespPasswords {
        /// What is wrong.
        reason: String,
    },
    /// Another node has seen a later state of this node's disk.
    #[error(
        "{} is an older copy of the disk of node {node_id}, which has forgotten votes and entries: \
         move it away, start the node with an empty directory, and run `switchboard node add \
         {node_id} ADDRESS --lost-disk`", .data.display()
    )]
    OldDisk {
        /// This node.
        node_id: u64,
        /// The data directory.
        data: PathBuf,
    },
    /// The node runs with `single`, but another cluster or cell knows its address.
    #[error(
        "{} holds a second cluster at an address that another cluster knows: move the directory \
         away and keep it, because it has the only copy of its writes. Then start node {node_id} \
         without the setting `single`, and its log says how it returns. To keep this cluster \
         instead, stop the other one for good, and start once without `single`",
        .data.display()
    )]
    SecondCluster {
        /// This node.
        node_id: u64,
        /// The data directory.
        data: PathBuf,
    },
    /// The data directory is unused, and a folder in it has the data of this node.
    #[error(
        "the data of this node is in {}, one level too deep: move its contents up into {}, or \
         correct the setting `data`",
        .nested.display(), .data.display()
    )]
    NestedData {
        /// The data directory.
        data: PathBuf,
        /// The folder with the data.
        nested: PathBuf,
    },
    /// The data directory is that of another member.
    #[error("the data directory is that of node {owner}, not of node {node_id}")]
    OtherNode {
        /// The id with which this node was started.
        node_id: u64,
        /// The node that has written the data.
        owner: u64,
    },
    /// A server cannot be set up.
    #[error("the store cannot serve: {reason}")]
    Serve {
        /// What failed.
        reason: String,
    },
}

impl StoreStartError {
    pub fn cannot_serve(reason: impl std::fmt::Display) -> Self {
        Self::Serve { reason: reason.to_string() }
    }

    /// Whether an operator must correct a setting or the content of a file before a restart. A
    /// missing file does not count, because it may be mounted later.
    #[must_use]
    pub fn is_configuration_error(&self) -> bool {
        matches!(self, Self::Credentials(error) if error.is_configuration_error())
            || matches!(self, Self::RespCertificate(error) if is_wrong_content(error))
            || matches!(self, Self::RespPasswords { .. } | Self::SecondCluster { .. })
            || matches!(self, Self::NestedData { .. })
    }

    /// Whether another process uses the data directory.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        matches!(self, Self::Open(NodeOpenError::Log(LogOpenError::InUse { .. })))
    }

    /// Whether the data has a format that this release cannot read.
    #[must_use]
    pub fn has_unsupported_format(&self) -> bool {
        matches!(
            self,
            Self::Open(
                NodeOpenError::Format { .. } | NodeOpenError::Log(LogOpenError::Version { .. })
            )
        )
    }

    /// Whether the data belongs to another node, or to a cluster of several nodes.
    #[must_use]
    pub fn is_of_another_node(&self) -> bool {
        matches!(
            self,
            Self::Initialize(BootstrapError::OtherVoters { .. }) | Self::OtherNode { .. }
        )
    }

    /// The node that owns the data, if it is a single other one.
    #[must_use]
    pub fn owner_of_data(&self) -> Option<u64> {
        match self {
            Self::OtherNode { owner, .. } => Some(*owner),
            Self::Initialize(BootstrapError::OtherVoters { voters, .. }) if voters.len() == 1 => {
                voters.first().copied()
            }
            _ => None,
        }
    }
}

/// Why a running store stopped without being asked to.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the store has failed: {reason}")]
pub struct StoreFailure {
    /// What failed.
    pub reason: String,
}
