//! The fault campaign: whole systems of real processes get faults under traffic, and clients check
//! every guarantee from outside. `docs/testing.md` says how to run and read it.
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
//!
//! # Planted bugs
//!
//! `--planted-bug` with these faults breaks these guarantees:
//!
//! | bug | `--only` | broken |
//! |---|---|---|
//! | `stale-read` | `partition` | 3. Linearizable per user |
//! | `answer-before-sync` | `blackout` | 3, 7 and 9 |
//! | `restore-without-date`, `copy-owns-files`, `backup-not-noted` | `restores` | Backups |
//! | `cut-link-goes-unseen` | `each-sickness` | One sick node harms nobody |
//! | `first-node-only` | `lost-node` | A sound majority accepts sends |
//! | `release-given-up` | any, such as `kill` | The directory knows who is connected |
//! | `silent-watch` | `lost-node` | Watches know who is connected |
//! | `no-sweep` | `dead-gateway`, if it kills, as with `--seed 2` | The webhook knows who is connected |
//! | `claim-ignored` | `forgotten-single` | Harmful commands are refused |
//! | `old-disk-votes` | `old-disk` | Harmful commands are refused, or The system recovers |
//! | `addresses-not-recorded` | `new-addresses` | The system recovers |
//! | `uncorrected-date` | `wrong-clocks` | 2. Values, in one node, three nodes and three cells |
//! | `return-without-asking`, `lost-shard-repeats` | `lose-cells` | Backups |
//! | `short-log-opens` | `one-node` | 5. Corruption is detected |
//! | `wrong-chain` | `power-cut` | The system recovers |
//! | `skipped-sync` | `blackout` | The system recovers |
//! | `body-files-not-synced` | `checkpoint-cut` | 1. Acknowledged writes are safe |
//! | `id-files-not-synced`, `checkpoint-name-not-synced`, `purge-before-checkpoint` | `checkpoint-cut` | The system recovers |
//! | `vote-left-behind` | `checkpoint-cut,flood` | The system recovers |
//! | `overtaking-append` | needs no fault | a store exits, and the seed ends early |
//!
//! The first two need calls at the right moment, so use a `--rate` of 15 or more. `skipped-sync`
//! shows only on a node that has chosen buffered writes.
//!
//! Runs of one to two minutes do not find the following bugs. They are left to the crash tests and
//! the simulation.
//!
//! | bug | it needs |
//! |---|---|
//! | `early-recycle` | a power cut between the reuse of a segment and the sync of a purge |
//! | `early-removal` | a kill during a checkpoint, then a disk that keeps a removal but loses an earlier rename |
//! | `last-frame-not-secured` | a kill between a write and its sync, then a power cut soon after the restart |
//! | `held-segment-reused` | a read that lasts until its segment is reused |
//! | `lost-vote` | a restart between two requests for a vote in one term |
//! | `skipped-joint-step` | a partition between old and new voters at the moment of the change |
//! | `early-purge` | the engine without Raft; a server does not run this code |
//! | `lost-disk-votes` | a lost disk that the other nodes do not refuse |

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

/// The clients that check guarantees without a testbed. The simulation of the whole system runs them too.
pub mod checks {
    pub use crate::clients::{
        ClientLoad, DeviceTraffic, check_histories, check_value_round,
        ensure_histories_were_checked,
    };
    pub use crate::limits::{DELIVERY_TIMEOUT, PRESENCE_TIMEOUT, RECOVERY_TIMEOUT, SEND_TIMEOUT};
    pub use crate::results::{Guarantee, SeedJournal, SeedRecord};
}

pub use args::{CampaignArgs, PlotFaultsArgs};
pub use campaign::{plot_campaigns, run_campaign};
pub use seed_run::run_seed_process;
pub use shard_traffic::{ShardTrafficArgs, run_shard_traffic};
