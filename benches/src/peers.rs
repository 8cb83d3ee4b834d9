//! Systems that Switchboard is compared with, configured for the same work and the same guarantees.

#[cfg(feature = "peers")]
pub mod embedded_queues;
#[cfg(feature = "peers")]
pub(crate) mod embedded_values;
pub mod etcd;
pub(crate) mod messenger;
pub mod mqtt;
pub mod nats;
mod outcome;
pub mod redis;
pub mod server;
pub mod session_tables;
pub(crate) mod value_store;
pub mod xmpp;

pub use outcome::{NotInstalled, PeerOutcome};
