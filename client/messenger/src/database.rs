//! The local database of a device: its keys, and all messages.
//!
//! It is an SQLite database in WAL mode, with the encrypted rows of `switchboard_core::store`.

mod queued_files;
mod rows;

use std::{
    cell::Cell,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    time::Duration,
};

use rows::create_tables;
use rusqlite::{Connection, ErrorCode, OptionalExtension as _, ffi::SQLITE_IOERR_SHMSIZE};
use sha2::{Digest as _, Sha256};
use switchboard_core::{
    Annotations, StoredRecord, StoredStateError,
    messenger::{LocalMessage, MessageKey, MessageState},
    store::{Cipher, Mark, Page, RecordRow, Store},
};
use thiserror::Error;
use unicode_normalization::UnicodeNormalization as _;

pub(crate) use queued_files::FileDescription;
pub(crate) use rows::{SqliteRows, complete};

/// How long a process waits while another one writes to the database.
const DATABASE_BUSY_TIMEOUT: Duration = Duration::from_secs(10);

/// The version of the database, in `PRAGMA user_version`. Each version has more kinds of records,
/// and version 3 has the tables of queued files.
const VERSION: i64 = 3;
/// The name of a record that shows whether the database is opened with the right key.
const KEY_CHECK: &str = "key-check";

/// See the module documentation.
pub struct Database {
    connection: Connection,
    path: PathBuf,
    cipher: Cipher,
    /// Changes when another connection has written to the database.
    data_version: i64,
    /// Whether the log may have a deleted text.
    needs_purge: Cell<bool>,
}

impl std::fmt::Debug for Database {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Database")
    }
}

impl Database {
    /// Opens a database, and creates it if there is none.
    ///
    /// # Errors
    /// See [`DatabaseError`].
    pub fn open(path: &Path, key: &DatabaseKey) -> Result<Self, DatabaseError> {
        let connection = Connection::open(path)?;
        // SQLite treats an empty path and `:memory:` as a temporary database, which would lose keys
        // and acknowledged messages.
        if connection.path() == Some("") {
            let reason = format!("`{}` is not the path of a file", path.display());
            return Err(DatabaseError::Io { reason });
        }
        connection.busy_timeout(DATABASE_BUSY_TIMEOUT)?;
        // On Apple's systems a plain sync leaves the data in the cache of the drive. Other systems
        // ignore these two settings.
        connection.pragma_update(None, "fullfsync", true)?;
        connection.pragma_update(None, "checkpoint_fullfsync", true)?;
        connection.pragma_update(None, "journal_mode", "WAL")?;
        connection.pragma_update(None, "synchronous", "FULL")?;
        connection.pragma_update(None, "secure_delete", true)?;
        // SQLite's own path is absolute, and has no symbolic links.
        let path = connection.path().map_or(path, Path::new).to_owned();
        let mut database = Self {
            connection,
            path,
            cipher: Cipher::new(&key.to_bytes()),
            data_version: 0,
            needs_purge: Cell::new(false),
        };
        database.begin()?;
        match database.connection.pragma_query_value(None, "user_version", |row| row.get(0))? {
            0 => database.create()?,
            1 | 2 => {
                database.check_key()?;
                queued_files::create_tables(&database.connection)?;
                database.connection.pragma_update(None, "user_version", VERSION)?;
            }
            VERSION => database.check_key()?,
            found => return Err(DatabaseError::TooNew { found }),
        }
        database.commit()?;
        Ok(database)
    }

    fn create(&self) -> Result<(), DatabaseError> {
        create_tables(&self.connection)?;
        queued_files::create_tables(&self.connection)?;
        self.connection.pragma_update(None, "user_version", VERSION)?;
        let record = StoredRecord { name: KEY_CHECK.to_owned(), value: Vec::new() };
        complete(self.store().put_record(&record))
    }

