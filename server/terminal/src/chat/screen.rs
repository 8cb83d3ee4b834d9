//! Draws a chat below the earlier output of a terminal: its lines, and the draft after them.
//!
//! Old lines move into the scrollback of the terminal. A line can change while it is on the screen:
//! the cursor goes up to it, and everything from there is drawn again.

use std::collections::VecDeque;

use switchboard_messenger::MessageKey;

use super::layout::{DraftRows, has_known_width, sanitize, wrap};

/// Erases from the row of the cursor to the end of the screen. The erasing begins in the second
/// column, because tmux copies the screen to its scrollback if it begins in the top left corner.
const ERASE_FROM_ROW: &str = "\r\x1b[C\x1b[J\r\x1b[K";
const ERASE_SCREEN: &str = "\x1b[H\x1b[2J";
const HIDE_CURSOR: &str = "\x1b[?25l";
const SHOW_CURSOR: &str = "\x1b[?25h";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ScreenSize {
    pub(super) columns: usize,
    pub(super) rows: usize,
}

#[derive(Debug, Default)]
pub(super) struct Screen {
    size: ScreenSize,
    /// The lines that are wholly on the screen, and those that are not drawn yet.
    lines: VecDeque<ScreenLine>,
    /// How many lines from the first are on the screen as they should be.
    unchanged: usize,
    draft: DraftRows,
}

#[derive(Debug)]
struct ScreenLine {
    text: String,
    /// For the last line of a message: the message, and its state, which follows the text.
    state: Option<(MessageKey, String)>,
    /// What was written for this line, divided at the line breaks that were written.
    drawn: Vec<String>,
    /// The rows that `drawn` takes now.
    rows: usize,
}

impl Screen {
    pub(super) fn add_text(&mut self, text: &str) {
        for text in sanitize(text).split('\n').map(str::to_owned) {
            self.lines.push_back(ScreenLine { text, state: None, drawn: Vec::new(), rows: 0 });
        }
    }

    pub(super) fn add_message(&mut self, key: &MessageKey, text: &str, state: &str) {
        self.add_text(text);
        if let Some(line) = self.lines.back_mut() {
            line.state = Some((key.clone(), sanitize_state(state)));
        }
    }

    /// Returns false if the message is no longer on the screen.
    pub(super) fn replace_state(&mut self, key: &MessageKey, state: &str) -> bool {
        let has_key = |line: &ScreenLine| line.state.as_ref().is_some_and(|(own, _)| own == key);
        let Some(index) = self.lines.iter().position(has_key) else { return false };
        self.lines[index].state = Some((key.clone(), sanitize_state(state)));
        self.unchanged = self.unchanged.min(index);
        true
    }

    /// Assumes that the terminal has wrapped its lines again, as nearly all do. Returns whether the
    /// size has changed.
    pub(super) fn resize(&mut self, size: ScreenSize) -> bool {
        let has_changed = std::mem::replace(&mut self.size, size) != size;
        if has_changed {
            self.lines.iter_mut().for_each(|line| line.rows = count_rows(&line.drawn, size));
            self.forget_hidden_lines();
        }
        has_changed
    }

    /// Returns the output that empties the screen. The next drawing begins at its top.
    pub(super) fn erase(&mut self) -> &'static str {
        self.lines.iter_mut().for_each(|line| line.rows = 0);
        self.unchanged = 0;
        self.draft = DraftRows::default();
        ERASE_SCREEN
    }

    /// Returns the output that brings the screen up to date. `draft` is the text before and after
    /// the cursor. Without it, the cursor stays at the start of an empty row.
    pub(super) fn draw(&mut self, draft: Option<(&str, &str)>) -> String {
        let ScreenSize { columns, rows } = self.size;
        let changed_rows: usize = self.lines.range(self.unchanged..).map(|line| line.rows).sum();
        let mut output = HIDE_CURSOR.to_owned();
        output += &move_up(changed_rows + self.draft_rows_above_cursor());
        output += ERASE_FROM_ROW;
        for line in self.lines.range_mut(self.unchanged..) {
            let text = line.text.clone() + line.state.as_ref().map_or("", |(_, state)| state);
            // A line that the terminal wraps can be copied as one, such as a link code.
            line.drawn = if has_known_width(&text) {
                vec![text]
            } else {
                wrap(&text, columns).into_iter().map(str::to_owned).collect()
            };
            line.rows = count_rows(&line.drawn, self.size);
            output.extend(line.drawn.iter().flat_map(|part| [part.as_str(), "\r\n"]));
        }
        self.unchanged = self.lines.len();
        // Half of the screen stays for the messages.
        let layout = |draft| DraftRows::new(draft, columns, rows.div_ceil(2));
        self.draft = draft.map(layout).unwrap_or_default();
        output += &self.draft.rows.join("\r\n");
        output += &move_up(self.draft.rows.len().saturating_sub(self.draft.cursor_row + 1));
        // Writing the start of the row again finds the cursor's column with the terminal's widths.
        output.extend(["\r", self.draft.before_cursor(), SHOW_CURSOR]);
        self.forget_hidden_lines();
        output
    }

    fn draft_rows_above_cursor(&self) -> usize {
        let Some(row) = self.draft.rows.get(self.draft.cursor_row) else { return 0 };
        // After a resize, the row of the cursor may have become several.
        let mut end = 0;
        let ends_before_cursor = |part: &&&str| {
            end += part.len();
            end <= self.draft.cursor_offset
        };
        let parts_above =
            wrap(row, self.size.columns).iter().take_while(ends_before_cursor).count();
        count_rows(&self.draft.rows[..self.draft.cursor_row], self.size) + parts_above
    }

    fn forget_hidden_lines(&mut self) {
        let draft_rows = count_rows(&self.draft.rows, self.size).max(1);
        let mut rows = draft_rows + self.lines.iter().map(|line| line.rows).sum::<usize>();
        while rows > self.size.rows && self.unchanged > 0 {
            rows -= self.lines.pop_front().map_or(0, |line| line.rows);
            self.unchanged -= 1;
        }
    }
}

/// The reason of a refusal comes from the gateway.
fn sanitize_state(state: &str) -> String {
    sanitize(state).replace('\n', " ")
}

fn count_rows(lines: &[String], size: ScreenSize) -> usize {
    lines.iter().map(|line| wrap(line, size.columns).len()).sum()
}

fn move_up(rows: usize) -> String {
    // Terminals read 0 as 1.
    if rows == 0 { String::new() } else { format!("\x1b[{rows}A") }
}
