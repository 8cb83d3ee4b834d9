//! `log inspect|scrub DIR`: checks of a data directory while no store uses it.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use indicatif::ProgressBar;
use serde::Serialize;
use switchboard_engine::{
    GroupId, LogId,
    internal::{
        fs::RealFiles,
        log::{
            GroupState,
            inspect::{self, FrameReport, LogReport, Problem, RecordReport, SegmentReport},
        },
        scrub::{self, ScrubFault, ScrubReport},
    },
};
use switchboard_output::{
    CommandError, OutputFormat,
    format::{format_id, format_option},
    object, print_json_line, progress_style, row, table,
};

/// Inspect or verify a data directory while no store is running on it
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  switchboard log inspect ./store-data
  switchboard log inspect ./store-data --frames --output json
  switchboard log scrub ./store-data")]
pub(crate) enum LogCommand {
    Inspect(LogInspectArgs),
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

/// Show the segments and groups of a log, and where it is damaged
///
/// Changes nothing. Exit code 1 if a store could not open the log.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard log inspect ./store-data
  switchboard log inspect ./store-data --frames | less")]
pub(crate) struct LogInspectArgs {
    /// Data directory of a store
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Print every frame with its records instead, as one JSON object per line
    #[arg(long)]
    frames: bool,
}

impl LogInspectArgs {
    fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        if self.frames {
            return print_frames(&self.dir);
        }
        let log = inspect::inspect(&RealFiles, &self.dir).map_err(CommandError::new)?;
        if log.segments.is_empty() {
            return Err(CommandError::new(format!("no log in {}", self.dir.display())));
        }
        let object = object! {
            disk_id: log.disk_id.map(|id| format_id(&id)),
            segments: log.segments.iter().map(segment_to_json).collect::<Vec<_>>(),
            groups: log.groups.iter().map(group_to_json).collect::<Vec<_>>(),
            refused: log.refused.clone(),
        };
        output.print(&object, |_| format!("{}\n{}", segment_table(&log), group_table(&log)))?;
        if output == OutputFormat::Table {
            for segment in &log.segments {
                for problem in &segment.problems {
                    let state =
                        if problem.was_durable { "was durable" } else { "was never synced" };
                    let file = &segment.file;
                    let offset = problem.offset;
                    let what = &problem.what;
                    eprintln!("{file} at offset {offset}: {what} ({state})");
                }
            }
        }
        match log.refused {
            Some(reason) => {
                Err(CommandError::new(format!("a store cannot open this log: {reason}")))
            }
            None => Ok(()),
        }
    }
}

fn print_frames(dir: &Path) -> Result<(), CommandError> {
    let mut printed = Ok(());
    let mut print = |frame: FrameReport| {
        if printed.is_ok() {
            printed = print_json_line(&frame_to_json(&frame));
        }
    };
    inspect::frames(&RealFiles, dir, None, &mut print).map_err(CommandError::new)?;
    printed
}

fn format_log_id(id: LogId) -> String {
    format!("{}/{}", id.term, id.index)
}

fn segment_to_json(segment: &SegmentReport) -> impl Serialize {
    let problem = |problem: &Problem| {
        object! {
            offset: problem.offset,
            what: problem.what.clone(),
            was_durable: problem.was_durable,
        }
    };
    object! {
        sequence: segment.sequence,
        file: &segment.file,
        bytes: segment.bytes,
        used_bytes: segment.used_bytes,
        has_header: segment.has_header,
        frames: segment.frames,
        records: segment.records,
        problems: segment.problems.iter().map(problem).collect::<Vec<_>>(),
    }
}

fn group_to_json((group, state): &(GroupId, GroupState)) -> impl Serialize + use<> {
    object! {
        group: *group,
        life: state.life,
        purged: state.purged.map(format_log_id),
        checkpoint: state.checkpoint.map(format_log_id),
        committed: state.committed.map(format_log_id),
        last: state.last.map(format_log_id),
    }
}

fn frame_to_json(frame: &FrameReport) -> impl Serialize + use<> {
    let record = |record: &RecordReport| {
        object! {
            offset: record.offset,
            kind: record.kind,
            group: record.group,
            life: record.life,
            log_id: record.log_id.map(format_log_id),
            payload_bytes: record.payload_bytes,
        }
    };
    object! {
        segment: frame.place.segment,
        offset: frame.place.offset,
        bytes: frame.bytes,
        is_header: frame.is_header,
        records: frame.records.iter().map(record).collect::<Vec<_>>(),
    }
}

fn segment_table(log: &LogReport) -> comfy_table::Table {
    let mut table = table(["segment", "bytes", "used", "frames", "records", "problems"]);
    for segment in &log.segments {
        table.add_row(row![
            segment.file,
            segment.bytes,
            segment.used_bytes,
            segment.frames,
            segment.records,
            segment.problems.len()
        ]);
    }
    table
}

fn group_table(log: &LogReport) -> comfy_table::Table {
    let mut table =
        table(["group", "life", "purged", "checkpoint", "committed", "last (term/index)"]);
    let format = |id: Option<LogId>| format_option(id.map(format_log_id));
    for (group, state) in &log.groups {
        table.add_row(row![
            group,
            state.life,
            format(state.purged),
            format(state.checkpoint),
            format(state.committed),
            format(state.last)
        ]);
    }
    table
}
