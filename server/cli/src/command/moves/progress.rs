//! Shows the progress of moves: bars on a terminal, lines on standard error elsewhere, and JSON
//! lines on standard output for programs.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{MultiProgress, ProgressBar};
use serde::Serialize;
use switchboard_api::v1::{self, MoveInfo, MoveStep};
use switchboard_output::{CommandError, OutputFormat, print_json_line, progress_style};
use switchboard_process::telemetry;
use switchboard_sdk::Client;

use super::{MoveStatus, PlannedMove, step_name};

/// Interval between lines about a move that stays at the same step.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// The progress of several moves.
pub(in crate::command) struct MoveProgress {
    display: ProgressDisplay,
    total: usize,
    ended: usize,
    /// The size of each shard, to estimate how much is left.
    shard_bytes: BTreeMap<u32, u64>,
}

enum ProgressDisplay {
    Bars { all: MultiProgress, total: ProgressBar, moves: BTreeMap<PlannedMove, ProgressBar> },
    Lines { last: BTreeMap<PlannedMove, PrintedLine> },
    Json { last: BTreeMap<PlannedMove, MoveEvent> },
}

struct PrintedLine {
    /// The start of `text`, without the figures.
    step: String,
    text: String,
    at: Instant,
}

/// A JSON line about the progress of a move.
#[derive(Debug, Clone, PartialEq, Serialize)]
struct MoveEvent {
    event: &'static str,
    #[serde(flatten)]
    status: MoveStatus,
    /// An estimate of the bytes to send.
    bytes_total: u64,
}

/// A JSON line about the end of a move.
#[derive(Debug, Serialize)]
struct MoveEndEvent {
    event: &'static str,
    #[serde(flatten)]
    replica: PlannedMove,
    outcome: &'static str,
    ended: usize,
    total: usize,
}

impl MoveProgress {
    pub(in crate::command) async fn new(
        client: &Client,
        output: OutputFormat,
        total: usize,
    ) -> MoveProgress {
        let display = match output {
            OutputFormat::Json => ProgressDisplay::Json { last: BTreeMap::new() },
            OutputFormat::Table if std::io::stderr().is_terminal() => {
                ProgressDisplay::with_bars(total)
            }
            OutputFormat::Table => ProgressDisplay::Lines { last: BTreeMap::new() },
        };
        // Errors are ignored: the node list is needed only for the size estimates.
        let nodes = client.list_nodes().await.unwrap_or_default();
        MoveProgress { display, total, ended: 0, shard_bytes: shard_bytes(&nodes) }
    }

    /// Shows the state of moves in progress.
    pub(super) fn update<'a>(
        &mut self,
        moves: impl Iterator<Item = &'a MoveInfo>,
    ) -> Result<(), CommandError> {
        for info in moves {
            let shard = PlannedMove::from(info).shard;
            let bytes_total = self.shard_bytes.get(&shard).copied().unwrap_or(0);
            self.display.update(info, bytes_total)?;
        }
        Ok(())
    }

    /// Shows that a move has ended.
    pub(super) fn end_move(
        &mut self,
        planned: PlannedMove,
        outcome: &'static str,
    ) -> Result<(), CommandError> {
        self.ended += 1;
        let ended = self.ended;
        let total = self.total.max(self.ended);
        match &mut self.display {
            ProgressDisplay::Bars { total, moves, .. } => {
                if let Some(bar) = moves.remove(&planned) {
                    bar.finish_and_clear();
                }
                total.set_position(ended as u64);
            }
            ProgressDisplay::Lines { last } => {
                last.remove(&planned);
                eprintln!("{planned}: {outcome} ({ended} of {total})");
            }
            ProgressDisplay::Json { last } => {
                last.remove(&planned);
                let event = "ended";
                let replica = planned;
                print_json_line(&MoveEndEvent { event, replica, outcome, ended, total })?;
            }
        }
        Ok(())
    }

    /// Removes the bars from the terminal before the result is printed.
    pub(super) fn clear(&self) {
        if let ProgressDisplay::Bars { total, moves, .. } = &self.display {
            moves.values().for_each(ProgressBar::finish_and_clear);
            total.finish_and_clear();
        }
    }
}

impl ProgressDisplay {
    fn with_bars(moves: usize) -> ProgressDisplay {
        let all = MultiProgress::new();
        let total = all.add(ProgressBar::new(moves as u64));
        total.set_style(progress_style("{pos} of {len} replicas moved, {elapsed_precise}"));
        total.enable_steady_tick(Duration::from_millis(500));
        ProgressDisplay::Bars { all, total, moves: BTreeMap::new() }
    }

