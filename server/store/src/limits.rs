//! Bounds and intervals of the store, apart from the limits of its API (`switchboard_api::limits`).

pub use switchboard_admin::limits::*;
pub use switchboard_http::limits::*;
pub use switchboard_messaging::limits::*;
pub use switchboard_node::limits::*;
pub use switchboard_redis::limits::*;
