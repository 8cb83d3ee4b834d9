//! Keeps the replicas where they belong (`docs/design/membership.md`). One loop at the leader of the meta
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
//! | `planner`, `layout`, `capacity` | which replica goes where |
//! | `first_placement` | the same for a cluster that is restored |
//! | `forecast` | when the replicas of a silent node will be replaced |
//! | `checks` | what a request would do, and why it is refused |
//! | `mover`, `progress` | the record of one move |
//! | `move_steps` | one step of a move, at the leader of its shard |
//! | `meta_voters` | the members of the meta group |
//! | `host` | what the controller needs from a server or a simulation |
//!
//! No value or message passes through this crate, so a release build does not optimize it.

#![forbid(unsafe_code)]
#![allow(missing_docs, reason = "no stable API, and many names say all")]

mod capacity;
pub mod checks;
mod controller;
mod decision;
mod error;
mod first_placement;
mod forecast;
mod host;
mod layout;
pub mod limits;
mod lists;
mod meta_voters;
mod move_steps;
mod mover;
mod observer;
mod planner;
pub mod planted_bugs;
mod progress;
mod proposals;
#[cfg(test)]
mod test_views;
mod view;

pub use self::{
    capacity::ResourceBytes,
    controller::{Controller, PlacementLock},
    error::PlacementError,
    first_placement::{FirstPlacement, plan_first_placement},
    forecast::ReplacementForecast,
    host::{ControllerHost, NodeReport},
    lists::list_ids,
    move_steps::{MoveStepReport, MoveStepRequest, take_move_step},
    view::{NodeFault, PlacementView, find_majority_zone},
};
