//! `log inspect DIR`

use std::path::{Path, PathBuf};

use clap::Args;
use serde::Serialize;
use switchboard_engine::fs::RealFiles;
use switchboard_engine::log::GroupState;
use switchboard_engine::log::inspect::{
    self, FrameReport, LogReport, Problem, RecordReport, SegmentReport,
};
use switchboard_engine::{GroupId, LogId};
use switchboard_output::format::{format_id, format_option};
use switchboard_output::{CommandError, OutputFormat, object, print_json_line, row, table};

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
    pub(super) fn run(self, output: OutputFormat) -> Result<(), CommandError> {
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
