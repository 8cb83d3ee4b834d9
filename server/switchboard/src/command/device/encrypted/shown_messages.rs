//! Tracks which messages a chat has shown, and formats them.

use std::collections::BTreeMap;

use switchboard_messenger::{LocalMessage, MessageBody, MessageKey, MessageState};

use super::super::chat::{MessageMark, format_body, shorten};
use crate::command::format::{format_minute, format_user};

/// The messages that the user has seen, so that each message and each mark is shown once.
#[derive(Debug, Default)]
pub(super) struct ShownMessages {
    /// The last state that the user has seen, by message.
    states: BTreeMap<MessageKey, MessageState>,
}

impl ShownMessages {
    /// Records a message whose text the user has already seen, so that only its delivery marks are
    /// shown.
    pub(super) fn add_known(&mut self, key: MessageKey) {
        self.states.entry(key).or_insert(MessageState::Waiting);
    }

    /// Records `message` as shown and returns the line to print: the whole message if it is new, or
    /// its mark if its state has advanced. Otherwise returns `None`.
    pub(super) fn update(&mut self, message: &LocalMessage) -> Option<String> {
        let seen = self.states.get(&message.key).copied();
        if seen.is_some_and(|seen| seen >= message.state) {
            return None;
        }
        self.states.insert(message.key.clone(), message.state);
        match seen {
            None => Some(format_message(message)),
            Some(_) => format_progress(message),
        }
    }

    /// Whether `messages` contains none of the messages shown so far, so that there may be a gap
    /// between them. False if nothing has been shown yet.
    pub(super) fn has_gap_before(&self, messages: &[LocalMessage]) -> bool {
        let is_shown = |message: &LocalMessage| self.states.contains_key(&message.key);
        !self.states.is_empty() && !messages.iter().any(is_shown)
    }

    /// Counts the shown messages that have not been sent yet.
    pub(super) fn count_waiting(&self) -> usize {
        self.states.values().filter(|state| **state == MessageState::Waiting).count()
    }
}

/// Formats a message with its sender and its delivery mark.
fn format_message(message: &LocalMessage) -> String {
    format_with_sender(&format_user(&message.key.from_user), message)
}

/// Like [`format_message`], with the time.
pub(super) fn format_earlier(message: &LocalMessage) -> String {
    format!("{}  {}", format_minute(message.written_at_ms), format_message(message))
}

/// Like [`format_earlier`], with the recipient of a message that this user has sent.
pub(super) fn format_found(message: &LocalMessage) -> String {
    let LocalMessage { key, conversation, .. } = message;
    let mut sender = format_user(&key.from_user);
    if key.from_user != *conversation {
        sender = format!("{sender} to {}", format_user(conversation));
    }
    format!("{}  {}", format_minute(message.written_at_ms), format_with_sender(&sender, message))
}

fn format_with_sender(sender: &str, message: &LocalMessage) -> String {
    let warning = if message.is_encrypted { "" } else { " (not encrypted)" };
    let text = format_body_with(message, format_body);
    let progress = match message.state {
        MessageState::Waiting => "  (not sent yet)".to_owned(),
        MessageState::Refused => format!("  (not sent: {})", refusal_reason(message)),
        state => {
            mark_for_state(state).map_or_else(String::new, |mark| format!("  {}", mark.symbol()))
        }
    };
    format!("{sender}{warning}: {text}{progress}")
}

/// Formats the delivery mark of an outgoing message, with an excerpt of its text. Returns `None`
/// for a received message.
fn format_progress(message: &LocalMessage) -> Option<String> {
    let text = format_body_with(message, |body| shorten(&String::from_utf8_lossy(body)));
    match message.state {
        MessageState::Refused => Some(format!("  not sent: {text} ({})", refusal_reason(message))),
        state => mark_for_state(state).map(|mark| format!("  {} {text}", mark.symbol())),
    }
}

fn mark_for_state(state: MessageState) -> Option<MessageMark> {
    match state {
        MessageState::Sent => Some(MessageMark::Sent),
        MessageState::Delivered => Some(MessageMark::Delivered),
        MessageState::Read => Some(MessageMark::Read),
        _ => None,
    }
}

fn refusal_reason(message: &LocalMessage) -> &str {
    message.refusal.as_deref().unwrap_or("the server has refused it")
}

fn format_body_with(message: &LocalMessage, format_text: impl Fn(&[u8]) -> String) -> String {
    match &message.body {
        MessageBody::Text(text) => format_text(text.as_bytes()),
        MessageBody::Data(data) | MessageBody::Unreadable(data) => {
            format!("({} bytes of data)", data.len())
        }
    }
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
    fn each_message_and_each_mark_is_shown_once() {
        let mut shown = ShownMessages::default();
        let written = message("alice", MessageState::Waiting);
        shown.add_known(written.key.clone());
        assert_eq!((shown.update(&written), shown.count_waiting()), (None, 1));
        let read = message("alice", MessageState::Read);
        assert_eq!(shown.update(&read).unwrap(), "  ✓✓ read hello bob");
        assert_eq!((shown.update(&read), shown.count_waiting()), (None, 0));
        assert_eq!(shown.update(&message("alice", MessageState::Delivered)), None);
        let unread = message("bob", MessageState::Unread);
        assert_eq!(shown.update(&unread).unwrap(), "bob: hello\n  | bob");
        assert_eq!(shown.update(&message("bob", MessageState::Shown)), None);
    }

    #[test]
    fn a_gap_begins_after_the_last_shown_message() {
        let mut shown = ShownMessages::default();
        let (first, new) =
            (message("alice", MessageState::Sent), message("bob", MessageState::Shown));
        assert!(!shown.has_gap_before(std::slice::from_ref(&new)), "nothing was shown");
        shown.update(&first);
        assert!(shown.has_gap_before(std::slice::from_ref(&new)));
        assert!(!shown.has_gap_before(&[first, new]));
    }

    #[test]
    fn an_earlier_message_has_its_time_and_progress() {
        let mut refused = message("alice", MessageState::Refused);
        refused.refusal = Some("the mailbox is full".to_owned());
        let expected =
            "2018-05-02 19:38 UTC  alice to bob: hello\n  | bob  (not sent: the mailbox is full)";
        assert_eq!(format_found(&refused), expected);
        let waiting = message("alice", MessageState::Waiting);
        assert!(format_earlier(&waiting).ends_with("bob  (not sent yet)"));
        assert!(!format_earlier(&message("bob", MessageState::Shown)).contains(" to "));
    }
}
