//! Compares two Switchboard binaries under the closed-loop loads of report rows C6, C7, C8 and C11.
//!
//! Each run starts new processes, and each binary uses its own load generator. The order of the
//! binaries changes in each round, so that drift in the machine's speed affects all binaries
//! equally.

use std::path::PathBuf;

use anyhow::Result;
use clap::ValueEnum;
use comfy_table::{Table, presets};
use serde::{Deserialize, Serialize};

use crate::deployment::{
    BINARY_VARIABLE, DeploymentSecurity, FullDeployment, StoreCluster, bench_users::add_keys,
    warn_if_unoptimized,
};
use crate::entry::format_number;
use crate::measure::{Throughput, median};
use crate::probe;
use crate::run::BenchRun;

/// The name of the probe that runs one load.
pub const PROBE: &str = "compared-load";
const USERS: u64 = 10_000;
const DEVICES: u64 = 2_000;
const TIMES: [&str; 4] = ["--warmup", "3", "--seconds", "4"];

/// Arguments of `switchboard-benches compare`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example: switchboard-benches compare old/switchboard new/switchboard")]
pub struct CompareArgs {
    /// Binary to compare with
    baseline: PathBuf,
    /// Binary to judge
    candidate: PathBuf,
    /// Rows to measure
    #[arg(long, value_delimiter = ',', ignore_case = true, default_value = "C6,C7,C8,C11")]
    only: Vec<ComparedRow>,
    /// Runs of each binary in each row
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Also run the candidate after all users have published public keys
    #[arg(long)]
    keys: bool,
    /// Directory for data; must be on the disk to measure
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    dir: PathBuf,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, ValueEnum)]
#[value(rename_all = "UPPER")]
enum ComparedRow {
    /// Messages to one node
    C6,
    /// Messages to three nodes
    C7,
    /// Claims on three nodes
    C8,
    /// Messages from device to device
    C11,
}

/// Arguments of the probe.
#[derive(Debug, Serialize, Deserialize)]
pub struct ComparedLoad {
    dir: PathBuf,
    row: ComparedRow,
    has_keys: bool,
}

/// Runs the comparison, and prints the median and the range of each figure.
pub fn run_comparison(args: &CompareArgs) -> Result<()> {
    let run = BenchRun::new(args.dir.clone(), false)?;
    warn_if_unoptimized(&args.baseline);
    warn_if_unoptimized(&args.candidate);
    let mut variants =
        vec![("baseline", &args.baseline, false), ("candidate", &args.candidate, false)];
    variants.extend(args.keys.then_some(("candidate with keys", &args.candidate, true)));
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    let figures = ["per second", "ratio", "p99, ms", "ratio", "server CPU, us", "ratio"];
    table.set_header([&["row", "binary"][..], &figures].concat());
    for &row in &args.only {
        let mut results: Vec<Vec<Throughput>> = vec![Vec::new(); variants.len()];
        for round in 0..usize::from(args.rounds) {
            run.print_progress(format_args!("{row:?}: round {}", round + 1));
            for index in (0..variants.len()).cycle().skip(round).take(variants.len()) {
                let (_, binary, has_keys) = variants[index];
                let load = ComparedLoad { dir: args.dir.clone(), row, has_keys };
                let mut command = probe::command(PROBE, &load)?;
                command.env(BINARY_VARIABLE, binary);
                results[index].push(probe::read_figures(PROBE, &mut command)?);
            }
        }
        for ((name, ..), runs) in variants.iter().zip(&results) {
            let rate = format_figure(runs, &results[0], |run| run.per_second);
            let p99 = format_figure(runs, &results[0], |run| run.p99_ms);
            let cpu = format_figure(runs, &results[0], |run| run.cpu_us);
            table.add_row([[format!("{row:?}"), (*name).to_owned()], rate, p99, cpu].concat());
        }
    }
    println!("{table}");
    Ok(())
}

/// Returns two table cells. The first has the median and range of `runs`. The second has that
/// median divided by the baseline's median.
fn format_figure(
    runs: &[Throughput],
    baseline: &[Throughput],
    figure: fn(&Throughput) -> f64,
) -> [String; 2] {
    let values = |runs: &[Throughput]| -> Vec<f64> { runs.iter().map(figure).collect() };
    let middle = median(&mut values(runs));
    let ratio = middle / median(&mut values(baseline));
    let lowest = runs.iter().map(figure).fold(middle, f64::min);
    let highest = runs.iter().map(figure).fold(middle, f64::max);
    let [middle, lowest, highest] = [middle, lowest, highest].map(format_number);
    [format!("{middle} ({lowest} to {highest})"), format!("{ratio:.2} x")]
}

/// Starts the processes of a row and runs its load once.
pub fn run_load(load: &ComparedLoad) -> Result<Throughput> {
    let run = BenchRun::new(load.dir.clone(), false)?;
    let prepare = |addresses: &str, users: u64| match load.has_keys {
        true => tokio::runtime::Runtime::new()?.block_on(add_keys(addresses, users)),
        false => Ok(()),
    };
    let bench_store = |cluster: StoreCluster, arguments: &[&str]| {
        prepare(&cluster.addresses(), USERS)?;
        cluster.bench(&[arguments, &TIMES, &["--users", &USERS.to_string()]].concat())
    };
    let report = match load.row {
        ComparedRow::C6 => bench_store(
            StoreCluster::start::<1>(&run, StoreCluster::DEFAULT_SHARDS)?,
            &["enqueue"],
        )?,
        ComparedRow::C7 => bench_store(
            StoreCluster::start::<3>(&run, StoreCluster::DEFAULT_SHARDS)?,
            &["enqueue"],
        )?,
        ComparedRow::C8 => bench_store(
            StoreCluster::start::<3>(&run, StoreCluster::DEFAULT_SHARDS)?,
            &["claim", "--in-flight", "32"],
        )?,
        ComparedRow::C11 => {
            let deployment = FullDeployment::start(&run, 1, DeploymentSecurity::Open)?;
            prepare(&deployment.store_addresses(), DEVICES)?;
            let devices = ["--devices", &DEVICES.to_string(), "--in-flight", "16"];
            deployment.bench_messages(&[TIMES, devices].concat())?
        }
    };
    Ok(report.throughput())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_has_its_median_its_range_and_its_ratio_to_the_baseline() {
        let runs = |rates: [f64; 3]| {
            rates.map(|per_second| Throughput { per_second, cpu_us: 1.0, p50_ms: 1.0, p99_ms: 1.0 })
        };
        let candidate = runs([9e3, 1e3, 3e3]);
        let baseline = runs([2e3, 8e3, 1e3]);
        let cells = format_figure(&candidate, &baseline, |run| run.per_second);
        assert_eq!(cells, ["3 000 (1 000 to 9 000)", "1.50 x"]);
    }
}
