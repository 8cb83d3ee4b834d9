//! Screen layout and key handling. The view draws into a frame of any size and needs no terminal.
//!
//! ```text
//!  header   how many nodes may fail, the figures of the store and of a messenger, alarms
//!  panes    the selected one has all the lines that it needs, the others share the rest
//!  footer   the keys
//! ```

mod header;
mod pane;
#[cfg(test)]
mod tests;

use std::time::Duration;

use ratatui::Frame;
use ratatui::crossterm::event::{KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use ratatui::layout::{Constraint, Layout};
use ratatui::style::Style;
use ratatui::text::Line;

use super::panes::Pane;
use super::rates::{ApplyRates, compute_apply_rates};
use super::sample::ClusterSample;
use crate::command::cluster_poll::PollResult;

/// Lines of a pane above its rows: the title and the column names.
const PANE_HEADER_LINES: u16 = 2;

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
        let totals = header::header(self, now, frame.area().width);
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
                let style = pane::PaneStyle {
                    title: Pane::ALL[index].title(),
                    is_selected,
                    is_stale,
                    placeholder: pane::placeholder(Pane::ALL[index], &self.sample),
                };
                pane::draw(frame, area, &content, *scroll, &style);
            }
        }
        frame.render_widget(self.footer(), footer);
    }

    fn footer(&self) -> Line<'static> {
        let space = if self.is_paused { "resume" } else { "pause" };
        let gateways = if Pane::Gateways.is_shown(&self.sample) { "  g gateways" } else { "" };
        let panes = format!("n nodes  s shards{gateways}  m moves");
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
