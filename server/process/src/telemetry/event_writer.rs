//! Writes events to the text log. All lines of an event except the first are indented, so that a
//! reader sees where each event begins.
//!
//! An event may contain names that users have chosen. Without the indentation, a user could forge a
//! log event by putting a line break into a name.

use std::io::{self, Write};

use super::is_unprintable;

/// The indentation of all lines of an event except the first.
const INDENT: &str = "    ";
/// The character that starts every ANSI escape sequence. The subscriber emits only sequences that
/// set colours.
const ESCAPE: char = '\u{1b}';

/// Writes events to a log. Each write is one event.
pub(super) struct EventWriter<W>(pub(super) W);

impl<W: Write> Write for EventWriter<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        self.0.write_all(indent_event(&String::from_utf8_lossy(event)).as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

/// Indents all lines of an event but the first, and replaces control characters.
fn indent_event(event: &str) -> String {
    let event = event.strip_suffix('\n').unwrap_or(event);
    if event.bytes().fold(true, |is_plain, byte| is_plain & (b' '..=b'~').contains(&byte)) {
        return [event, "\n"].concat();
    }
    let mut marked = String::with_capacity(event.len() + 1);
    for (at, character) in event.char_indices() {
        match character {
            '\n' => marked.extend(["\n", INDENT]),
            ESCAPE if sets_colour(&event[at + 1..]) => marked.push(ESCAPE),
            _ if is_unprintable(character) => marked.push('\u{fffd}'),
            _ => marked.push(character),
        }
    }
    marked + "\n"
}

/// Whether an escape character followed by `text` begins an ANSI colour sequence.
fn sets_colour(text: &str) -> bool {
    let parameters = text.strip_prefix('[').unwrap_or_default();
    let command = parameters.trim_start_matches(|c: char| c.is_ascii_digit() || c == ';');
    command.starts_with('m')
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;

    #[derive(Clone, Default)]
    struct TestLog(Arc<Mutex<Vec<u8>>>);

    impl Write for TestLog {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_line_break_in_a_name_does_not_begin_an_event() {
        let log = TestLog::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_writer(move || EventWriter(writer.clone()))
            .finish();
        let name = "x\n2026-01-01T00:00:00Z ERROR store: disk lost\r\n\u{1b}[2Jforged";
        tracing::subscriber::with_default(subscriber, || {
            tracing::info!(%name, "chat {name} connected");
            tracing::info!("next");
        });
        let text = String::from_utf8(log.0.lock().clone()).expect("text");
        let events: Vec<&str> = text.lines().filter(|line| !line.starts_with(INDENT)).collect();
        assert_eq!(events.len(), 2, "{text}");
        assert!(events[1].ends_with("next"), "{text}");
        assert!(!text.contains(['\r', ESCAPE]), "{text}");
    }

    #[test]
    fn only_colours_reach_the_terminal() {
        let event = "\u{1b}[2m12:00\u{1b}[0m \u{1b}[1;31mERROR\u{1b}[0m \u{1b}[2Jx\u{1b}";
        let expected = event.replace("\u{1b}[2J", "\u{fffd}[2J").replace("x\u{1b}", "x\u{fffd}");
        assert_eq!(indent_event(event), expected + "\n");
    }
}
