//! Formats entries as Markdown tables for users: each figure beside its peers, without targets.
//!
//! Neighbouring entries with the same description form one comparison, whose best values are bold.

use anyhow::{Context as _, Result, ensure};

use crate::entry::{ReportEntry, format_number};
use crate::measure::Throughput;
use crate::rows::find_row;

/// Starts the tables in a page. The ids of their entries follow, and then `-->`.
const TABLES_START: &str = "<!-- figures:";
pub(super) const TABLES_END: &str = "<!-- end of figures -->";
/// Values that differ by less than this factor are a tie.
const TIE: f64 = 1.03;

/// A system's name with its figures, or with the reason why it has none.
type Competitor<'a, T> = (&'a str, Result<T, &'a str>);

/// Returns the tables of each row under the row's name.
pub(super) fn format_sections(entries: &[&ReportEntry]) -> Result<String> {
    let mut sections = Vec::new();
    for row_entries in entries.chunk_by(|one, next| one.row() == next.row()) {
        let row = find_row(row_entries[0].row())?;
        sections.push(format!("## {}\n\n{}", row.name, format_tables(row_entries)));
    }
    Ok(sections.join("\n"))
}

/// Returns a table of the entries that are loads, and a table of the others.
fn format_tables(entries: &[&ReportEntry]) -> String {
    let (loads, others): (Vec<&ReportEntry>, Vec<_>) =
        entries.iter().partition(|entry| entry.load.is_some());
    let tables = [
        format_table(
            "| load | system | per second | p50, ms | p99, ms | CPU each, us |\n\
             |---|---|--:|--:|--:|--:|\n",
            &loads,
            format_loads,
        ),
        format_table("| figure | Switchboard | beside |\n|---|--:|---|\n", &others, format_values),
    ];
    tables.into_iter().flatten().collect::<Vec<_>>().join("\n")
}

/// Replaces the tables between the markers of a page. In a marker, `C5.rate` names one entry, and
/// `C5.rate*` also those whose ids go on with a dot.
pub(super) fn fill_page(page: &str, entries: &[ReportEntry]) -> Result<String> {
    let mut filled = String::new();
    let mut rest = page;
    while let Some((before, marker)) = rest.split_once(TABLES_START) {
        let (ids, tables) = marker.split_once("-->").context("a marker has no `-->`")?;
        let end = tables.split_once(TABLES_END);
        rest = end.with_context(|| format!("`{TABLES_END}` is missing after{ids}"))?.1;
        let mut chosen = Vec::new();
        for pattern in ids.split_whitespace() {
            let count = chosen.len();
            chosen.extend(entries.iter().filter(|entry| is_match(pattern, &entry.id)));
            ensure!(chosen.len() > count, "the report has no entry {pattern}: measure its row");
        }
        let tables = format_tables(&chosen);
        filled += &format!("{before}{TABLES_START}{ids}-->\n\n{tables}\n{TABLES_END}");
    }
    Ok(filled + rest)
}

fn is_match(pattern: &str, id: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(stem) => {
            id.strip_prefix(stem).is_some_and(|end| end.is_empty() || end.starts_with('.'))
        }
        None => id == pattern,
    }
}

fn format_table(
    head: &str,
    entries: &[&ReportEntry],
    format_comparison: fn(&[&ReportEntry]) -> String,
) -> Option<String> {
    let comparisons = entries.chunk_by(|one, next| {
        one.description == next.description && (one.load.is_some() || one.system == next.system)
    });
    let lines: String = comparisons.map(format_comparison).collect();
    (!lines.is_empty()).then(|| format!("{head}{lines}"))
}

/// Lists Switchboard's layouts and then the peers, each once.
fn list_competitors<'a, T>(
    entries: &[&'a ReportEntry],
    own: fn(&ReportEntry) -> Option<T>,
    peer: fn(&ReportEntry) -> Option<T>,
) -> Vec<Competitor<'a, T>> {
    let ours = entries.iter().map(|entry| (&*entry.system, own(entry).ok_or("not measured")));
    let peers = entries.iter().filter_map(|entry| {
        let error = entry.peer_error.as_deref().unwrap_or("not measured");
        Some((entry.peer_name()?, peer(entry).ok_or(error)))
    });
    let mut competitors: Vec<Competitor<'a, T>> = Vec::new();
    for competitor in ours.chain(peers) {
        if competitors.iter().all(|(name, _)| *name != competitor.0) {
            competitors.push(competitor);
        }
    }
    competitors
}

fn format_loads(entries: &[&ReportEntry]) -> String {
    let competitors = list_competitors(entries, |entry| entry.load, |entry| entry.peer_load);
    let measured: Vec<Throughput> = competitors.iter().filter_map(|(_, load)| load.ok()).collect();
    let mut label = entries[0].description.clone();
    let mut lines = String::new();
    for (name, load) in &competitors {
        let cells = load.map(|load| {
            let cell = |is_higher_better, figure: fn(&Throughput) -> f64| {
                let all: Vec<f64> = measured.iter().map(figure).collect();
                format_value(figure(&load), "", &all, is_higher_better)
            };
            let rate = cell(true, |load| load.per_second);
            let p50 = cell(false, |load| load.p50_ms);
            let p99 = cell(false, |load| load.p99_ms);
            format!("{rate} | {p50} | {p99} | {}", cell(false, |load| load.cpu_us))
        });
        let cells = cells.unwrap_or_else(|error| format!("{} | | |", format_error(error)));
        lines += &format!("| {} | {name} | {cells} |\n", std::mem::take(&mut label));
    }
    lines
}

