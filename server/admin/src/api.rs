//! The operators' gRPC calls and HTTP routes. The node serves them beside its own.

pub(crate) mod http;
pub(crate) mod rpcs;
