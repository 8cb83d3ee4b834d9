//! The store nodes: their connections, and which of them leads which shard.

mod node;
mod other_cell;
mod routes;

#[cfg(test)]
pub(crate) use self::routes::test_routes;
pub(crate) use self::{node::NodeClient, other_cell::OtherCell, routes::ShardRoutes};
