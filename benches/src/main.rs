//! `switchboard-benches`: reports, fault campaigns and plots.

#![forbid(unsafe_code)]

use std::{path::PathBuf, process::ExitCode};

use anyhow::Result;
use clap::{Parser, Subcommand};
use switchboard_benches::run::BenchRun;
use switchboard_benches::{deployment, report, rows};
use switchboard_campaign as faults;

/// The same allocator as in the Switchboard binary, so that memory measurements are comparable.
#[global_allocator]
static ALLOCATOR: switchboard_allocator::Allocator = switchboard_allocator::Allocator;

/// Measure Switchboard beside comparable systems
#[derive(Debug, Parser)]
struct BenchesCli {
    #[command(subcommand)]
    command: BenchesCommand,
}

#[derive(Debug, Subcommand)]
enum BenchesCommand {
    /// Measure everything and print a table
    Report(ReportArgs),
    /// Fill the tables of a Markdown page from the JSON of a report
    FillPage(FillPageArgs),
    /// Inject faults into whole systems under traffic, check every guarantee, and write a report
    Faults(faults::CampaignArgs),
    /// Write one HTML report from the JSON of one or more fault campaigns
    PlotFaults(faults::PlotFaultsArgs),
    /// Run one seed of a fault campaign in this process; used by the campaign
    #[command(hide = true)]
    FaultSeed { plan: String },
    /// Send messages between devices in all shards, and record the latency of each
    ShardTraffic(faults::ShardTrafficArgs),
    /// Run one measurement in this process; used by the report
    #[command(hide = true)]
    Probe { name: String, arguments: String },
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "Example: switchboard-benches report --only web-traffic,failover --json report.json"
)]
struct ReportArgs {
    /// Rows to measure, such as web-traffic,failover [default: all]
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    #[command(flatten)]
    files: report::ReportFiles,
    /// Do a twentieth of the work, to check that everything runs
    #[arg(long)]
    quick: bool,
    /// Directory for data; must be on the disk to measure
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
}

#[derive(Debug, clap::Args)]
#[command(after_help = "Example: switchboard-benches fill-page report.json README.md")]
struct FillPageArgs {
    /// Files written by `report --json`; a row of a later file replaces that of an earlier one
    #[arg(required = true)]
    json: Vec<PathBuf>,
    /// Page with tables between `<!-- figures: ID ... -->` and `<!-- end of figures -->`, or with
    /// headlines and their chart, as in the README
    page: PathBuf,
}

fn main() -> ExitCode {
    match run(BenchesCli::parse().command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: BenchesCommand) -> Result<()> {
    let is_measuring = matches!(command, BenchesCommand::Report(_));
    if is_measuring && cfg!(debug_assertions) {
        eprintln!("warning: switchboard-benches is unoptimized: build it with --release");
    }
    match command {
        BenchesCommand::Report(ReportArgs { only, files, quick, dir }) => {
            let run = BenchRun::new(dir, quick)?;
            report::run_report(&run, &only, &files)
        }
        BenchesCommand::FillPage(FillPageArgs { json, page }) => report::fill_page(&json, &page),
        BenchesCommand::Faults(args) => faults::run_campaign(&args, deployment::binary),
        BenchesCommand::PlotFaults(args) => faults::plot_campaigns(&args),
        BenchesCommand::FaultSeed { plan } => faults::run_seed_process(&plan),
        BenchesCommand::ShardTraffic(args) => faults::run_shard_traffic(&args),
        BenchesCommand::Probe { name, arguments } => {
            // Probes measure memory, so they give it back as a server does.
            switchboard_allocator::Allocator::start_purging()?;
            rows::run_probe(&name, &arguments)
        }
    }
}
