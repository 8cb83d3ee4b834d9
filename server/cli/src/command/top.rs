//! `top`: a live view of a cluster.
//!
//! ```text
//!  store ──poll──▶ PollResult ──▶ ClusterSample ──next──▶ keeps the last figures of silent nodes
//!                                       │ compute_apply_rates(before, after)
//!                                       ▼
//!                     view (on a terminal) or print (one sample)
//! ```
//!
//! All figures come from the store; none is estimated.

mod panes;
mod print;
mod rates;
mod sample;
mod terminal;
#[cfg(test)]
mod test_cluster;
mod view;

use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use switchboard_loadgen::options::seconds_between;
use switchboard_output::{CommandError, OutputFormat};

use super::store_client::StoreArgs;

/// Shortest and longest time between two samples, in seconds. Each sample asks every node.
const INTERVAL_SECONDS: (f64, f64) = (0.1, 3_600.0);

/// Watch the keys, traffic, nodes, shards, gateways and moves of a cluster
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard top
  switchboard top --store 10.0.0.2:7400 --interval 5
  switchboard top --once
  switchboard top --once --output json

Keys: n, s, g, m or Tab select a part, arrows and PgUp, PgDn scroll, space pauses, q or Esc quits.
A node that does not answer is dimmed and keeps its last figures. If standard output is not a
terminal, one sample is printed. A single sample has no rate of log entries.")]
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
        print::print_sample(&self.store, output).await
    }
}

fn parse_interval(text: &str) -> Result<f64, String> {
    let (min, max) = INTERVAL_SECONDS;
    seconds_between(min, max)(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_has_bounds() {
        assert_eq!(parse_interval("0.1"), Ok(0.1));
        assert_eq!(parse_interval("3600"), Ok(3_600.0));
        for wrong in ["", "x", "0", "0.09", "-1", "3601", "inf", "NaN"] {
            assert!(parse_interval(wrong).is_err(), "{wrong}");
        }
    }
}
