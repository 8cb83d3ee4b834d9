//! The leader executes steps in order, and commits their effects in rounds (`docs/design/steps.md`).
//! This module has no stable API.
//!
//! ```text
//!  requests ─▶ turns.rs ▶ active_request.rs ─▶ rounds.rs ─ effects, stored replies ─▶ the writer
//!      ▲          │               └─▶ slow.rs: a thread for a long script
//!      └──────────┘ replies, once all that they have seen is committed
//! ```
//! The *origin* of a step is the process that has its client. It gives each step a number, the *ticket*.
//! The shard keeps a *stored reply* for each ticket, so that a step can be repeated.

mod active_request;
mod clock;
mod held_keys;
mod leader;
mod proposed_keys;
mod request;
mod rounds;
mod slow;
mod stored_replies;
mod turns;

pub use self::{
    clock::StepTime,
    request::{
        AfterCommit, CommitCertainty, StepAnswer, StepBatch, StepRefusal, StepRequest, StepStop,
        StepTickets,
    },
};
pub(crate) use self::{
    leader::ShardLeader,
    proposed_keys::ProposalGuard,
    turns::{Executor, ExecutorHandle, TurnEnd},
};
