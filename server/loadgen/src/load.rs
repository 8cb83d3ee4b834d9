//! Makes calls to servers on a schedule, and sums up their results.
//!
//! ```text
//!  CallSchedule ──▶ workers ──▶ LoadTarget::call ──▶ servers
//!                     │
//!                     └──▶ CallTotals ──▶ progress line, LoadReport (with CPU and memory of servers)
//! ```
//! *Closed loop*: a worker starts its next call when the previous one is answered, so the load
//! adapts to the servers. *Open loop*: calls are due at a fixed rate, and latency is measured from
//! the time at which a call was due, even if no worker was free then. If a server stalls for a
//! second, the report therefore shows the delay of every call that was due in that second.

pub(crate) mod device;
mod report;
mod runner;
pub(crate) mod schedule;
mod source_addresses;
mod totals;
pub(crate) mod users;

pub use report::{LoadReport, LoadSettings};
pub use runner::LoadPlan;
pub use users::{mix, user_name};

pub(crate) use report::LatencySummary;
pub(crate) use runner::{LoadResult, LoadTarget, run_load};
pub(crate) use source_addresses::SourceAddresses;
pub(crate) use totals::{LoadCallResult, new_latency_histogram};
