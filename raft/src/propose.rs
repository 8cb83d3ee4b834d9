//! Queues the proposals of a group and combines them into entries.
//!
//! ```text
//!  propose ─┐                      ┌─ one entry in flight ──┐
//!  propose ─┼─▶ queue (bounded) ──▶│ stamp, encode, submit, │──▶ replies, command by command
//!  propose ─┘   in call order      │ wait for the commit    │
//!                                  └────────────────────────┘
//! ```
//! The [`proposer`] moves commands from the queue into entries, and submits the entries to openraft
//! through an [`entry_sink`]. [`admission`] refuses commands while the disk is almost full.

pub(crate) mod admission;
pub(crate) mod entry_sink;
mod entry_size;
mod proposal_queue;
pub(crate) mod proposer;
pub(crate) mod queue_usage;
mod queued_proposal;
pub(crate) mod replies;
