//! The three ways into a node. Each checks a request and its caller, and passes the request on.
//!
//! ```text
//!  grpc   for gateways, chat processes, applications and other nodes
//!  http   for back ends and the console, with API keys
//!  resp   the Redis protocol, for values
//! ```

pub(crate) mod api_keys;
pub(crate) mod grpc;
pub(crate) mod http;
#[cfg(feature = "redis")]
pub(crate) mod resp;
