//! The replicas on this node, the other nodes, and which of them answers a request.
//!
//! ```text
//!  forwarding   answers a request here or at another node     watches   streams that follow shards
//!      ▼                                                      shard_map the leaders, for clients
//!  leaders      which node leads a shard                      rules     the configured limits
//!      ▼
//!  replicas     reads and proposals on this node
//!      ▼
//!  peers        the connections to the other nodes
//! ```

pub(crate) mod client_news;
pub(crate) mod forwarding;
pub(crate) mod holding;
pub(crate) mod leaders;

pub(crate) mod memory_alarm;
pub(crate) mod memory_allowance;
pub(crate) mod memory_shares;
mod memory_sizes;
pub(crate) mod memory_watch;
pub(crate) mod notice_limits;
pub(crate) mod peers;
pub(crate) mod replicas;
pub(crate) mod rules;
pub(crate) mod shard_map;
pub(crate) mod watch_limits;
pub(crate) mod watches;
