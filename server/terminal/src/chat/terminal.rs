//! A terminal in raw mode, on which the user edits a draft while messages arrive.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use ratatui::crossterm::event::{
    self, DisableBracketedPaste, DisableFocusChange, EnableBracketedPaste, EnableFocusChange,
    Event, KeyCode, KeyEvent, KeyModifiers,
};
use ratatui::crossterm::{execute, terminal};
use rustix::process::{Signal, kill_current_process_group};
use rustix::termios::{OptionalActions, tcgetattr, tcsetattr};
use switchboard_output::{CommandError, ErrorContext as _};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use super::QUEUED_INPUTS_MAX;
use super::chat_message::ChatMessage;
use super::draft::Draft;
use super::layout::format_typed;
use super::screen::{Screen, ScreenSize};
use crate::error::DeviceError;

/// The size of a terminal that reports none, such as a serial line.
const DEFAULT_SIZE: ScreenSize = ScreenSize { columns: 80, rows: 24 };
/// A terminal may report a new size this long after it has wrapped its lines again.
const RESIZE_DELAY_MAX: Duration = Duration::from_secs(1);

pub(super) enum UserInput {
    Line(String),
    /// A line of standard input that is not UTF-8.
    InvalidLine,
    /// The user is back at the terminal.
    Return,
    /// No more lines follow.
    End,
    /// The chat should end at once.
    Interrupt,
}

/// Dropping it restores the terminal.
pub(super) struct Terminal {
    events: mpsc::Receiver<io::Result<Event>>,
    /// `None` after the end of the input.
    draft: Option<Draft>,
    screen: Screen,
    /// When the cursor last went up to change a line.
    replaced_at: Option<Instant>,
    /// Stays true in a terminal that does not report its focus.
    pub(super) has_focus: bool,
}

impl Terminal {
    pub(super) fn is_available() -> bool {
        let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
        io::stdin().is_terminal() && io::stdout().is_terminal() && !is_dumb
    }

    pub(super) fn open() -> Result<Self, DeviceError> {
        let (sender, events) = mpsc::channel(QUEUED_INPUTS_MAX);
        let terminal = Self {
            events,
            draft: Some(Draft::default()),
            screen: Screen::default(),
            replaced_at: None,
            has_focus: true,
        };
        enter_raw_mode()?;
        // A blocked read cannot be cancelled, and must not keep the command from ending.
        std::thread::spawn(move || while sender.blocking_send(event::read()).is_ok() {});
        Ok(terminal)
    }

    /// Edits the draft until the user asks for something else. Cancel safe.
    pub(super) async fn next_input(&mut self) -> Result<UserInput, DeviceError> {
        loop {
            if self.events.is_empty() {
                wake_reader();
            }
            let Some(event) = self.events.recv().await else { return Ok(UserInput::Interrupt) };
            let event = event.context("cannot read from the terminal")?;
            let had_focus = self.has_focus;
            if !event.is_resize() {
                self.has_focus = event != Event::FocusLost;
            }
            let input = match event {
                Event::Key(key) if !key.is_release() => self.handle_key(key)?,
                Event::Paste(text) => {
                    self.draft.iter_mut().for_each(|draft| draft.paste(&text));
                    None
                }
                _ => None,
            };
            if self.events.is_empty() {
                self.draw()?;
            }
            if let Some(input) = input {
                return Ok(input);
            }
            if self.has_focus && !had_focus {
                return Ok(UserInput::Return);
            }
        }
    }

    fn handle_key(&mut self, key: KeyEvent) -> Result<Option<UserInput>, DeviceError> {
        let control =
            if key.modifiers == KeyModifiers::CONTROL { key.code.as_char() } else { None };
        // A program that types into the terminal ends its lines with LF, which is Ctrl-J.
        let is_enter =
            key.code == KeyCode::Enter && key.modifiers.is_empty() || control == Some('j');
        match (control, &mut self.draft) {
            (Some('z'), _) => self.suspend()?,
            (Some('l'), _) => write_output(self.screen.erase())?,
            (Some('c'), Some(draft)) if !draft.is_empty() => drop(draft.take()),
            (Some('c'), _) => return Ok(Some(UserInput::Interrupt)),
            (Some('d'), Some(draft)) if draft.is_empty() => return Ok(Some(UserInput::End)),
            (_, Some(draft)) if is_enter => return Ok(Some(UserInput::Line(draft.take()))),
            (_, Some(draft)) => draft.edit(key),
            (_, None) => {}
        }
        Ok(None)
    }

