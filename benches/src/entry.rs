//! A report entry: one measured figure, its target, and the same figure for a peer system.

use serde::{Deserialize, Serialize};
pub use switchboard_plot::format_number;

use crate::measure::{Throughput, number_or_nan};
use crate::peers::{NotInstalled, PeerOutcome};

/// The highest value of a [`ReportEntry::growth`] entry that still meets its target.
const GROWTH_MAX: f64 = 1.5;
/// Follows the name of a peer that is missing.
const NOT_INSTALLED: &str = " (not installed)";

/// An entry of the report.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReportEntry {
    /// The row id followed by the name of the figure, such as `C1.look-up`.
    pub id: String,
    /// What was measured.
    #[serde(rename = "what")]
    pub description: String,
    /// Switchboard, with its layout if the row measures several.
    pub system: String,
    /// The figure.
    #[serde(deserialize_with = "number_or_nan")]
    pub value: f64,
    /// The unit of `value`.
    pub unit: String,
    /// If the figure is the rate of a load: that rate with its latency and CPU time.
    pub load: Option<Throughput>,
    /// The target as text; `None` if the figure is only for information.
    #[serde(rename = "bar")]
    pub target: Option<String>,
    /// The target in the unit of the figure.
    #[serde(rename = "bar_value")]
    pub target_value: Option<f64>,
    /// Whether the target is reached; `None` if there is no target, or if the target depends on a
    /// missing peer.
    #[serde(rename = "pass")]
    pub is_reached: Option<bool>,
    /// The system that Switchboard is compared with, measured in the same run and in the same way.
    pub peer: Option<String>,
    /// The peer's figure; `None` if the peer is not installed or failed.
    pub peer_value: Option<f64>,
    /// The same as `load`, for the peer.
    pub peer_load: Option<Throughput>,
    /// Why the peer has no figure.
    pub peer_error: Option<String>,
    /// How many times better the figure is than the peer's figure. Below 1, the peer is better.
    pub ratio: Option<f64>,
    /// The best value that is considered possible, or the basis of the target.
    pub limit: Option<String>,
    /// The command that measures this entry.
    pub command: String,
    /// True for rates and counts, false for costs.
    #[serde(rename = "higher_is_better")]
    pub is_higher_better: bool,
}

/// Creates an entry for which lower is better, such as a time or a size.
pub fn cost(id: &str, description: impl Into<String>, value: f64, unit: &str) -> ReportEntry {
    ReportEntry::new(id, description.into(), value, unit, false)
}

/// Creates an entry for a rate per second. Higher is better.
pub fn rate(id: &str, description: impl Into<String>, per_second: f64) -> ReportEntry {
    ReportEntry::new(id, description.into(), per_second, "1/s", true)
}

/// Creates an entry for the rate of a load, with its latency beside it.
pub fn load(id: &str, description: impl Into<String>, figures: Throughput) -> ReportEntry {
    ReportEntry { load: Some(figures), ..rate(id, description, figures.per_second) }
}

/// Creates an entry for a number of successes. Higher is better.
pub fn count(id: &str, description: impl Into<String>, successes: f64) -> ReportEntry {
    ReportEntry::new(id, description.into(), successes, "", true)
}

impl ReportEntry {
    /// Creates an entry that shows how the cost per item grows with the size of the data. `costs`
    /// are measured with a quarter of the usual size, with the usual size, and with four times the
    /// usual size. The figure is the highest cost divided by the cost at the usual size.
    pub fn growth(id: &str, description: impl Into<String>, costs: [f64; 3]) -> Self {
        let highest = costs.into_iter().fold(0.0, f64::max);
        cost(id, description, highest / costs[1], "x").target(GROWTH_MAX)
    }

    /// Like [`Self::growth`], from the rates of one load with a tenth of the keys and with all of them.
    pub(crate) fn tenfold_growth(id: &str, call: &str, few: Throughput, all: Throughput) -> Self {
        let description = format!("cost of a {call} with 10 x the keys");
        cost(id, description, few.per_second / all.per_second, "x").target(GROWTH_MAX)
    }

    fn new(id: &str, description: String, value: f64, unit: &str, is_higher_better: bool) -> Self {
        let row = row_of(id);
        Self {
            id: id.to_owned(),
            description,
            system: "Switchboard".to_owned(),
            value,
            unit: unit.to_owned(),
            load: None,
            target: None,
            target_value: None,
            is_reached: None,
            peer: None,
            peer_value: None,
            peer_load: None,
            peer_error: None,
            ratio: None,
            limit: None,
            command: format!("just report --only {row}"),
            is_higher_better,
        }
    }

