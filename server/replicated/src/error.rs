//! Why a node does not start, or has stopped.

use std::{error::Error, path::PathBuf, sync::Arc};

use switchboard_engine::WrongDirectory;

/// Why a node does not start, or has stopped.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClusterError {
    /// An option is invalid, or does not fit the cluster.
    #[error("invalid option `{option}`: {reason}")]
    InvalidOption {
        /// A method or an argument of [`ClusterOptions`](crate::ClusterOptions).
        option: &'static str,
        /// What is wrong with it.
        reason: String,
    },
    /// Without certificates, whoever reaches the port can read and change all values.
    #[error("{address} is beyond loopback: set `ClusterOptions::certificates`")]
    NeedsCertificates {
        /// The address of a peer, or the one to listen on.
        address: String,
    },
    /// Two copies, or a copy and its directory, have different ideas of the cluster.
    #[error("node {node_id} disagrees about the cluster: {reason}")]
    Disagreement {
        /// The node that has another idea than the options.
        node_id: u64,
        /// How they differ.
        reason: String,
    },
    /// The peers have a cluster, and this node is not in it.
    #[error(
        "node {node_id} is not a member of the cluster of its peers: keep its directory, start it \
         on a new one with `ClusterOptions::join`, and run `switchboard node add {node_id} \
         {address}`. A removed node needs a new id"
    )]
    NotMember {
        /// This node.
        node_id: u64,
        /// Its address.
        address: String,
    },
    /// The cluster knows this node with another directory.
    #[error(
        "node {node_id} has joined its cluster with another directory. If that one is permanently \
         lost, start the node on a new directory with `ClusterOptions::join`, and run \
         `switchboard node add {node_id} {address} --lost-disk`"
    )]
    LostDisk {
        /// This node.
        node_id: u64,
        /// Its address.
        address: String,
    },
    /// Another node has seen a later state of this directory.
    #[error(
        "the directory of node {node_id} is an older copy, which has forgotten votes and entries: \
         keep it, start the node on a new one with `ClusterOptions::join`, and run `switchboard \
         node add {node_id} {address} --lost-disk`"
    )]
    OldDisk {
        /// This node.
        node_id: u64,
        /// Its address.
        address: String,
    },
    /// The node was started alone while its real cluster could not reach it.
    #[error(
        "node {node_id} has founded a second cluster at an address that another cluster knows: \
         keep its directory, which has the only copy of its writes. Start the node on a new one \
         with `ClusterOptions::join`, and run `switchboard node add {node_id} {address} \
         --lost-disk`"
    )]
    SecondCluster {
        /// This node.
        node_id: u64,
        /// Its address.
        address: String,
    },
    /// The directory was made by a node with another id.
    #[error("{} does not belong to node {node_id}: check the id and the directory", .dir.display())]
    OtherNode {
        /// The id in the options.
        node_id: u64,
        /// The data directory.
        dir: PathBuf,
    },
    /// A directory is of another kind, such as that of a `Store` in place of that of a node.
    #[error(transparent)]
    WrongDirectory(#[from] WrongDirectory),
    /// Another store has the directory open.
    #[error("{} is in use: close the store that has it open. Each copy needs a directory of its own", .dir.display())]
    InUse {
        /// The data directory.
        dir: PathBuf,
    },
    /// The address, the directory or a certificate cannot be used.
    #[error(transparent)]
    Open(Arc<dyn Error + Send + Sync>),
    /// See [`ClusterOptions::start_timeout`](crate::ClusterOptions::start_timeout).
    #[error("the cluster did not serve in time: {waiting_for}")]
    Timeout {
        /// What was missing at the end.
        waiting_for: String,
    },
    /// The node cannot continue, for example because its disk has failed.
    #[error("the node has failed: {reason}")]
    Failed {
        /// What has failed.
        reason: String,
    },
    /// The store was closed, or its runtime has ended.
    #[error("the store is closed")]
    Closed,
}
