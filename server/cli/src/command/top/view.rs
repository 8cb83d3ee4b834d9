//! Screen layout and key handling. The view draws into a frame of any size and needs no terminal.
//!
//! ```text
//!  header   how many nodes may fail, the figures of the store and of a messenger, alarms
//!  panes    the selected one has all the lines that it needs, the others share the rest
//!  footer   the keys
//! ```

#[cfg(test)]
mod tests;

use std::time::Duration;

use ratatui::{
    Frame,
    crossterm::event::{KeyCode, KeyEvent, KeyEventKind, KeyModifiers},
    layout::{Constraint, Layout, Rect},
    style::{Style, Stylize},
    text::{Line, Span, Text},
    widgets::{Block, Borders, Row, Table},
};
use switchboard_output::format::format_bytes;

use super::{
    panes::Pane,
    rates::{ApplyRates, compute_apply_rates},
    sample::ClusterSample,
};
use crate::command::{
    cluster_poll::PollResult,
    store_figures::{format_duration, format_rate, list_store_figures},
    top::{
        content::{PaneContent, RowStyle},
        sample::ClusterTotals,
    },
};

/// Lines of a pane above its rows: the title and the column names.
const PANE_HEADER_LINES: u16 = 2;
/// Spaces between columns.
const COLUMN_SPACING: u16 = 2;
/// Minimum width of a truncated column, in characters.
const CUT_WIDTH_MIN: u16 = 4;

/// What the command should do after a key press.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyAction {
    Continue,
    Quit,
}

/// The state of the view.
#[derive(Debug)]
pub(super) struct View {
    /// Shown in errors.
    store_addresses: String,
    sample: ClusterSample,
    rates: ApplyRates,
    /// The time at which the store answered last.
    last_answer: Option<Duration>,
    has_polled: bool,
    is_paused: bool,
    /// An index into [`Pane::ALL`].
    selected_pane: usize,
    /// The scroll position of each pane.
    scroll: [ScrollPosition; Pane::ALL.len()],
}

#[derive(Debug, Clone, Copy, Default)]
struct ScrollPosition {
    first_row: usize,
    /// Rows that were visible when the pane was drawn last.
    visible_rows: usize,
}

impl View {
    /// Creates a view that has no sample yet.
    pub(super) fn new(store_addresses: String) -> View {
        View {
            store_addresses,
            sample: ClusterSample::default(),
            rates: ApplyRates::default(),
            last_answer: None,
            has_polled: false,
            is_paused: false,
            selected_pane: 0,
            scroll: Default::default(),
        }
    }

    /// Updates the view with the result of a poll, unless the view is paused.
    pub(super) fn update(&mut self, result: PollResult, now: Duration) {
        if self.is_paused {
            return;
        }
        let next = self.sample.next(result);
        if next.faults.store.is_none() {
            self.last_answer = Some(now);
        }
        self.rates = compute_apply_rates(&self.sample, &next);
        self.sample = next;
        self.has_polled = true;
    }

    pub(super) fn handle_key(&mut self, key: KeyEvent) -> KeyAction {
        if key.kind == KeyEventKind::Release {
            return KeyAction::Continue;
        }
        // Scrolling may go past the last row here. Drawing corrects the position, because the
        // number of rows is known only then.
        let scroll = &mut self.scroll[self.selected_pane];
        let page = scroll.visible_rows.max(1);
        match key.code {
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => {
                return KeyAction::Quit;
            }
            KeyCode::Char('q') | KeyCode::Esc => return KeyAction::Quit,
            KeyCode::Char(' ') => self.is_paused = !self.is_paused,
            KeyCode::Char('n') => self.selected_pane = 0,
            KeyCode::Char('s') => self.selected_pane = 1,
            KeyCode::Char('g') => self.selected_pane = 2,
            KeyCode::Char('m') => self.selected_pane = 3,
            KeyCode::Char('b') => self.selected_pane = 4,
            KeyCode::Char('c') => self.selected_pane = 5,
            KeyCode::Tab => self.selected_pane = (self.selected_pane + 1) % Pane::ALL.len(),
            KeyCode::BackTab => {
                let last = Pane::ALL.len() - 1;
                self.selected_pane = self.selected_pane.checked_sub(1).unwrap_or(last);
            }
            KeyCode::Up => scroll.first_row = scroll.first_row.saturating_sub(1),
            KeyCode::Down => scroll.first_row = scroll.first_row.saturating_add(1),
            KeyCode::PageUp => scroll.first_row = scroll.first_row.saturating_sub(page),
            KeyCode::PageDown => scroll.first_row = scroll.first_row.saturating_add(page),
            KeyCode::Home => scroll.first_row = 0,
            KeyCode::End => scroll.first_row = usize::MAX,
            _ => {}
        }
        KeyAction::Continue
    }

