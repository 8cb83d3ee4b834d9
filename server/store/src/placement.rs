//! Which nodes have a replica of which shard, and how replicas move.
//!
//! ```text
//!  an operator's change ─▶ changes.rs ─┬─ members.rs     nodes are added, drained, removed
//!                                      ├─ splits.rs      splits begin and are aborted
//!                                      └─ moves.rs       moves begin and are aborted
//!  planner.rs        chooses moves that balance the cluster
//!  mover.rs          carries moves out, on the leader of the meta group
//!  move_steps.rs     takes one step of a move, on the leader of the shard
//!  meta_voters.rs    chooses the nodes that vote in the meta group
//! ```

mod changes;
mod members;
mod meta_voters;
mod move_steps;
pub(crate) mod mover;
mod moves;
mod planner;
mod rebalance;
mod splits;
