//! The tables of files that wait to be sent. Descriptions and contents are encrypted.

use prost::Message as _;
use rusqlite::{Connection, OptionalExtension as _, params};
use switchboard_core::Attachment;

use super::{Database, DatabaseError};

pub(super) fn create_tables(connection: &Connection) -> rusqlite::Result<()> {
    connection.execute_batch(
        "CREATE TABLE queued_files (id BLOB NOT NULL UNIQUE, description BLOB NOT NULL);
        CREATE TABLE queued_contents (id BLOB PRIMARY KEY, content BLOB NOT NULL);",
    )
}

/// The stored form of a queued file, without its content.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct FileDescription {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) to_user: Vec<u8>,
    /// Only a forwarded file has a reference and a digest: those of its original.
    #[prost(message, required, tag = "2")]
    pub(crate) file: Attachment,
    #[prost(string, tag = "3")]
    pub(crate) caption: String,
    /// JSON of `MessageDetails`; empty if there are none.
    #[prost(bytes = "vec", tag = "4")]
    pub(crate) details: Vec<u8>,
    #[prost(bool, tag = "5")]
    pub(crate) as_file: bool,
    /// The absolute path of a file that is too large for a copy. Empty for any other file.
    #[prost(bytes = "vec", tag = "6")]
    pub(crate) path: Vec<u8>,
    /// Changes with the content: the digest of a copy, or else the size and the date of the file.
    #[prost(bytes = "vec", tag = "7")]
    pub(crate) version: Vec<u8>,
    #[prost(string, optional, tag = "8")]
    pub(crate) failure: Option<String>,
    /// The timer at the moment of queueing. `None` if release 0.4 has queued the file.
    #[prost(uint32, optional, tag = "9")]
    pub(crate) timer_seconds: Option<u32>,
}

fn content_row(id: [u8; 16]) -> Vec<u8> {
    [&id[..], b"content"].concat()
}

impl Database {
    /// Oldest first. A damaged description has only a failure, so that the file can be cancelled.
    pub(crate) fn queued_files(&self) -> Result<Vec<([u8; 16], FileDescription)>, DatabaseError> {
        let sql = "SELECT id, description FROM queued_files ORDER BY rowid";
        let mut statement = self.connection.prepare_cached(sql)?;
        let rows = statement.query_map([], |row| {
            let id: [u8; 16] = row.get(0)?;
            let encrypted: Vec<u8> = row.get(1)?;
            let encoded = self.cipher.decrypt(&id, &encrypted);
            let description = encoded.and_then(|it| FileDescription::decode(&it[..]).ok());
            let failure = Some("its row in the database is damaged".to_owned());
            Ok((id, description.unwrap_or(FileDescription { failure, ..<_>::default() })))
        })?;
        Ok(rows.collect::<Result<_, _>>()?)
    }

    /// `None` if the file has no copy, or if that is damaged.
    pub(crate) fn queued_content(&self, id: [u8; 16]) -> Result<Option<Vec<u8>>, DatabaseError> {
        let sql = "SELECT content FROM queued_contents WHERE id = ?";
        let encrypted: Option<Vec<u8>> =
            self.connection.query_row(sql, [id], |row| row.get(0)).optional()?;
        Ok(encrypted.and_then(|it| self.cipher.decrypt(&content_row(id), &it)))
    }

    /// Replaces the file with the same id.
    pub(crate) fn queue_file(
        &self,
        id: [u8; 16],
        description: &FileDescription,
        content: Option<&[u8]>,
    ) -> Result<(), DatabaseError> {
        let description = self.cipher.encrypt(&id, &description.encode_to_vec());
        let content = content.map(|it| self.cipher.encrypt(&content_row(id), it));
        let transaction = self.connection.unchecked_transaction()?;
        let sql = "INSERT OR REPLACE INTO queued_files VALUES (?, ?)";
        transaction.execute(sql, params![id, description])?;
        if let Some(content) = content {
            let sql = "INSERT OR REPLACE INTO queued_contents VALUES (?, ?)";
            transaction.execute(sql, params![id, content])?;
        }
        Ok(transaction.commit()?)
    }

    /// Does nothing if the file has left the queue.
    pub(crate) fn set_file_failure(
        &self,
        id: [u8; 16],
        failure: Option<String>,
    ) -> Result<(), DatabaseError> {
        if let Some((_, description)) =
            self.queued_files()?.into_iter().find(|(queued_id, _)| *queued_id == id)
        {
            let encoded = FileDescription { failure, ..description }.encode_to_vec();
            let sql = "UPDATE queued_files SET description = ? WHERE id = ?";
            self.connection.execute(sql, params![self.cipher.encrypt(&id, &encoded), id])?;
        }
        Ok(())
    }

    pub(crate) fn remove_queued_file(&self, id: [u8; 16]) -> Result<(), DatabaseError> {
        let transaction = self.connection.unchecked_transaction()?;
        transaction.execute("DELETE FROM queued_files WHERE id = ?", [id])?;
        transaction.execute("DELETE FROM queued_contents WHERE id = ?", [id])?;
        transaction.commit()?;
        // The log has the content too. If another connection reads, a later commit overwrites it.
        let _ = self.empty_log();
        Ok(())
    }
}