    pub(super) fn draw(&mut self, frame: &mut Frame<'_>, now: Duration) {
        let totals = header(self, now, frame.area().width);
        let parts = [
            Constraint::Length(totals.height() as u16),
            Constraint::Fill(1),
            Constraint::Length(1),
        ];
        let [header, middle, footer] = frame.area().layout(&Layout::vertical(parts));
        frame.render_widget(totals, header);
        let contents = Pane::ALL.map(|pane| pane.content(&self.sample, Some(&self.rates)));
        let wanted: [u16; Pane::ALL.len()] = std::array::from_fn(|index| {
            let content = &contents[index];
            let rows = u16::try_from(content.rows.len().max(1)).unwrap_or(u16::MAX);
            let is_shown = index == self.selected_pane || Pane::ALL[index].is_shown(&self.sample);
            if is_shown { rows.saturating_add(PANE_HEADER_LINES) } else { 0 }
        });
        let heights = pane_heights(middle.height, wanted, self.selected_pane);
        let areas = middle
            .layout::<{ Pane::ALL.len() }>(&Layout::vertical(heights.map(Constraint::Length)));
        let is_stale = self.sample.faults.store.is_some();
        for (index, (content, area)) in contents.into_iter().zip(areas).enumerate() {
            let scroll = &mut self.scroll[index];
            let is_selected = index == self.selected_pane;
            scroll.visible_rows = usize::from(area.height.saturating_sub(PANE_HEADER_LINES));
            let last_first_row = content.rows.len().saturating_sub(scroll.visible_rows);
            scroll.first_row = scroll.first_row.min(last_first_row);
            if area.height > 0 {
                let style = PaneStyle {
                    title: Pane::ALL[index].title(),
                    is_selected,
                    is_stale,
                    placeholder: placeholder(Pane::ALL[index], &self.sample),
                };
                draw_pane(frame, area, &content, *scroll, &style);
            }
        }
        frame.render_widget(self.footer(), footer);
    }

    fn footer(&self) -> Line<'static> {
        let space = if self.is_paused { "resume" } else { "pause" };
        let gateways = if Pane::Gateways.is_shown(&self.sample) { "  g gateways" } else { "" };
        let panes = format!("n nodes  s shards{gateways}  m moves  b busiest  c calls");
        let keys = format!("q quit  space {space}  {panes}  Tab  ↑↓ PgUp PgDn");
        Line::styled(keys, Style::new().dim())
    }
}

/// Divides the available lines among the panes. The selected pane gets its lines first, then the
/// others in order. Each of the others gets enough lines for at least one row, or no lines at all.
fn pane_heights<const N: usize>(available: u16, wanted: [u16; N], selected: usize) -> [u16; N] {
    let mut heights = [0; N];
    let mut remaining = available;
    for index in std::iter::once(selected).chain((0..N).filter(|index| *index != selected)) {
        let height = wanted[index].min(remaining);
        if index == selected || height > PANE_HEADER_LINES {
            heights[index] = height;
            remaining -= height;
        }
    }
    heights
}

/// The totals, and one line of alarms. Figures that do not fit are left out.
fn header(view: &View, now: Duration, width: u16) -> Text<'static> {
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

/// How a pane looks.
struct PaneStyle {
    title: &'static str,
    /// Whether keys scroll this pane.
    is_selected: bool,
    /// Whether the data is outdated because the store does not answer.
    is_stale: bool,
    /// Shown if there are no rows.
    placeholder: String,
}

