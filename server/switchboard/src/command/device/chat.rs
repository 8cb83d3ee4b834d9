//! `device chat TO`: an interactive chat with one message per line.
//!
//! A mark shows when a message of the user is sent (✓), delivered (✓✓) or read. Received messages
//! are shown, acknowledged and marked as read. Messages of users outside this chat are shown too,
//! with the name of their sender. Lines are never redrawn, so the chat also works in a pipe.

use std::collections::HashMap;
use std::io::{BufRead, IsTerminal};

use bytes::Bytes;
use clap::Args;
use switchboard_api::limits::BODY_BYTES_MAX;
use switchboard_core::is_envelope;
use switchboard_device::{Device, Event, Incoming, Outgoing, ReceiptState, new_message_id};
use switchboard_process::telemetry;
use tokio::sync::mpsc;

use super::connection_notice::ConnectionNotice;
use super::encrypted_message::EncryptedMessageCounter;
use super::{DeviceLogin, connect, device_stopped_error};
use crate::command::format::{DeviceName, format_user};
use crate::output::{CommandError, print_line};

/// Maximum length of the message excerpt beside a delivery mark, in characters.
const QUOTED_CHARS_MAX: usize = 40;
/// Starts each continuation line of a multi-line message.
const LINE_BREAK: &str = "\n  | ";
/// Prefix of the link code that a new device shows.
const LINK_CODE_PREFIX: &str = "switchboard-link:";
/// Maximum number of typed lines that wait to be sent.
const QUEUED_LINES_MAX: usize = 16;

/// Chat with a user: type a line and press Enter
///
/// ✓ means sent: the message is stored. ✓✓ means delivered to the other device. Press Ctrl-D or
/// type /quit to leave. With --data, /help lists further commands. To send a line that begins with
/// /, begin it with //.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  switchboard device --as alice chat bob
  switchboard device --as bob chat alice")]
pub(super) struct DeviceChatArgs {
    /// User to chat with [default device: all devices of the user]
    #[arg(value_name = "TO")]
    pub(super) to: DeviceName,
}

/// The progress of a sent message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum MessageMark {
    Sent,
    Delivered,
    Read,
}

impl MessageMark {
    pub(super) fn symbol(self) -> &'static str {
        match self {
            MessageMark::Sent => "✓",
            MessageMark::Delivered => "✓✓",
            MessageMark::Read => "✓✓ read",
        }
    }
}

/// The messages that the user has sent, by id, each with its text and the last mark shown.
#[derive(Debug, Default)]
struct SentMessages(HashMap<[u8; 16], (String, Option<MessageMark>)>);

impl SentMessages {
    /// Records a message's new mark. Returns the line to show, or `None` if this mark or a later
    /// mark was shown before.
    fn mark(&mut self, id: &[u8; 16], mark: MessageMark) -> Option<String> {
        let (text, last_mark) = self.0.get_mut(id)?;
        if *last_mark >= Some(mark) {
            return None;
        }
        *last_mark = Some(mark);
        Some(format!("  {} {}", mark.symbol(), shorten(text)))
    }
}

/// Shortens a message to a one-line excerpt.
pub(super) fn shorten(text: &str) -> String {
    let short: String = text.chars().take(QUOTED_CHARS_MAX).collect();
    let end = if short.len() < text.len() { "…" } else { "" };
    short.replace('\n', " ") + end
}

/// Sanitizes a message body for display, so that the sender can neither control the terminal nor
/// forge other lines of the chat.
pub(super) fn format_body(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body).replace("\r\n", "\n");
    telemetry::printable(&text).replace('\n', LINE_BREAK)
}

/// Returns the message text for a typed line, or an error that says why nothing is sent.
pub(super) fn text_to_send(line: &str) -> Result<&str, String> {
    if line.contains(LINK_CODE_PREFIX) {
        return Err("not sent: the code of a new device is secret".to_owned());
    }
    match line.trim_start().strip_prefix('/') {
        Some(text) if text.starts_with('/') => Ok(text),
        Some(text) => {
            let command = text.split(char::is_whitespace).next().unwrap_or_default();
            Err(format!("not sent: `/{command}` is not a command; //{command} sends it as text"))
        }
        None => Ok(line),
    }
}

/// Returns a channel of the lines of standard input. A separate thread reads them, because a
/// blocked read cannot be cancelled and must not keep the command from ending.
pub(super) fn read_typed_lines() -> mpsc::Receiver<std::io::Result<String>> {
    let (sender, lines) = mpsc::channel(QUEUED_LINES_MAX);
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().lines() {
            let has_failed = line.is_err();
            if sender.blocking_send(line).is_err() || has_failed {
                return;
            }
        }
    });
    lines
}

