//! Runs the seeds of a campaign and writes its report.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::ValueEnum as _;
use parking_lot::Mutex;

use super::args::{CampaignArgs, PlotFaultsArgs};
use super::plan::{SeedPlan, check_default_python, plan_seeds};
use super::results::{CampaignSummary, SeedRecord, render_report};
use super::sandbox::{check_machine, run_in_sandbox};
use super::scenario::Scenario;

/// Runs a campaign against the Switchboard binary that `find_binary` returns. Fails if a guarantee
/// was broken or a seed did not finish.
///
/// Each seed runs this executable again as `fault-seed PLAN`, which must call
/// [`run_seed_process`](crate::run_seed_process).
pub fn run_campaign(args: &CampaignArgs, find_binary: fn() -> Result<PathBuf>) -> Result<()> {
    if args.list_scenarios {
        print_scenarios();
        return Ok(());
    }
    let plans = plan_seeds(args, &find_binary()?)?;
    match check_machine().and_then(|()| check_default_python(args)) {
        Err(lack) if args.short => {
            for scenario in plans.iter().filter_map(SeedPlan::scenario) {
                println!("skipped: scenario {}: {lack:#}", scenario.name_and_help().0);
            }
            return Ok(());
        }
        checked => checked?,
    }
    // Files are written before the first seed and after each one. So a wrong path fails at once,
    // and an interrupted campaign keeps the results that it has.
    let save = |records: &[SeedRecord]| {
        if let Some(json) = &args.json {
            write_file(json, &serde_json::to_string(records)?)?;
        }
        write_file(&args.report, &render_report(records))
    };
    save(&[])?;
    let waiting = Mutex::new(plans.iter());
    let records = Mutex::new(Vec::new());
    let next_plan = || waiting.lock().next();
    std::thread::scope(|scope| {
        for _ in 0..args.parallel {
            scope.spawn(|| {
                while let Some(plan) = next_plan() {
                    let record = record_seed(plan);
                    let mut records = records.lock();
                    records.push(record);
                    records.sort_by_key(|record| (record.scenario, record.seed));
                    // An error that lasts is returned by the last write below.
                    let _ = save(&records);
                }
            });
        }
    });
    let records = records.into_inner();
    save(&records)?;
    print_verdicts(&records, &args.report)
}

fn print_scenarios() {
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.set_header(["scenario", "rounds", "what happens"]);
    for scenario in Scenario::value_variants() {
        let (name, help) = scenario.name_and_help();
        table.add_row([name, scenario.default_rounds().to_string(), help]);
    }
    println!("{}", table.trim_fmt());
}

fn record_seed(plan: &SeedPlan) -> SeedRecord {
    run_in_sandbox(plan).unwrap_or_else(|error| SeedRecord {
        error: Some(format!("{error:#}")),
        ..SeedRecord::new(plan)
    })
}

/// Writes one report for campaigns that have run before. Fails like [`run_campaign`].
pub fn plot_campaigns(args: &PlotFaultsArgs) -> Result<()> {
    let mut records = Vec::new();
    for path in &args.json {
        let text =
            std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
        let read = serde_json::from_slice::<Vec<SeedRecord>>(&text);
        records.extend(read.with_context(|| format!("{} is not a campaign", path.display()))?);
    }
    write_file(&args.report, &render_report(&records))?;
    print_verdicts(&records, &args.report)
}

fn write_file(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

fn print_verdicts(records: &[SeedRecord], report: &Path) -> Result<()> {
    let summary = CampaignSummary::new(records);
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.set_header(["guarantee", "verdict", "checks", "violations"]);
    for row in &summary.guarantees {
        let checks = row.tally.checks.to_string();
        let violations = row.tally.violations.to_string();
        table.add_row([row.guarantee.title(), row.verdict().word(), &checks, &violations]);
    }
    println!("{table}\nreport: {}", report.display());
    for problem in &summary.problems {
        println!("{problem}");
    }
    ensure!(summary.has_passed(), "{}", summary.headline());
    Ok(())
}
