//! What a cluster has besides its shards: members, cells, a storage format and API keys.

pub(crate) mod api_keys;
pub(crate) mod call_marks;
pub(crate) mod cells;
pub mod founding;
pub(crate) mod members;
pub(crate) mod read_points;
pub(crate) mod upgrade;
