//! Batch calls, whose items may belong to shards led by different nodes.

mod enqueue;
mod locate;
mod split;
mod unary;

pub(crate) use self::{
    enqueue::enqueue_with_retries,
    locate::locate_at_node,
    split::{NodeBatch, ResultMerge, split_by_node},
    unary::{call_by_node, call_by_node_with},
};