    fn check_key(&self) -> Result<(), DatabaseError> {
        let name = self.rows().hidden_record;
        let sql = "SELECT value FROM records WHERE name = ?";
        let value = self.connection.query_row(sql, [&name], |row| row.get(0)).optional()?;
        let record = value.and_then(|value| self.store().decode_record(RecordRow { name, value }));
        record.map(drop).ok_or(DatabaseError::WrongKey)
    }

    /// Closes the database, and deletes its files.
    pub(crate) fn delete(self) -> Result<(), DatabaseError> {
        let path = self.path.clone();
        drop(self);
        for suffix in ["", "-wal", "-shm"] {
            let mut file = path.clone().into_os_string();
            file.push(suffix);
            if let Err(error) = fs::remove_file(&file)
                && error.kind() != ErrorKind::NotFound
            {
                let reason = format!("cannot delete `{}`: {error}", file.display());
                return Err(DatabaseError::Io { reason });
            }
        }
        Ok(())
    }

    /// Outside a transaction, each read sees the latest commit.
    pub(crate) fn store(&self) -> Store<'_, SqliteRows<'_>> {
        Store::new(self.rows(), Some(&self.cipher))
    }

    fn rows(&self) -> SqliteRows<'_> {
        let hidden_record = self.cipher.hash(&[KEY_CHECK.as_bytes()]);
        SqliteRows { connection: &self.connection, hidden_record, needs_purge: &self.needs_purge }
    }

    fn read_data_version(&self) -> Result<i64, DatabaseError> {
        Ok(self.connection.pragma_query_value(None, "data_version", |row| row.get(0))?)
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
        self.connection.execute_batch("COMMIT")?;
        if self.needs_purge.get() {
            self.needs_purge.set(self.empty_log() != Ok(true));
        }
        Ok(())
    }

    /// Returns false while another connection reads. The next commit then tries again.
    fn empty_log(&self) -> rusqlite::Result<bool> {
        self.connection.busy_timeout(Duration::ZERO)?;
        let is_busy = self
            .connection
            .query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |row| row.get::<_, bool>(0));
        self.connection.busy_timeout(DATABASE_BUSY_TIMEOUT)?;
        Ok(!is_busy?)
    }

    /// Undoes the transaction.
    pub(crate) fn roll_back(&mut self) {
        // Fails if SQLite has already rolled back, for example because the disk is full.
        let _ = self.connection.execute_batch("ROLLBACK");
    }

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

#[cfg(test)]
mod tests;

/// The key of a database. Keep it where the platform keeps secrets, and not beside the database.
#[derive(Clone)]
pub struct DatabaseKey([u8; 32]);

impl std::fmt::Debug for DatabaseKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DatabaseKey")
    }
}

impl DatabaseKey {
    /// Creates a random key.
    #[must_use]
    pub fn create() -> Self {
        let [one, other] = [uuid::Uuid::new_v4(), uuid::Uuid::new_v4()];
        // Two random ids have 244 random bits. The hash spreads them over the whole key.
        let random = [one.into_bytes(), other.into_bytes()].concat();
        Self(Sha256::digest(random).into())
    }

    /// Creates a key from 32 secret random bytes.
    #[must_use]
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// The secret bytes, to be stored by the application.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; 32] {
        self.0
    }
}

/// Why the database cannot be used.
#[derive(Debug, Error)]
pub enum DatabaseError {
    /// The key is not the one with which the database was created.
    #[error("wrong key: the database was created with another one")]
    WrongKey,
    /// The database was written by a newer release.
    #[error("database version {found} is not supported: update this application")]
    TooNew {
        /// The version of the tables in the file.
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

impl From<StoredStateError> for DatabaseError {
    fn from(error: StoredStateError) -> Self {
        Self::Damaged { reason: error.to_string() }
    }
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

/// See [`switchboard_core::store::Decompose`].
#[doc(hidden)]
#[must_use]
pub fn decompose(text: &str) -> String {
    text.nfkd().flat_map(char::to_lowercase).collect()
}
