//! Plots a reconnect storm from the JSON of `switchboard bench storm`.

use serde::Deserialize;

use super::{Panel, plot_panels};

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
    let (mut rate, mut reconnected) = (vec![(killed, 0.0)], vec![(0.0, 0.0), (killed, 0.0)]);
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

    #[test]
    fn a_storm_is_plotted_from_its_json() {
        let report = r#"{"devices": 10, "gateways": 1, "step_ms": 100, "back_by_step": [0, 4, 6],
            "calm_seconds": 5.0, "others_by_step": [{"at_ms": -500, "lookup_p99_ms": 1.0,
            "message_p99_ms": null}], "ghosts_by_time": [{"at_ms": 10, "asked": 4, "ghosts": 2}]}"#;
        let svg = plot_storm(&serde_json::from_str(report).expect("a report"));
        assert_eq!(svg.matches("<polyline").count(), 5, "{svg}");
    }
}
