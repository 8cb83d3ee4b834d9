//! The command line.

use clap::Parser;
use clap::builder::{PossibleValue, PossibleValuesParser};
use tracing_subscriber::filter::Targets;

use crate::faults::FAULTS;
use crate::stories::STORIES;

/// A run never frees its stories, sockets and killed processes.
const SECONDS_MAX: u64 = 3_600;

/// Runs the whole system under faults, and checks its guarantees. One seed gives one run.
#[derive(Clone, Debug, Parser)]
pub(crate) struct SimulationArgs {
    /// The first seed
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// How many seeds to run
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) seeds: u64,
    /// For how many simulated seconds faults and stories begin
    #[arg(long, default_value_t = 120, value_parser = clap::value_parser!(u64).range(1..=SECONDS_MAX))]
    pub(crate) seconds: u64,
    /// Inject only these faults
    #[arg(long, value_delimiter = ',', value_parser = fault_names())]
    pub(crate) faults: Vec<String>,
    /// Tell only these stories
    #[arg(long, value_delimiter = ',', value_parser = story_names())]
    pub(crate) stories: Vec<String>,
    /// Print the faults and the product's log, as in `info` or `warn,switchboard_sdk=debug`
    #[arg(long, value_name = "FILTER")]
    pub(crate) log: Option<Targets>,
    /// Run each seed again with logs on, and fail if its hash differs
    #[arg(long, conflicts_with = "log")]
    pub(crate) twice: bool,
    /// Run no further seed once one has failed
    #[arg(long)]
    pub(crate) fail_fast: bool,
    /// Run the first seed in this process, as for a debugger or a profiler
    #[arg(long, conflicts_with_all = ["seeds", "twice"])]
    pub(crate) in_process: bool,
}

fn fault_names() -> PossibleValuesParser {
    PossibleValuesParser::new(FAULTS.iter().map(|fault| PossibleValue::new(fault.name)))
}

fn story_names() -> PossibleValuesParser {
    PossibleValuesParser::new(STORIES.iter().map(|story| PossibleValue::new(story.name)))
}

impl SimulationArgs {
    /// The arguments that decide the run of a seed.
    pub(crate) fn words_for_seed(&self, seed: u64) -> Vec<String> {
        let mut words = vec![format!("--seed={seed}"), format!("--seconds={}", self.seconds)];
        for (option, names) in [("faults", &self.faults), ("stories", &self.stories)] {
            if !names.is_empty() {
                words.push(format!("--{option}={}", names.join(",")));
            }
        }
        words
    }
}

/// An empty selection stands for all names.
pub(crate) fn is_selected(selection: &[String], name: &str) -> bool {
    selection.is_empty() || selection.iter().any(|selected| selected == name)
}
