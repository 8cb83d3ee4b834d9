//! Replays conversations over real device connections and checks the deliveries.
//!
//! ```text
//!  file ──▶ Corpus ──plan──▶ pauses of conversations      PresencePlan of each user
//!                                   │                             │
//!                          conversation: a task each     user: a task each
//!                                   └────────send──▶ Device ◀──────┘
//!                                                      │ events
//!                                   ReplayRecord ◀─────┘ ──▶ ReplayReport
//! ```
//! `corpus`, `file`, `plan` and `record` do no network I/O and read no clock; `run` does.

mod chitchat;
mod conversation;
mod corpus;
mod file;
mod plan;
mod record;
mod report;
mod run;
mod state;
mod user;

pub use crate::checker;
pub use corpus::{Corpus, CorpusError};
pub use file::{read_corpus, write_corpus};
pub use plan::PlanOptions;
pub use report::ReplayReport;
pub use run::{ReplayOptions, run_replay};
