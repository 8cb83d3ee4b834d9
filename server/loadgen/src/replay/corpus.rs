//! Conversations in memory, and the errors of reading them.

use std::collections::HashMap;
use std::path::PathBuf;

use thiserror::Error;

use crate::limits::CORPUS_BYTES_MAX;

/// One message of a conversation. Users are indices into [`Corpus::users`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CorpusMessage {
    pub(super) from: usize,
    pub(super) to: usize,
    /// When it was written, in Unix seconds.
    pub(super) at: i64,
    /// May be empty.
    pub(super) text: String,
}

/// A conversation between two users.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct RecordedConversation {
    pub(super) name: String,
    /// In the order of the file.
    pub(super) messages: Vec<CorpusMessage>,
}

/// All conversations of a file, in order of their first messages.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Corpus {
    /// The names of all senders and recipients.
    pub(super) users: Vec<String>,
    pub(super) conversations: Vec<RecordedConversation>,
}

impl Corpus {
    /// The number of users.
    pub fn users(&self) -> usize {
        self.users.len()
    }

    /// The number of conversations.
    pub fn conversations(&self) -> usize {
        self.conversations.len()
    }

    /// The number of messages.
    pub fn messages(&self) -> usize {
        self.conversations.iter().map(|conversation| conversation.messages.len()).sum()
    }

    /// Truncates the corpus to `messages_max` messages. Keeps conversations in order; the last one
    /// kept may be cut short.
    pub fn limit(self, messages_max: usize) -> Corpus {
        let mut limited = CorpusBuilder::default();
        let mut remaining = messages_max;
        for conversation in &self.conversations {
            for message in conversation.messages.iter().take(remaining) {
                let user = |index: usize| self.users.get(index).map_or("", String::as_str);
                limited.push(
                    &conversation.name,
                    user(message.from),
                    user(message.to),
                    message.at,
                    message.text.clone(),
                );
            }
            remaining = remaining.saturating_sub(conversation.messages.len());
        }
        limited.finish()
    }
}

/// Builds a corpus from messages whose conversations may be interleaved.
#[derive(Debug, Default)]
pub(super) struct CorpusBuilder {
    corpus: Corpus,
    users: HashMap<String, usize>,
    conversations: HashMap<String, usize>,
}

impl CorpusBuilder {
    /// Adds the next message of a conversation.
    pub(super) fn push(&mut self, conversation: &str, from: &str, to: &str, at: i64, text: String) {
        let message = CorpusMessage { from: self.user(from), to: self.user(to), at, text };
        let next = self.corpus.conversations.len();
        let index = *self.conversations.entry(conversation.to_owned()).or_insert(next);
        if index == next {
            self.corpus
                .conversations
                .push(RecordedConversation { name: conversation.to_owned(), messages: Vec::new() });
        }
        if let Some(conversation) = self.corpus.conversations.get_mut(index) {
            conversation.messages.push(message);
        }
    }

    pub(super) fn finish(self) -> Corpus {
        self.corpus
    }

    /// Returns the index of the user `name`, adding the user if necessary.
    fn user(&mut self, name: &str) -> usize {
        if let Some(index) = self.users.get(name) {
            return *index;
        }
        let index = self.corpus.users.len();
        self.corpus.users.push(name.to_owned());
        self.users.insert(name.to_owned(), index);
        index
    }
}

/// Why a file of conversations cannot be used.
#[derive(Debug, Error)]
pub enum CorpusError {
    /// The file cannot be read.
    #[error("cannot read {path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The file is larger than [`CORPUS_BYTES_MAX`].
    #[error("{path} is larger than {CORPUS_BYTES_MAX} bytes: split it")]
    TooLarge {
        /// The file.
        path: PathBuf,
    },
    /// A line is not a message.
    #[error("line {line} is not a message: {source}")]
    Line {
        /// The number of the line, from 1.
        line: usize,
        /// The error of the parser.
        source: serde_json::Error,
    },
    /// The file has none of the supported formats.
    #[error(
        "unknown file format: expected JSON lines of {{\"conversation\", \"n\", \"at\", \"from\", \
         \"to\", \"text\"}} or the dataset.json of chitchat-dataset ({0})"
    )]
    Format(serde_json::Error),
    /// A timestamp is not in the format of RFC 3339.
    #[error("invalid timestamp in conversation {conversation}: {source}")]
    Timestamp {
        /// The name of the conversation.
        conversation: String,
        /// The error of the parser.
        source: chrono::ParseError,
    },
    /// A message cannot be sent.
    #[error("invalid message {n} in conversation {conversation}: {reason}")]
    Message {
        /// The name of the conversation.
        conversation: String,
        /// The position of the message in the conversation.
        n: u64,
        /// What is wrong.
        reason: &'static str,
    },
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interleaved_conversations_are_separated() {
        let mut builder = CorpusBuilder::default();
        builder.push("x", "alice", "bob", 1, "1".into());
        builder.push("y", "carol", "alice", 2, "2".into());
        builder.push("x", "bob", "alice", 3, "3".into());
        let corpus = builder.finish();
        assert_eq!(corpus.users, ["alice", "bob", "carol"]);
        assert_eq!(corpus.messages(), 3);
        let x = &corpus.conversations[0];
        assert_eq!(x.name, "x");
        assert_eq!(x.messages.iter().map(|m| m.text.as_str()).collect::<Vec<_>>(), ["1", "3"]);
    }

    #[test]
    fn a_limit_removes_messages_and_users_without_any() {
        let mut builder = CorpusBuilder::default();
        for n in 0..4 {
            builder.push("x", "alice", "bob", n, String::new());
        }
        builder.push("y", "carol", "dave", 9, String::new());
        let corpus = builder.finish().limit(3);
        assert_eq!(corpus.messages(), 3);
        assert_eq!(corpus.users, ["alice", "bob"]);
    }
}
