//! Clusters of copies in one process.

mod backup;
mod copies;
mod directory;
mod failover;
mod formation;
mod growth;
mod guest;
mod identity;
#[path = "../../../../fuzz/harness/shared/panicking_metric.rs"]
mod panicking_metric;
mod remote;
mod suite;
mod values;
