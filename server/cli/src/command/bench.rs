//! The commands `bench …`: they parse options and print a report. The measurements are in
//! `switchboard-loadgen`.

mod args;
mod connections;
mod store;
mod values;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};

use clap::{Args, Subcommand};
use switchboard_api::v1::register_request::Kind;
use switchboard_device::GatewayAddress;
use switchboard_gateway::BudgetsConfig;
use switchboard_loadgen::{
    LoadError, RunReport,
    abuse::{AbuseOptions, run_abuse},
    bench::{MessageOptions, bench_message},
    replay::{Corpus, ReplayOptions, read_corpus, run_replay, write_corpus},
    storm::{CrowdOptions, StormOptions, run_storm, run_worker},
};
use switchboard_output::{
    CommandError, ErrorContext, OutputFormat, report_table, wait_with_progress, write_json_file,
};
use switchboard_terminal::find_wrong_port;

use self::args::{LoadArgs, TokenArgs};
use crate::command::store_client::StoreArgs;

/// Timeout for asking the store for the list of servers whose CPU time is reported.
const SERVER_LIST_TIMEOUT: Duration = Duration::from_secs(2);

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
    Message(Box<BenchMessageArgs>),
    Storm(Box<BenchStormArgs>),
    Abuse(Box<BenchAbuseArgs>),
    Replay(Box<BenchReplayArgs>),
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
        let gateways = self.gateways().to_vec();
        let is_quiet = self.is_quiet();
        let run = Box::pin(self.run_subcommand(output));
        let ended = if is_quiet {
            run.await
        } else {
            wait_with_progress("the benchmark to end", run).await
        };
        let Err(error) = ended else { return Ok(()) };
        match find_wrong_port(&gateways).await {
            Some(wrong_port) => {
                let message = format!("{}\n{wrong_port}", error.message());
                Err(error.with_message(message))
            }
            None => Err(error),
        }
    }

    /// Whether the command shows no progress. A worker leaves that to the process that started it.
    fn is_quiet(&self) -> bool {
        match self {
            BenchCommand::Values(values) => values.load.plan.quiet,
            BenchCommand::Locate(locate) => locate.args.load.plan.quiet,
            BenchCommand::Claim(claim) => claim.args.load.plan.quiet,
            BenchCommand::Enqueue(enqueue) => enqueue.args.load.plan.quiet,
            BenchCommand::Connections(connections) => connections.worker.is_some(),
            BenchCommand::Message(message) => message.load.plan.quiet,
            BenchCommand::Storm(storm) => storm.options.quiet || storm.worker.is_some(),
            BenchCommand::Abuse(_) => false,
            BenchCommand::Replay(replay) => replay.options.quiet,
        }
    }

    /// The value of `--gateway`, if the command has that flag.
    fn gateways(&self) -> &[GatewayAddress] {
        match self {
            BenchCommand::Connections(connections) => &connections.options.gateways.addresses,
            BenchCommand::Message(message) => &message.options.gateways.addresses,
            BenchCommand::Replay(replay) => &replay.options.gateways.addresses,
            _ => &[],
        }
    }

    async fn run_subcommand(self, output: OutputFormat) -> Result<(), CommandError> {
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

/// Send messages between connected devices, and report throughput and latency
///
/// All devices are online and send messages to random other devices. A message counts when it has
/// arrived at the recipient's device, and its latency is measured until then. The report also says
/// how long senders waited until their messages were accepted. Recipients acknowledge at once, and
/// senders get receipts. If an overloaded server refuses a message, it is sent again after the time
/// that the server asks for. Gateways are reached over plain TCP; by default they accept 100
/// messages per second from each device.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard bench message
  switchboard bench message --rate 2000 --seconds 30
  switchboard bench message --devices 2000 --in-flight 16 --output json
  switchboard bench message --token-key login-key
  switchboard bench message --gateway 10.0.0.7:7410,10.0.0.8:7410 \\
      --json report.json")]
pub(crate) struct BenchMessageArgs {
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    load: LoadArgs,
    #[command(flatten)]
    options: MessageOptions,
    #[command(flatten)]
    tokens: TokenArgs,
}

impl BenchMessageArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let client = self.store.client(SERVER_LIST_TIMEOUT)?;
        let plan = self.load.plan(&client, &[Kind::Gateway, Kind::Chat]).await;
        let report =
            bench_message(&self.options, &self.tokens.load()?, &plan).await.map_err(load_error)?;
        self.load.write_and_print_report(output, &report)
    }
}

