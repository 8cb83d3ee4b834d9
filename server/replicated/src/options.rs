//! The options of a node, and the configuration that they stand for.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use switchboard_admin::{
    ServerOptions,
    limits::{REPLACE_AFTER, REPLACE_AFTER_MIN},
};
use switchboard_api::{limits::SHARDS_MAX, v1::NodeInfo};
use switchboard_raft::limits::{ELECTION_TIMEOUT, ELECTION_TIMEOUT_LONGEST};
use switchboard_service::is_host_port;
use switchboard_transport::Credentials;

use crate::ClusterError;

/// Smaller than in a server, because each segment of the log takes its whole size at once.
pub(crate) const SEGMENT_BYTES: u64 = 16 << 20;
const MEMORY_LIMIT_BYTES_MIN: u64 = 1 << 20;

/// Which node this copy of the program is, and where the others are.
#[derive(Clone, Debug)]
#[must_use]
pub struct ClusterOptions {
    pub(crate) node_id: u64,
    pub(crate) dir: PathBuf,
    /// Sorted by id.
    pub(crate) peers: Vec<NodeInfo>,
    pub(crate) is_joining: bool,
    pub(crate) start_timeout: Option<Duration>,
    store_dir: Option<PathBuf>,
    listen: Option<SocketAddr>,
    /// The files of the CA, the certificate and its key.
    credentials: Option<[PathBuf; 3]>,
    shards: u32,
    election_timeout: Duration,
    replace_after: Duration,
    memory_bytes_max: Option<u64>,
}

impl ClusterOptions {
    /// `peers` has the id and the `host:port` of each node, including this one. Ids begin at 1. All
    /// copies of a new cluster need the same list. `dir` is created if it is missing.
    pub fn new(
        node_id: u64,
        dir: impl Into<PathBuf>,
        peers: impl IntoIterator<Item = (u64, impl ToString)>,
    ) -> Self {
        let mut peers: Vec<_> = peers
            .into_iter()
            .map(|(node_id, address)| NodeInfo { node_id, address: address.to_string() })
            .collect();
        peers.sort_by_key(|peer| peer.node_id);
        Self {
            node_id,
            dir: dir.into(),
            peers,
            is_joining: false,
            start_timeout: None,
            store_dir: None,
            listen: None,
            credentials: None,
            shards: 0,
            election_timeout: ELECTION_TIMEOUT,
            replace_after: REPLACE_AFTER,
            memory_bytes_max: None,
        }
    }

    /// Encrypts and authenticates all connections. The arguments are PEM files, such as those of
    /// `switchboard cert issue NAME --role node`. They are read again when they change.
    pub fn certificates(
        self,
        ca: impl Into<PathBuf>,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        Self { credentials: Some([ca.into(), certificate.into(), key.into()]), ..self }
    }

    /// Where the node listens. Default: at its address in `peers`; if that has a host name other than
    /// `localhost`, at its port on all IPv4 interfaces.
    pub fn listen(self, address: impl Into<SocketAddr>) -> Self {
        Self { listen: Some(address.into()), ..self }
    }

    /// With `true`, a new node founds no cluster, and waits for `switchboard node add`. That is how a
    /// cluster grows, and how a node returns that has lost its directory.
    pub fn join(self, is_joining: bool) -> Self {
        Self { is_joining, ..self }
    }

    /// Begins a new cluster with the values, sessions and mailboxes of the closed `Store` in `dir`, which
    /// is only read. The cluster has one shard. Once it serves, the option imports nothing more.
    ///
    /// All copies may have this option, also those whose machine lacks `dir`. The first start fails
    /// if no copy finds a `Store`, or if they find different ones.
    pub fn grow_from(self, dir: impl Into<PathBuf>) -> Self {
        Self { store_dir: Some(dir.into()), ..self }
    }

    /// The directory of `grow_from`, unless this node gets its data from a running cluster.
    pub(crate) fn growth_source(&self) -> Option<&Path> {
        if self.is_joining { None } else { self.store_dir.as_deref() }
    }

    /// The number of shards of a new cluster, a power of two. Default: 1.
    pub fn shards(self, shards: u32) -> Self {
        Self { shards, ..self }
    }

    /// The memory that all values may take on each node; at least 1 MiB. Give all nodes the same
    /// limit. Default: two thirds of the smallest machine or container; 4 GiB outside of Linux.
    pub fn memory_limit(self, bytes: u64) -> Self {
        Self { memory_bytes_max: Some(bytes), ..self }
    }

    /// The shortest election timeout, from 250 ms to 2 s. A dead leader is replaced after about three
    /// times this. Raise it if machines pause for long. Default: 250 ms.
    pub fn election_timeout(self, timeout: Duration) -> Self {
        Self { election_timeout: timeout, ..self }
    }

    /// How long a node may be silent before its replicas are copied to other nodes; at least 1 s. Zero
    /// turns that off. Give all nodes the same time. Default: 15 minutes.
    pub fn replace_after(self, silence: Duration) -> Self {
        Self { replace_after: silence, ..self }
    }

