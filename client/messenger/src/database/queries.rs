//! Reads messages: by key, by state, by conversation and by text.

use std::collections::BTreeMap;

use rusqlite::{Row, params};
use switchboard_core::messenger::{LocalMessage, MessageBody, MessageKey, MessageState};

use super::{Database, DatabaseError, cipher::KeyedHash};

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

/// A conversation, with its newest message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConversationSummary {
    /// The newest message.
    pub newest: LocalMessage,
    /// Number of messages that were not shown.
    pub unread: u64,
}

impl Database {
    fn query_messages(
        &self,
        sql: &str,
        parameters: impl rusqlite::Params,
    ) -> Result<Vec<(i64, Option<LocalMessage>)>, DatabaseError> {
        let mut statement = self.connection.prepare_cached(sql)?;
        let mut rows = statement.query(parameters)?;
        let mut messages = Vec::new();
        while let Some(row) = rows.next()? {
            messages.push((row.get("id")?, self.decrypt_message(row)?));
        }
        Ok(messages)
    }

    /// Decrypts a message. Returns `None` if it is damaged, so that all others can still be read.
    fn decrypt_message(&self, row: &Row<'_>) -> Result<Option<LocalMessage>, DatabaseError> {
        let (key, content): (KeyedHash, Vec<u8>) = (row.get("key")?, row.get("content")?);
        let state = MessageState::from_number(row.get("state")?);
        let plain = self.cipher.decrypt(&key, &content);
        let message = plain.zip(state).and_then(|(it, state)| LocalMessage::decode(&it, state));
        if message.is_none() {
            let id: i64 = row.get("id")?;
            tracing::warn!(id, "a message in the database is damaged, and left out");
        }
        Ok(message)
    }

    /// The messages in one state, in the order of storing. The index `unfinished_messages` must
    /// contain the state.
    fn messages_in_state(&self, state: MessageState) -> Result<Vec<LocalMessage>, DatabaseError> {
        let sql =
            "SELECT * FROM messages WHERE state IN (0, 1, 15, 16, 17) AND state = ? ORDER BY id";
        let found = self.query_messages(sql, [state as u8])?;
        Ok(found.into_iter().filter_map(|(_, message)| message).collect())
    }

    /// Messages that no gateway has accepted, and those that could not be read.
    pub(crate) fn unfinished(&self) -> Result<Vec<LocalMessage>, DatabaseError> {
        let states = [MessageState::Missing, MessageState::Unsupported, MessageState::Waiting];
        let found = states.map(|state| self.messages_in_state(state)).into_iter();
        Ok(found.collect::<Result<Vec<_>, _>>()?.concat())
    }

    /// Received messages that were not shown, in the order of arrival.
    ///
    /// # Errors
    /// See [`DatabaseError`].
    pub fn unread(&self) -> Result<Vec<LocalMessage>, DatabaseError> {
        self.messages_in_state(MessageState::Unread)
    }

    /// Messages that were shown, but not yet reported as read.
    pub(crate) fn unreported(&self) -> Result<Vec<LocalMessage>, DatabaseError> {
        self.messages_in_state(MessageState::Shown)
    }

    /// The message with this key.
    ///
    /// # Errors
    /// See [`DatabaseError`].
    pub fn find(&self, key: &MessageKey) -> Result<Option<LocalMessage>, DatabaseError> {
        let found =
            self.query_messages("SELECT * FROM messages WHERE key = ?", [self.message_hash(key)]);
        Ok(found?.pop().and_then(|(_, message)| message))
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
        let sql =
            "SELECT * FROM messages WHERE conversation = ? AND id < ? AND state NOT IN (0, 15)
            ORDER BY id DESC LIMIT ?";
        let conversation = self.cipher.hash(&[user]);
        let before = before.unwrap_or(i64::MAX);
        let mut found = self.query_messages(sql, params![conversation, before, count as i64])?;
        found.reverse();
        let before = found.first().map(|(id, _)| *id).filter(|_| found.len() == count);
        let length = found.len();
        let messages: Vec<_> = found.into_iter().filter_map(|(_, message)| message).collect();
        let damaged = length - messages.len();
        Ok(HistoryPage { messages, damaged, before })
    }

