//! What clients store and look up. The engine keeps the state; these parts turn requests into its
//! commands and reads.
//!
//! ```text
//!  values      the key-value store
//!  mailboxes   messages that wait for devices
//!  sessions    where devices are connected; revoked logins; events for gateways and watchers
//!  keys        public keys and signed lists of devices
//!  access      who may write to whom, and how much
//!  reports     messages that users have reported
//! ```

pub(crate) mod access;
pub(crate) mod keys;
pub(crate) mod mailboxes;
pub(crate) mod reports;
pub(crate) mod sessions;
pub(crate) mod values;
