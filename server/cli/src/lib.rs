//! The command line: servers, operator commands, a device, load generators.
//!
//! Each command has a file under `command/`. Results go to standard output, everything else to
//! standard error. Exit codes: 0 success, 1 failure, 2 invalid arguments or configuration.
//!
//! `--release` does not optimize this crate. Servers and load generators therefore start through
//! functions that return boxed futures, whose code lies in the optimized crates.

#![forbid(unsafe_code)]

mod command;
mod limits;
#[cfg(test)]
mod reference;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use switchboard_output::{CommandError, OutputFormat, wait_for};
use switchboard_process::config::check_tilde;

use crate::command::store_client::check_one_store;
use crate::command::{block_on, block_on_store_calls, block_on_with_shutdown_timeout};

/// The memory of the machine or container of this process. `None` if the system does not tell it.
#[must_use]
pub fn find_memory_bytes() -> Option<u64> {
    switchboard_engine::internal::MachineMemory::find("/".as_ref()).total_bytes()
}

/// How the binary was built.
#[derive(Clone, Copy, Debug)]
pub struct BuildInfo {
    /// The text of `--version`.
    pub version: &'static str,
    /// False in a debug build, whose benchmarks print a warning.
    pub is_optimized: bool,
}

/// Runs the command that the arguments of the process name.
pub fn run(build: BuildInfo) -> ExitCode {
    switchboard_process::tls::install_provider();
    let mut command = Cli::command().version(build.version);
    let mut matches = command.get_matches_mut();
    if let Err(error) = check_paths(&matches).and_then(|()| check_one_store(&matches)) {
        return error.report();
    }
    let cli = Cli::from_arg_matches_mut(&mut matches)
        .unwrap_or_else(|error| error.format(&mut command).exit());
    let exit_code = match cli.run(build) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => error.report(),
    };
    switchboard_process::traces::flush();
    switchboard_process::telemetry::flush();
    exit_code
}

/// Checks each path among the arguments and their variables.
fn check_paths(matches: &ArgMatches) -> Result<(), CommandError> {
    for id in matches.ids() {
        let Ok(Some(paths)) = matches.try_get_many::<PathBuf>(id.as_str()) else { continue };
        for path in paths {
            let refuse =
                |fault| CommandError::usage(format!("the path {} {fault}", path.display()));
            check_tilde(path).map_err(refuse)?;
        }
    }
    matches.subcommand().map_or(Ok(()), |(_, inner)| check_paths(inner))
}

const ABOUT: &str = "Switchboard is a session store: keys and values that expire, embedded in a \
    Rust program or replicated by Raft and reached by gRPC and the Redis protocol. An end-to-end \
    encrypted messenger runs on it.";

#[derive(Debug, Parser)]
#[command(
    name = "switchboard",
    about = ABOUT,
    version,
    max_term_width = 100,
    disable_help_subcommand = true,
    after_help = "Examples:
  switchboard dev                                 all servers in one process
  switchboard value put greeting hello --ttl 1h   store a value for an hour
  switchboard value get greeting                  read it
  switchboard device --as alice chat bob          chat as alice
  switchboard device --as bob chat alice          and as bob, in a new terminal
  switchboard session locate alice                where alice is connected

A duration is a number with ms, s, m, h or d, such as 90s or 1h30m. A bare number has the unit that \
the help of its flag names.

Exit codes: 0 success, 1 failure, 2 invalid arguments or configuration."
)]
struct Cli {
    /// Format of results on standard output
    #[arg(long, global = true, value_enum, default_value = "table", env = "SWITCHBOARD_OUTPUT")]
    output: OutputFormat,
    #[command(subcommand)]
    command: TopLevelCommand,
}

// `--help` has this order: the commands of the store, then those of the messenger, then the rest.
#[derive(Debug, Subcommand)]
enum TopLevelCommand {
    Dev(command::dev::DevCommand),
    Store(command::store::StoreCommand),
    #[command(subcommand)]
    Value(command::value::ValueCommand),
    #[command(subcommand)]
    Cluster(command::cluster::ClusterCommand),
    #[command(subcommand)]
    Node(command::node::NodeCommand),
    #[command(subcommand)]
    Shard(command::shard::ShardCommand),
    #[command(subcommand)]
    Cell(command::cell::CellCommand),
    Top(command::top::TopCommand),
    #[command(subcommand)]
    Backup(command::backup::BackupCommand),
    #[command(subcommand)]
    Log(command::log::LogCommand),
    #[command(subcommand)]
    Cert(command::cert::CertCommand),
    #[command(subcommand)]
    Key(command::key::KeyCommand),
    Directory(command::directory::DirectoryCommand),
    Gateway(command::gateway::GatewayCommand),
    Chat(command::chat::ChatCommand),
    Device(switchboard_terminal::DeviceCommand),
    #[command(subcommand)]
    Session(command::session::SessionCommand),
    #[command(subcommand)]
    Mailbox(command::mailbox::MailboxCommand),
    #[command(subcommand)]
    User(command::user::UserCommand),
    #[command(subcommand)]
    GatewayCtl(command::gateway_ctl::GatewayCtlCommand),
    #[command(subcommand)]
    Token(command::token::TokenCommand),
    #[command(subcommand)]
    Push(command::push::PushCommand),
    #[command(subcommand)]
    Bench(command::bench::BenchCommand),
    Completions(command::completions::CompletionsCommand),
    // Other programs have this command, so users try it. It is the same as `cluster status`.
    #[command(hide = true)]
    Status(command::cluster::status::ClusterStatusArgs),
}