    /// The id of the row, such as `C1`.
    pub fn row(&self) -> &str {
        row_of(&self.id)
    }

    /// The name of the peer, without the note that it is missing.
    pub fn peer_name(&self) -> Option<&str> {
        self.peer.as_deref().map(|name| name.trim_end_matches(NOT_INSTALLED))
    }

    /// Names the layout of Switchboard that was measured.
    #[must_use]
    pub fn system(self, name: &str) -> Self {
        Self { system: name.to_owned(), ..self }
    }

    /// Sets the target: a maximum for a cost, and a minimum for everything else.
    #[must_use]
    pub fn target(self, value: f64) -> Self {
        self.set_target(&value.to_string(), Some(value))
    }

    /// Sets the target to `times` the peer's figure. Call `peer` first.
    #[must_use]
    pub fn target_times_peer(self, times: f64) -> Self {
        let value = self.peer_value.map(|peer| times * peer);
        self.set_target(&format!("{times} x peer"), value)
    }

    /// Sets the target of a cost to the peer's figure divided by `times`. Call `peer` first.
    #[must_use]
    pub fn target_peer_divided_by(self, times: f64) -> Self {
        let value = self.peer_value.map(|peer| peer / times);
        self.set_target(&format!("peer / {times}"), value)
    }

    fn set_target(mut self, target: &str, value: Option<f64>) -> Self {
        let comparison = if self.is_higher_better { ">=" } else { "<=" };
        self.target = Some(format!("{comparison} {target}"));
        self.target_value = value;
        self.is_reached = value.map(|value| {
            if self.is_higher_better { self.value >= value } else { self.value <= value }
        });
        self
    }

    /// Sets the peer's figure, or the reason why it has none.
    #[must_use]
    pub fn peer<T>(mut self, peer: &PeerOutcome<T>, figure: impl Fn(&T) -> f64) -> Self {
        match &peer.figures {
            Ok(figures) => self.baseline(&peer.name, figure(figures)),
            Err(error) => {
                let note = if error.is::<NotInstalled>() { NOT_INSTALLED } else { "" };
                self.peer = Some(format!("{}{note}", peer.name));
                self.peer_error = Some(format!("{error:#}"));
                self
            }
        }
    }

    /// Sets the peer of a [`load`].
    #[must_use]
    pub fn peer_load(self, peer: &PeerOutcome<Throughput>) -> Self {
        let peer_load = peer.figures.as_ref().ok().copied();
        Self { peer_load, ..self.peer(peer, |figures| figures.per_second) }
    }

    /// Sets a figure to compare with that is never missing, such as the time of a bare sync.
    #[must_use]
    pub fn baseline(mut self, name: &str, value: f64) -> Self {
        self.peer = Some(name.to_owned());
        self.peer_value = Some(value);
        self.ratio =
            Some(if self.is_higher_better { self.value / value } else { value / self.value });
        self
    }

    /// Sets the best value that is considered possible, or the basis of the target.
    #[must_use]
    pub fn limit(mut self, limit: &str) -> Self {
        self.limit = Some(limit.to_owned());
        self
    }
}

fn row_of(id: &str) -> &str {
    id.split('.').next().unwrap_or(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_above_one_is_always_in_favour_of_switchboard() {
        let cost = cost("C0.cost", "", 50.0, "ns");
        let rate = rate("C0.rate", "", 100.0);
        let cost = cost.baseline("peer", 100.0);
        let rate = rate.baseline("peer", 50.0);
        assert_eq!((cost.ratio, rate.ratio), (Some(2.0), Some(2.0)));
    }

    #[test]
    fn a_target_relative_to_a_missing_peer_is_undecided() {
        let entry = |figures| {
            let peer = PeerOutcome::new("peer", figures);
            rate("C0.rate", "", 100.0).peer(&peer, |rate| *rate).target_times_peer(2.0)
        };
        let missing = entry(Err(NotInstalled.into()));
        assert_eq!(missing.is_reached, None);
        assert_eq!(missing.peer.as_deref(), Some("peer (not installed)"));
        let entry = entry(Ok(60.0));
        assert_eq!((entry.is_reached, entry.target_value), (Some(false), Some(120.0)));
    }

    #[test]
    fn json_has_the_documented_keys() {
        let entry = rate("C0.rate", "", 100.0);
        let json = serde_json::to_value(entry).expect("an object");
        let mut keys: Vec<_> = json.as_object().expect("an object").keys().cloned().collect();
        keys.sort_unstable();
        let documented = "bar bar_value command higher_is_better id limit load pass peer \
                          peer_error peer_load peer_value ratio system unit value what";
        assert_eq!(keys.join(" "), documented);
    }
}