fn draw_pane(
    frame: &mut Frame<'_>,
    area: Rect,
    content: &PaneContent,
    scroll: ScrollPosition,
    pane_style: &PaneStyle,
) {
    let rows = &content.rows;
    let visible: Vec<_> = rows.iter().skip(scroll.first_row).take(scroll.visible_rows).collect();
    let style = if pane_style.is_selected { Style::new().bold() } else { Style::new().dim() };
    let title = format_title(pane_style.title, rows.len(), scroll.first_row, visible.len());
    let title = Line::styled(title, style);
    let block = Block::new().borders(Borders::TOP).border_style(Style::new().dim()).title(title);
    if rows.is_empty() {
        let placeholder = Line::styled(pane_style.placeholder.clone(), Style::new().dim());
        let inner = block.inner(area);
        frame.render_widget(block, area);
        frame.render_widget(placeholder, inner);
        return;
    }
    let widths = fit_columns(column_widths(content), area.width);
    // Cells are truncated here, because Ratatui would truncate them without an ellipsis.
    let header =
        content.header.iter().zip(&widths).map(|(name, width)| truncate_to_width(name, *width));
    let header = Row::new(header).style(Style::new().underlined());
    let row = |row_style: RowStyle, cells: &[String]| {
        let style = match row_style {
            _ if pane_style.is_stale => Style::new().dim(),
            RowStyle::Normal => Style::new(),
            RowStyle::Alarm => Style::new().yellow(),
            RowStyle::Stale => Style::new().dim(),
        };
        let cells = cells.iter().zip(&widths).map(|(cell, width)| truncate_to_width(cell, *width));
        Row::new(cells).style(style)
    };
    let visible: Vec<_> = visible.into_iter().map(|(style, cells)| row(*style, cells)).collect();
    let table = Table::new(visible, widths.iter().map(|width| Constraint::Length(*width)))
        .column_spacing(COLUMN_SPACING)
        .header(header)
        .block(block);
    frame.render_widget(table, area);
}

/// The text of an empty pane.
fn placeholder(pane: Pane, sample: &ClusterSample) -> String {
    let fault = match pane {
        Pane::Nodes | Pane::Shards => &sample.faults.store,
        Pane::Gateways => &sample.faults.gateways,
        Pane::Moves => &sample.faults.moves,
        Pane::Busiest | Pane::SlowCalls => &sample.faults.load,
    };
    match fault {
        Some(error) => format!("unknown: {error}"),
        None => "none".to_owned(),
    }
}

fn format_title(title: &str, rows: usize, first: usize, visible: usize) -> String {
    if visible == rows {
        format!("{title} ({rows})")
    } else {
        format!("{title} ({}-{} of {rows})", (first + 1).min(first + visible), first + visible)
    }
}

/// The width of the widest cell in each column.
fn column_widths(content: &PaneContent) -> Vec<u16> {
    let width = |text: &str| u16::try_from(Line::raw(text).width()).unwrap_or(u16::MAX);
    let column_width = |(index, name): (usize, &&str)| {
        let cells = content.rows.iter().filter_map(|(_, cells)| cells.get(index));
        cells.map(|cell| width(cell)).max().unwrap_or(0).max(width(name))
    };
    content.header.iter().enumerate().map(column_width).collect()
}

/// Returns the widths of the columns that fit. Only the last of these columns may be cut, and it
/// keeps at least [`CUT_WIDTH_MIN`] characters.
fn fit_columns(widths: Vec<u16>, available: u16) -> Vec<u16> {
    let mut start: u16 = 0;
    let fitting = widths.into_iter().map_while(|width| {
        let remaining = available.checked_sub(start);
        let remaining = remaining.filter(|remaining| *remaining >= width.min(CUT_WIDTH_MIN))?;
        start = start.saturating_add(width).saturating_add(COLUMN_SPACING);
        Some(width.min(remaining))
    });
    fitting.collect()
}

/// Shortens a text to a width; an ellipsis marks the cut.
fn truncate_to_width(text: &str, width: u16) -> String {
    let width = usize::from(width);
    if Line::raw(text).width() <= width {
        return text.to_owned();
    }
    let mut short = String::new();
    for character in text.chars() {
        short.push(character);
        if Line::raw(short.as_str()).width() >= width {
            short.pop();
            break;
        }
    }
    if width > 0 {
        short.push('…');
    }
    short
}
