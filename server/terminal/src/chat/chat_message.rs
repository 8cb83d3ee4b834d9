//! A message as a chat shows it.

use switchboard_messenger::{
    Annotations, LocalMessage, MessageBody, MessageDetails, MessageKey, MessageState,
};
use switchboard_output::format::{format_minute, format_user};
use switchboard_process::telemetry;

/// Maximum length of the message excerpt in a quote or beside a delivery mark, in characters.
const QUOTED_CHARS_MAX: usize = 40;
/// Starts each continuation line of a multi-line message.
const LINE_BREAK: &str = "\n  | ";

#[derive(Debug)]
pub(crate) struct ChatMessage {
    pub(crate) key: MessageKey,
    /// What stands before the text: the sender, and sometimes the time or a warning.
    heading: String,
    text: String,
    /// The line above the message: the message that it answers.
    quote: Option<String>,
    /// The lines below the text.
    reactions: Vec<String>,
    pub(crate) state: MessageState,
    pub(crate) refusal: Option<String>,
}

impl ChatMessage {
    /// A message that the user has just written.
    pub(crate) fn typed(key: MessageKey, text: &str) -> Self {
        let heading = format_user(&key.from_user);
        let text = text.to_owned();
        let state = MessageState::Waiting;
        Self { key, heading, text, quote: None, reactions: Vec::new(), state, refusal: None }
    }

    pub(crate) fn received(key: MessageKey, body: &[u8]) -> Self {
        Self { state: MessageState::Unread, ..Self::typed(key, &String::from_utf8_lossy(body)) }
    }

    pub(crate) fn stored(message: &LocalMessage) -> Self {
        Self::stored_with_sender(&format_user(&message.key.from_user), message)
    }

    /// Like [`Self::stored`], with the time.
    pub(crate) fn earlier(message: &LocalMessage) -> Self {
        let time = format_minute(message.written_at_ms);
        let sender = format_user(&message.key.from_user);
        Self::stored_with_sender(&format!("{time}  {sender}"), message)
    }

    /// Like [`Self::earlier`], with the recipient of a message that this user has sent.
    pub(crate) fn found(message: &LocalMessage) -> Self {
        if message.key.from_user == message.conversation {
            return Self::earlier(message);
        }
        let time = format_minute(message.written_at_ms);
        let from = format_user(&message.key.from_user);
        let to = format_user(&message.conversation);
        Self::stored_with_sender(&format!("{time}  {from} to {to}"), message)
    }

    /// A message that was edited or deleted, or has other reactions.
    pub(crate) fn changed(message: &LocalMessage, annotations: &Annotations) -> Self {
        let mut changed = Self::stored(message).with_annotations(annotations);
        changed.heading += if annotations.is_edited { "" } else { " (earlier)" };
        changed
    }

    pub(crate) fn with_annotations(mut self, annotations: &Annotations) -> Self {
        self.heading += if annotations.is_edited { " (edited)" } else { "" };
        for reaction in &annotations.reactions {
            let user = format_user(&reaction.user);
            let emoji = format_excerpt(&reaction.emoji);
            self.reactions.push(format!("{user} reacted with {emoji}"));
        }
        self
    }

    /// Makes the message a reply. `original` is `None` if this device does not have it.
    pub(crate) fn with_quote(self, original: Option<&LocalMessage>) -> Self {
        let quote = match original.map(Self::stored) {
            Some(original) => format!("{}: {}", original.heading, format_excerpt(&original.text)),
            None => "(the original is not on this device)".to_owned(),
        };
        Self { quote: Some(quote), ..self }
    }

    fn stored_with_sender(sender: &str, message: &LocalMessage) -> Self {
        let warning = if message.is_encrypted { "" } else { " (not encrypted)" };
        let mut text = match &message.body {
            MessageBody::Text(text) => text.clone(),
            MessageBody::Data(data) | MessageBody::Unreadable(data) => {
                let size = || format!("({} bytes of data)", data.len());
                message.body.text().map_or_else(size, str::to_owned)
            }
        };
        if let Some(file) = message.body.file().filter(|it| it.fallback_text() != text) {
            text += &format!(" {}", file.fallback_text());
        }
        let is_forwarded = matches!(message.body.details(), Some(MessageDetails::Forwarded {}));
        let origin = if is_forwarded { " (forwarded)" } else { "" };
        Self {
            heading: format!("{sender}{warning}{origin}"),
            state: message.state,
            refusal: message.refusal.clone(),
            ..Self::typed(message.key.clone(), &text)
        }
    }