/// Kill gateways, and report how their devices reconnect and how other devices are affected
///
/// Needs a running store and chat. This command starts its own gateways: some to be killed, the
/// same number to take over, and one for devices that are not affected. To change settings of these
/// gateways, set environment variables. Without SWITCHBOARD_AUTH_KEYS, they accept any token, on
/// loopback. When all devices are connected, the gateways to be killed get SIGKILL at the same
/// time. Devices reconnect with the backoff of the device library. Meanwhile, unaffected devices
/// make look-ups and send messages at fixed rates. The processes that hold the devices run with a
/// low priority. Exit code 1 if a device does not reconnect, a look-up still returns a killed
/// gateway, or an accepted message does not arrive.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard bench storm
  switchboard bench storm --devices 100000 --gateways 6 --json storm.json
  switchboard bench storm --store 127.0.0.1:7400 --devices 20000 --calm 10")]
pub(crate) struct BenchStormArgs {
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    options: StormOptions,
    #[command(flatten)]
    tokens: TokenArgs,
    /// Also write the report to this file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Run as a worker process; the value is the number of its first device
    #[arg(long, hide = true)]
    worker: Option<usize>,
    /// The gateways of a worker's devices
    #[arg(long, hide = true, value_delimiter = ',')]
    address: Vec<GatewayAddress>,
    /// Prefix of the names of a worker's users
    #[arg(long, hide = true, default_value = "storm")]
    prefix: String,
}

impl BenchStormArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let tokens = self.tokens.load()?;
        if let Some(first_device) = self.worker {
            let options = CrowdOptions {
                gateways: self.address,
                user_prefix: self.prefix,
                first_device,
                devices: self.options.devices,
            };
            return run_worker(options, tokens).await.map_err(load_error);
        }
        let store = self.store.connect().await?;
        let gateway_arguments = self.store.server_arguments();
        let worker_arguments = |share: &CrowdOptions| {
            [worker_share_arguments(share), self.tokens.key_arguments()].concat()
        };
        let report =
            run_storm(&self.options, &tokens, store, &gateway_arguments, &worker_arguments)
                .await
                .map_err(load_error)?;
        write_and_print_report(output, self.json.as_deref(), "storm", &report)
    }
}

fn worker_share_arguments(share: &CrowdOptions) -> Vec<String> {
    let gateways: Vec<String> = share.gateways.iter().map(ToString::to_string).collect();
    let options = [
        ("--worker", share.first_device.to_string()),
        ("--devices", share.devices.to_string()),
        ("--address", gateways.join(",")),
        ("--prefix", share.user_prefix.clone()),
    ];
    worker_arguments("storm", options)
}

/// Let accounts use the protocol as hard as they can, and report the effect on other users
///
/// Friends write to victims at a fixed rate, first in a calm phase and then in a loud one. Half of
/// the victims are offline until the end; the others answer. In the loud phase, each account has one
/// device for each activity, and every fourth account does not wait when it is told to. Use a system
/// that you can throw away: the accounts store all that their budgets allow, and their lists and
/// reports stay. Exit code 1 if a message between friends is lost or refused, or a budget is
/// exceeded.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard bench abuse --accounts 10
  switchboard bench abuse --calm 60 --seconds 600 --json abuse.json
  switchboard bench abuse --only receipts,pings --budget read_receipts=1000")]
