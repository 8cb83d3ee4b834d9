//! Progress of a run on standard error: a bar on a terminal, lines elsewhere.

use std::fmt::Display;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

/// Shows the progress of one run.
#[derive(Debug)]
pub(crate) enum Progress {
    Hidden,
    Bar(ProgressBar),
    Lines { interval: Duration, last: Instant },
}

impl Progress {
    /// Creates a progress bar from `length` and `template`. If standard error is not a terminal,
    /// prints a line every `interval` instead.
    pub(crate) fn new(quiet: bool, length: u64, template: &str, interval: Duration) -> Progress {
        if quiet || !std::io::stderr().is_terminal() {
            return Progress::lines(quiet, interval);
        }
        let style = ProgressStyle::with_template(template);
        let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
        Progress::Bar(ProgressBar::new(length).with_style(style))
    }

    /// Creates a display that prints a line every `interval`, even on a terminal.
    pub(crate) fn lines(quiet: bool, interval: Duration) -> Progress {
        if quiet { Progress::Hidden } else { Progress::Lines { interval, last: Instant::now() } }
    }

    pub(crate) fn is_hidden(&self) -> bool {
        matches!(self, Progress::Hidden)
    }

    /// Moves the bar and shows `message` beside it, or prints `prefix` and `message` if a line is
    /// due.
    pub(crate) fn update(&mut self, position: u64, prefix: impl Display, message: impl Display) {
        match self {
            Progress::Bar(bar) => {
                bar.set_position(position);
                bar.set_message(message.to_string());
            }
            Progress::Lines { interval, last } if last.elapsed() >= *interval => {
                *last = Instant::now();
                eprintln!("{prefix}{message}");
            }
            Progress::Hidden | Progress::Lines { .. } => {}
        }
    }

    /// Shows the last update of a run, which stays visible. Prints it even if no line is due.
    pub(crate) fn finish(mut self, position: u64, prefix: impl Display, message: impl Display) {
        if let Progress::Lines { interval, .. } = &mut self {
            *interval = Duration::ZERO;
        }
        self.update(position, prefix, message);
        if let Progress::Bar(bar) = self {
            bar.finish();
        }
    }

    /// Removes the bar from the terminal before the report is printed.
    pub(crate) fn clear(&self) {
        if let Progress::Bar(bar) = self {
            bar.finish_and_clear();
        }
    }
}
