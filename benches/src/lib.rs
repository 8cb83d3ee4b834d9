//! Benchmarks that compare Switchboard with similar systems, the *peers*.
//!
//! ```text
//!   report ──▶ rows (one file each) ──▶ entries ──▶ table, JSON, Markdown, plots
//!                │       │
//!                │       └─ peers: crates, and servers as processes
//!                └─ probes: measurements that need their own process, such as memory
//! ```
//! All figures of a report come from the same run, including the figures of peers. Functions return
//! `anyhow` errors, because every error ends a measurement, and callers only show it.

#![forbid(unsafe_code)]

mod callers;
mod chat_client;
pub mod counting_files;
pub mod deployment;
pub mod entry;
pub mod measure;
pub mod peers;
pub mod plot;
pub mod probe;
pub mod report;
pub mod rows;
pub mod run;
mod slow_disk;
pub mod workload;
