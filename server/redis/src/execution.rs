//! Executes the steps of commands.
//!
//! The pipeline sends neighbouring reads, or neighbouring writes, of one shard to the store as one
//! batch. A transaction or a script runs the same steps on a draft of its key, and commits all or none.

mod atomic;
mod draft;
pub(crate) mod pipeline;
pub(crate) mod plan;
mod script_run;