impl Cli {
    fn run(self, build: BuildInfo) -> Result<(), CommandError> {
        let output = self.output;
        match self.command {
            TopLevelCommand::Dev(dev) => dev.run(),
            TopLevelCommand::Store(store) => store.run(),
            TopLevelCommand::Gateway(gateway) => gateway.run(),
            TopLevelCommand::Chat(chat) => chat.run(),
            TopLevelCommand::Directory(directory) => directory.run(),
            TopLevelCommand::Device(device) => block_on(device.run(output)),
            TopLevelCommand::Cluster(cluster) => block_on_store_calls(cluster.run(output)),
            TopLevelCommand::Status(status) => block_on_store_calls(status.run(output)),
            TopLevelCommand::Node(node) => block_on_store_calls(node.run(output)),
            TopLevelCommand::Cell(cell) => block_on_store_calls(cell.run(output)),
            TopLevelCommand::Shard(shard) => block_on_store_calls(shard.run(output)),
            TopLevelCommand::Session(session) => block_on_store_calls(session.run(output)),
            TopLevelCommand::Mailbox(mailbox) => block_on_store_calls(mailbox.run(output)),
            TopLevelCommand::User(user) => block_on_store_calls(user.run(output)),
            TopLevelCommand::Value(value) => block_on_store_calls(value.run(output)),
            TopLevelCommand::GatewayCtl(gateway_ctl) => {
                block_on_store_calls(gateway_ctl.run(output))
            }
            // The terminal may be closed while a thread is blocked in a read from it.
            TopLevelCommand::Top(top) => block_on_with_shutdown_timeout(top.run(output)),
            TopLevelCommand::Backup(backup) => backup.run(output),
            TopLevelCommand::Log(log) => log.run(output),
            TopLevelCommand::Bench(bench) => block_on(bench.run(output, build.is_optimized)),
            TopLevelCommand::Cert(cert) => cert.run(output),
            TopLevelCommand::Key(key) => block_on_store_calls(key.run(output)),
            TopLevelCommand::Token(token) => token.run(output),
            TopLevelCommand::Push(push) => block_on(wait_for("the push service", push.run(output))),
            TopLevelCommand::Completions(completions) => completions.run(Cli::command()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::command::value::ValueCommand;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    /// A terminal of 80 columns wraps longer examples, and a wrapped example fails when it is
    /// pasted.
    #[test]
    fn examples_fit_a_terminal() {
        fn check(command: &clap::Command) {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let is_pasted = |line: &&str| line.starts_with("  ") && !line.trim().contains("   ");
            for line in help.lines().filter(is_pasted) {
                assert!(line.chars().count() <= 80, "{}: {line}", command.get_name());
            }
            command.get_subcommands().for_each(check);
        }
        check(&Cli::command());
    }

    fn parse(line: &str) -> TopLevelCommand {
        Cli::try_parse_from(line.split(' ')).unwrap().command
    }

    #[test]
    fn the_usual_names_of_other_programs_lead_to_the_right_command() {
        let set = parse("switchboard value set greeting hello --ttl 60");
        let TopLevelCommand::Value(ValueCommand::Put { ttl, .. }) = set else { panic!("{set:?}") };
        assert_eq!(ttl, Some(Duration::from_secs(60)));
        let del = parse("switchboard value del greeting");
        assert!(matches!(del, TopLevelCommand::Value(ValueCommand::Delete { .. })), "{del:?}");
        let status = parse("switchboard status --store 127.0.0.1:1");
        assert!(matches!(status, TopLevelCommand::Status(_)), "{status:?}");
    }

    #[test]
    fn every_duration_takes_a_unit_and_a_bare_number() {
        fn check(command: &clap::Command) {
            for arg in command.get_arguments() {
                let place = format!("{} {}", command.get_name(), arg.get_id());
                let texts = match arg.get_value_names().map(|names| names[0].as_str()) {
                    Some("TIME") => ["20", "20s"],
                    Some("DAYS") => ["20", "20d"],
                    Some("S" | "SECONDS" | "MS") => panic!("{place}: name the value TIME"),
                    _ => continue,
                };
                let value = clap::Arg::new("value").value_parser(arg.get_value_parser().clone());
                let alone = clap::Command::new("alone").arg(value);
                for text in texts {
                    let parsed = alone.clone().try_get_matches_from(["alone", text]);
                    assert!(parsed.is_ok(), "{place} refuses {text}");
                }
            }
            command.get_subcommands().for_each(check);
        }
        check(&Cli::command());
    }

    #[test]
    fn the_help_says_which_commands_cannot_be_undone() {
        let root = Cli::command();
        for (group, name) in [("shard", "split"), ("mailbox", "purge")] {
            let command = root.find_subcommand(group).unwrap().find_subcommand(name).unwrap();
            let about = command.get_about().unwrap().to_string();
            assert!(about.contains("cannot be undone"), "{about}");
        }
    }

    #[test]
    fn only_a_few_flags_of_dev_are_outside_a_group() {
        let root = Cli::command();
        let flags = root.find_subcommand("dev").unwrap().get_arguments();
        let ungrouped = flags.filter(|flag| flag.get_help_heading().is_none());
        let mut names: Vec<_> = ungrouped.filter_map(clap::Arg::get_long).collect();
        names.sort_unstable();
        assert_eq!(names, ["config", "data", "ephemeral", "print-config"]);
    }

    #[test]
    fn every_command_has_examples() {
        fn check(command: &clap::Command, path: &str) {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(help.contains("Examples:"), "{path}: --help shows no examples");
            for sub in command.get_subcommands() {
                check(sub, &format!("{path} {}", sub.get_name()));
            }
        }
        check(&Cli::command(), "switchboard");
    }
}
