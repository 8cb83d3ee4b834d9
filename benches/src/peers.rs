//! Systems that Switchboard is compared with, configured for the same work and the same guarantees.

#[cfg(feature = "peers")]
pub mod embedded_queues;
#[cfg(feature = "peers")]
pub(crate) mod embedded_values;
pub mod etcd;
pub(crate) mod floor;
pub mod mqtt;
pub mod nats;
pub mod redis;
pub mod server;
pub mod session_tables;
pub(crate) mod value_store;
pub mod xmpp;

use anyhow::Result;

/// The error of a peer whose program or crate is missing.
#[derive(Debug)]
pub struct NotInstalled;

impl std::fmt::Display for NotInstalled {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("not installed")
    }
}

impl std::error::Error for NotInstalled {}

/// A peer with its figures, or with the reason why it has none.
#[derive(Debug)]
pub struct PeerOutcome<T> {
    /// The peer and its configuration, as the report shows them.
    pub name: &'static str,
    /// What was measured.
    pub figures: Result<T>,
}

impl<T> PeerOutcome<T> {
    /// Keeps the result of a measurement.
    pub fn new(name: &'static str, figures: Result<T>) -> Self {
        Self { name, figures }
    }
}
