//! Keeps the replicas where they belong (`docs/design/cluster.md#membership`). One loop at the leader of the meta
//! group compares what should be with what is, and takes the next step.
//!
//! ```text
//!  reports of nodes ─┬─▶ PlacementView ─▶ decide ─▶ moves begin, advance or are undone
//!  the meta group ───┘
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `controller` | the loop, and the requests of operators |
//! | `observer`, `view` | what is, and what has been asked for |
//! | `decision` | the next steps, as a pure function of the view |
//! | `planner`, `layout` | which replica goes where |
//! | `scale`, `node_load`, `balancer` | how loaded each node is, and the moves that even that out |
//! | `rebalance`, `room` | what a rebalance would gain, and what else would help |
//! | `first_placement` | which replica goes where in a cluster that is restored |
//! | `forecast` | when the replicas of a silent node will be replaced |
//! | `checks` | what a request would do, and why it is refused |
//! | `mover` | the record of one move, and whether the move has stalled |
//! | `move_steps` | one step of a move, at the leader of its shard |
//! | `meta_voters` | the members of the meta group |
//! | `host` | what the controller needs from a server or a simulation |
//!
//! No value or message passes through this crate, so a release build does not optimize it.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "no stable API, and many names say all")]

mod balancer;
pub mod checks;
mod controller;
mod decision;
mod error;
mod first_placement;
mod forecast;
mod host;
mod layout;
pub mod limits;
mod meta_voters;
mod move_steps;
mod mover;
mod node_load;
mod observer;
mod planner;
pub mod planted_bugs;
mod rebalance;
mod room;
mod scale;
#[cfg(test)]
mod test_views;
mod view;

use std::fmt::Display;

use limits::LISTED_IDS_MAX;

pub use self::{
    controller::{Controller, PlacementLock},
    error::PlacementError,
    first_placement::{FirstPlacement, plan_first_placement},
    forecast::ReplacementForecast,
    host::{ControllerHost, NodeReport},
    move_steps::{MoveStepReport, MoveStepRequest, take_move_step},
    rebalance::{RebalancePlan, RoomChange, SplitAdvice, plan_rebalance},
    room::measure_room_bytes,
    view::{NodeFault, PlacementView, ResourceBytes, find_majority_zone},
};

/// Writes `node 1`, `nodes 1, 2 and 3`, or `nodes 1, 2, … and 20 more`.
pub fn list_ids(noun: &str, ids: impl Iterator<Item = impl Display>) -> String {
    let mut ids: Vec<String> = ids.map(|id| id.to_string()).collect();
    if ids.len() > LISTED_IDS_MAX {
        let rest = ids.split_off(LISTED_IDS_MAX - 1);
        ids.push(format!("{} more", rest.len()));
    }
    match ids.as_slice() {
        [] => format!("the other {noun}s"),
        [only] => format!("{noun} {only}"),
        [first @ .., last] => format!("{noun}s {} and {last}", first.join(", ")),
    }
}
