//! `device chat TO`: an interactive chat with one message per line.
//!
//! A mark shows when a message of the user is sent (✓), delivered (✓✓) or read. Received messages
//! are shown, and marked as read once the terminal has the focus. A [`Conversation`] sends and
//! receives them, with or without encryption, and a [`Console`] is the side of the user: a
//! terminal, or pipes.

mod chat_line;
mod chat_message;
mod console;
mod draft;
mod layout;
mod screen;
mod terminal;

use bytes::Bytes;
use clap::Args;
use switchboard_messenger::MessageKey;
use tokio::time::{Instant, sleep_until};

use self::chat_line::{ChatLine, format_help};
use self::console::UserInput;
pub(super) use self::{
    chat_line::{ContentCommand, DatabaseCommand},
    chat_message::ChatMessage,
    console::Console,
};
use super::access::AccessAction;
use switchboard_output::format::DeviceName;

use crate::error::DeviceError;

/// Lines or keys that a chat has read and not handled yet.
const QUEUED_INPUTS_MAX: usize = 256;

/// Chat with a user: type a line and press Enter
///
/// ✓ means sent: the message is stored. ✓✓ means delivered to the other device. Press Ctrl-D or
/// type /quit to leave. /help lists the commands and the keys. To send a line that begins with /,
/// begin it with //.
///
/// In a terminal, lines can be edited, Up recalls earlier ones, and pasted lines become one
/// message. With a pipe or TERM=dumb, each line is a message, and each mark gets a line of its own.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard device --as alice chat bob
  switchboard device --as bob chat alice")]
pub(super) struct DeviceChatArgs {
    /// User to chat with [default device: all devices of the user]
    #[arg(value_name = "TO")]
    pub(super) to: DeviceName,
}

/// The device behind a chat.
pub(super) trait Conversation {
    type Event;

    /// Whether messages are kept in a database, which some commands need.
    const HAS_DATABASE: bool;

    /// Shows what the user should see before the first line.
    async fn show_start(&mut self, console: &mut Console) -> Result<(), DeviceError>;

    /// Cancel safe.
    async fn next_event(&mut self) -> Result<Self::Event, DeviceError>;

    async fn show_event(
        &mut self,
        event: Self::Event,
        console: &mut Console,
    ) -> Result<(), DeviceError>;

    /// Marks the received messages that were printed as read.
    async fn report_seen(&mut self) -> Result<(), DeviceError>;

    /// Starts to send a text. Returns `None` if there is nothing to send.
    async fn send(&mut self, text: &str) -> Result<Option<MessageKey>, DeviceError>;

    /// Carries out a command, and returns the lines to show.
    async fn execute(&mut self, command: DatabaseCommand<'_>) -> Result<Vec<String>, DeviceError>;

    /// Blocks, unblocks or reports `user`, or else the other user. Returns the line to show.
    async fn protect(
        &mut self,
        action: AccessAction,
        user: Option<Bytes>,
    ) -> Result<String, DeviceError>;

    /// Whether anything has yet to leave that has no mark on the console, such as a deletion.
    async fn has_unsent(&mut self) -> Result<bool, DeviceError> {
        Ok(false)
    }

    /// When to stop waiting for unsent messages, if the user has quit at `quit_at`.
    fn give_up_at(&self, quit_at: Instant) -> Option<Instant>;

    /// Shuts the device down. `unsent` is the number of messages that still wait.
    async fn close(self, unsent: usize) -> Result<(), DeviceError>;
}

/// Runs a chat until the user quits.
pub(super) async fn run<C: Conversation>(mut conversation: C) -> Result<(), DeviceError> {
    let mut console = Console::open(C::HAS_DATABASE)?;
    let stop_signal = console.stop_signal();
    let result = tokio::select! {
        biased;
        () = stop_signal => Ok(()),
        result = Box::pin(converse(&mut conversation, &mut console)) => result,
    };
    let unsent = console.shown().count_waiting();
    // Restores the terminal, so that Ctrl-C is a signal again and errors are readable.
    drop(console);
    result.and(conversation.close(unsent).await)
}

async fn converse<C: Conversation>(
    conversation: &mut C,
    console: &mut Console,
) -> Result<(), DeviceError> {
    conversation.show_start(console).await?;
    conversation.report_seen().await?;
    let mut quit_at = None;
    let mut has_skipped_line = false;
    // After the last line, the command waits until everything is sent.
    while quit_at.is_none()
        || conversation.has_unsent().await?
        || console.shown().count_waiting() > 0
    {
        let give_up_at = quit_at.and_then(|quit_at| conversation.give_up_at(quit_at));
        if give_up_at.is_some_and(|at| at <= Instant::now()) {
            break;
        }
        tokio::select! {
            input = console.next_input() => {
                let has_quit = match input? {
                    UserInput::Line(line) => handle_line(conversation, console, &line).await?,
                    UserInput::InvalidLine => {
                        console.notify("  not sent: the line is not UTF-8")?;
                        has_skipped_line = true;
                        false
                    }
                    UserInput::Return => false,
                    UserInput::End => true,
                    UserInput::Interrupt => break,
                };
                if has_quit {
                    if !C::HAS_DATABASE && console.shown().count_waiting() > 0 {
                        console.greet("  waiting until all is sent; Ctrl-C discards it")?;
                    }
                    console.end_input()?;
                    quit_at = Some(Instant::now());
                }
            }
            event = conversation.next_event() => conversation.show_event(event?, console).await?,
            () = sleep_until(give_up_at.unwrap_or_else(Instant::now)), if give_up_at.is_some() => {}
        }
        if console.is_in_use() {
            conversation.report_seen().await?;
        }
    }
    if has_skipped_line {
        Err(DeviceError::new("a line was not sent: convert the input to UTF-8"))
    } else {
        Ok(())
    }
}

/// Carries out a typed line, and returns whether the user has quit. If the line fails, the user is
/// told, and the chat continues.
async fn handle_line<C: Conversation>(
    conversation: &mut C,
    console: &mut Console,
    line: &str,
) -> Result<bool, DeviceError> {
    let answer = match ChatLine::parse(line) {
        Ok(ChatLine::Empty) => return Ok(false),
        Ok(ChatLine::Quit) => return Ok(true),
        Ok(ChatLine::Message(text)) => match conversation.send(text).await {
            Ok(Some(key)) => {
                return console.show_typed(&ChatMessage::typed(key, text)).map(|()| false);
            }
            Ok(None) => return Ok(false),
            Err(error) => Err(error),
        },
        Ok(ChatLine::Help) => Ok(format_help(C::HAS_DATABASE, console.is_terminal())),
        Ok(ChatLine::Database(command)) => conversation.execute(command).await,
        Ok(ChatLine::Access(action, user)) => {
            conversation.protect(action, user).await.map(|line| vec![format!("  {line}")])
        }
        Err(reason) => Err(DeviceError::new(reason)),
    };
    let lines = answer.unwrap_or_else(|error| vec![format!("  {}", error.message())]);
    console.show_answer(line, &lines).map(|()| false)
}