fn format_values(entries: &[&ReportEntry]) -> String {
    let first = entries[0];
    let competitors =
        list_competitors(entries, |entry| Some(entry.value), |entry| entry.peer_value);
    let all: Vec<f64> = competitors.iter().filter_map(|(_, value)| value.ok()).collect();
    let cell = |value| format_value(value, &first.unit, &all, first.is_higher_better);
    let peers = competitors[1..].iter();
    let peers =
        peers.map(|(name, value)| format!("{name}: {}", value.map_or_else(format_error, cell)));
    let peers = peers.collect::<Vec<_>>().join("; ");
    format!("| {} | {} | {peers} |\n", first.description, cell(first.value))
}

/// Makes `value` bold if no value of `all` is better and one is worse.
pub(super) fn format_value(value: f64, unit: &str, all: &[f64], is_higher_better: bool) -> String {
    let is_better =
        |one: f64, other: f64| if is_higher_better { one > other * TIE } else { one * TIE < other };
    let is_best = all.iter().all(|other| !is_better(*other, value))
        && all.iter().any(|other| is_better(value, *other));
    let text = format!("{} {}", format_rounded(value), unit.replace("1/s", "/s"));
    if is_best { format!("**{}**", text.trim_end()) } else { text.trim_end().to_owned() }
}

/// Rounds to three significant digits, which is more than two runs have in common.
pub(super) fn format_rounded(value: f64) -> String {
    let rounded: f64 = format!("{value:.2e}").parse().unwrap_or(value);
    if rounded < 1000.0 { rounded.to_string() } else { format_number(rounded).replace(' ', ",") }
}

fn format_error(error: &str) -> String {
    format!("*{}*", error.replace(['|', '*', '\n'], " "))
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;

    use super::*;
    use crate::entry::{cost, load};
    use crate::peers::{NotInstalled, PeerOutcome};

    fn create_entries() -> Vec<ReportEntry> {
        let own = Throughput { per_second: 123_456.0, cpu_us: 5.0, p50_ms: 8.0, p99_ms: 20.0 };
        let quick = Throughput { per_second: 900.0, cpu_us: 5.1, p50_ms: 0.25, p99_ms: 1.0 };
        let slow = PeerOutcome::new("slow", Err(anyhow!("no answer\nin 20s")));
        let missing = PeerOutcome::<f64>::new("missing", Err(NotInstalled.into()));
        vec![
            load("C0.rate", "writes", own)
                .peer_load(&PeerOutcome::new("quick", Ok(quick)))
                .target_times_peer(777.0),
            load("C0.rate.slow", "writes", own).peer_load(&slow),
            cost("C0.rates", "memory", 60.0, "B").baseline("small", 40.0).target(777.0),
            cost("C0.other", "memory", 60.0, "B").peer(&missing, |bytes| *bytes),
        ]
    }

    #[test]
    fn tables_show_wins_losses_and_why_a_peer_has_no_figure_but_no_targets() {
        let expected = "\
| load | system | per second | p50, ms | p99, ms | CPU each, us |
|---|---|--:|--:|--:|--:|
| writes | Switchboard | **123,000** | 8 | 20 | 5 |
|  | quick | 900 | **0.25** | **1** | 5.1 |
|  | slow | *no answer in 20s* | | | |

| figure | Switchboard | beside |
|---|--:|---|
| memory | 60 B | small: **40 B**; missing: *not installed* |
";
        assert_eq!(format_tables(&create_entries().iter().collect::<Vec<_>>()), expected);
    }

    #[test]
    fn a_page_gets_the_entries_that_its_markers_name() {
        let page = "before\n<!-- figures: C0.rate* -->\nold\n<!-- end of figures -->\nafter\n";
        let filled = fill_page(page, &create_entries()).unwrap();
        assert!(filled.starts_with("before\n") && filled.ends_with("\nafter\n"), "{filled}");
        assert!(filled.contains("| slow |"), "{filled}");
        assert!(!filled.contains("old") && !filled.contains("memory"), "{filled}");
        assert_eq!(fill_page(&filled, &create_entries()).unwrap(), filled);
    }

    #[test]
    fn a_page_that_names_an_unmeasured_entry_or_lacks_its_end_is_refused() {
        let error = |page| fill_page(page, &create_entries()).unwrap_err().to_string();
        assert!(error("<!-- figures: C9.rate --><!-- end of figures -->").contains("C9.rate"));
        assert!(error("<!-- figures: C0.rate -->").contains("is missing"));
    }
}
