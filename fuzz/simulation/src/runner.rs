//! Runs each seed in a process of its own, because the product has global state.

use std::process::{Command, ExitCode, Stdio};

use anyhow::{Context as _, Result, ensure};
use clap::Parser as _;

use crate::args::SimulationArgs;
use crate::seed_run::run_seed_and_exit;

/// The logs that are on in the second run of a seed. openraft and h2 would print thousands of lines
/// for each second.
const SECOND_RUN_LOG: &str = "debug,openraft=info,h2=info";

/// Runs the seeds that the command line asks for.
pub fn run() -> ExitCode {
    let args = SimulationArgs::parse();
    if args.in_process {
        run_seed_and_exit(args);
    }
    let mut passed = 0;
    let mut failed = Vec::new();
    for seed in (args.seed..=u64::MAX).take(args.seeds as usize) {
        let Err(error) = check_seed(&args, seed) else {
            passed += 1;
            continue;
        };
        println!("seed {seed} FAILED: {error:#}. To repeat it with its faults and logs:");
        println!("  {} --log=info,openraft=error", format_command(&args, seed));
        failed.push(seed);
        if args.fail_fast {
            break;
        }
    }
    if failed.is_empty() {
        println!("{passed} passed, 0 failed");
        return ExitCode::SUCCESS;
    }
    println!("{passed} passed, {} failed: {failed:?}", failed.len());
    ExitCode::FAILURE
}

fn check_seed(args: &SimulationArgs, seed: u64) -> Result<()> {
    let mut command = build_command(args, seed)?;
    command.args(args.log.iter().map(|filter| format!("--log={filter}")));
    let first = command.stderr(Stdio::inherit()).output().context("cannot start its process")?;
    print!("{}", String::from_utf8_lossy(&first.stdout));
    ensure!(first.status.success(), "{}", first.status);
    if args.twice {
        let mut command = build_command(args, seed)?;
        command.arg(format!("--log={SECOND_RUN_LOG}")).stderr(Stdio::null());
        let second = command.output().context("cannot start its second process")?;
        let summary = String::from_utf8_lossy(&second.stdout);
        ensure!(
            second.stdout == first.stdout,
            "with --log={SECOND_RUN_LOG}, it ends otherwise: `{}`",
            summary.trim_end()
        );
    }
    Ok(())
}

fn build_command(args: &SimulationArgs, seed: u64) -> Result<Command> {
    let mut command = Command::new(std::env::current_exe().context("cannot find this program")?);
    command.arg("--in-process").args(args.words_for_seed(seed));
    Ok(command)
}

/// The command names this very program, because another build gives a seed another run.
fn format_command(args: &SimulationArgs, seed: u64) -> String {
    let mut words = Vec::new();
    words.extend(std::env::var("PLANTED_BUG").map(|bug| format!("PLANTED_BUG={bug}")));
    words.extend(std::env::args().next());
    words.extend(args.words_for_seed(seed));
    words.join(" ")
}
