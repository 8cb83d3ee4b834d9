//! What a node needs to start, in a process of its own or inside a program.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use switchboard_api::v1;
use switchboard_messaging::MessagingOptions;
use switchboard_raft::{NodeId, NodeOptions};
use switchboard_service::grpc::{AcceptedCallers, GrpcServer};
use switchboard_transport::InProcessNetwork;

use super::error::StoreStartError;
use crate::limits::{FOUNDING_WAIT, REPLACE_AFTER};

pub struct ServerOptions {
    /// The start sets the transport and the runtimes. With an empty address, the node advertises the
    /// address that it has bound.
    pub raft: NodeOptions,
    pub listen: SocketAddr,
    pub accepted: AcceptedCallers,
    /// True if a new node founds a cluster that has only this node.
    pub single: bool,
    /// The shards of a new cluster. 0 stands for a number that suits this machine.
    pub shards: u32,
    /// The nodes with which this one expects to found a cluster. The caller founds it.
    pub founders: Vec<v1::NodeInfo>,
    /// How long a new node with `single` listens for a cluster that knows its address. `None`: no
    /// cluster can know the address.
    pub founding_wait: Option<Duration>,
    /// The limit for the values of all shards together. With 0, it follows the memory of the nodes.
    pub value_memory_bytes_max: u64,
    /// The folder with `proc` and `sys`, where the node reads its memory.
    pub system_root: PathBuf,
    /// How long a node may be silent before its replicas are copied to others. Zero: forever.
    pub replace_after: Duration,
    pub messaging: MessagingOptions,
    /// Where gateways and chats in the same process find the node.
    pub local: InProcessNetwork,
    /// Where the caller serves the console. Other nodes link to it.
    pub http_address: Option<SocketAddr>,
    /// Adds the caller's services before the gRPC server starts.
    pub extend_grpc: fn(GrpcServer) -> Result<GrpcServer, StoreStartError>,
}

impl ServerOptions {
    pub fn new(dir: &Path, node_id: NodeId, listen: SocketAddr) -> Self {
        Self {
            raft: NodeOptions::new(dir, node_id, String::new()),
            listen,
            accepted: AcceptedCallers::default(),
            single: false,
            shards: 0,
            founders: Vec::new(),
            founding_wait: Some(FOUNDING_WAIT),
            value_memory_bytes_max: 0,
            system_root: "/".into(),
            replace_after: REPLACE_AFTER,
            messaging: MessagingOptions::default(),
            local: InProcessNetwork::default(),
            http_address: None,
            extend_grpc: Ok,
        }
    }
}