pub(crate) struct BenchAbuseArgs {
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    options: AbuseOptions,
    /// Budgets of the gateways that differ from the defaults; the report compares with them
    #[arg(long, value_name = "NAME=N", value_delimiter = ',')]
    budget: Vec<String>,
    #[command(flatten)]
    tokens: TokenArgs,
    /// Also write the report to this file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

impl BenchAbuseArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let mut budgets: BTreeMap<String, u64> =
            serde_json::from_value(serde_json::to_value(BudgetsConfig::default())?)?;
        for given in &self.budget {
            let (name, amount) = given.split_once('=').unwrap_or_default();
            let Some((budget, amount)) = budgets.get_mut(name).zip(amount.parse().ok()) else {
                let names = budgets.into_keys().collect::<Vec<_>>().join(", ");
                let message = format!("invalid budget `{given}`: use NAME=N with one of {names}");
                return Err(CommandError::usage(message));
            };
            *budget = amount;
        }
        let store = self.store.connect().await?;
        let report = run_abuse(&self.options, self.tokens.load()?, &store, &budgets)
            .await
            .map_err(load_error)?;
        write_and_print_report(output, self.json.as_deref(), "abuse", &report)
    }
}

/// Replay recorded conversations between connected devices, and check that no message is lost
///
/// Every user of the file gets a device with a connection of its own. Conversations run in
/// parallel, each with its messages in order. Users go offline and come back: half of them log out,
/// the other half lose their connection. At the end, every message must have been accepted and
/// delivered: once, unchanged and in order. Every receipt must have arrived too. Recipients mark a
/// message as read if they answer later in the same conversation.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard bench replay conversations.jsonl.gz
  switchboard bench replay conversations.jsonl.gz --limit 10000 \\
      --speedup 40 --output json
  switchboard bench replay conversations.jsonl \\
      --gateway 127.0.0.1:7410,ws://127.0.0.1:7412

  pip download --no-deps chitchat-dataset==0.9.0
  unzip chitchat_dataset-0.9.0-*.whl
  switchboard bench replay chitchat_dataset/dataset.json
  switchboard bench replay chitchat_dataset/dataset.json \\
      --convert chitchat.jsonl.gz")]
pub(crate) struct BenchReplayArgs {
    /// JSON lines {"conversation", "n", "at", "from", "to", "text"}, or the dataset.json of the
    /// PyPI package chitchat-dataset; gzipped or not. `conversation` is a name, `n` counts its
    /// messages from 0, and `at` is in Unix seconds
    file: PathBuf,
    #[command(flatten)]
    options: ReplayOptions,
    #[command(flatten)]
    tokens: TokenArgs,
    /// Replay only the first conversations, up to this many messages
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    /// Also write the report to this file, as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write FILE as JSON lines to OUT (gzipped if it ends in .gz) instead of replaying it
    #[arg(long, value_name = "OUT")]
    convert: Option<PathBuf>,
}

impl BenchReplayArgs {
    async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let corpus = self.read_corpus()?;
        if let Some(out) = &self.convert {
            return convert_corpus(&corpus, out);
        }
        let report =
            run_replay(corpus, &self.options, &self.tokens.load()?).await.map_err(load_error)?;
        write_and_print_report(output, self.json.as_deref(), "replay", &report)
    }

    fn read_corpus(&self) -> Result<Corpus, CommandError> {
        let corpus = read_corpus(&self.file).map_err(CommandError::new)?;
        let corpus = match self.limit {
            Some(messages_max) => corpus.limit(messages_max),
            None => corpus,
        };
        if corpus.messages() == 0 {
            return Err(CommandError::new(format!("{} has no messages", self.file.display())));
        }
        Ok(corpus)
    }
}

fn convert_corpus(corpus: &Corpus, out: &Path) -> Result<(), CommandError> {
    write_corpus(corpus, out).context(format_args!("cannot write {}", out.display()))?;
    eprintln!(
        "wrote {} messages of {} conversations between {} users to {}",
        corpus.messages(),
        corpus.conversations(),
        corpus.users(),
        out.display()
    );
    Ok(())
}
