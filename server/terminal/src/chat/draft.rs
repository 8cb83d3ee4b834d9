//! The text that the user is writing, and the lines written before.

use std::collections::VecDeque;

use ratatui::crossterm::event::{Event, KeyCode, KeyEvent, KeyModifiers};
use switchboard_process::telemetry;
use tui_input::{Input, InputRequest, backend::crossterm::to_input_request};

/// Earlier lines that the user of a chat can recall.
const RECALLED_LINES_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub(super) struct Draft {
    input: Input,
    /// Earlier lines, the newest first. They are never written to a file, because the chat may be
    /// encrypted.
    history: VecDeque<String>,
    /// While an earlier line is shown: its index, and the new text that it hides.
    recalled: Option<(usize, String)>,
}

impl Draft {
    pub(super) fn is_empty(&self) -> bool {
        self.input.value().is_empty()
    }

    /// The text before the cursor, and the rest.
    pub(super) fn split_at_cursor(&self) -> (&str, &str) {
        let text = self.input.value();
        let cursor = text.char_indices().nth(self.input.cursor());
        text.split_at(cursor.map_or(text.len(), |(offset, _)| offset))
    }

    pub(super) fn edit(&mut self, key: KeyEvent) {
        let request = match (key.code, key.modifiers) {
            (KeyCode::Up, _) | (KeyCode::Char('p'), KeyModifiers::CONTROL) => {
                return self.recall_older();
            }
            (KeyCode::Down, _) | (KeyCode::Char('n'), KeyModifiers::CONTROL) => {
                return self.recall_newer();
            }
            (KeyCode::Enter, _) => Some(InputRequest::InsertChar('\n')),
            (KeyCode::Tab, _) => Some(InputRequest::InsertChar('\t')),
            (KeyCode::Char('d'), KeyModifiers::CONTROL) => Some(InputRequest::DeleteNextChar),
            (KeyCode::Char('u'), KeyModifiers::CONTROL) => Some(InputRequest::DeleteFromStart),
            (KeyCode::Char('d'), KeyModifiers::ALT) => Some(InputRequest::DeleteNextWord),
            (KeyCode::Left | KeyCode::Char('b'), KeyModifiers::ALT) => {
                Some(InputRequest::GoToPrevWord)
            }
            (KeyCode::Right | KeyCode::Char('f'), KeyModifiers::ALT) => {
                Some(InputRequest::GoToNextWord)
            }
            _ => to_input_request(&Event::Key(key)),
        };
        if let Some(request) = request {
            self.input.handle(request);
        }
    }

    /// Inserts text at the cursor. Its line breaks send nothing.
    pub(super) fn paste(&mut self, text: &str) {
        // Terminals paste a line break as CR.
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let (before, after) = self.split_at_cursor();
        let before = format!("{before}{}", telemetry::printable(&text));
        let cursor = before.chars().count();
        self.set_text(before + after);
        self.input.handle(InputRequest::SetCursor(cursor));
    }

    /// Returns the text, and starts a new one.
    pub(super) fn take(&mut self) -> String {
        self.recalled = None;
        let line = self.input.value_and_reset().trim_end_matches('\n').to_owned();
        if !line.trim().is_empty() && self.history.front() != Some(&line) {
            self.history.push_front(line.clone());
            self.history.truncate(RECALLED_LINES_MAX);
        }
        line
    }

    fn recall_older(&mut self) {
        let index = self.recalled.as_ref().map_or(0, |(index, _)| index + 1);
        let Some(line) = self.history.get(index).cloned() else { return };
        self.recalled.get_or_insert_with(|| (0, self.input.value().to_owned())).0 = index;
        self.set_text(line);
    }

    fn recall_newer(&mut self) {
        match self.recalled.take() {
            None => {}
            Some((0, hidden)) => self.set_text(hidden),
            Some((index, hidden)) => {
                self.set_text(self.history[index - 1].clone());
                self.recalled = Some((index - 1, hidden));
            }
        }
    }

    fn set_text(&mut self, text: String) {
        self.input = std::mem::take(&mut self.input).with_value(text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn looking_at_earlier_lines_keeps_the_new_text() {
        let mut draft = Draft::default();
        for line in ["one", "two", "two", " "] {
            draft.paste(line);
            draft.take();
        }
        draft.paste("new");
        let up = KeyCode::Up;
        let down = KeyCode::Down;
        let steps = [(up, "two"), (up, "one"), (up, "one"), (down, "two"), (down, "new")];
        for (key, text) in steps.into_iter().chain([(down, "new")]) {
            draft.edit(key.into());
            assert_eq!(draft.split_at_cursor(), (text, ""));
        }
    }

    #[test]
    fn a_paste_goes_to_the_cursor_as_text() {
        let mut draft = Draft::default();
        draft.paste("é👍🏽");
        draft.edit(KeyCode::Left.into());
        draft.paste("a\r\nb\rc\x1b");
        assert_eq!(draft.split_at_cursor(), ("éa\nb\nc\u{fffd}", "👍🏽"));
    }
}
