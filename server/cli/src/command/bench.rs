//! The commands `bench …`: they parse options and print a report. The measurements are in
//! `switchboard-loadgen`.

mod abuse;
mod args;
mod connections;
mod message;
mod replay;
mod store;
mod storm;
mod values;

use std::path::Path;

use clap::Subcommand;
use switchboard_loadgen::{LoadError, RunReport};
use switchboard_output::{CommandError, OutputFormat, report_table, write_json_file};

/// Put load on a running system, and measure or check what it does
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard bench values --redis redis://127.0.0.1:6379
  switchboard bench enqueue --seconds 10
  switchboard bench locate --users 1000000 --rate 200000
  switchboard bench claim --output json
  switchboard bench connections --count 15000 --pid 4711
  switchboard bench message --rate 2000
  switchboard bench storm --devices 20000 --gateways 3
  switchboard bench abuse --accounts 10
  switchboard bench replay conversations.jsonl.gz")]
pub(crate) enum BenchCommand {
    Values(Box<values::BenchValuesArgs>),
    Locate(Box<store::BenchLocateArgs>),
    Claim(Box<store::BenchClaimArgs>),
    Enqueue(Box<store::BenchEnqueueArgs>),
    Connections(Box<connections::BenchConnectionsArgs>),
    Message(Box<message::BenchMessageArgs>),
    Storm(Box<storm::BenchStormArgs>),
    Abuse(Box<abuse::BenchAbuseArgs>),
    Replay(Box<replay::BenchReplayArgs>),
}

impl BenchCommand {
    pub(crate) async fn run(
        self,
        output: OutputFormat,
        is_optimized: bool,
    ) -> Result<(), CommandError> {
        let only_converts =
            matches!(&self, BenchCommand::Replay(replay) if replay.convert.is_some());
        if !is_optimized && !only_converts {
            eprintln!(
                "warning: this binary is unoptimized and several times slower than a release: \
                 build it with `--release` before you measure"
            );
        }
        switchboard_process::open_files::raise_limit();
        match self {
            BenchCommand::Values(values) => values.run(output).await,
            BenchCommand::Locate(locate) => locate.run(output).await,
            BenchCommand::Claim(claim) => claim.run(output).await,
            BenchCommand::Enqueue(enqueue) => enqueue.run(output).await,
            BenchCommand::Connections(connections) => connections.run(output).await,
            BenchCommand::Message(message) => message.run(output).await,
            BenchCommand::Storm(storm) => storm.run(output).await,
            BenchCommand::Abuse(abuse) => abuse.run(output).await,
            BenchCommand::Replay(replay) => replay.run(output).await,
        }
    }
}

pub(super) fn load_error(error: LoadError) -> CommandError {
    let command_error = CommandError::new(&error);
    match error {
        LoadError::Store(error) => error.into(),
        LoadError::NotPlainTcp(_) => CommandError::usage(error),
        LoadError::Registration => command_error.with_help("try again"),
        LoadError::Login { .. }
        | LoadError::DevicesMissing { .. }
        | LoadError::ReplayAborted(_) => command_error.with_help(
            "start a gateway with `switchboard dev`, or give the address of another gateway \
                 with --gateway",
        ),
        LoadError::NoSuchProcess(_) => {
            command_error.with_help("give the process ids of running gateways with --pid")
        }
        _ => command_error,
    }
}

/// Builds the command-line arguments that start a worker process for `bench COMMAND`.
fn worker_arguments<const N: usize>(command: &str, options: [(&str, String); N]) -> Vec<String> {
    let options = options.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]);
    ["bench".to_owned(), command.to_owned()].into_iter().chain(options).collect()
}

/// Writes the report to a file if asked to, prints it, and fails if the run had faults.
fn write_and_print_report(
    output: OutputFormat,
    json: Option<&Path>,
    command: &str,
    report: &impl RunReport,
) -> Result<(), CommandError> {
    if let Some(path) = json {
        write_json_file(path, report)?;
    }
    output.print(report, |report| report_table(command, report.rows()))?;
    report.faults().map_or(Ok(()), |faults| Err(CommandError::new(faults)))
}
