//! Plots values over time, in vertically stacked panels.

use super::svg::{PEER_COLOR, SWITCHBOARD_COLOR, Svg, TextAnchor};
use crate::format_number;

pub(super) const WIDTH: f64 = 860.0;
const PANEL_HEIGHT: f64 = 150.0;
pub(super) const LEFT: f64 = 80.0;
pub(super) const RIGHT: f64 = 20.0;
const TOP: f64 = 44.0;
const GAP: f64 = 40.0;

/// A plot of one time series. Its y-axis starts at zero.
#[derive(Clone, Debug)]
pub struct Panel {
    /// The name of the value, with its unit.
    pub title: String,
    /// The data points: time in seconds, and value.
    pub points: Vec<(f64, f64)>,
}

/// Draws panels with the same time axis.
pub fn plot_panels(title: &str, panels: &[Panel]) -> String {
    let height = TOP + panels.len() as f64 * (PANEL_HEIGHT + GAP);
    let mut svg = Svg::new(WIDTH, height);
    svg.text((20.0, 26.0), 17, TextAnchor::Start, title);
    let points = panels.iter().flat_map(|panel| &panel.points);
    let end = points.map(|point| point.0).fold(1.0, f64::max);
    for (index, panel) in panels.iter().enumerate() {
        draw_panel(&mut svg, TOP + index as f64 * (PANEL_HEIGHT + GAP), end, panel);
    }
    svg.finish()
}

fn draw_panel(svg: &mut Svg, top: f64, end: f64, panel: &Panel) {
    let values = panel.points.iter().map(|point| point.1);
    let highest = values.fold(f64::MIN_POSITIVE, f64::max) * 1.05;
    let bottom = top + 12.0 + PANEL_HEIGHT - 12.0;
    let x = |seconds: f64| LEFT + seconds / end * (WIDTH - LEFT - RIGHT);
    let y = |value: f64| bottom - value / highest * (PANEL_HEIGHT - 12.0);
    svg.text((LEFT, top + 6.0), 12, TextAnchor::Start, &panel.title);
    for value in [0.0, highest / 2.0, highest] {
        svg.line((LEFT, y(value)), (WIDTH - RIGHT, y(value)), PEER_COLOR);
        svg.text((LEFT - 6.0, y(value) + 4.0), 11, TextAnchor::End, &format_number(value));
    }
    let points: Vec<(f64, f64)> = panel.points.iter().map(|(s, v)| (x(*s), y(*v))).collect();
    svg.polyline(&points, SWITCHBOARD_COLOR);
    svg.text((LEFT, bottom + 14.0), 11, TextAnchor::Start, "0 s");
    svg.text((WIDTH - RIGHT, bottom + 14.0), 11, TextAnchor::End, &format!("{end:.0} s"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_panel_has_a_line_of_values() {
        let panel = Panel { title: "memory".to_owned(), points: vec![(0.0, 1.0), (1.0, 2.0)] };
        let svg = plot_panels("faults", &[panel.clone(), panel]);
        assert_eq!(svg.matches("<polyline").count(), 2, "{svg}");
    }
}
