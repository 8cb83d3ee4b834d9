//! The lines of both directions, without input or output.

pub(crate) mod command;
pub(crate) mod event;
mod fields;

use self::{
    command::PipeCommand,
    event::{LineOrigin, PipeEvent},
    fields::LineFields,
};
use crate::limits::LINE_BYTES_MAX;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// A line that is not empty.
#[derive(PartialEq)]
pub struct ParsedLine {
    pub(crate) origin: LineOrigin,
    /// The length, up to [`LINE_BYTES_MAX`].
    pub(crate) bytes: usize,
    /// The error is the reason why the line is invalid.
    pub(crate) command: Result<PipeCommand, String>,
}

impl ParsedLine {
    /// The `error` that answers this line, if the line is invalid.
    #[must_use]
    pub fn encode_error(&self) -> Option<Vec<u8>> {
        let reason = self.command.as_ref().err()?;
        let mut line = Vec::new();
        PipeEvent::Error { origin: &self.origin, reason }.append_to(&mut line);
        Some(line)
    }
}

/// Cuts the input into lines, in whatever pieces it arrives, and parses each line alone.
pub struct LineParser {
    line_bytes_max: usize,
    finished_lines: u64,
    /// The start of the current line, up to the limit.
    line: Vec<u8>,
    is_too_long: bool,
}

impl Default for LineParser {
    fn default() -> Self {
        Self::with_limit(LINE_BYTES_MAX)
    }
}

impl LineParser {
    /// Creates a parser that refuses lines of more than `line_bytes_max`, without their line feed.
    #[must_use]
    pub fn with_limit(line_bytes_max: usize) -> Self {
        Self { line_bytes_max, finished_lines: 0, line: Vec::new(), is_too_long: false }
    }

    /// Takes bytes from `input` until a line is complete. Returns `None` when it has taken all.
    pub fn parse_next(&mut self, input: &mut &[u8]) -> Option<ParsedLine> {
        while let Some(end) = memchr::memchr(b'\n', input) {
            self.extend_line(&input[..end]);
            *input = &input[end + 1..];
            if let Some(line) = self.finish_line() {
                return Some(line);
            }
        }
        self.extend_line(std::mem::take(input));
        None
    }

    /// Ends the current line. Call it at the end of the input, whose last line needs no line feed.
    pub fn finish_line(&mut self) -> Option<ParsedLine> {
        self.finished_lines += 1;
        let parsed = self.parse_line();
        self.line.clear();
        self.is_too_long = false;
        parsed
    }

    fn extend_line(&mut self, bytes: &[u8]) {
        let room = self.line_bytes_max - self.line.len();
        self.is_too_long |= bytes.len() > room;
        self.line.extend_from_slice(bytes.get(..room).unwrap_or(bytes));
    }

    fn parse_line(&self) -> Option<ParsedLine> {
        let text = self.line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&self.line).trim_ascii();
        if text.is_empty() && !self.is_too_long {
            return None;
        }
        let mut fields = LineFields::default();
        let syntax = fields.add_from(text);
        let command = if self.is_too_long {
            Err(format!("the line is too long: the limit is {} bytes", self.line_bytes_max))
        } else {
            syntax.and_then(|()| PipeCommand::read(&mut fields))
        };
        let origin = LineOrigin {
            line: self.finished_lines,
            connection: fields.copy_value("connection"),
            request: fields.copy_value("request"),
            id: fields.copy_value("id"),
        };
        Some(ParsedLine { origin, bytes: self.line.len(), command })
    }
}
