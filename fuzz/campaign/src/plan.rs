//! Divides a campaign into seeds.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum as _;
use serde::{Deserialize, Serialize};
use switchboard_harness::run_command;

use super::args::CampaignArgs;
use super::fault_kind::FaultKind;
use super::limits::{
    RECOVERY_TIMEOUT, SCENARIO_SHARDS, SEED_LENGTH_MAX, SEED_OVERTIME_MAX, SPREAD_SHARDS_MIN,
};
use super::scenario::Scenario;

const DEFAULT_PYTHON: &str = "python3";

/// Everything that the process of one seed needs to know. All paths are absolute.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct SeedPlan {
    pub(super) seed: u64,
    pub(super) episodes: EpisodeSource,
    pub(super) messages_per_second: u64,
    pub(super) shards: u32,
    /// True if the shards are doubled after half of the time for random episodes.
    pub(super) splits_halfway: bool,
    pub(super) is_short: bool,
    pub(super) binary: PathBuf,
    pub(super) planted_bug: Option<String>,
    /// The interpreter for the gateway of one's own.
    pub(super) python_gateway: PathBuf,
    /// The directory for the logs of the servers, if they are kept.
    pub(super) logs: Option<PathBuf>,
}

/// Where the episodes of a seed come from.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum EpisodeSource {
    /// New episodes begin for as long as `length`.
    Random {
        length: Duration,
        kinds: Vec<FaultKind>,
    },
    Scenario {
        scenario: Scenario,
        rounds: usize,
    },
}

impl SeedPlan {
    pub(super) fn scenario(&self) -> Option<Scenario> {
        match self.episodes {
            EpisodeSource::Random { .. } => None,
            EpisodeSource::Scenario { scenario, .. } => Some(scenario),
        }
    }

    /// The time after which the process of the seed counts as stuck.
    pub(super) fn timeout(&self) -> Duration {
        SEED_OVERTIME_MAX
            + match self.episodes {
                EpisodeSource::Random { length, .. } => length,
                EpisodeSource::Scenario { scenario, rounds } => {
                    RECOVERY_TIMEOUT * (scenario.round(self.is_short).len() * rounds) as u32
                }
            }
    }
}

pub(super) fn plan_seeds(args: &CampaignArgs, binary: &Path) -> Result<Vec<SeedPlan>> {
    check_shard_count(args)?;
    let (seeds, sources) = if args.short || !args.scenario.is_empty() {
        (args.seeds.unwrap_or(1), plan_scenarios(args))
    } else {
        plan_random_episodes(args).map(|(seeds, source)| (seeds, vec![source]))?
    };
    let binary = find_binary(binary)?;
    let python_gateway = args.python_gateway.as_deref().map(find_interpreter).transpose()?;
    let python_gateway = python_gateway.unwrap_or_else(|| DEFAULT_PYTHON.into());
    let logs = args.logs.as_deref().map(std::path::absolute).transpose()?;
    let plan = |episodes: &EpisodeSource, seed: u64| {
        let log_dir = match episodes {
            EpisodeSource::Scenario { scenario, .. } if !args.scenario.is_empty() => {
                format!("{}-seed-{seed}", scenario.name_and_help().0)
            }
            _ => format!("seed-{seed}"),
        };
        let splits_halfway = matches!(episodes, EpisodeSource::Random { .. })
            && args.shards.is_none()
            && args.only.is_empty()
            && !seed.is_multiple_of(2);
        let shards = match *episodes {
            EpisodeSource::Random { .. } if splits_halfway => 1,
            EpisodeSource::Scenario { scenario: Scenario::LostNodes, .. } => 1,
            EpisodeSource::Scenario { scenario, .. }
                if !args.short && scenario != Scenario::MoveCells =>
            {
                SCENARIO_SHARDS
            }
            _ => SPREAD_SHARDS_MIN,
        };
        SeedPlan {
            seed,
            episodes: episodes.clone(),
            messages_per_second: args.rate,
            shards: args.shards.unwrap_or(shards),
            splits_halfway,
            is_short: args.short,
            binary: binary.clone(),
            planted_bug: args.planted_bug.clone(),
            python_gateway: python_gateway.clone(),
            logs: logs.as_ref().map(|logs| logs.join(log_dir)),
        }
    };
    let seeds = (0..seeds).map(|index| args.seed.wrapping_add(index));
    Ok(seeds.flat_map(|seed| sources.iter().map(move |source| plan(source, seed))).collect())
}

fn check_shard_count(args: &CampaignArgs) -> Result<()> {
    let Some(shards) = args.shards else { return Ok(()) };
    let mut kinds = args.only.clone();
    for episode in args.scenario.iter().flat_map(|scenario| scenario.round(args.short)) {
        kinds.extend(episode.iter().map(|(kind, _)| *kind));
    }
    for kind in kinds {
        ensure!(
            shards >= SPREAD_SHARDS_MIN || !kind.spreads_shards(),
            "invalid shard count {shards}: {} needs {SPREAD_SHARDS_MIN} or more",
            kind.name_and_help().0
        );
    }
    Ok(())
}

fn plan_scenarios(args: &CampaignArgs) -> Vec<EpisodeSource> {
    let mut scenarios: BTreeSet<Scenario> = args.scenario.iter().copied().collect();
    if scenarios.is_empty() {
        scenarios.insert(Scenario::Mixed);
    }
    let plan = |scenario: Scenario| {
        let rounds = if args.short { 1 } else { scenario.default_rounds() };
        EpisodeSource::Scenario { scenario, rounds: args.rounds.map_or(rounds, |it| it as usize) }
    };
    scenarios.into_iter().map(plan).collect()
}

