//! Tracks which messages a chat has shown.

use std::collections::BTreeMap;

use switchboard_messenger::{MessageKey, MessageState};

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
