//! A span as the log and the collector get it.

use std::time::Duration;

#[derive(Clone, Debug)]
pub(super) struct EndedSpan {
    pub(super) trace_id: u128,
    pub(super) span_id: u64,
    /// `None` for the first span of a trace.
    pub(super) parent_id: Option<u64>,
    /// `gateway`, `chat` or `store`.
    pub(super) server: &'static str,
    pub(super) name: String,
    pub(super) outcome: &'static str,
    pub(super) duration: Duration,
    /// The time since the Unix epoch.
    pub(super) ended_at: Duration,
}