/// Returns the number of seeds, and the episodes of each.
fn plan_random_episodes(args: &CampaignArgs) -> Result<(u64, EpisodeSource)> {
    let total = Duration::from_secs_f64(args.hours * 3600.0);
    let seeds_min = total.as_secs().div_ceil(SEED_LENGTH_MAX.as_secs()).max(1);
    let seeds = args.seeds.unwrap_or(seeds_min);
    ensure!(seeds >= seeds_min, "{seeds} seeds are too few: these hours need {seeds_min} or more");
    let mut kinds = args.only.clone();
    if kinds.is_empty() {
        kinds.extend(FaultKind::value_variants().iter().filter(|kind| !kind.is_procedure()));
    }
    Ok((seeds, EpisodeSource::Random { length: total.div_f64(seeds as f64), kinds }))
}

fn find_binary(path: &Path) -> Result<PathBuf> {
    let found = path.canonicalize().with_context(|| format!("cannot find {}", path.display()))?;
    ensure!(found.is_file(), "{} is not a file: name a Switchboard binary", path.display());
    Ok(found)
}

/// Fails if the campaign needs the machine's own Python, and that lacks a package.
pub(super) fn check_default_python(args: &CampaignArgs) -> Result<()> {
    if args.python_gateway.is_none() {
        find_interpreter(Path::new(DEFAULT_PYTHON))?;
    }
    Ok(())
}

/// Follows no link, because the path of the link selects a virtual environment.
fn find_interpreter(name: &Path) -> Result<PathBuf> {
    let imports = "import grpc, grpc_reflection, jwt, sys; print(sys.executable)";
    let path = run_command(Command::new(name).args(["-I", "-c", imports])).with_context(|| {
        format!("{} is not a Python with grpcio, grpcio-reflection and pyjwt", name.display())
    })?;
    Ok(path.trim().into())
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, Command, FromArgMatches as _};

    use super::*;

    fn plan(arguments: &[&str]) -> Result<Vec<SeedPlan>> {
        let command = CampaignArgs::augment_args(Command::new("faults").no_binary_name(true));
        let args = CampaignArgs::from_arg_matches(&command.try_get_matches_from(arguments)?)?;
        plan_seeds(&args, &std::env::current_exe()?)
    }

    #[test]
    fn hours_are_divided_among_seeds() {
        let plans = plan(&["--hours", "0.5"]).unwrap();
        let seconds = |plan: &SeedPlan| (plan.timeout() - SEED_OVERTIME_MAX).as_secs();
        let plans = plans.iter().map(|it| (it.seed, seconds(it)));
        assert_eq!(plans.collect::<Vec<_>>(), [(1, 600), (2, 600), (3, 600)]);
    }

    #[test]
    fn odd_seeds_begin_with_one_shard_and_split_it_unless_shards_or_faults_are_chosen() {
        for (arguments, shards, splits_halfway) in [
            (&["--seed=1"][..], 1, true),
            (&["--seed=2"], 4, false),
            (&["--shards=1"], 1, false),
            (&["--only=kill"], 4, false),
            (&["--short"], 4, false),
            (&["--short", "--shards=1"], 1, false),
        ] {
            let plans = plan(arguments).unwrap();
            assert_eq!(plans[0].shards, shards, "{arguments:?}");
            assert_eq!(plans[0].splits_halfway, splits_halfway, "{arguments:?}");
        }
    }

    #[test]
    fn each_scenario_runs_once_with_each_seed_and_has_logs_of_its_own() {
        let names = "backup,lost-disk,backup";
        let plans = plan(&["--scenario", names, "--seeds", "2", "--logs", "/logs"]).unwrap();
        let logs: Vec<_> = plans.iter().map(|it| it.logs.clone().unwrap()).collect();
        let names = ["lost-disk-seed-1", "backup-seed-1", "lost-disk-seed-2", "backup-seed-2"];
        assert_eq!(logs, names.map(|name| Path::new("/logs").join(name)));
    }

    #[test]
    fn the_short_form_has_one_round_and_few_shards() {
        for (arguments, scenario, rounds, shards, rate) in [
            (&["--short"][..], Scenario::Mixed, 1, 4, 5),
            (&["--short", "--scenario", "move-shard"], Scenario::MoveShard, 1, 4, 20),
            (&["--scenario", "move-shard"], Scenario::MoveShard, 5, 16, 20),
            (&["--scenario", "move-cells"], Scenario::MoveCells, 1, 4, 20),
            (&["--scenario", "lost-nodes"], Scenario::LostNodes, 1, 1, 20),
            (&["--scenario=backup", "--rounds=7", "--shards=8"], Scenario::Backup, 7, 8, 20),
        ] {
            let [plan] = &plan(arguments).unwrap()[..] else { panic!("{arguments:?}") };
            assert_eq!(plan.episodes, EpisodeSource::Scenario { scenario, rounds });
            assert_eq!((plan.shards, plan.messages_per_second), (shards, rate), "{arguments:?}");
        }
    }

    #[test]
    fn invalid_options_are_refused() {
        for (arguments, error) in [
            (&["--hours", "0"][..], "above 0"),
            (&["--hours", "NaN"], "above 0"),
            (&["--hours", "1", "--seeds", "2"], "need 6 or more"),
            (&["--scenario", "backup", "--hours", "1"], "cannot be used with"),
            (&["--rounds", "2"], "--scenario"),
            (&["--shards", "12"], "power of two"),
            (&["--shards=1", "--only=kill,move-cells"], "move-cells needs 4 or more"),
            (&["--shards=2", "--scenario=grow-shrink"], "grow-shrink needs 4 or more"),
            (&["--python-gateway", "/"], "not a Python"),
        ] {
            let refusal = plan(arguments).unwrap_err().to_string();
            assert!(refusal.contains(error), "{arguments:?}: {refusal}");
        }
    }
}
