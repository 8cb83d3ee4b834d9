//! Reads the stored messages: pages, conversations and searches.

use switchboard_core::{
    Annotations,
    messenger::{LocalMessage, MessageKey, MessageState},
    store::{Mark, Page},
};
use unicode_normalization::UnicodeNormalization as _;

use super::{Database, DatabaseError, complete};

/// Messages of a conversation, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryPage {
    /// The messages.
    pub messages: Vec<LocalMessage>,
    /// Number of further messages on this page that cannot be read, because the file is damaged.
    pub damaged: usize,
    /// The cursor to pass to [`Database::page`] for older messages. `None` if there are none.
    pub before: Option<i64>,
}

/// A page, and the marks to show between its messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timeline {
    /// The messages.
    pub page: HistoryPage,
    /// Gaps and changes of keys, oldest first.
    pub marks: Vec<Mark>,
    /// One for each message of the page.
    pub annotations: Vec<Annotations>,
}

/// A conversation, with its newest message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConversationSummary {
    /// The newest message.
    pub newest: LocalMessage,
    /// Number of messages that were not shown.
    pub unread: u64,
}

impl Database {
    /// Received messages that were not shown, in the order of arrival.
    ///
    /// # Errors
    /// See [`DatabaseError`].
    pub fn unread(&self) -> Result<Vec<LocalMessage>, DatabaseError> {
        // The index of unfinished messages in SQLite has this state too.
        complete(self.store().unfinished(&[MessageState::Unread]))
    }

    /// Oldest first, with edits, deletions and other messages that no page has.
    pub(crate) fn unsent(&self) -> Result<Vec<LocalMessage>, DatabaseError> {
        complete(self.store().unfinished(&[MessageState::Waiting]))
    }

    /// The message with this key.
    ///
    /// # Errors
    /// See [`DatabaseError`].
    pub fn find(&self, key: &MessageKey) -> Result<Option<LocalMessage>, DatabaseError> {
        complete(self.store().find(key))
    }

    /// The newest messages of a conversation, at most `count`. If `before` is the cursor of a page,
    /// returns only messages that are older than that page.
    ///
    /// # Errors
    /// See [`DatabaseError`].
    pub fn page(
        &self,
        user: &[u8],
        before: Option<i64>,
        count: usize,
    ) -> Result<HistoryPage, DatabaseError> {
        self.timeline(user, before, count).map(|timeline| timeline.page)
    }

    /// Like [`Self::page`], with marks.
    ///
    /// # Errors
    /// See [`DatabaseError`].
    pub fn timeline(
        &self,
        user: &[u8],
        before: Option<i64>,
        count: usize,
    ) -> Result<Timeline, DatabaseError> {
        let before = before.map(|id| id.max(0).cast_unsigned());
        let Page { messages, damaged, before, marks, annotations } =
            complete(self.store().page(user, before, count))?;
        let page = HistoryPage { messages, damaged, before: before.map(u64::cast_signed) };
        Ok(Timeline { page, marks, annotations })
    }

    /// All conversations, the one with the newest message first.
    ///
    /// # Errors
    /// See [`DatabaseError`].
    pub fn conversations(&self) -> Result<Vec<ConversationSummary>, DatabaseError> {
        let found = complete(self.store().conversations())?.into_iter();
        Ok(found.map(|(newest, unread)| ConversationSummary { newest, unread }).collect())
    }

    /// The newest messages that contain a text, also in the name of their file; at most `count`,
    /// newest first. Letter case and accents do not matter.
    ///
    /// # Errors
    /// See [`DatabaseError`].
    pub fn search(&self, text: &str, count: usize) -> Result<Vec<LocalMessage>, DatabaseError> {
        complete(self.store().search(text, count, decompose))
    }

    /// The other users of the conversations whose names contain a text. Letter case and accents do
    /// not matter.
    ///
    /// # Errors
    /// See [`DatabaseError`].
    pub fn search_contacts(&self, text: &str) -> Result<Vec<Vec<u8>>, DatabaseError> {
        complete(self.store().search_contacts(text, decompose))
    }
}

/// See [`switchboard_core::store::Decompose`].
#[doc(hidden)]
#[must_use]
pub fn decompose(text: &str) -> String {
    text.nfkd().flat_map(char::to_lowercase).collect()
}
