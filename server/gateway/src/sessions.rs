//! Sessions: the store's records of which device is connected to which gateway.
//!
//! - `store_requests`: claims, releases, acknowledgements and fetches, in batches.
//! - `lease`: redirects all devices when this gateway has lost its lease.
//! - `delivery_service`: receives pushes of chats and notices of other gateways (gRPC).
//! - `replacement_notices`: tells other gateways that a device has connected here.
//! - `signal_relay`: passes signals to the connections of their recipients.
//! - `receipt_relay`: hands direct receipts and their answers to connections.
//! - `peer_gateway`: sends notices and signals to another gateway.
//! - `reports`: tells chats which devices wait for keys.
//! - `reconciliation`: finds messages whose push was lost.
//! - `drain_service`: moves all devices to other gateways on an operator's request (gRPC).
//! - `drain_state`: whether devices may log in.
//! - `home_redirects`: moves devices to the cell of their user.

pub(crate) mod delivery_service;
pub(crate) mod drain_service;
pub(crate) mod drain_state;
pub(crate) mod home_redirects;
pub(crate) mod lease;
mod peer_gateway;
pub(crate) mod receipt_relay;
pub(crate) mod reconciliation;
pub(crate) mod replacement_notices;
pub(crate) mod reports;
pub(crate) mod signal_relay;
pub(crate) mod store_requests;
