//! The local database of a device: its keys, and all messages.
//!
//! ```text
//!  records    name (hash) │ value             keys, sessions, devices of other users
//!  messages   id │ key (hash) │ conversation (hash) │ state │ content
//! ```
//! It is an SQLite database in WAL mode. Values and contents are encrypted. Without the key, the
//! files reveal only the number of messages, their order, sizes and states.

mod cipher;

use std::{collections::BTreeMap, path::Path};

use rusqlite::{
    Connection, ErrorCode, OptionalExtension as _, Row, Transaction, TransactionBehavior,
    ffi::SQLITE_IOERR_SHMSIZE, params,
};
use switchboard_core::{
    StoredRecord,
    messenger::{Change, LocalMessage, MessageKey, MessageState},
};
use thiserror::Error;

pub use cipher::DatabaseKey;
use cipher::{Cipher, KeyedHash};

use crate::limits::DATABASE_BUSY_TIMEOUT;

/// Row ids up to this value are reserved for history from another device, so that the history sorts
/// before all other messages.
const HISTORY_ID_MAX: i64 = 1 << 40;
/// The version of the tables, in `PRAGMA user_version`.
const VERSION: i64 = 1;

const TABLES: &str = "
    CREATE TABLE records (name BLOB PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
    CREATE TABLE messages (
        id INTEGER PRIMARY KEY,
        key BLOB NOT NULL UNIQUE,
        conversation BLOB NOT NULL,
        state INTEGER NOT NULL,
        content BLOB NOT NULL
    );
    CREATE INDEX messages_of_conversation ON messages (conversation, id);
    CREATE INDEX unfinished_messages ON messages (id) WHERE state IN (0, 1, 15, 16, 17);
    PRAGMA user_version = 1;
";

/// The `ON CONFLICT` clause of an `INSERT`. It replaces a message with the same key only if that
/// message could not be read.
const REPLACE_UNREADABLE_BODY: &str = "
    ON CONFLICT (key) DO UPDATE SET state = excluded.state, content = excluded.content,
    conversation = excluded.conversation
    WHERE state IN (0, 15) AND excluded.state NOT IN (0, 15)";

/// Why the database cannot be used.
#[derive(Debug, Error)]
pub enum DatabaseError {
    /// The key is not the one with which the database was created.
    #[error("wrong key: the database was created with another one")]
    WrongKey,
    /// The database was written by a newer release.
    #[error("database version {found} is not supported: update this application")]
    TooNew {
        /// The version.
        found: i64,
    },
    /// The file is damaged. Messages at the server and on other devices are not affected.
    #[error("the database is damaged: {reason}")]
    Damaged {
        /// What was found.
        reason: String,
    },
    /// The disk is full. All acknowledged messages are stored.
    #[error("no space is left on the disk")]
    Full,
    /// The file or its directory cannot be written.
    #[error("the database is read-only: {reason}")]
    ReadOnly {
        /// The error of SQLite.
        reason: String,
    },
    /// The file cannot be opened, read or written.
    #[error("cannot access the file of the database: {reason}")]
    Io {
        /// The error of SQLite.
        reason: String,
    },
    /// Any other error.
    #[error("cannot use the database: {0}")]
    Sqlite(rusqlite::Error),
}

impl From<rusqlite::Error> for DatabaseError {
    fn from(error: rusqlite::Error) -> Self {
        use ErrorCode::{
            CannotOpen, DatabaseCorrupt, DiskFull, NotADatabase, PermissionDenied, ReadOnly,
            SystemIoFailure,
        };
        let reason = error.to_string();
        // On a full disk, opening fails when SQLite enlarges the index of its log.
        let cannot_grow =
            error.sqlite_error().is_some_and(|it| it.extended_code == SQLITE_IOERR_SHMSIZE);
        match error.sqlite_error_code() {
            Some(DiskFull) => Self::Full,
            Some(SystemIoFailure) if cannot_grow => Self::Full,
            Some(DatabaseCorrupt | NotADatabase) => Self::Damaged { reason },
            Some(ReadOnly) => Self::ReadOnly { reason },
            Some(CannotOpen | PermissionDenied | SystemIoFailure) => Self::Io { reason },
            _ => Self::Sqlite(error),
        }
    }
}

/// See the module documentation.
pub struct Database {
    connection: Connection,
    cipher: Cipher,
    /// Changes when another connection has written to the database.
    data_version: i64,
}

impl std::fmt::Debug for Database {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Database")
    }
}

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
    /// Opens a database, and creates it if there is none.
    ///
    /// # Errors
    /// See [`DatabaseError`].
    pub fn open(path: &Path, key: &DatabaseKey) -> Result<Self, DatabaseError> {
        let mut connection = Connection::open(path)?;
        // SQLite treats an empty path and `:memory:` as a temporary database, which would lose keys
        // and acknowledged messages.
        if connection.path() == Some("") {
            let reason = format!("`{}` is not the path of a file", path.display());
            return Err(DatabaseError::Io { reason });
        }
        connection.busy_timeout(DATABASE_BUSY_TIMEOUT)?;
        connection.pragma_update(None, "journal_mode", "WAL")?;
        connection.pragma_update(None, "synchronous", "FULL")?;
        let cipher = Cipher::new(key);
        let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
        match read_schema_version(&transaction)? {
            0 => {
                transaction.execute_batch(TABLES)?;
                put_record(&transaction, &cipher, &key_check_record())?;
            }
            VERSION => {}
            found => return Err(DatabaseError::TooNew { found }),
        }
        let name = cipher.hash(&[key_check_record().name.as_bytes()]);
        let sql = "SELECT value FROM records WHERE name = ?";
        let check: Option<Vec<u8>> =
            transaction.query_row(sql, [name], |row| row.get(0)).optional()?;
        if check.and_then(|value| cipher.decrypt(&name, &value)).is_none() {
            return Err(DatabaseError::WrongKey);
        }
        transaction.commit()?;
        let mut database = Self { connection, cipher, data_version: 0 };
        database.data_version = database.read_data_version()?;
        Ok(database)
    }

    fn read_data_version(&self) -> Result<i64, DatabaseError> {
        Ok(self.connection.pragma_query_value(None, "data_version", |row| row.get(0))?)
    }

    /// All records of the device; none if it is new.
    pub(crate) fn records(&self) -> Result<Vec<StoredRecord>, DatabaseError> {
        let mut statement = self.connection.prepare_cached("SELECT name, value FROM records")?;
        let rows = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))?;
        let mut records = Vec::new();
        for row in rows {
            let (name, value): (KeyedHash, Vec<u8>) = row?;
            records.push(self.decrypt_record(&name, &value)?);
        }
        records.retain(|record| record.name != key_check_record().name);
        Ok(records)
    }

    fn decrypt_record(
        &self,
        name: &KeyedHash,
        value: &[u8],
    ) -> Result<StoredRecord, DatabaseError> {
        let damaged = || DatabaseError::Damaged { reason: "a record was changed".to_owned() };
        let plain = self.cipher.decrypt(name, value).ok_or_else(damaged)?;
        let (length, plain) = plain.split_first_chunk::<2>().ok_or_else(damaged)?;
        let length = usize::from(u16::from_le_bytes(*length));
        let (name, value) = plain.split_at_checked(length).ok_or_else(damaged)?;
        let name = String::from_utf8(name.to_vec()).map_err(|_| damaged())?;
        Ok(StoredRecord { name, value: value.to_vec() })
    }

    /// Begins a transaction, which locks out other writers. Also returns whether another process
    /// has changed the database since the last transaction.
    pub(crate) fn begin(&mut self) -> Result<bool, DatabaseError> {
        self.connection.execute_batch("BEGIN IMMEDIATE")?;
        let data_version = self.read_data_version()?;
        Ok(std::mem::replace(&mut self.data_version, data_version) != data_version)
    }

    /// Ends the transaction. Everything is durable when this returns.
    pub(crate) fn commit(&mut self) -> Result<(), DatabaseError> {
        Ok(self.connection.execute_batch("COMMIT")?)
    }

    /// Undoes the transaction.
    pub(crate) fn roll_back(&mut self) {
        // Fails if SQLite has already rolled back, for example because the disk is full.
        let _ = self.connection.execute_batch("ROLLBACK");
    }

    /// Makes a change within the transaction. Returns false if the change has no effect: the
    /// message is already stored, or has already reached the new state.
    pub(crate) fn apply(&self, change: &Change) -> Result<bool, DatabaseError> {
        match change {
            Change::PutRecord(record) => put_record(&self.connection, &self.cipher, record)?,
            Change::DeleteRecord { name } => {
                let sql = "DELETE FROM records WHERE name = ?";
                let name = self.cipher.hash(&[name.as_bytes()]);
                self.connection.prepare_cached(sql)?.execute([name])?;
            }
            Change::AddMessage(message) => return self.add(message),
            Change::AddHistory { position, message } => {
                return self.add_history(*position, message);
            }
            Change::Refuse { message, reason } => return self.refuse(message, reason),
            Change::RaiseState { message, state } => {
                let sql = "UPDATE messages SET state = ?1 WHERE key = ?2 AND state < ?1";
                let mut statement = self.connection.prepare_cached(sql)?;
                let raised =
                    statement.execute(params![*state as u8, self.message_hash(message)])?;
                return Ok(raised > 0);
            }
        }
        Ok(true)
    }

    /// Stores why a message was refused.
    fn refuse(&self, key: &MessageKey, reason: &str) -> Result<bool, DatabaseError> {
        let Some(message) = self.find(key)? else { return Ok(false) };
        let refused = LocalMessage { refusal: Some(reason.to_owned()), ..message };
        let key = self.message_hash(key);
        let content = self.cipher.encrypt(&key, &refused.encode());
        let sql = "UPDATE messages SET state = ?, content = ? WHERE key = ?";
        let mut statement = self.connection.prepare_cached(sql)?;
        Ok(statement.execute(params![MessageState::Refused as u8, content, key])? > 0)
    }

    fn message_hash(&self, key: &MessageKey) -> KeyedHash {
        self.cipher.hash(&[&key.from_user, &key.message_id])
    }

    fn add(&self, message: &LocalMessage) -> Result<bool, DatabaseError> {
        let sql = &format!(
            "INSERT INTO messages (id, key, conversation, state, content)
            VALUES (1 + max(?, ifnull((SELECT max(id) FROM messages), 0)), ?, ?, ?, ?)
            {REPLACE_UNREADABLE_BODY}"
        );
        self.insert(sql, HISTORY_ID_MAX, message)
    }

    /// Adds a message of the history, unless this device has it. If its position is occupied,
    /// because another device has sent history before, the message is added after that history.
    fn add_history(&self, position: u64, message: &LocalMessage) -> Result<bool, DatabaseError> {
        let sql = &format!(
            "INSERT INTO messages (id, key, conversation, state, content)
            VALUES (CASE WHEN EXISTS (SELECT 1 FROM messages WHERE id = ?1)
                THEN (SELECT 1 + max(id) FROM messages WHERE id <= {HISTORY_ID_MAX}) ELSE ?1 END,
                ?2, ?3, ?4, ?5) {REPLACE_UNREADABLE_BODY}"
        );
        let id = i64::try_from(position).unwrap_or(HISTORY_ID_MAX).min(HISTORY_ID_MAX);
        self.insert(sql, id, message)
    }

    fn insert(&self, sql: &str, id: i64, message: &LocalMessage) -> Result<bool, DatabaseError> {
        let key = self.message_hash(&message.key);
        let conversation = self.cipher.hash(&[&message.conversation]);
        let content = self.cipher.encrypt(&key, &message.encode());
        let mut statement = self.connection.prepare_cached(sql)?;
        let state = message.state as u8;
        Ok(statement.execute(params![id, key, conversation, state, content])? > 0)
    }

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
        use switchboard_core::messenger::MessageBody;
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

/// A record that shows whether the database is opened with the right key.
fn key_check_record() -> StoredRecord {
    StoredRecord { name: "key-check".to_owned(), value: Vec::new() }
}

fn read_schema_version(transaction: &Transaction<'_>) -> Result<i64, DatabaseError> {
    Ok(transaction.pragma_query_value(None, "user_version", |row| row.get(0))?)
}

fn put_record(
    connection: &Connection,
    cipher: &Cipher,
    record: &StoredRecord,
) -> Result<(), DatabaseError> {
    let StoredRecord { name, value } = record;
    let hash = cipher.hash(&[name.as_bytes()]);
    // Names are short: they contain a user id of at most 64 bytes, in hexadecimal.
    let length = u16::try_from(name.len()).unwrap_or(u16::MAX).to_le_bytes();
    let value = cipher.encrypt(&hash, &[&length, name.as_bytes(), value].concat());
    let sql = "INSERT OR REPLACE INTO records (name, value) VALUES (?, ?)";
    connection.prepare_cached(sql)?.execute(params![hash, value])?;
    Ok(())
}

#[cfg(test)]
mod tests;