impl DeviceChatArgs {
    pub(super) async fn run(self, mut login: DeviceLogin) -> Result<(), CommandError> {
        login.options.window = EncryptedMessageCounter::WINDOW;
        let (device, mut events) = connect(login).await?;
        if std::io::stdin().is_terminal() {
            let to = format_user(&self.to.user);
            eprintln!("connected; type a line to write to {to}, Ctrl-D or /quit to leave");
        }
        let mut lines = read_typed_lines();
        let mut sent = SentMessages::default();
        let mut encrypted = EncryptedMessageCounter::default();
        let mut connection = ConnectionNotice::default();
        let mut is_typing = true;
        let result = loop {
            // After the last line, the command waits until the outbox is empty.
            if !is_typing && device.stats().outbox == 0 {
                break Ok(());
            }
            tokio::select! {
                line = lines.recv(), if is_typing => match line {
                    Some(Ok(line)) if line.trim() == "/quit" => is_typing = false,
                    Some(Ok(line)) => self.send(&device, &mut sent, &line),
                    Some(Err(error)) => {
                        let error = format!("cannot read standard input: {error}");
                        break Err(CommandError::new(error));
                    }
                    None => is_typing = false,
                },
                event = events.recv() => match event {
                    Some(Event::Message(message)) if is_envelope(&message.body) => {
                        if let Err(error) = encrypted.add(&message) {
                            break Err(error);
                        }
                    }
                    Some(event) => {
                        let shown = show_event(&device, &mut sent, &mut connection, event);
                        if let Err(error) = shown {
                            break Err(error);
                        }
                    }
                    None => break Err(device_stopped_error()),
                },
                _ = tokio::signal::ctrl_c() => break Ok(()),
            }
        };
        device.shutdown().await;
        result
    }

    fn send(&self, device: &Device, sent: &mut SentMessages, line: &str) {
        if line.is_empty() {
            return;
        }
        let text = match text_to_send(line) {
            Ok(text) if text.len() > BODY_BYTES_MAX => {
                eprintln!("  not sent: a message has at most {BODY_BYTES_MAX} bytes");
                return;
            }
            Ok(text) => text,
            Err(reason) => return telemetry::print(&format!("  {reason}")),
        };
        let message_id = new_message_id();
        let body = Bytes::copy_from_slice(text.as_bytes());
        sent.0.insert(message_id, (text.to_owned(), None));
        // Events report the result, so the future is not needed.
        drop(device.send(Outgoing {
            message_id,
            to_user: self.to.user.clone(),
            to_device: self.to.device.unwrap_or(0),
            ttl_ms: 0,
            body,
        }));
    }
}

fn show_event(
    device: &Device,
    sent: &mut SentMessages,
    connection: &mut ConnectionNotice,
    event: Event,
) -> Result<(), CommandError> {
    match event {
        Event::Message(message) => show_message(device, &message)?,
        Event::Accepted { message_id, .. } => show_mark(sent, &message_id, MessageMark::Sent)?,
        Event::Receipt { message_id, state, .. } => {
            let mark = match state {
                ReceiptState::Delivered => MessageMark::Delivered,
                ReceiptState::Read => MessageMark::Read,
            };
            show_mark(sent, &message_id, mark)?;
        }
        Event::Refused { message_id, message, .. } => {
            if let Some((text, _)) = sent.0.remove(&message_id) {
                telemetry::print(&format!("  not sent: {} ({message})", shorten(&text)));
            }
        }
        Event::Online { .. } => connection.connected(),
        Event::Offline { reason, replaced: true, .. } => {
            return Err(CommandError::new(format!("this device connected elsewhere: {reason}"))
                .with_help("a device has one connection; use another device with --as USER/DEV"));
        }
        Event::Offline { reason, fatal: true, .. } => return Err(CommandError::new(reason)),
        Event::Offline { reason, .. } => connection.disconnected(&reason),
        _ => {}
    }
    Ok(())
}

fn show_message(device: &Device, message: &Incoming) -> Result<(), CommandError> {
    print_line(&format!("{}: {}", format_user(&message.from_user), format_body(&message.body)))?;
    device.acknowledge(message.seq);
    device.read(&message.from_user, vec![message.message_id]);
    Ok(())
}

fn show_mark(
    sent: &mut SentMessages,
    id: &[u8; 16],
    mark: MessageMark,
) -> Result<(), CommandError> {
    sent.mark(id, mark).map_or(Ok(()), |line| print_line(&line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_only_advance() {
        let mut sent = SentMessages::default();
        sent.0.insert([1; 16], ("hello".into(), None));
        assert_eq!(sent.mark(&[1; 16], MessageMark::Sent).unwrap(), "  ✓ hello");
        assert_eq!(sent.mark(&[1; 16], MessageMark::Read).unwrap(), "  ✓✓ read hello");
        assert_eq!(sent.mark(&[1; 16], MessageMark::Delivered), None);
        assert_eq!(sent.mark(&[2; 16], MessageMark::Sent), None, "an unknown message");
    }

    #[test]
    fn received_text_cannot_control_the_terminal() {
        assert_eq!(
            format_body(b"a\x1b[2Jb\nc\td\xff\r\ne"),
            "a\u{fffd}[2Jb\n  | c\td\u{fffd}\n  | e"
        );
    }

    #[test]
    fn mistyped_commands_and_link_codes_are_not_sent() {
        assert_eq!(text_to_send("1/2 and http://x"), Ok("1/2 and http://x"));
        assert_eq!(text_to_send("//shrug at it"), Ok("/shrug at it"));
        let mistyped = text_to_send("/saftey now").unwrap_err();
        assert!(mistyped.contains("`/saftey`"), "{mistyped}");
        assert!(text_to_send(" /help").is_err());
        assert!(text_to_send("add switchboard-link:AgB3").is_err());
    }
}