    /// Formats the whole message, with its state.
    pub(crate) fn format(&self) -> String {
        self.format_text() + &self.format_state()
    }

    /// Formats heading and text. The sender can neither control the terminal nor forge other lines
    /// of the chat.
    pub(super) fn format_text(&self) -> String {
        let text = telemetry::printable(&self.text.replace("\r\n", "\n")).replace('\n', LINE_BREAK);
        let quote = self.quote.iter().map(|quote| format!("  > {quote}"));
        let reactions = self.reactions.iter().map(|reaction| format!("  + {reaction}"));
        let lines = quote.chain([format!("{}: {text}", self.heading)]).chain(reactions);
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Formats what follows the text. It is empty for a received message.
    pub(super) fn format_state(&self) -> String {
        match self.state {
            MessageState::Waiting => "  (not sent yet)".to_owned(),
            MessageState::Refused => format!("  (not sent: {})", self.refusal_reason()),
            _ => self.mark().map_or_else(String::new, |mark| format!("  {mark}")),
        }
    }

    /// Formats the state as a line of its own, with an excerpt of the text. Returns `None` for a
    /// received message.
    pub(super) fn format_progress(&self) -> Option<String> {
        let excerpt = format_excerpt(&self.text);
        match self.state {
            MessageState::Refused => {
                Some(format!("  not sent: {excerpt} ({})", self.refusal_reason()))
            }
            _ => self.mark().map(|mark| format!("  {mark} {excerpt}")),
        }
    }

    fn mark(&self) -> Option<&'static str> {
        match self.state {
            MessageState::Sent => Some("✓"),
            MessageState::Delivered => Some("✓✓"),
            MessageState::Read => Some("✓✓ read"),
            _ => None,
        }
    }

    fn refusal_reason(&self) -> &str {
        self.refusal.as_deref().unwrap_or("the server has refused it")
    }
}

/// The beginning of a text, on one line.
fn format_excerpt(text: &str) -> String {
    let short: String = text.chars().take(QUOTED_CHARS_MAX).collect();
    let end = if short.len() < text.len() { "…" } else { "" };
    telemetry::printable(&short).replace('\n', " ") + end
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(from: &str, state: MessageState) -> LocalMessage {
        LocalMessage {
            key: MessageKey { from_user: from.into(), message_id: [1; 16] },
            from_device: 1,
            conversation: "bob".into(),
            written_at_ms: 1_525_289_895_123,
            is_encrypted: true,
            state,
            refusal: None,
            body: MessageBody::Text("hello\nbob".to_owned()),
        }
    }

    #[test]
    fn received_text_cannot_control_the_terminal() {
        let key = message("bob", MessageState::Unread).key;
        assert_eq!(
            ChatMessage::received(key, b"a\x1b[2Jb\nc\td\xff\r\ne").format(),
            "bob: a\u{fffd}[2Jb\n  | c\td\u{fffd}\n  | e"
        );
    }

    #[test]
    fn a_quote_is_one_line_that_cannot_control_the_terminal() {
        let mut original = message("alice", MessageState::Read);
        original.body = MessageBody::Text(format!("a\x1b\nb{}", "c".repeat(50)));
        let reply = || ChatMessage::stored(&message("bob", MessageState::Shown));
        let quote = format!("  > alice: a\u{fffd} b{}…", "c".repeat(36));
        assert_eq!(reply().with_quote(Some(&original)).format(), quote + "\nbob: hello\n  | bob");
        assert!(reply().with_quote(None).format().starts_with("  > (the original is not"));
    }

    #[test]
    fn only_a_sent_message_has_a_line_for_its_progress() {
        let progress = |from, state| ChatMessage::stored(&message(from, state)).format_progress();
        assert_eq!(progress("alice", MessageState::Read).unwrap(), "  ✓✓ read hello bob");
        assert_eq!(progress("bob", MessageState::Shown), None);
    }

    #[test]
    fn an_earlier_message_has_its_time_and_progress() {
        let mut refused = message("alice", MessageState::Refused);
        refused.refusal = Some("the mailbox is full".to_owned());
        let expected =
            "2018-05-02 19:38 UTC  alice to bob: hello\n  | bob  (not sent: the mailbox is full)";
        assert_eq!(ChatMessage::found(&refused).format(), expected);
        let waiting = message("alice", MessageState::Waiting);
        assert!(ChatMessage::earlier(&waiting).format().ends_with("bob  (not sent yet)"));
        let received = message("bob", MessageState::Shown);
        assert!(!ChatMessage::found(&received).format().contains(" to "));
    }
}
