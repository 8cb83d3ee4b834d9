//! Keeps other processes from filling the log, and from controlling a terminal through it.

use std::{
    borrow::Cow,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

/// Whether a character could control a terminal, or change the order in which it shows text.
#[must_use]
pub fn is_unprintable(character: char) -> bool {
    let is_direction = matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    is_direction || character.is_control() && character != '\n' && character != '\t'
}

/// Replaces all characters that could control a terminal. Use this for text from users and other
/// processes, such as names and messages.
#[must_use]
pub fn printable(text: &str) -> Cow<'_, str> {
    if text.contains(is_unprintable) {
        Cow::Owned(text.replace(is_unprintable, "\u{fffd}"))
    } else {
        Cow::Borrowed(text)
    }
}

/// Like [`printable`], for text that must stay within one line or one cell of a table.
#[must_use]
pub fn printable_line(text: &str) -> String {
    printable(text).replace(['\n', '\t', '\u{2028}', '\u{2029}'], " ")
}

/// Allows one log line in each interval, so that other processes cannot fill the log.
#[derive(Debug)]
pub struct LogThrottle {
    interval: Duration,
    /// The time at which the last line was allowed. The lock is held for one access.
    last: Mutex<Option<Instant>>,
}

impl LogThrottle {
    /// Creates a throttle that allows the first line immediately, and then one line per `interval`.
    #[must_use]
    pub const fn new(interval: Duration) -> Self {
        Self { interval, last: Mutex::new(None) }
    }

    /// Whether a line may be written now. If this returns true, the line counts as written.
    pub fn allows_line(&self) -> bool {
        let mut last = self.last.lock();
        let is_allowed = last.is_none_or(|last| last.elapsed() >= self.interval);
        if is_allowed {
            *last = Some(Instant::now());
        }
        is_allowed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_others_cannot_control_a_terminal() {
        assert_eq!(printable("a\tb\nc é"), "a\tb\nc é");
        assert_eq!(printable("\x1b[2J\u{9b}\r\u{202e}x"), "\u{fffd}[2J\u{fffd}\u{fffd}\u{fffd}x");
        assert_eq!(printable_line("a\tb\nc\r"), "a b c\u{fffd}");
    }
}