    /// All conversations, the one with the newest message first.
    ///
    /// # Errors
    /// See [`DatabaseError`].
    pub fn conversations(&self) -> Result<Vec<ConversationSummary>, DatabaseError> {
        // Each step of the recursion jumps to the next conversation in the index. `GROUP BY` would
        // read every message.
        let sql = "WITH RECURSIVE conversations (hash) AS (
                SELECT min(conversation) FROM messages
                UNION ALL
                SELECT (SELECT min(conversation) FROM messages WHERE conversation > hash)
                FROM conversations WHERE hash IS NOT NULL
            ), unread (hash, messages) AS (
                SELECT conversation, count(*) FROM messages INDEXED BY unfinished_messages
                WHERE state IN (0, 1, 15, 16, 17) AND +state = 16 GROUP BY conversation
            )
            SELECT hash, ifnull(messages, 0) AS unread
            FROM conversations LEFT JOIN unread USING (hash) WHERE hash IS NOT NULL";
        let mut statement = self.connection.prepare_cached(sql)?;
        let mut rows = statement.query([])?;
        let mut by_newest_id = BTreeMap::new();
        while let Some(row) = rows.next()? {
            let unread: i64 = row.get("unread")?;
            let unread = u64::try_from(unread).unwrap_or(0);
            if let Some((id, newest)) = self.newest_readable(row.get("hash")?)? {
                by_newest_id.insert(id, ConversationSummary { newest, unread });
            }
        }
        Ok(by_newest_id.into_values().rev().collect())
    }

    /// Returns the newest undamaged message of a conversation, with its id.
    fn newest_readable(
        &self,
        conversation: KeyedHash,
    ) -> Result<Option<(i64, LocalMessage)>, DatabaseError> {
        let sql = "SELECT * FROM messages WHERE conversation = ? AND state NOT IN (0, 15)
            ORDER BY id DESC";
        let mut statement = self.connection.prepare_cached(sql)?;
        let mut rows = statement.query([conversation])?;
        while let Some(row) = rows.next()? {
            if let Some(message) = self.decrypt_message(row)? {
                return Ok(Some((row.get("id")?, message)));
            }
        }
        Ok(None)
    }

    /// The newest messages that contain a text in any letter case, at most `count`, newest first.
    ///
    /// # Errors
    /// See [`DatabaseError`].
    pub fn search(&self, text: &str, count: usize) -> Result<Vec<LocalMessage>, DatabaseError> {
        let wanted = text.to_lowercase();
        let sql = "SELECT * FROM messages WHERE state NOT IN (0, 15) ORDER BY id DESC";
        let mut statement = self.connection.prepare_cached(sql)?;
        let mut rows = statement.query([])?;
        let mut found = Vec::new();
        while let Some(row) = rows.next()?
            && found.len() < count
        {
            if let Some(message) = self.decrypt_message(row)?
                && let MessageBody::Text(text) = &message.body
                && text.to_lowercase().contains(&wanted)
            {
                found.push(message);
            }
        }
        Ok(found)
    }

    /// Skips `skipped` messages in the order of storing, and returns up to `count` of the next
    /// ones. Also returns the total number of messages. A damaged message is `None`.
    pub(crate) fn history(
        &self,
        skipped: u64,
        count: usize,
    ) -> Result<(Vec<Option<LocalMessage>>, u64), DatabaseError> {
        let sql = "SELECT * FROM messages ORDER BY id LIMIT ? OFFSET ?";
        let skipped = i64::try_from(skipped).unwrap_or(i64::MAX);
        let found = self.query_messages(sql, params![count as i64, skipped])?;
        let count = "SELECT count(*) FROM messages";
        let total: i64 = self.connection.query_row(count, [], |row| row.get(0))?;
        let messages = found.into_iter().map(|(_, message)| message).collect();
        Ok((messages, u64::try_from(total).unwrap_or(0)))
    }
}
