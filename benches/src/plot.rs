//! The plots of a report's entries and of a storm of logins.

use serde::Deserialize;
use switchboard_plot::svg::{PEER_COLOR, SWITCHBOARD_COLOR, Svg, TARGET_COLOR, TextAnchor};

use crate::entry::{ReportEntry, format_number};

pub use switchboard_plot::{HorizontalLine, Panel, plot_panels};

const WIDTH: f64 = 860.0;
const MARGIN: f64 = 20.0;
const BAR_HEIGHT: f64 = 14.0;
const ENTRY_GAP: f64 = 22.0;
const TITLE_HEIGHT: f64 = 40.0;
/// Width reserved for the value label to the right of the longest bar.
const FIGURE_WIDTH: f64 = 330.0;

/// Draws entries one below the other. Each entry has its own scale, because their units differ.
pub fn plot_entries(title: &str, entries: &[&ReportEntry]) -> String {
    let entry_height = |entry: &&ReportEntry| {
        let bars = if entry.peer_value.is_some() { 2.0 } else { 1.0 };
        16.0 + bars * (BAR_HEIGHT + 2.0) + ENTRY_GAP
    };
    let height = TITLE_HEIGHT + entries.iter().map(entry_height).sum::<f64>() + MARGIN;
    let mut svg = Svg::new(WIDTH, height);
    svg.text((MARGIN, 26.0), 17, TextAnchor::Start, title);
    let mut y = TITLE_HEIGHT;
    for entry in entries {
        draw_entry(&mut svg, y, entry);
        y += entry_height(entry);
    }
    svg.finish()
}

fn draw_entry(svg: &mut Svg, y: f64, entry: &ReportEntry) {
    let length_max = WIDTH - 2.0 * MARGIN - FIGURE_WIDTH;
    let values = [Some(entry.value), entry.peer_value, entry.target_value];
    let highest = values.into_iter().flatten().fold(f64::MIN_POSITIVE, f64::max);
    let length = |value: f64| (value / highest * length_max).max(1.0);
    let verdict = match entry.is_reached {
        Some(true) => ", reached",
        Some(false) => ", missed",
        None => "",
    };
    let target = entry.target.as_ref();
    let target = target.map(|text| format!("   target {text}{verdict}")).unwrap_or_default();
    let label = format!("{}: {}, {}{target}", entry.id, entry.description, entry.unit);
    svg.text((MARGIN, y + 11.0), 12, TextAnchor::Start, &label);
    let mut bar_y = y + 16.0;
    let mut draw_bar = |svg: &mut Svg, value: f64, label: &str, fill: &str| {
        let length = length(value);
        svg.rect(MARGIN, bar_y, length, BAR_HEIGHT, fill);
        let end = (MARGIN + length + 6.0, bar_y + 11.0);
        svg.text(end, 12, TextAnchor::Start, &format!("{} {label}", format_number(value)));
        bar_y += BAR_HEIGHT + 2.0;
    };
    draw_bar(svg, entry.value, "Switchboard", SWITCHBOARD_COLOR);
    if let Some(value) = entry.peer_value {
        draw_bar(svg, value, entry.peer.as_deref().unwrap_or_default(), PEER_COLOR);
    }
    if let Some(value) = entry.target_value {
        let x = MARGIN + length(value);
        svg.line((x, y + 14.0), (x, bar_y), TARGET_COLOR);
    }
}

/// The fields of a storm report that the plot needs.
#[derive(Debug, Deserialize)]
pub struct PlottedStorm {
    devices: u64,
    gateways: u64,
    step_ms: f64,
    back_by_step: Vec<u64>,
    calm_seconds: f64,
    others_by_step: Vec<LatencyPoint>,
    ghosts_by_time: Vec<StaleSessionPoint>,
}

#[derive(Debug, Deserialize)]
struct LatencyPoint {
    at_ms: f64,
    lookup_p99_ms: Option<f64>,
    message_p99_ms: Option<f64>,
}

#[derive(Debug, Deserialize)]
struct StaleSessionPoint {
    at_ms: f64,
    asked: u64,
    ghosts: u64,
}

/// Draws a storm. The time axis starts before the kill, with the measurement of unaffected devices.
pub fn plot_storm(storm: &PlottedStorm) -> String {
    let killed = storm.calm_seconds;
    let mut total = 0;
    let mut rate = vec![(killed, 0.0)];
    let mut reconnected = vec![(0.0, 0.0), (killed, 0.0)];
    for (step, reconnects) in storm.back_by_step.iter().enumerate() {
        let at = killed + (step as f64 + 1.0) * storm.step_ms / 1e3;
        total += reconnects;
        rate.push((at, *reconnects as f64 * 1e3 / storm.step_ms));
        reconnected.push((at, total as f64));
    }
    let latency = |value: fn(&LatencyPoint) -> Option<f64>| -> Vec<(f64, f64)> {
        let points = storm.others_by_step.iter();
        let points = points.filter_map(|point| Some((killed + point.at_ms / 1e3, value(point)?)));
        points.filter(|(at, _)| *at >= 0.0).collect()
    };
    let stale = storm.ghosts_by_time.iter();
    let stale = stale.map(|point| (killed + point.at_ms / 1e3, share(point.ghosts, point.asked)));
    let panel = |title: &str, points| Panel { title: title.to_owned(), points, levels: Vec::new() };
    let title =
        format!("{} devices, {} gateways killed at {killed:.0} s", storm.devices, storm.gateways);
    plot_panels(
        &title,
        &[
            panel("reconnects, 1/s", rate),
            panel("devices reconnected", reconnected),
            panel(
                "look-ups of unaffected devices, p99 of each half second, ms",
                latency(|p| p.lookup_p99_ms),
            ),
            panel(
                "messages of unaffected devices, p99 of each half second, ms",
                latency(|p| p.message_p99_ms),
            ),
            panel("share of look-ups that return a killed gateway", stale.collect()),
        ],
    )
}

fn share(part: u64, total: u64) -> f64 {
    if total == 0 { 0.0 } else { part as f64 / total as f64 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::cost;

    #[test]
    fn an_entry_has_two_bars_and_a_target() {
        let entry = cost("C0.cost", "cost < all", 50.0, "ns").target(60.0).baseline("peer", 100.0);
        let svg = plot_entries("C0", &[&entry]);
        assert_eq!(svg.matches("<rect").count(), 3, "the background and two bars: {svg}");
        assert_eq!(svg.matches("<line").count(), 1, "{svg}");
        assert!(svg.contains("cost &lt; all") && svg.contains("reached"), "{svg}");
    }

    #[test]
    fn a_storm_is_plotted_from_its_json() {
        let report = r#"{"devices": 10, "gateways": 1, "step_ms": 100, "back_by_step": [0, 4, 6],
            "calm_seconds": 5.0, "others_by_step": [{"at_ms": -500, "lookup_p99_ms": 1.0,
            "message_p99_ms": null}], "ghosts_by_time": [{"at_ms": 10, "asked": 4, "ghosts": 2}]}"#;
        let svg = plot_storm(&serde_json::from_str(report).expect("a report"));
        assert_eq!(svg.matches("<polyline").count(), 5, "{svg}");
    }
}
