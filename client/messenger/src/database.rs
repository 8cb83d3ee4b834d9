//! The local database of a device: its keys, and all messages.
//!
//! It is an SQLite database in WAL mode, with the encrypted rows of `switchboard_core::store`. This file
//! opens it and runs its transactions.

mod error;
mod history;
mod key;
mod queued_files;
mod rows;
#[cfg(test)]
mod tests;

use std::{
    cell::Cell,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    time::Duration,
};

use rows::create_tables;
use rusqlite::{Connection, OptionalExtension as _};
use switchboard_core::{
    StoredRecord,
    store::{Cipher, RecordRow, Store},
};

pub use error::DatabaseError;
pub use history::{ConversationSummary, HistoryPage, Timeline, decompose};
pub use key::DatabaseKey;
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
}
