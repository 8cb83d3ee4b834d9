//! `log inspect|scrub DIR`: checks of a data directory while no store uses it.

mod inspect;
mod scrub;

use clap::Subcommand;
use switchboard_output::{CommandError, OutputFormat};

/// Inspect or verify a data directory while no store is running on it
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard log inspect ./store-data
  switchboard log inspect ./store-data --frames --output json
  switchboard log scrub ./store-data")]
pub(crate) enum LogCommand {
    Inspect(inspect::LogInspectArgs),
    Scrub(scrub::LogScrubArgs),
}

impl LogCommand {
    pub(crate) fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        match self {
            LogCommand::Inspect(inspect) => inspect.run(output),
            LogCommand::Scrub(scrub) => scrub.run(output),
        }
    }
}