    /// Lets the start fail if the cluster does not serve this long after the directory was opened.
    /// Default: it waits, and logs every 5 s what it waits for.
    pub fn start_timeout(self, timeout: Duration) -> Self {
        Self { start_timeout: Some(timeout), ..self }
    }

    /// This node's address in `peers`.
    pub(crate) fn address(&self) -> String {
        let own = self.peers.iter().find(|peer| peer.node_id == self.node_id);
        own.map(|peer| peer.address.clone()).unwrap_or_default()
    }

    pub(crate) fn build_config(&self) -> Result<ServerOptions, ClusterError> {
        let own = self.check()?;
        let listen = self.listen.unwrap_or(own);
        if !listen.ip().is_loopback() && self.credentials.is_none() {
            return Err(ClusterError::NeedsCertificates { address: listen.to_string() });
        }
        let mut config = ServerOptions::new(&self.dir, self.node_id, listen);
        config.single = self.peers.len() == 1 && !self.is_joining;
        config.shards = self.shards;
        config.value_memory_bytes_max = self.memory_bytes_max.unwrap_or(0);
        config.replace_after = self.replace_after;
        config.raft.election_timeout = self.election_timeout;
        config.raft.log.segment_bytes = SEGMENT_BYTES;
        if own.port() != 0 {
            config.raft.address = self.address();
        }
        if !self.is_joining {
            config.founders.clone_from(&self.peers);
        }
        if let Some([ca, certificate, key]) = &self.credentials {
            let loaded = Credentials::load(ca, certificate, key);
            config.accepted.credentials =
                loaded.map_err(|error| ClusterError::Open(Arc::new(error)))?;
        }
        Ok(config)
    }

    /// Returns the socket of this node's address.
    fn check(&self) -> Result<SocketAddr, ClusterError> {
        let node_id = self.node_id;
        let shards = self.shards;
        let bytes = self.memory_bytes_max;
        let (option, reason) = if self.dir.as_os_str().is_empty() {
            ("dir", "the path is empty".to_owned())
        } else if shards != 0 && (!shards.is_power_of_two() || shards > SHARDS_MAX) {
            ("shards", format!("{shards} is not a power of two up to {SHARDS_MAX}"))
        } else if shards > 1 && self.growth_source().is_some() {
            (
                "shards",
                "`grow_from` begins with one: run `switchboard shard split` later".to_owned(),
            )
        } else if let Some(bytes @ ..MEMORY_LIMIT_BYTES_MIN) = bytes {
            ("memory_limit", format!("{bytes} bytes are less than 1 MiB"))
        } else if !(ELECTION_TIMEOUT..=ELECTION_TIMEOUT_LONGEST).contains(&self.election_timeout) {
            let range = format!("from {ELECTION_TIMEOUT:?} to {ELECTION_TIMEOUT_LONGEST:?}");
            ("election_timeout", format!("{:?} is not {range}", self.election_timeout))
        } else if !self.replace_after.is_zero() && self.replace_after < REPLACE_AFTER_MIN {
            (
                "replace_after",
                format!("{:?} is less than {REPLACE_AFTER_MIN:?}", self.replace_after),
            )
        } else {
            self.peers.iter().try_for_each(|peer| self.check_peer(peer))?;
            match find_socket(&self.address()) {
                Some(own) => return Ok(own),
                None => ("peers", format!("this node, {node_id}, is missing")),
            }
        };
        Err(ClusterError::InvalidOption { option, reason })
    }

    fn check_peer(&self, NodeInfo { node_id, address }: &NodeInfo) -> Result<(), ClusterError> {
        let alike = self.peers.iter().filter(|it| it.node_id == *node_id || it.address == *address);
        let has_others = self.peers.len() > 1;
        let problem = match find_socket(address) {
            _ if !(1..=u32::MAX.into()).contains(node_id) => "needs an id from 1 to 4,294,967,295",
            _ if alike.count() > 1 => "has the id or the address of another node",
            None => "needs an address of the form host:port",
            Some(socket) if socket.port() == 0 && has_others => "needs a fixed port",
            Some(socket) if socket.ip().is_loopback() || self.credentials.is_some() => {
                return Ok(());
            }
            Some(_) => return Err(ClusterError::NeedsCertificates { address: address.clone() }),
        };
        let reason = format!("node {node_id} at `{address}` {problem}");
        Err(ClusterError::InvalidOption { option: "peers", reason })
    }
}

/// Where a node with this address listens by default. `None` unless it has the form `host:port`.
///
/// No name is looked up. At a start, a container's name is often unknown or outdated, and many machines
/// resolve their own name to loopback.
fn find_socket(address: &str) -> Option<SocketAddr> {
    if !is_host_port(address) {
        return None;
    }
    let (host, port) = address.rsplit_once(':')?;
    let ip = if host == "localhost" { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
    let is_name = !host.contains([':', '[', ' ']);
    address.parse().ok().or(is_name.then_some(SocketAddr::from((ip, port.parse().ok()?))))
}
