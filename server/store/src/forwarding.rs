//! Requests that another node answers, usually the leader of the user's shard.
//!
//! ```text
//!  leaders.rs        which node leads a shard
//!  requests.rs       one request, answered by one node
//!  batches.rs        one batch, answered by the leaders of several shards
//!  cells.rs          requests about the users of another cell
//! ```

pub(crate) mod batches;
mod cells;
mod leaders;
pub(crate) mod requests;
