//! The plots of a report's entries.

use switchboard_plot::svg::{PEER_COLOR, SWITCHBOARD_COLOR, Svg, TARGET_COLOR, TextAnchor};

use crate::entry::{ReportEntry, format_number};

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
}
