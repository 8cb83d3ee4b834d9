//! The report: measures rows, prints their entries as a table, and writes JSON, Markdown and
//! plots.

mod headlines;
mod markdown;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use comfy_table::{Cell, CellAlignment, Color, Table, presets};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::entry::{ReportEntry, format_number};
use crate::measure::Throughput;
use crate::rows::{ROWS, ReportRow, find_row};
use crate::run::{BenchRun, read_file, write_file};
use crate::{deployment, plot};

/// The files of a report. They are written after each row.
#[derive(Debug, Default, clap::Args)]
pub struct ReportFiles {
    /// Also write the report to this file, as JSON
    #[arg(long)]
    json: Option<PathBuf>,
    /// Also write the figures and their peers to this file, as Markdown without targets
    #[arg(long)]
    markdown: Option<PathBuf>,
    /// Also write plots to this directory, one SVG file per row
    #[arg(long)]
    plots: Option<PathBuf>,
}

/// Measures the rows with these names, or all rows if none is named. Prints and writes what
/// could be measured, even if some rows failed.
pub fn run_report(run: &BenchRun, names: &[String], files: &ReportFiles) -> Result<()> {
    let rows = find_rows(names)?;
    // Rows that need no binary can run without one.
    if let Ok(binary) = deployment::binary() {
        deployment::warn_if_unoptimized(&binary);
    }
    // The devices of a row need more files than the usual soft limit allows. Peers inherit it.
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?;
    measure_rows(run, &rows, files)
}

/// Fills the tables and the chart of a Markdown page with the entries of reports that were saved as
/// JSON. A row of a later report replaces that of an earlier one.
pub fn fill_page(reports: &[PathBuf], page: &Path) -> Result<()> {
    let mut entries: Vec<ReportEntry> = Vec::new();
    for report in reports {
        let later: Vec<ReportEntry> = serde_json::from_str(&read_file(report)?)
            .with_context(|| format!("{} is not a report of this version", report.display()))?;
        entries.retain(|entry| later.iter().all(|new| new.row() != entry.row()));
        entries.extend(later);
    }
    let text = markdown::fill_page(&read_file(page)?, &entries)?;
    match headlines::fill_headlines(&text, &entries)? {
        Some(filled) => {
            write_file(&page.with_file_name(filled.chart_file), &filled.chart)?;
            write_file(page, &filled.page)
        }
        None => write_file(page, &text),
    }
}

fn measure_rows(run: &BenchRun, rows: &[&ReportRow], files: &ReportFiles) -> Result<()> {
    let mut entries = Vec::new();
    let mut failures = Vec::new();
    for row in rows {
        run.print_progress(format_args!("{}: {}", row.id, row.name));
        match (row.measure)(run) {
            Ok(measured) => entries.extend(measured),
            Err(error) => {
                run.print_progress(format_args!("{} failed: {error:#}", row.id));
                failures.push(format!("{}: {error:#}", row.id));
            }
        }
        if let Err(error) = files.write(row, &entries) {
            failures.push(format!("{}: {error:#}", row.id));
        }
    }
    run.print_progress("done");
    println!("{}", format_table(&entries));
    if !failures.is_empty() {
        bail!("some rows failed: {}", failures.join("; "));
    }
    Ok(())
}

impl ReportFiles {
    /// Writes all entries so far, and the plot of `row`, such as `c1.svg`.
    fn write(&self, row: &ReportRow, entries: &[ReportEntry]) -> Result<()> {
        if let Some(path) = &self.json {
            write_file(path, &(serde_json::to_string_pretty(entries)? + "\n"))?;
        }
        let mut entries: Vec<&ReportEntry> = entries.iter().collect();
        if let Some(path) = &self.markdown {
            write_file(path, &markdown::format_sections(&entries)?)?;
        }
        entries.retain(|entry| entry.row() == row.id);
        if let Some(dir) = &self.plots
            && !entries.is_empty()
        {
            std::fs::create_dir_all(dir)?;
            let svg = plot::plot_entries(&format!("{} {}", row.id, row.name), &entries);
            write_file(&dir.join(format!("{}.svg", row.id.to_lowercase())), &svg)?;
        }
        Ok(())
    }
}

fn find_rows(names: &[String]) -> Result<Vec<&'static ReportRow>> {
    if names.is_empty() {
        return Ok(ROWS.iter().collect());
    }
    names.iter().map(|name| find_row(name)).collect()
}

fn format_table(entries: &[ReportEntry]) -> String {
    const LATENCY: &str = "p50 / p99, ms";
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    let own = ["id", "figure", "value", "unit", LATENCY, "target", ""];
    table.set_header([&own[..], &["peer", "value", LATENCY, "ratio"]].concat());
    for column in [2, 4, 8, 9, 10] {
        if let Some(column) = table.column_mut(column) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    for entry in entries {
        let (verdict, color) = match entry.is_reached {
            Some(true) => ("ok", Color::Green),
            Some(false) => ("MISSED", Color::Red),
            None => ("", Color::Reset),
        };
        table.add_row([
            Cell::new(&entry.id),
            Cell::new(&entry.description),
            Cell::new(format_number(entry.value)),
            Cell::new(&entry.unit),
            Cell::new(format_latency(entry.load)),
            Cell::new(entry.target.as_deref().unwrap_or_default()),
            Cell::new(verdict).fg(color),
            Cell::new(format_peer(entry)),
            Cell::new(entry.peer_value.map(format_number).unwrap_or_default()),
            Cell::new(format_latency(entry.peer_load)),
            Cell::new(entry.ratio.map(|ratio| format!("{ratio:.2} x")).unwrap_or_default()),
        ]);
    }
    table.to_string()
}

fn format_latency(load: Option<Throughput>) -> String {
    let format = |load: Throughput| [load.p50_ms, load.p99_ms].map(format_number).join(" / ");
    load.map(format).unwrap_or_default()
}

fn format_peer(entry: &ReportEntry) -> String {
    let name = entry.peer_name().unwrap_or_default();
    entry.peer_error.as_ref().map_or_else(|| name.to_owned(), |error| format!("{name} ({error})"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::cost;

    #[test]
    fn each_row_is_found_by_its_name_and_by_its_id() {
        for row in ROWS {
            assert_eq!(find_row(row.name).unwrap().id, row.id);
            assert_eq!(find_row(&row.id.to_lowercase()).unwrap().name, row.name);
        }
        assert!(find_row("web").unwrap_err().to_string().contains("web-traffic"));
    }

    #[test]
    fn a_row_is_saved_before_the_next_one_starts() {
        let dir = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
        let json = dir.path().join("report.json");
        let measure = |_: &BenchRun| Ok(vec![cost("C1.missing", "", f64::NAN, "")]);
        let read_saved = |run: &BenchRun| -> Result<Vec<ReportEntry>> {
            let saved = read_file(&run.dir().join("report.json"))?;
            bail!("saved: {}", serde_json::from_str::<Vec<ReportEntry>>(&saved)?[0].id)
        };
        let first = ReportRow { id: "C1", name: "", measure };
        let second = ReportRow { id: "C2", name: "", measure: read_saved };
        let run = BenchRun::new(dir.path().to_owned(), true).unwrap();
        let files = ReportFiles { json: Some(json), ..ReportFiles::default() };
        let error = measure_rows(&run, &[&first, &second], &files).unwrap_err();
        assert_eq!(error.to_string(), "some rows failed: C2: saved: C1.missing");
    }
}
