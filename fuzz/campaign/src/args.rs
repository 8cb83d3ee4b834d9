//! The command line of a campaign.

use std::path::PathBuf;

use clap::builder::ArgPredicate;
use clap::value_parser;

use super::fault_kind::FaultKind;
use super::limits::{HOURS_MAX, PARALLEL_SEEDS_MAX, RATE_MAX, ROUNDS_MAX, SEEDS_MAX, SHARDS};
use super::scenario::Scenario;

/// The options of `switchboard-benches faults`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  switchboard-benches faults --hours 2 --parallel 4
  switchboard-benches faults --seed 7 --only partition,kill --logs logs
  switchboard-benches faults --scenario grow-shrink,lost-disk --short

Needs Linux, root, and Debian's iproute2, nftables, strace, xfsprogs, libfaketime, vde-switch and
vde-wirefilter. BINARY names the Switchboard binary; by default it is beside this one.")]
pub struct CampaignArgs {
    /// Hours of faults, summed over all seeds
    #[arg(long, value_name = "H", default_value_t = 0.1, value_parser = parse_hours)]
    pub(super) hours: f64,
    /// Run these scenarios instead of random faults, each on a system of its own
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    #[arg(conflicts_with_all = ["hours", "only"])]
    pub(super) scenario: Vec<Scenario>,
    /// Print the scenarios and exit
    #[arg(long, exclusive = true)]
    pub(super) list_scenarios: bool,
    /// How often each scenario repeats its faults [default: see --list-scenarios]
    #[arg(long, value_name = "N", requires = "scenario", conflicts_with = "short")]
    #[arg(value_parser = value_parser!(u64).range(1..=ROUNDS_MAX))]
    pub(super) rounds: Option<u64>,
    /// Run one round of the scenarios, by default of `mixed`, and succeed without a run if root or
    /// a tool is missing
    #[arg(long, conflicts_with_all = ["hours", "seeds", "only"])]
    pub(super) short: bool,
    /// The first seed; further seeds count up from it
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// Number of seeds that share the hours, or that each scenario runs with [default: one for every
    /// ten minutes, or one]
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..=SEEDS_MAX))]
    pub(super) seeds: Option<u64>,
    /// Number of seeds that run at the same time
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = value_parser!(u64).range(1..=PARALLEL_SEEDS_MAX))]
    pub(super) parallel: u64,
    /// Messages per second between the devices of each seed; 5 with --short alone
    #[arg(long, value_name = "N", default_value_t = 20)]
    #[arg(default_value_if("scenario", ArgPredicate::IsPresent, "20"))]
    #[arg(default_value_if("short", "true", "5"))]
    #[arg(value_parser = value_parser!(u64).range(1..=RATE_MAX))]
    pub(super) rate: u64,
    /// Number of shards [default: 4, and 16 for a scenario without --short, except move-cells; 1
    /// for lost-nodes. With random faults and without --only, odd seeds begin with 1 and split it
    /// after half their time]
    #[arg(long, value_name = "N", value_parser = parse_shards)]
    pub(super) shards: Option<u32>,
    /// Inject only these kinds of faults [default: all but damaged-segment, each-sickness,
    /// each-loss, grow-shrink, move-shard, split-shards, move-cells and backup]
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    pub(super) only: Vec<FaultKind>,
    /// Plant this bug in the servers, whose binary needs the feature `planted-bugs`
    #[arg(long, value_name = "NAME")]
    pub(super) planted_bug: Option<String>,
    /// The Python that runs docs/examples/gateway.py, instead of python3. It needs grpcio,
    /// grpcio-reflection and pyjwt
    #[arg(long, value_name = "INTERPRETER")]
    pub(super) python_gateway: Option<PathBuf>,
    /// HTML file to write
    #[arg(long, value_name = "FILE", default_value = "faults.html")]
    pub(super) report: PathBuf,
    /// Also write the results to this file, as JSON
    #[arg(long, value_name = "FILE")]
    pub(super) json: Option<PathBuf>,
    /// Keep the logs of the servers in this directory
    #[arg(long, value_name = "DIR")]
    pub(super) logs: Option<PathBuf>,
}

/// The options of `switchboard-benches plot-faults`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: switchboard-benches plot-faults monday.json tuesday.json")]
pub struct PlotFaultsArgs {
    /// Files written by `switchboard-benches faults --json`
    #[arg(required = true)]
    pub(super) json: Vec<PathBuf>,
    /// HTML file to write
    #[arg(long, value_name = "FILE", default_value = "faults.html")]
    pub(super) report: PathBuf,
}

fn parse_hours(text: &str) -> Result<f64, String> {
    let hours = text.parse().ok().filter(|hours| *hours > 0.0 && *hours <= HOURS_MAX);
    hours.ok_or_else(|| format!("must be a number above 0 and at most {HOURS_MAX}"))
}

fn parse_shards(text: &str) -> Result<u32, String> {
    let shards = text.parse().ok().filter(|it: &u32| it.is_power_of_two() && SHARDS.contains(it));
    let (min, max) = SHARDS.into_inner();
    shards.ok_or_else(|| format!("must be a power of two from {min} to {max}"))
}
