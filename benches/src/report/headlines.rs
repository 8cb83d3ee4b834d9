//! The few figures that the README repeats, as a chart and a table. A marker names them:
//!
//! ```text
//! <!-- headlines: docs/pictures/rates.svg
//! C5.rate directory: batched look-ups, one node
//! -->
//! ```
//! The first line has the chart's file, relative to the page. Each further line has the id of an entry
//! and its label. The text up to `<!-- end of figures -->` is replaced.

use anyhow::{Context as _, Result};
use switchboard_plot::svg::{PEER_COLOR, SWITCHBOARD_COLOR, Svg, TextAnchor};

use super::markdown::{TABLES_END, format_rounded, format_value};
use crate::entry::ReportEntry;
use crate::measure::Throughput;

const MARKER_START: &str = "<!-- headlines:";
const TABLE_HEAD: &str =
    "| load | per second | p99 | beside | per second | p99 |\n|---|--:|--:|---|--:|--:|\n";

const CHART_TITLE: &str = "Operations per second. Each pair of bars has its own scale, from zero.";
const CHART_WIDTH: f64 = 820.0;
const MARGIN: f64 = 16.0;
const TITLE_HEIGHT: f64 = 44.0;
const LINE_HEIGHT: f64 = 20.0;
/// A label, two bars and a gap.
const HEADLINE_HEIGHT: f64 = 3.4 * LINE_HEIGHT;
/// The names of the systems stand to the left of this.
const BAR_START: f64 = 250.0;
const BAR_LENGTH_MAX: f64 = 480.0;
const BAR_HEIGHT: f64 = 16.0;
const FONT_SIZE: u32 = 13;

/// A page with new headlines, and their chart.
pub(super) struct FilledHeadlines<'a> {
    pub(super) page: String,
    pub(super) chart_file: &'a str,
    pub(super) chart: String,
}

struct Headline<'a> {
    label: &'a str,
    own: Throughput,
    peer_name: &'a str,
    peer: Throughput,
}

/// Returns `None` if the page has no marker for headlines.
pub(super) fn fill_headlines<'a>(
    page: &'a str,
    entries: &[ReportEntry],
) -> Result<Option<FilledHeadlines<'a>>> {
    let Some((before, rest)) = page.split_once(MARKER_START) else { return Ok(None) };
    let (marker, rest) = rest.split_once("-->").context("the marker of headlines has no `-->`")?;
    let (_, after) = rest.split_once(TABLES_END).context("the headlines have no end marker")?;
    let mut lines = marker.trim().lines();
    let chart_file = lines.next().context("the marker of headlines names no chart")?;
    let headlines = lines.map(|line| find_headline(line, entries)).collect::<Result<Vec<_>>>()?;
    let picture = format!("![The rates of the table below, as bars]({chart_file})");
    let rows: String = headlines.iter().map(format_row).collect();
    let page = format!(
        "{before}{MARKER_START}{marker}-->\n\n{picture}\n\n{TABLE_HEAD}{rows}\n{TABLES_END}{after}"
    );
    Ok(Some(FilledHeadlines { page, chart_file, chart: draw_chart(&headlines) }))
}

fn find_headline<'a>(line: &'a str, entries: &'a [ReportEntry]) -> Result<Headline<'a>> {
    let (id, label) = line.split_once(' ').with_context(|| format!("{line} has no label"))?;
    let entry = entries.iter().find(|entry| entry.id == id);
    let entry = entry.with_context(|| format!("the report has no entry {id}: measure its row"))?;
    let own = entry.load.with_context(|| format!("{id} is not the rate of a load"))?;
    let no_peer = || format!("{id} has no figure of a peer: install it, and measure the row again");
    let peer = entry.peer_load.with_context(no_peer)?;
    let peer_name = entry.peer_name().with_context(no_peer)?;
    Ok(Headline { label, own, peer_name, peer })
}

fn format_row(headline: &Headline<'_>) -> String {
    let Headline { label, own, peer_name, peer } = headline;
    let format_cells = |load: &Throughput| {
        let rate = format_value(load.per_second, "", &[own.per_second, peer.per_second], true);
        let p99 = format_value(load.p99_ms, "ms", &[own.p99_ms, peer.p99_ms], false);
        format!("{rate} | {p99}")
    };
    format!("| {label} | {} | {peer_name} | {} |\n", format_cells(own), format_cells(peer))
}

fn draw_chart(headlines: &[Headline<'_>]) -> String {
    let height = TITLE_HEIGHT + headlines.len() as f64 * HEADLINE_HEIGHT;
    let mut svg = Svg::new(CHART_WIDTH, height);
    svg.text((MARGIN, 26.0), FONT_SIZE, TextAnchor::Start, CHART_TITLE);
    let mut top = TITLE_HEIGHT;
    for headline in headlines {
        draw_headline(&mut svg, top, headline);
        top += HEADLINE_HEIGHT;
    }
    svg.finish()
}

fn draw_headline(svg: &mut Svg, mut top: f64, headline: &Headline<'_>) {
    let Headline { label, own, peer_name, peer } = headline;
    let baseline = f64::from(FONT_SIZE);
    svg.text((MARGIN, top + baseline), FONT_SIZE + 2, TextAnchor::Start, label);
    let highest = own.per_second.max(peer.per_second);
    for (name, rate, color) in [
        ("Switchboard", own.per_second, SWITCHBOARD_COLOR),
        (*peer_name, peer.per_second, PEER_COLOR),
    ] {
        top += LINE_HEIGHT;
        let length = rate / highest * BAR_LENGTH_MAX;
        let bar_end = (BAR_START + length + 6.0, top + baseline);
        svg.text((MARGIN, top + baseline), FONT_SIZE, TextAnchor::Start, name);
        svg.rect(BAR_START, top, length, BAR_HEIGHT, color);
        svg.text(bar_end, FONT_SIZE, TextAnchor::Start, &format_rounded(rate));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::load;
    use crate::peers::{NotInstalled, PeerOutcome};

    const PAGE: &str =
        "before\n<!-- headlines: a.svg\nC0.rate writes\n-->\nold\n<!-- end of figures -->\nafter\n";

    fn create_entry(peer: Result<Throughput>) -> ReportEntry {
        let own = Throughput { per_second: 2_000.0, cpu_us: 5.0, p50_ms: 8.0, p99_ms: 20.0 };
        load("C0.rate", "", own).peer_load(&PeerOutcome::new("quick", peer))
    }

    #[test]
    fn the_table_and_the_chart_of_headlines_show_a_win_and_a_loss() {
        let peer = Throughput { per_second: 1_000.0, cpu_us: 5.0, p50_ms: 1.0, p99_ms: 2.0 };
        let entries = [create_entry(Ok(peer))];
        let FilledHeadlines { page, chart_file, chart } =
            fill_headlines(PAGE, &entries).unwrap().unwrap();
        let row = "| writes | **2,000** | 20 ms | quick | 1,000 | **2 ms** |";
        assert!(
            page.contains(row) && page.ends_with("\nafter\n") && !page.contains("old"),
            "{page}"
        );
        assert_eq!(chart_file, "a.svg");
        assert!(
            chart.contains(r#"width="480.0""#) && chart.contains(r#"width="240.0""#),
            "{chart}"
        );
        assert_eq!(fill_headlines(&page, &entries).unwrap().unwrap().page, page);
    }

    #[test]
    fn a_headline_without_its_peer_is_refused() {
        let error = fill_headlines(PAGE, &[create_entry(Err(NotInstalled.into()))]).err().unwrap();
        assert!(error.to_string().contains("no figure of a peer"), "{error}");
    }
}
