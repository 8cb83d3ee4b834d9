//! What a platform's database has to do. `tests/conformance/rows.txt` is the conformance suite.

use crate::{encryption::StoredStateError, messenger::MessageState};

/// A row of the table `records`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordRow {
    /// Unique.
    pub name: Vec<u8>,
    /// Opaque to the platform.
    pub value: Vec<u8>,
}

/// A row of the table `messages`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageRow {
    /// The primary key, and the order of the messages. Below 2^53.
    pub id: u64,
    /// Unique.
    pub key: Vec<u8>,
    /// The same for all messages of a conversation.
    pub conversation: Vec<u8>,
    /// The number of a [`MessageState`].
    pub state: u8,
    /// Opaque to the platform.
    pub content: Vec<u8>,
}

impl MessageRow {
    /// The states in which a device still has work to do for a message.
    pub const UNFINISHED_STATES: [MessageState; 4] = [
        MessageState::Missing,
        MessageState::Unsupported,
        MessageState::Waiting,
        MessageState::Shown,
    ];

    /// Whether [`Rows::unfinished_messages`] has to find the row.
    #[must_use]
    pub fn is_unfinished(&self) -> bool {
        Self::UNFINISHED_STATES.iter().any(|state| *state as u8 == self.state)
    }

    /// Whether [`Rows::conversations`] has to count the row.
    #[must_use]
    pub fn is_unread(&self) -> bool {
        self.state == MessageState::Unread as u8
    }
}

/// The tables within one transaction, which reads its own changes. The platform begins and ends it.
#[allow(async_fn_in_trait, reason = "a transaction stays on its thread")]
pub trait Rows {
    /// Ends the transaction.
    type Error: From<StoredStateError>;

    /// Whether other processes may write to the rows while a device runs.
    const IS_SHARED: bool;

    /// In any order.
    async fn records(&self) -> Result<Vec<RecordRow>, Self::Error>;

    /// Replaces the row with the same name.
    async fn put_record(&self, row: RecordRow) -> Result<(), Self::Error>;

    /// Does nothing if there is no such row.
    async fn delete_record(&self, name: &[u8]) -> Result<(), Self::Error>;

    /// The row with this key.
    async fn find_message(&self, key: &[u8]) -> Result<Option<MessageRow>, Self::Error>;

    /// Replaces the row with the same id.
    async fn put_message(&self, row: MessageRow) -> Result<(), Self::Error>;

    /// This transaction replaces a deleted text in the row `id`. The platform removes old copies of
    /// the row from its files, as far as it can.
    async fn purge_message(&self, _id: u64) {}

    /// The number of rows.
    async fn count_messages(&self) -> Result<u64, Self::Error>;

    /// The highest id below `before`.
    async fn last_id_before(&self, before: u64) -> Result<Option<u64>, Self::Error>;

    /// The rows in one of [`MessageRow::UNFINISHED_STATES`], oldest first.
    async fn unfinished_messages(&self, state: u8) -> Result<Vec<MessageRow>, Self::Error>;

    /// Up to `count` rows after the first `skip` ones, oldest first. `count` is at least 1.
    async fn messages_after(&self, skip: u64, count: usize)
    -> Result<Vec<MessageRow>, Self::Error>;

    /// Up to `count` rows with ids below `before`, newest first, of one conversation or of all.
    /// `count` is at least 1.
    async fn messages_before(
        &self,
        conversation: Option<&[u8]>,
        before: u64,
        count: usize,
    ) -> Result<Vec<MessageRow>, Self::Error>;

    /// Each conversation with the number of its unread messages, in any order. It may include
    /// conversations that no longer have a message.
    async fn conversations(&self) -> Result<Vec<(Vec<u8>, u64)>, Self::Error>;
}
