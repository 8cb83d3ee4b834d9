//! Draws one pane: its title, the column names, and the rows that fit.

use ratatui::Frame;
use ratatui::layout::{Constraint, Rect};
use ratatui::style::Style;
use ratatui::text::Line;
use ratatui::widgets::{Block, Borders, Row, Table};

use super::ScrollPosition;
use crate::command::top::panes::{Pane, PaneContent, RowStyle};
use crate::command::top::sample::ClusterSample;

/// Spaces between columns.
const COLUMN_SPACING: u16 = 2;
/// Minimum width of a truncated column, in characters.
const CUT_WIDTH_MIN: u16 = 4;

/// How a pane looks.
pub(super) struct PaneStyle {
    pub(super) title: &'static str,
    /// Whether keys scroll this pane.
    pub(super) is_selected: bool,
    /// Whether the data is outdated because the store does not answer.
    pub(super) is_stale: bool,
    /// Shown if there are no rows.
    pub(super) placeholder: String,
}

pub(super) fn draw(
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
pub(super) fn placeholder(pane: Pane, sample: &ClusterSample) -> String {
    let fault = match pane {
        Pane::Nodes | Pane::Shards => &sample.faults.store,
        Pane::Gateways => &sample.faults.gateways,
        Pane::Moves => &sample.faults.moves,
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
