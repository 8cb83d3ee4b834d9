//! Load generators for a running Switchboard system. The commands `switchboard bench …` parse
//! options, call one function of this crate and print its report.
//!
//! | module | measures |
//! |---|---|
//! | [`abuse`] | how accounts that use the protocol as hard as they can affect other users |
//! | [`mod@bench`] | throughput and latency of claims, look-ups, enqueues, values, and messages between devices |
//! | [`cluster_check`] | whether a cluster is as fast as expected |
//! | [`connections`] | the memory of idle connections |
//! | [`replay`] | whether recorded conversations arrive whole, once and in order |
//! | [`storm`] | how devices reconnect after their gateways were killed |
//!
//! [`load`] schedules calls and sums up their results, [`checker`] compares deliveries with the
//! messages sent, [`usage`] reads CPU time and memory from `/proc`, and [`process`] starts gateways
//! and workers.
//!
//! The functions that generate load return boxed futures. The body of an `async fn` would be compiled
//! in the command line's crate, which a release build does not optimize.

#![forbid(unsafe_code)]

pub mod abuse;
pub mod bench;
pub mod checker;
pub mod cluster_check;
pub mod connections;
mod error;
pub mod limits;
pub mod load;
mod login_tokens;
pub mod options;
pub mod process;
mod progress;
pub mod replay;
pub mod storm;
pub mod usage;
mod worker;

pub use error::LoadError;
pub use login_tokens::{LoginTokens, TokenSigner};
pub use switchboard_process::redis_protocol;

/// The report of a run. Programs read its serialized form.
pub trait RunReport: serde::Serialize {
    /// Returns the report as human-readable rows.
    fn rows(&self) -> ReportRows;

    /// Describes the faults of the run; `None` if there are none.
    fn faults(&self) -> Option<String>;
}

/// The rows of a human-readable report, as `(label, value)` pairs.
pub type ReportRows = Vec<(String, String)>;

/// Returns the given quantile of `sorted`, or `T::default()` if the slice is empty.
fn quantile<T: Copy + Default>(sorted: &[T], quantile: f64) -> T {
    let last = sorted.len().saturating_sub(1) as f64;
    sorted.get((last * quantile) as usize).copied().unwrap_or_default()
}

/// Formats `(count, description)` pairs as a list, such as "3 connections failed". Skips zero
/// counts, and returns `None` if all counts are zero.
fn join_faults<const N: usize>(faults: [(usize, &str); N]) -> Option<String> {
    let faults: Vec<String> = faults
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, fault)| format!("{count} {fault}"))
        .collect();
    (!faults.is_empty()).then(|| faults.join(", "))
}
