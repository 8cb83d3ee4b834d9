//! Combines the steps and the proposals of a group into entries.
//!
//! ```text
//!                                  ┌─ the writer ───────────┐
//!  steps ───▶ the executor's inbox ▶ run the steps; stamp,  │
//!  propose ─▶ queue (bounded) ─────▶ encode and submit one  │──▶ replies
//!                                  │ entry at a time        │
//!                                  └────────────────────────┘
//! ```
//! Callers share the [`proposer`]. The [`writer`] submits its entries to openraft through an
//! [`EntrySink`](crate::entry_sink::EntrySink).

mod gatherer;
pub(crate) mod proposer;
pub(crate) mod queue;
pub(crate) mod replies;
pub(crate) mod writer;
