//! The user's side of a chat: a terminal, or lines on standard input and output.

use std::{
    collections::BTreeMap,
    io::{self, BufRead as _, IsTerminal as _},
};

use switchboard_messenger::{MessageKey, MessageState};
use switchboard_output::{ErrorContext as _, print_line};
use switchboard_process::telemetry;
use tokio::sync::mpsc;

use super::{
    QUEUED_INPUTS_MAX,
    chat_message::ChatMessage,
    terminal::{Terminal, wait_for_termination},
};
use crate::error::DeviceError;

pub(super) use super::terminal::UserInput;

pub(crate) struct Console {
    mode: ConsoleMode,
    shown: ShownMessages,
    /// Whether answers to typed lines and refusals go to standard output. Scripts expect them there
    /// with `--data`, and on standard error without it.
    answers_are_output: bool,
}

enum ConsoleMode {
    Terminal(Box<Terminal>),
    /// Nothing is redrawn. Holds the lines of standard input, until the input has ended.
    Lines(Option<mpsc::Receiver<io::Result<String>>>),
}

impl Console {
    pub(super) fn open(answers_are_output: bool) -> Result<Self, DeviceError> {
        let mode = if Terminal::is_available() {
            ConsoleMode::Terminal(Box::new(Terminal::open()?))
        } else {
            ConsoleMode::Lines(Some(read_lines()))
        };
        Ok(Self { mode, shown: ShownMessages::default(), answers_are_output })
    }

    pub(super) fn is_terminal(&self) -> bool {
        matches!(self.mode, ConsoleMode::Terminal(_))
    }

    /// Whether the user can see what is printed now.
    pub(crate) fn is_in_use(&self) -> bool {
        match &self.mode {
            ConsoleMode::Terminal(terminal) => terminal.has_focus,
            ConsoleMode::Lines(_) => true,
        }
    }

    pub(crate) fn shown(&self) -> &ShownMessages {
        &self.shown
    }

    /// Resolves when a signal asks the chat to end.
    pub(super) fn stop_signal(&self) -> impl Future<Output = ()> + use<> {
        let is_terminal = self.is_terminal();
        async move {
            tokio::select! {
                _ = tokio::signal::ctrl_c() => {}
                () = wait_for_termination(), if is_terminal => {}
            }
        }
    }

    /// Cancel safe.
    pub(super) async fn next_input(&mut self) -> Result<UserInput, DeviceError> {
        match &mut self.mode {
            ConsoleMode::Terminal(terminal) => terminal.next_input().await,
            ConsoleMode::Lines(Some(lines)) => match lines.recv().await.transpose() {
                Err(error) if is_invalid_line(&error) => Ok(UserInput::InvalidLine),
                line => {
                    let line = line.context("cannot read standard input")?;
                    Ok(line.map_or(UserInput::End, UserInput::Line))
                }
            },
            ConsoleMode::Lines(None) => std::future::pending().await,
        }
    }

    /// From now on, the user can only interrupt.
    pub(super) fn end_input(&mut self) -> Result<(), DeviceError> {
        match &mut self.mode {
            ConsoleMode::Terminal(terminal) => return terminal.end_input(),
            ConsoleMode::Lines(lines) => *lines = None,
        }
        Ok(())
    }

    /// Shows a message that the user has just typed. Without a terminal, only its marks are shown.
    pub(super) fn show_typed(&mut self, message: &ChatMessage) -> Result<(), DeviceError> {
        if self.is_terminal() {
            return self.show(message).map(drop);
        }
        self.add_known(&message.key);
        Ok(())
    }

    /// Records a message of the user, so that only its marks are shown.
    pub(crate) fn add_known(&mut self, key: &MessageKey) {
        if !self.shown.contains(key) {
            self.shown.update(key, MessageState::Waiting);
        }
    }

    /// Shows a message if it is new, or its state if that has advanced. Returns whether the message
    /// is new.
    pub(crate) fn show(&mut self, message: &ChatMessage) -> Result<bool, DeviceError> {
        match self.shown.update(&message.key, message.state) {
            Some(MessageNews::Message) => self.print(message).map(|()| true),
            Some(MessageNews::State { was_waiting }) => {
                self.show_state(message, was_waiting).map(|()| false)
            }
            None => Ok(false),
        }
    }

    /// Shows a message without remembering it.
    pub(crate) fn print(&mut self, message: &ChatMessage) -> Result<(), DeviceError> {
        match &mut self.mode {
            ConsoleMode::Terminal(terminal) => terminal.print_message(message),
            ConsoleMode::Lines(_) => Ok(print_line(&message.format())?),
        }
    }

    fn show_state(&mut self, message: &ChatMessage, was_waiting: bool) -> Result<(), DeviceError> {
        let Some(progress) = message.format_progress() else { return Ok(()) };
        let is_refused = message.state == MessageState::Refused;
        match &mut self.mode {
            ConsoleMode::Terminal(terminal) => {
                // A line that has left the screen cannot change. Correct it only if it misleads.
                if !terminal.replace_state(message)? && (was_waiting || is_refused) {
                    terminal.print(&progress)?;
                }
                Ok(())
            }
            ConsoleMode::Lines(_) if is_refused => self.print_answer(&progress),
            ConsoleMode::Lines(_) => Ok(print_line(&progress)?),
        }
    }

