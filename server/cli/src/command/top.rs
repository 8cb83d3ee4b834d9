//! `top`: a live view of a cluster.
//!
//! ```text
//!  store ──poll──▶ PollResult ──▶ ClusterSample ──next──▶ keeps the last figures of silent nodes
//!                                       │ compute_apply_rates(before, after)
//!                                       ▼
//!                     view (on a terminal) or print_sample
//! ```
//!
//! All figures come from the store.

mod content;
mod load;
mod panes;
mod rates;
mod sample;
mod terminal;
#[cfg(test)]
mod test_cluster;
mod view;

use std::{io::IsTerminal, time::Duration};

use clap::Args;
use comfy_table::Table;
use panes::Pane;
use sample::ClusterSample;
use switchboard_loadgen::options::seconds_between;
use switchboard_output::{CommandError, OutputFormat, format::format_bytes, row, table};
use switchboard_process::telemetry::printable_line;

use super::store_client::StoreArgs;
use crate::command::{cluster_poll::poll_once_with_load, store_figures::describe_store};

/// Shortest and longest time between two samples, in seconds. Each sample asks every node.
const INTERVAL_SECONDS: (f64, f64) = (0.1, 3_600.0);

/// Watch the keys, traffic, nodes, shards, gateways, moves and load of a cluster
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard top
  switchboard top --store 10.0.0.2:7400 --interval 5
  switchboard top --once
  switchboard top --once --output json

Keys: n, s, g, m, b, c or Tab select a part, arrows and PgUp, PgDn scroll, space pauses, q or Esc
quits. A node that does not answer is dimmed and keeps its last figures. If standard output is not a
terminal, one sample is printed. A single sample has no rate of log entries.

The output has the busiest keys and users, and the key of a session is a secret.")]
pub(crate) struct TopCommand {
    /// Time between samples, in seconds or with a unit; from 0.1 to 3600
    #[arg(long, value_name = "TIME", default_value_t = 1.0, value_parser = parse_interval)]
    interval: f64,
    /// Print one sample and exit
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    store: StoreArgs,
}

impl TopCommand {
    pub(crate) async fn run(self, output: OutputFormat) -> Result<(), CommandError> {
        let reason = match (self.once, output) {
            (true, _) => None,
            (false, OutputFormat::Json) => Some("the output format is JSON"),
            (false, OutputFormat::Table) if !std::io::stdout().is_terminal() => {
                Some("standard output is not a terminal")
            }
            (false, OutputFormat::Table) => {
                let interval = Duration::from_secs_f64(self.interval);
                return terminal::run(&self.store, interval).await;
            }
        };
        if let Some(reason) = reason {
            eprintln!("{reason}: printing one sample, as with --once");
        }
        print_sample(&self.store, output).await
    }
}

fn parse_interval(text: &str) -> Result<f64, String> {
    let (min, max) = INTERVAL_SECONDS;
    seconds_between(min, max)(text)
}

/// Polls the store once and prints the result.
async fn print_sample(store: &StoreArgs, output: OutputFormat) -> Result<(), CommandError> {
    let client = store.connect_to_majority().await?;
    let sample = ClusterSample::new(poll_once_with_load(&client).await);
    if let Some(error) = &sample.faults.store {
        return Err(CommandError::new(error.clone()));
    }
    output.print(&sample, |sample| {
        let mut text = format!("{}\n{}", describe_store(&sample.store), totals_table(sample));
        let panes = Pane::ALL.map(|pane| pane.content(sample, None));
        for content in panes.into_iter().filter(|content| !content.rows.is_empty()) {
            let mut table = table(content.header);
            table.add_rows(content.rows.into_iter().map(|(_, cells)| cells));
            text += &format!("\n{table}");
        }
        for alarm in &sample.totals.alarms {
            text += &format!("\nalarm: {}", printable_line(alarm));
        }
        text
    })
}

fn totals_table(sample: &ClusterSample) -> Table {
    let totals = &sample.totals;
    let or_unknown = |value: Option<String>| value.unwrap_or_else(|| "unknown".to_owned());
    let mut columns = vec!["nodes up", "shards led", "moves", "alarms"];
    let mut cells = Vec::from(row![
        format!("{}/{}", totals.nodes_up, totals.nodes),
        format!("{}/{}", totals.shards_with_leader, totals.shards),
        or_unknown(totals.moves.map(|count| count.to_string())),
        totals.alarms.len()
    ]);
    if sample.store.has_messenger {
        columns.extend(["sessions", "messages", "bytes", "connections"]);
        cells.extend(row![
            totals.sessions,
            totals.messages,
            format_bytes(totals.message_bytes),
            or_unknown(totals.connections.map(|count| count.to_string()))
        ]);
    }
    let mut table = table(columns);
    table.add_row(cells);
    table
}

#[cfg(test)]
mod tests {
    use super::{
        test_cluster::{TestNode, poll_result},
        *,
    };

    #[test]
    fn an_interval_has_bounds() {
        assert_eq!(parse_interval("0.1"), Ok(0.1));
        assert_eq!(parse_interval("3600"), Ok(3_600.0));
        for wrong in ["", "x", "0", "0.09", "-1", "3601", "inf", "NaN"] {
            assert!(parse_interval(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn totals_distinguish_zero_from_unknown() {
        let sample = ClusterSample::new(poll_result(1, &[TestNode::new(1).applied(70)]));
        let text = totals_table(&sample).to_string();
        assert!(text.contains("1/1") && text.contains("2/2"), "{text}");
        assert!(text.contains("140") && text.contains("35.0 KiB"), "{text}");
        let mut result = poll_result(1, &[TestNode::new(1)]);
        result.moves = Err("no leader".to_owned());
        let text = totals_table(&ClusterSample::new(result)).to_string();
        assert!(text.contains("unknown"), "{text}");
    }
}
