//! The totals and alarms above the panes.

use std::time::Duration;

use ratatui::style::{Style, Stylize};
use ratatui::text::{Line, Span, Text};
use switchboard_output::format::format_bytes;

use super::View;
use crate::command::store_figures::{format_duration, format_rate, list_store_figures};
use crate::command::top::sample::ClusterTotals;

/// The totals, and one line of alarms. Figures that do not fit are left out.
pub(super) fn header(view: &View, now: Duration, width: u16) -> Text<'static> {
    let totals = &view.sample.totals;
    let is_stale = view.sample.faults.store.is_some();
    let style = if is_stale { Style::new().dim() } else { Style::new() };
    let store = &view.sample.store;
    let tolerance =
        view.last_answer.map(|_| store.describe_tolerance() + ".  ").unwrap_or_default();
    let cluster = [
        Span::raw(if view.is_paused { "paused  " } else { "" }).bold(),
        Span::raw(tolerance).bold(),
        labelled_figure("nodes up ", format!("{}/{}", totals.nodes_up, totals.nodes)),
        labelled_figure(
            "  shards led ",
            format!("{}/{}", totals.shards_with_leader, totals.shards),
        ),
        labelled_figure("  entries/s ", format_total_rate(view)),
        labelled_figure("  moves ", format_or_unknown(totals.moves.map(|count| count as u64))),
        labelled_figure("  alarms ", totals.alarms.len().to_string()),
    ];
    let content = [
        labelled_figure("sessions ", totals.sessions.to_string()),
        labelled_figure("  messages queued ", totals.messages.to_string()),
        labelled_figure("  bytes ", format_bytes(totals.message_bytes)),
        labelled_figure("  connections ", format_or_unknown(totals.connections)),
    ];
    let mut lines = vec![fit_figures(cluster, width)];
    for figures in list_store_figures(store) {
        let spans = figures.into_iter().enumerate().map(|(at, (label, value))| {
            Span::raw(format!("{}{label} {value}", if at > 0 { "  " } else { "" }))
        });
        lines.push(fit_figures(spans, width));
    }
    lines.extend(store.has_messenger.then(|| fit_figures(content, width)));
    let totals_lines = lines.into_iter().map(|line| line.style(style));
    Text::from_iter(totals_lines.chain([alarm_line(view, totals, now)]))
}

/// Entries per second over all shards; a lower bound if some shards have no rate.
fn format_total_rate(view: &View) -> String {
    let rates = &view.rates.shards;
    let total = (!rates.is_empty()).then(|| rates.values().sum::<f64>());
    let is_lower_bound = total.is_some() && rates.len() < view.sample.shards.len();
    format!("{}{}", if is_lower_bound { "≥ " } else { "" }, format_rate(total.as_ref()))
}

fn alarm_line(view: &View, totals: &ClusterTotals, now: Duration) -> Line<'static> {
    let store = &view.store_addresses;
    if let Some(error) = &view.sample.faults.store {
        let age = match view.last_answer {
            Some(last_answer) => {
                let age_ms = now.saturating_sub(last_answer).as_millis();
                let age = format_duration(u64::try_from(age_ms).unwrap_or(u64::MAX));
                format!("figures are {age} old")
            }
            None => "retrying".to_owned(),
        };
        return Line::from(format!("error: no answer from {store}, {age}: {error}")).red();
    }
    match totals.alarms.as_slice() {
        _ if !view.has_polled => Line::from(format!("connecting to {store}")).dim(),
        [] => Line::from("no alarms").green(),
        [alarm] => Line::from(format!("alarm: {alarm}")).yellow(),
        [first, others @ ..] => {
            Line::from(format!("alarm: {first} (and {} more)", others.len())).yellow()
        }
    }
}

/// Builds a line from as many leading `figures` as fit entirely in `width`. A truncated figure
/// would show a wrong number.
fn fit_figures(figures: impl IntoIterator<Item = Span<'static>>, width: u16) -> Line<'static> {
    let mut used = 0;
    let fitting = figures.into_iter().take_while(|figure| {
        used += figure.width();
        used <= usize::from(width)
    });
    Line::from_iter(fitting)
}

fn labelled_figure(label: &str, mut value: String) -> Span<'static> {
    value.insert_str(0, label);
    Span::raw(value)
}

fn format_or_unknown(value: Option<u64>) -> String {
    value.map_or_else(|| "?".to_owned(), |value| value.to_string())
}
