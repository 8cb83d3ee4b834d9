//! The rows of a device in SQLite.

use std::{
    cell::Cell,
    pin::pin,
    task::{Context, Poll, Waker},
};

use rusqlite::{Connection, Params, Row, params};
use switchboard_core::{
    messenger::MessageState,
    store::{MessageRow, RecordRow, Rows},
};

use super::DatabaseError;

/// The condition of the index `unfinished_messages`, which is part of the file format. SQLite uses
/// the index only for a query that repeats the condition.
const IS_UNFINISHED: &str = "state IN (0, 1, 15, 16, 17)";
const SELECT_MESSAGES: &str = "SELECT id, key, conversation, state, content FROM messages";

pub(super) fn create_tables(connection: &Connection) -> rusqlite::Result<()> {
    connection.execute_batch(&format!(
        "CREATE TABLE records (name BLOB PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
        CREATE TABLE messages (
            id INTEGER PRIMARY KEY,
            key BLOB NOT NULL UNIQUE,
            conversation BLOB NOT NULL,
            state INTEGER NOT NULL,
            content BLOB NOT NULL
        );
        CREATE INDEX messages_of_conversation ON messages (conversation, id);
        CREATE INDEX unfinished_messages ON messages (id) WHERE {IS_UNFINISHED};"
    ))
}

/// Runs a function of the core over [`SqliteRows`], which block instead of waiting.
pub(crate) fn complete<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("the core waits only for its rows"),
    }
}

/// Public only for the type of `Messenger::read_store`.
#[derive(Debug)]
pub struct SqliteRows<'a> {
    pub(super) connection: &'a Connection,
    /// The name of a record that belongs to the database, not to the device.
    pub(super) hidden_record: Vec<u8>,
    pub(super) needs_purge: &'a Cell<bool>,
}

impl SqliteRows<'_> {
    fn execute(&self, sql: &str, parameters: impl Params) -> Result<(), DatabaseError> {
        self.connection.prepare_cached(sql)?.execute(parameters)?;
        Ok(())
    }

    fn query<T>(
        &self,
        sql: &str,
        parameters: impl Params,
        read: impl FnMut(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Vec<T>, DatabaseError> {
        let mut statement = self.connection.prepare_cached(sql)?;
        Ok(statement.query_map(parameters, read)?.collect::<Result<_, _>>()?)
    }

    fn messages(&self, rest: &str, values: impl Params) -> Result<Vec<MessageRow>, DatabaseError> {
        self.query(&format!("{SELECT_MESSAGES} {rest}"), values, |row| {
            let key = row.get(1)?;
            let conversation = row.get(2)?;
            let state = row.get(3)?;
            let content = row.get(4)?;
            Ok(MessageRow { id: read_number(row, 0)?, key, conversation, state, content })
        })
    }
}

fn read_number(row: &Row<'_>, column: usize) -> rusqlite::Result<u64> {
    row.get(column).map(i64::cast_unsigned)
}

fn to_integer(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

impl Rows for SqliteRows<'_> {
    type Error = DatabaseError;
    const IS_SHARED: bool = true;

    async fn records(&self) -> Result<Vec<RecordRow>, DatabaseError> {
        let read = |row: &Row<'_>| Ok(RecordRow { name: row.get(0)?, value: row.get(1)? });
        self.query("SELECT name, value FROM records WHERE name != ?", [&self.hidden_record], read)
    }

    async fn put_record(&self, RecordRow { name, value }: RecordRow) -> Result<(), DatabaseError> {
        self.execute("INSERT OR REPLACE INTO records (name, value) VALUES (?, ?)", [name, value])
    }

    async fn delete_record(&self, name: &[u8]) -> Result<(), DatabaseError> {
        self.execute("DELETE FROM records WHERE name = ?", [name])
    }

    async fn find_message(&self, key: &[u8]) -> Result<Option<MessageRow>, DatabaseError> {
        Ok(self.messages("WHERE key = ?", [key])?.pop())
    }

    async fn put_message(&self, row: MessageRow) -> Result<(), DatabaseError> {
        let MessageRow { id, key, conversation, state, content } = row;
        let values = params![to_integer(id), key, conversation, state, content];
        // Usually only the state changes. SQLite rewrites the index of each column that is set, so
        // the others are set only if they differ.
        let raise = "UPDATE messages SET state = ?4, content = ?5
            WHERE id = ?1 AND key = ?2 AND conversation = ?3";
        if self.connection.prepare_cached(raise)?.execute(values)? > 0 {
            return Ok(());
        }
        let sql = "INSERT INTO messages (id, key, conversation, state, content)
            VALUES (?1, ?2, ?3, ?4, ?5)
            ON CONFLICT (id) DO UPDATE SET key = ?2, conversation = ?3, state = ?4, content = ?5";
        self.execute(sql, values)
    }

    async fn purge_message(&self, _: u64) {
        self.needs_purge.set(true);
    }

    async fn count_messages(&self) -> Result<u64, DatabaseError> {
        let sql = "SELECT count(*) FROM messages";
        Ok(self.connection.query_row(sql, [], |row| read_number(row, 0))?)
    }

    async fn last_id_before(&self, before: u64) -> Result<Option<u64>, DatabaseError> {
        let sql = "SELECT id FROM messages WHERE id < ? ORDER BY id DESC LIMIT 1";
        Ok(self.query(sql, [to_integer(before)], |row| read_number(row, 0))?.pop())
    }

    async fn unfinished_messages(&self, state: u8) -> Result<Vec<MessageRow>, DatabaseError> {
        self.messages(&format!("WHERE {IS_UNFINISHED} AND state = ? ORDER BY id"), [state])
    }

    async fn messages_after(
        &self,
        skip: u64,
        count: usize,
    ) -> Result<Vec<MessageRow>, DatabaseError> {
        self.messages("ORDER BY id LIMIT ? OFFSET ?", [to_integer(count), to_integer(skip)])
    }

    async fn messages_before(
        &self,
        conversation: Option<&[u8]>,
        before: u64,
        count: usize,
    ) -> Result<Vec<MessageRow>, DatabaseError> {
        let before = to_integer(before);
        let count = to_integer(count);
        match conversation {
            None => self.messages("WHERE id < ? ORDER BY id DESC LIMIT ?", [before, count]),
            Some(conversation) => self.messages(
                "WHERE conversation = ? AND id < ? ORDER BY id DESC LIMIT ?",
                params![conversation, before, count],
            ),
        }
    }

    async fn conversations(&self) -> Result<Vec<(Vec<u8>, u64)>, DatabaseError> {
        // Each step of the recursion jumps to the next conversation in the index. `GROUP BY` would
        // read every message.
        let sql = format!(
            "WITH RECURSIVE conversations (hash) AS (
                SELECT min(conversation) FROM messages
                UNION ALL
                SELECT (SELECT min(conversation) FROM messages WHERE conversation > hash)
                FROM conversations WHERE hash IS NOT NULL
            ), unread (hash, messages) AS (
                SELECT conversation, count(*) FROM messages INDEXED BY unfinished_messages
                WHERE {IS_UNFINISHED} AND +state = ? GROUP BY conversation
            )
            SELECT hash, ifnull(messages, 0)
            FROM conversations LEFT JOIN unread USING (hash) WHERE hash IS NOT NULL"
        );
        let unread = MessageState::Unread as u8;
        self.query(&sql, [unread], |row| Ok((row.get(0)?, read_number(row, 1)?)))
    }
}