    /// Shows the answer to a typed line that is not a message.
    pub(super) fn show_answer(&mut self, typed: &str, lines: &[String]) -> Result<(), DeviceError> {
        match &mut self.mode {
            ConsoleMode::Terminal(terminal) => {
                terminal.print_typed(typed)?;
                lines.iter().try_for_each(|line| terminal.print(line))
            }
            ConsoleMode::Lines(_) => lines.iter().try_for_each(|line| self.print_answer(line)),
        }
    }

    fn print_answer(&self, line: &str) -> Result<(), DeviceError> {
        if self.answers_are_output {
            return Ok(print_line(line)?);
        }
        telemetry::print(line);
        Ok(())
    }

    /// Shows what belongs on standard error, such as a lost connection.
    pub(crate) fn notify(&mut self, notice: &str) -> Result<(), DeviceError> {
        if !self.is_terminal() || !io::stderr().is_terminal() {
            telemetry::print(notice);
        }
        match &mut self.mode {
            ConsoleMode::Terminal(terminal) => terminal.print(notice),
            ConsoleMode::Lines(_) => Ok(()),
        }
    }

    /// Tells a person, but not a script, how to begin.
    pub(crate) fn greet(&mut self, greeting: &str) -> Result<(), DeviceError> {
        if io::stdin().is_terminal() { self.notify(greeting) } else { Ok(()) }
    }
}

fn is_invalid_line(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}

/// Returns a channel of the lines of standard input. A separate thread reads them, because a
/// blocked read cannot be cancelled and must not keep the command from ending.
fn read_lines() -> mpsc::Receiver<io::Result<String>> {
    let (sender, lines) = mpsc::channel(QUEUED_INPUTS_MAX);
    std::thread::spawn(move || {
        for line in io::stdin().lock().lines() {
            let has_failed = line.as_ref().is_err_and(|error| !is_invalid_line(error));
            if sender.blocking_send(line).is_err() || has_failed {
                return;
            }
        }
    });
    lines
}

/// The messages that the user has seen, so that each message and each mark is shown once.
#[derive(Debug, Default)]
pub(crate) struct ShownMessages {
    /// The last state that the user has seen, by message.
    states: BTreeMap<MessageKey, MessageState>,
    /// The number of `states` that are `Waiting`.
    waiting: usize,
}

/// What is new to the user about a message.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum MessageNews {
    Message,
    State { was_waiting: bool },
}

impl ShownMessages {
    /// Records that a message is shown in this state. Returns `None` if this state or a later one
    /// was shown before.
    pub(super) fn update(&mut self, key: &MessageKey, state: MessageState) -> Option<MessageNews> {
        let seen = self.states.get(key).copied();
        // A failed message may be retried, or arrive after all.
        let has_recovered = seen == Some(MessageState::Refused) && state < MessageState::Refused;
        if seen >= Some(state) && !has_recovered {
            return None;
        }
        self.states.insert(key.clone(), state);
        let was_waiting = seen == Some(MessageState::Waiting);
        self.waiting += usize::from(state == MessageState::Waiting);
        self.waiting -= usize::from(was_waiting);
        Some(seen.map_or(MessageNews::Message, |_| MessageNews::State { was_waiting }))
    }

    /// Whether none of `keys` was shown so far, so that there may be a gap before them. False if
    /// nothing has been shown yet.
    pub(crate) fn has_gap_before<'a>(
        &self,
        keys: impl IntoIterator<Item = &'a MessageKey>,
    ) -> bool {
        !self.states.is_empty() && !keys.into_iter().any(|key| self.states.contains_key(key))
    }

    pub(super) fn contains(&self, key: &MessageKey) -> bool {
        self.states.contains_key(key)
    }

    /// Counts the shown messages that have not been sent yet.
    pub(super) fn count_waiting(&self) -> usize {
        self.waiting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(from: &str) -> MessageKey {
        MessageKey { from_user: from.into(), message_id: [1; 16] }
    }

    #[test]
    fn each_message_and_each_mark_is_shown_once() {
        let mut shown = ShownMessages::default();
        let sent = key("alice");
        assert_eq!(shown.update(&sent, MessageState::Waiting), Some(MessageNews::Message));
        assert_eq!((shown.update(&sent, MessageState::Waiting), shown.count_waiting()), (None, 1));
        let news = shown.update(&sent, MessageState::Read);
        assert_eq!(news, Some(MessageNews::State { was_waiting: true }));
        assert_eq!((shown.update(&sent, MessageState::Read), shown.count_waiting()), (None, 0));
        assert_eq!(shown.update(&sent, MessageState::Delivered), None);
    }

    #[test]
    fn a_gap_begins_after_the_last_shown_message() {
        let mut shown = ShownMessages::default();
        let first = key("alice");
        let new = key("bob");
        assert!(!shown.has_gap_before([&new]), "nothing was shown");
        shown.update(&first, MessageState::Sent);
        assert!(shown.has_gap_before([&new]));
        assert!(!shown.has_gap_before([&first, &new]));
    }
}
