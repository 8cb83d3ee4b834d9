//! `log inspect|scrub DIR`: checks of a data directory while no store uses it.

mod inspect;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use indicatif::ProgressBar;
use switchboard_engine::{
    fs::RealFiles,
    scrub::{self, ScrubFault, ScrubReport},
};
use switchboard_output::{CommandError, OutputFormat, object, progress_style, row, table};

/// Inspect or verify a data directory while no store is running on it
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard log inspect ./store-data
  switchboard log inspect ./store-data --frames --output json
  switchboard log scrub ./store-data")]
pub(crate) enum LogCommand {
    Inspect(inspect::LogInspectArgs),
    Scrub(LogScrubArgs),
}

impl LogCommand {
    pub(crate) fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        match self {
            LogCommand::Inspect(inspect) => inspect.run(output),
            LogCommand::Scrub(scrub) => scrub.run(output),
        }
    }
}

/// Verify every file of a data directory: log, checkpoints, message ids and message bodies
///
/// Changes nothing. Exit code 1 if anything is damaged; each fault is shown with its file and
/// offset. Files may look damaged while a store writes to them, and between a crash and the next
/// start.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard log scrub ./store-data
  switchboard log scrub ./store-data --output json")]
pub(crate) struct LogScrubArgs {
    /// Data directory of a store
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Threads that read files [default: one per processor]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: Option<u16>,
}

impl LogScrubArgs {
    fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let processors = || std::thread::available_parallelism().map_or(1, usize::from);
        let threads = self.threads.map_or_else(processors, usize::from);
        let bytes = scrub::bytes(&RealFiles, &self.dir).map_err(CommandError::new)?;
        if bytes == 0 {
            return Err(CommandError::new(format!("no data in {}", self.dir.display())));
        }
        let bar = ProgressBar::new(bytes)
            .with_style(progress_style("{wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta}"));
        let report = scrub::scrub(&RealFiles, &self.dir, threads, &|bytes| bar.inc(bytes));
        bar.finish_and_clear();
        let ScrubReport { files, bytes, faults } = report.map_err(CommandError::new)?;
        let mut table = table(["file", "offset", "fault"]);
        let fault = |ScrubFault { file, offset, what }: ScrubFault| {
            let file = file.display().to_string();
            table.add_row(row![file, offset, what]);
            object! { file, offset, what }
        };
        let faults: Vec<_> = faults.into_iter().map(fault).collect();
        let result = object! { files, bytes, faults };
        output.print(&result, |_| table)?;
        match result.faults.len() {
            0 => {
                if output == OutputFormat::Table {
                    eprintln!("no faults in {files} files, {bytes} bytes");
                }
                Ok(())
            }
            faults => Err(CommandError::new(format!("{faults} faults in {}", self.dir.display()))),
        }
    }
}
