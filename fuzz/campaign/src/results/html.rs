//! Writes the report as one HTML page, without scripts and without links to other files.

use std::collections::BTreeMap;

use clap::ValueEnum as _;
use switchboard_plot::svg::escape;
use switchboard_plot::{
    Panel, TimelineBar, TimelineRow, format_number, plot_panels, plot_timeline,
};

use super::record::{LatencySample, SeedRecord};
use super::summary::{CampaignSummary, GuaranteeVerdict};
use crate::fault_kind::FaultKind;
use crate::limits::LATENCY_POINTS_MAX;

/// A cell of a table: its CSS class and its text.
type HtmlCell = (&'static str, String);

fn text(text: impl Into<String>) -> HtmlCell {
    ("", text.into())
}

fn number(count: u64) -> HtmlCell {
    ("number", if count < 1_000 { count.to_string() } else { format_number(count as f64) })
}

pub(crate) fn render_report(records: &[SeedRecord]) -> String {
    let summary = CampaignSummary::new(records);
    let hours = records.iter().map(|record| record.seconds).fold(0.0, |a, b| a + b) / 3600.0;
    let faults: usize = records.iter().map(|record| record.faults.len()).sum();
    let problems = summary.problems.iter().map(|it| format!("<pre>{}</pre>\n", escape(it)));
    let seeds = records.iter().enumerate().map(|(index, record)| render_seed(record, index == 0));
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>Switchboard fault campaign</title>\n<style>\n{style}</style>\n\
         <h1>Switchboard fault campaign</h1>\n\
         <p class=\"{class}\">{outcome}; {headline}</p>\n\
         <p>Hours: {hours:.2}. Seeds: {seed_count}. Faults: {faults}. Each seed runs three store \
         nodes, two chat processes and two gateways.</p>\n{problems}\
         <h2>Guarantees</h2>\n{guarantees}<h2>Faults</h2>\n{kinds}<h2>Latencies</h2>\n\
         <p>Messages of users who went offline on purpose are left out.</p>\n{latencies}\
         <h2>Counts</h2>\n{counts}<h2>Timelines</h2>\n\
         <p>Point at a bar to see its fault.</p>\n{seeds}</html>\n",
        style = include_str!("report.css"),
        class = if summary.has_passed() { "kept" } else { "broken" },
        outcome = if summary.has_passed() { "Passed" } else { "Failed" },
        headline = summary.headline(),
        seed_count = records.len(),
        problems = problems.collect::<String>(),
        guarantees = render_guarantees(&summary),
        kinds = render_fault_kinds(records),
        latencies = render_latencies(records),
        counts = render_counts(records),
        seeds = seeds.collect::<String>(),
    )
}

fn render_table<const N: usize>(header: [&str; N], rows: &[[HtmlCell; N]]) -> String {
    let cell = |tag: &str, class: &str, text: &str| match class {
        "" => format!("<{tag}>{}</{tag}>", escape(text)),
        _ => format!("<{tag} class=\"{class}\">{}</{tag}>", escape(text)),
    };
    let mut html = "<div class=\"table\"><table>\n<tr>".to_owned();
    for (column, title) in header.iter().enumerate() {
        let is_number = rows.first().is_some_and(|row| row[column].0 == "number");
        html += &cell("th", if is_number { "number" } else { "" }, title);
    }
    for row in rows {
        html += "</tr>\n<tr>";
        html.extend(row.iter().map(|(class, text)| cell("td", class, text)));
    }
    html + "</tr>\n</table></div>\n"
}

fn render_guarantees(summary: &CampaignSummary) -> String {
    let rows = summary.guarantees.iter().map(|row| {
        let class = match row.verdict() {
            GuaranteeVerdict::Kept => "kept",
            GuaranteeVerdict::Broken => "broken",
            GuaranteeVerdict::NotExercised => "unknown",
        };
        [
            text(row.guarantee.title()),
            (class, row.verdict().word().to_owned()),
            number(row.tally.checks),
            number(row.tally.violations),
            text(row.guarantee.check()),
        ]
    });
    let header = ["guarantee", "verdict", "checks", "violations", "one check"];
    render_table(header, &rows.collect::<Vec<_>>())
}

fn render_fault_kinds(records: &[SeedRecord]) -> String {
    let rows = FaultKind::value_variants().iter().map(|kind| {
        let faults = records.iter().flat_map(|record| &record.faults);
        let count = faults.filter(|fault| fault.kind == *kind).count();
        let (name, help) = kind.name_and_help();
        [text(name), number(count as u64), text(help)]
    });
    render_table(["kind", "times", "what happens"], &rows.collect::<Vec<_>>())
}

/// The latency in milliseconds that this share of the samples does not exceed.
fn latency_at(share: f64, samples: &[&LatencySample]) -> Option<f64> {
    let mut latencies: Vec<f32> = samples.iter().map(|sample| sample.ms).collect();
    latencies.sort_by(f32::total_cmp);
    let last = latencies.len().checked_sub(1)?;
    latencies.get((last as f64 * share) as usize).copied().map(f64::from)
}