    fn update(&mut self, info: &MoveInfo, bytes_total: u64) -> Result<(), CommandError> {
        let planned = PlannedMove::from(info);
        match self {
            ProgressDisplay::Bars { .. } if info.step() == MoveStep::MoveWaiting => {}
            ProgressDisplay::Bars { all, moves, .. } => {
                let bar = moves.entry(planned).or_insert_with(|| all.add(new_move_progress_bar()));
                let sent = info.snapshot_bytes.max(bar.position());
                let length = bytes_total.max(sent);
                let is_sent = info.step() > MoveStep::MoveCatchingUp;
                bar.set_length(length);
                bar.set_position(if is_sent { length } else { sent });
                bar.set_message(format_progress_line(info));
            }
            ProgressDisplay::Lines { last } => {
                let text = format_progress_line(info);
                let step = format_step(info);
                let is_due = last.get(&planned).is_none_or(|line| {
                    line.step != step || (line.text != text && line.at.elapsed() >= LINE_INTERVAL)
                });
                if is_due {
                    telemetry::print(&text);
                    last.insert(planned, PrintedLine { step, text, at: Instant::now() });
                }
            }
            ProgressDisplay::Json { last } => {
                let event = MoveEvent { event: "move", status: info.into(), bytes_total };
                if last.get(&planned) != Some(&event) {
                    print_json_line(&event)?;
                    last.insert(planned, event);
                }
            }
        }
        Ok(())
    }
}

fn new_move_progress_bar() -> ProgressBar {
    let template = "  {msg} {bar:20} {bytes}/{total_bytes} {bytes_per_sec} {eta}";
    ProgressBar::new(0).with_style(progress_style(template))
}

fn format_step(info: &MoveInfo) -> String {
    let mut text = format!("{}: {}", PlannedMove::from(info), step_name(info));
    if !info.stalled.is_empty() {
        text += &format!(" (stalled: {})", info.stalled);
    }
    text
}

/// The step of a move, followed by figures that change continuously.
fn format_progress_line(info: &MoveInfo) -> String {
    let mut text = format_step(info);
    if info.step() == MoveStep::MoveCatchingUp && info.last_index > 0 {
        text += &format!(", entry {} of {}", info.matched_index, info.last_index);
    }
    if info.snapshot_bytes > 0 {
        text += &format!(", {:.1} MiB sent", info.snapshot_bytes as f64 / f64::from(1 << 20));
    }
    text
}

/// The size of each shard, according to the replica that has the most.
pub(in crate::command) fn shard_bytes(
    nodes: &[v1::list_nodes_response::Node],
) -> BTreeMap<u32, u64> {
    let mut bytes = BTreeMap::new();
    for status in nodes.iter().filter_map(|node| node.status.as_ref()) {
        for shard in &status.shards {
            let highest = bytes.entry(shard.shard).or_insert(0);
            *highest = shard.data_bytes.max(*highest);
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_move_info() -> MoveInfo {
        MoveInfo {
            replica: Some(PlannedMove { shard: 3, from: 1, to: 4 }.into()),
            step: MoveStep::MoveCatchingUp.into(),
            matched_index: 5,
            last_index: 90,
            snapshot_bytes: 3 << 20,
            ..MoveInfo::default()
        }
    }

    #[test]
    fn a_line_shows_the_step_and_why_a_move_is_stalled() {
        let mut info = sample_move_info();
        let line = "shard 3: 1 -> 4: catching up, entry 5 of 90, 3.0 MiB sent";
        assert_eq!(format_progress_line(&info), line);
        assert_eq!(format_step(&info), "shard 3: 1 -> 4: catching up");
        info.stalled = "node 4 does not answer".to_owned();
        assert!(format_progress_line(&info).contains("(stalled: node 4 does not answer)"));
        info.aborting = true;
        assert!(format_progress_line(&info).contains("being undone"));
    }

    #[test]
    fn an_event_is_one_json_object() {
        let event =
            MoveEvent { event: "move", status: (&sample_move_info()).into(), bytes_total: 9 << 20 };
        let json = serde_json::to_value(event).unwrap();
        assert_eq!(json["event"], "move");
        assert_eq!(json["step"], "catching up");
        assert_eq!(json["bytes_total"], 9 << 20);
    }
}