    pub(super) fn end_input(&mut self) -> Result<(), DeviceError> {
        self.draft = None;
        self.draw()
    }

    pub(super) fn print(&mut self, text: &str) -> Result<(), DeviceError> {
        self.update_screen(|screen| screen.add_text(text))
    }

    pub(super) fn print_typed(&mut self, line: &str) -> Result<(), DeviceError> {
        self.print(&format_typed(line))
    }

    pub(super) fn print_message(&mut self, message: &ChatMessage) -> Result<(), DeviceError> {
        let text = message.format_text();
        let state = message.format_state();
        self.update_screen(|screen| screen.add_message(&message.key, &text, &state))
    }

    /// Returns false if the message is no longer on the screen.
    pub(super) fn replace_state(&mut self, message: &ChatMessage) -> Result<bool, DeviceError> {
        let state = message.format_state();
        let result = self.update_screen(|screen| screen.replace_state(&message.key, &state));
        self.replaced_at = Some(Instant::now());
        result
    }

    fn draw(&mut self) -> Result<(), DeviceError> {
        self.update_screen(|_| ())
    }

    fn update_screen<T>(
        &mut self,
        update: impl FnOnce(&mut Screen) -> T,
    ) -> Result<T, DeviceError> {
        // The event of a resize may still be on its way.
        let has_resized = self.screen.resize(read_size());
        if has_resized && self.replaced_at.take().is_some_and(|at| at.elapsed() < RESIZE_DELAY_MAX)
        {
            // The rows may have been counted with the old width, and a wrong line overwritten.
            write_output(self.screen.erase())?;
        }
        let result = update(&mut self.screen);
        write_output(&self.screen.draw(self.draft.as_ref().map(Draft::split_at_cursor)))?;
        Ok(result)
    }

    /// Gives the terminal back to the shell, until it continues this process.
    fn suspend(&mut self) -> Result<(), DeviceError> {
        write_output(&self.screen.draw(None))?;
        leave_raw_mode();
        kill_current_process_group(Signal::TSTP).context("cannot suspend the chat")?;
        // The shell has written below the old lines.
        self.screen = Screen::default();
        enter_raw_mode()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // After an error or a signal, the text that the user was writing stays visible.
        if let Some(draft) = self.draft.as_mut().filter(|draft| !draft.is_empty()) {
            self.screen.add_text(&format_typed(&draft.take()));
        }
        let _ = self.end_input();
        leave_raw_mode();
    }
}

/// Resolves on the signals that would end the process and leave the terminal in raw mode.
pub(super) async fn wait_for_termination() {
    let received = async |kind: SignalKind| match signal(kind) {
        Ok(mut signal) => _ = signal.recv().await,
        Err(_) => std::future::pending().await,
    };
    tokio::select! {
        () = received(SignalKind::terminate()) => {}
        () = received(SignalKind::hangup()) => {}
    }
}

fn enter_raw_mode() -> Result<(), DeviceError> {
    terminal::enable_raw_mode()
        .and_then(|()| execute!(io::stdout(), EnableBracketedPaste, EnableFocusChange))
        .context("cannot use the terminal")?;
    Ok(())
}

/// Fails only if the terminal is gone. Then nothing can show the error.
fn leave_raw_mode() {
    let _ = execute!(io::stdout(), DisableBracketedPaste, DisableFocusChange);
    let _ = terminal::disable_raw_mode();
}

/// crossterm reads 1,024 bytes, and then waits for new input although more is there. Setting the
/// attributes of the terminal wakes it, so that a long paste without brackets does not stall.
fn wake_reader() {
    let input = io::stdin();
    if rustix::io::ioctl_fionread(&input).is_ok_and(|bytes| bytes > 0) {
        let _ = tcgetattr(&input).and_then(|same| tcsetattr(&input, OptionalActions::Now, &same));
    }
}

fn read_size() -> ScreenSize {
    match terminal::size() {
        Ok((columns @ 1.., rows @ 1..)) => {
            ScreenSize { columns: columns.into(), rows: rows.into() }
        }
        _ => DEFAULT_SIZE,
    }
}

fn write_output(output: &str) -> Result<(), DeviceError> {
    let mut out = io::stdout().lock();
    out.write_all(output.as_bytes())
        .and_then(|()| out.flush())
        .map_err(|error| CommandError::write_output(&error).into())
}