fn render_latencies(records: &[SeedRecord]) -> String {
    let sent: Vec<_> = records.iter().flat_map(|record| &record.sent).collect();
    let shown: Vec<_> = records.iter().flat_map(|record| &record.shown).collect();
    let row = |name: &str, samples: &[&LatencySample], is_calm: bool| {
        let samples: Vec<_> = samples.iter().copied().filter(|it| it.is_calm == is_calm).collect();
        let at = |share| ("number", latency_at(share, &samples).map_or("–".into(), format_number));
        [text(name), number(samples.len() as u64), at(0.5), at(0.9), at(0.99), at(1.0)]
    };
    let rows = [
        row("sent, between episodes", &sent, true),
        row("shown, between episodes", &shown, true),
        row("sent, under faults", &sent, false),
        row("shown, under faults", &shown, false),
    ];
    render_table(["from writing until", "messages", "p50 ms", "p90 ms", "p99 ms", "max ms"], &rows)
}

fn render_counts(records: &[SeedRecord]) -> String {
    let mut totals = BTreeMap::<&str, u64>::new();
    for (name, count) in records.iter().flat_map(|record| &record.counts) {
        *totals.entry(name).or_default() += count;
    }
    let rows: Vec<_> = totals.into_iter().map(|(name, sum)| [text(name), number(sum)]).collect();
    render_table(["what", "count"], &rows)
}

fn render_seed(record: &SeedRecord, is_first: bool) -> String {
    let SeedRecord { seed, seconds, messages_per_second, .. } = record;
    let faults = record.faults.len();
    let violations = record.violations();
    let mut title = format!(
        "Seed {seed}: {seconds:.0} s, {messages_per_second} messages/s, faults: {faults}, \
         violations: {violations}"
    );
    title.extend(record.scenario.map(|it| format!(", scenario: {}", it.name_and_help().0)));
    title.extend(record.planted_bug.iter().map(|bug| format!(", planted bug: {bug}")));
    title.extend(record.error.as_ref().map(|_| ", ended early"));
    let is_open = is_first || violations > 0 || record.error.is_some();
    format!(
        "<details{}><summary>{}</summary>\n{}{}</details>\n",
        if is_open { " open" } else { "" },
        escape(&title),
        plot_timeline(&timeline_rows(record), *seconds),
        plot_panels("From writing until shown", &[latency_panel(record)]),
    )
}

fn timeline_rows(record: &SeedRecord) -> Vec<TimelineRow> {
    let mut labels: Vec<_> =
        FaultKind::value_variants().iter().map(|it| it.timeline_row()).collect();
    let mut seen = std::collections::BTreeSet::new();
    labels.retain(|label| seen.insert(*label));
    let bar = |seconds: (f64, f64), text: &str| TimelineBar {
        seconds,
        tooltip: format!("{:.0} s: {text}", seconds.0),
    };
    let row = |label| {
        let faults = record.faults.iter().filter(|fault| fault.kind.timeline_row() == label);
        let bars = faults.map(|fault| bar(fault.seconds, &fault.description)).collect();
        TimelineRow { label, is_warning: false, bars }
    };
    let findings = record.findings.iter();
    let bars = findings.map(|it| bar((it.second, it.second), it.guarantee.title())).collect();
    let violations = TimelineRow { label: "violations", is_warning: true, bars };
    labels.into_iter().map(row).chain([violations]).collect()
}

fn latency_panel(record: &SeedRecord) -> Panel {
    let step = (record.seconds / LATENCY_POINTS_MAX as f64).ceil().max(1.0);
    let mut slowest = BTreeMap::<u64, f64>::new();
    for sample in &record.shown {
        let seconds = slowest.entry((f64::from(sample.second) / step) as u64).or_default();
        *seconds = seconds.max(f64::from(sample.ms) / 1e3);
    }
    let middle = |index: u64| ((index as f64 + 0.5) * step).min(record.seconds);
    let points = slowest.into_iter().map(|(index, seconds)| (middle(index), seconds));
    Panel {
        title: format!("seconds, for the slowest message written in each {step} s"),
        // The last point gives the panel the time axis of the timeline.
        points: points.chain([(record.seconds, 0.0)]).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::super::record::InjectedFault;
    use super::*;

    #[test]
    fn a_report_without_checks_calls_nothing_kept() {
        let html = render_report(&[SeedRecord::default()]);
        assert_eq!(html.matches(">not exercised</td>").count(), 22, "{html}");
        assert!(!html.contains(">kept<") && !html.contains("NaN"), "{html}");
    }

    #[test]
    fn texts_of_servers_and_users_stay_text() {
        let markup = || "<script>".to_owned();
        let fault =
            InjectedFault { kind: FaultKind::Kill, seconds: (0.0, 1.0), description: markup() };
        let html = render_report(&[SeedRecord {
            faults: vec![fault],
            counts: [(markup(), 1)].into(),
            planted_bug: Some(markup()),
            error: Some(markup()),
            ..SeedRecord::default()
        }]);
        assert_eq!(html.matches("&lt;script&gt;").count(), 4, "{html}");
        assert!(!html.contains("<script>"), "{html}");
    }
}
