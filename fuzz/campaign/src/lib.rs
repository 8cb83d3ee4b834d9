//! The fault campaign: whole systems of real processes get faults under traffic, and clients check
//! every guarantee from outside. `docs/fault-campaign.md` says how to run and read it.
//!
//! ```text
//!  campaign ──▶ sandbox: a process for each seed, in namespaces of its own
//!                  │
//!              seed_run ──▶ schedule ──▶ inject ──▶ testbed: network, disks, clocks, servers
//!                  │                                   ▲
//!                  └──────▶ clients ───────────────────┘
//!                              │ checks
//!                           results: journal ──▶ record ──▶ verdicts, HTML
//! ```
//! A scenario gives a seed fixed episodes in place of the schedule's random ones.
//! The servers are the unchanged binary. Every fault comes from the operating system.

#![forbid(unsafe_code)]

mod args;
mod campaign;
mod clients;
mod fault_kind;
mod inject;
mod limits;
mod plan;
mod results;
mod sandbox;
mod scenario;
mod schedule;
mod seed_run;
mod shard_traffic;
mod testbed;

pub use args::{CampaignArgs, PlotFaultsArgs};
pub use campaign::{plot_campaigns, run_campaign};
pub use seed_run::run_seed_process;
pub use shard_traffic::{ShardTrafficArgs, run_shard_traffic};
