//! The queues on `redb` and `fjall`, and their keys and values.

use std::path::Path;

use anyhow::Result;

use super::{DurableQueue, NewMessage, WaitingMessage};
use crate::workload::UserName;

const USER_BYTES: usize = 16;
const EXPIRY_BYTES: usize = 8;
/// Length of a message key: the user name followed by the sequence number.
const KEY_BYTES: usize = USER_BYTES + 8;

impl NewMessage<'_> {
    fn without_body(&self) -> WaitingMessage {
        WaitingMessage { user: self.to, seq: self.seq, expires_at_ms: self.expires_at_ms }
    }

    /// Encodes the stored value: the expiry time, followed by the body.
    fn value(&self) -> Vec<u8> {
        [&self.expires_at_ms.to_be_bytes(), self.body].concat()
    }
}

impl WaitingMessage {
    fn from_entry(user: &UserName, key: &[u8], value: &[u8]) -> Result<Self> {
        let seq = u64::from_be_bytes(key[USER_BYTES..].try_into()?);
        let expires_at_ms = u64::from_be_bytes(value[..EXPIRY_BYTES].try_into()?);
        Ok(Self { user: *user, seq, expires_at_ms })
    }

    fn key(&self) -> [u8; KEY_BYTES] {
        message_key(&self.user, self.seq)
    }

    /// Encodes the key for the expiry table: the expiry time, followed by [`Self::key`].
    fn expiry_key(&self) -> [u8; EXPIRY_BYTES + KEY_BYTES] {
        let mut key = [0; EXPIRY_BYTES + KEY_BYTES];
        key[..EXPIRY_BYTES].copy_from_slice(&self.expires_at_ms.to_be_bytes());
        key[EXPIRY_BYTES..].copy_from_slice(&self.key());
        key
    }
}

fn message_key(user: &UserName, seq: u64) -> [u8; KEY_BYTES] {
    let mut key = [0; KEY_BYTES];
    key[..USER_BYTES].copy_from_slice(user);
    key[USER_BYTES..].copy_from_slice(&seq.to_be_bytes());
    key
}

/// A queue on `redb`, a copy-on-write B-tree.
pub(crate) struct RedbQueue {
    database: redb::Database,
}

const MESSAGES: redb::TableDefinition<'_, &[u8], &[u8]> = redb::TableDefinition::new("messages");
const EXPIRIES: redb::TableDefinition<'_, &[u8], ()> = redb::TableDefinition::new("expiries");

impl DurableQueue for RedbQueue {
    fn open(dir: &Path) -> Result<Self> {
        let database = redb::Database::create(dir.join("queue.redb"))?;
        let transaction = database.begin_write()?;
        transaction.open_table(MESSAGES)?;
        transaction.open_table(EXPIRIES)?;
        transaction.commit()?;
        Ok(Self { database })
    }

    fn enqueue(&self, messages: &[NewMessage<'_>]) -> Result<()> {
        let transaction = self.database.begin_write()?;
        {
            let mut stored = transaction.open_table(MESSAGES)?;
            let mut expiries = transaction.open_table(EXPIRIES)?;
            for message in messages {
                let key = message.without_body();
                stored.insert(key.key().as_slice(), message.value().as_slice())?;
                if message.expires_at_ms > 0 {
                    expiries.insert(key.expiry_key().as_slice(), ())?;
                }
            }
        }
        Ok(transaction.commit()?)
    }

    fn fetch(&self, user: &UserName, messages: &mut Vec<WaitingMessage>) -> Result<usize> {
        use redb::{ReadableDatabase, ReadableTable};
        let stored = self.database.begin_read()?.open_table(MESSAGES)?;
        let first = message_key(user, 0);
        let last = message_key(user, u64::MAX);
        let mut bytes = 0;
        for entry in stored.range(first.as_slice()..=last.as_slice())? {
            let (key, value) = entry?;
            // The body is copied, because a server would also copy it to send it.
            bytes += value.value().to_vec().len() - EXPIRY_BYTES;
            messages.push(WaitingMessage::from_entry(user, key.value(), value.value())?);
        }
        Ok(bytes)
    }

    fn ack(&self, messages: &[WaitingMessage]) -> Result<()> {
        let transaction = self.database.begin_write()?;
        {
            let mut stored = transaction.open_table(MESSAGES)?;
            let mut expiries = transaction.open_table(EXPIRIES)?;
            for message in messages {
                stored.remove(message.key().as_slice())?;
                if message.expires_at_ms > 0 {
                    expiries.remove(message.expiry_key().as_slice())?;
                }
            }
        }
        Ok(transaction.commit()?)
    }

    fn remove_expired(&self, now_ms: u64) -> Result<usize> {
        let transaction = self.database.begin_write()?;
        let mut expired = 0;
        {
            let mut stored = transaction.open_table(MESSAGES)?;
            let mut expiries = transaction.open_table(EXPIRIES)?;
            let end = now_ms.saturating_add(1).to_be_bytes();
            for entry in expiries.extract_if(..end.as_slice(), |_, ()| true)? {
                stored.remove(&entry?.0.value()[EXPIRY_BYTES..])?;
                expired += 1;
            }
        }
        transaction.commit()?;
        Ok(expired)
    }
}

/// A queue on `fjall`, an LSM tree.
pub(crate) struct FjallQueue {
    database: fjall::Database,
    messages: fjall::Keyspace,
    expiries: fjall::Keyspace,
}

impl FjallQueue {
    fn durable_batch(&self) -> fjall::OwnedWriteBatch {
        self.database.batch().durability(Some(fjall::PersistMode::SyncData))
    }
}

impl DurableQueue for FjallQueue {
    fn open(dir: &Path) -> Result<Self> {
        let database = fjall::Database::builder(dir.join("fjall")).open()?;
        let messages = database.keyspace("messages", fjall::KeyspaceCreateOptions::default)?;
        let expiries = database.keyspace("expiries", fjall::KeyspaceCreateOptions::default)?;
        Ok(Self { database, messages, expiries })
    }

    fn enqueue(&self, messages: &[NewMessage<'_>]) -> Result<()> {
        let mut batch = self.durable_batch();
        for message in messages {
            let key = message.without_body();
            batch.insert(&self.messages, key.key(), message.value());
            if message.expires_at_ms > 0 {
                batch.insert(&self.expiries, key.expiry_key(), []);
            }
        }
        Ok(batch.commit()?)
    }

    fn fetch(&self, user: &UserName, messages: &mut Vec<WaitingMessage>) -> Result<usize> {
        let mut bytes = 0;
        for entry in self.messages.prefix(user) {
            let (key, value) = entry.into_inner()?;
            // The body is copied, because a server would also copy it to send it.
            bytes += value.to_vec().len() - EXPIRY_BYTES;
            messages.push(WaitingMessage::from_entry(user, &key, &value)?);
        }
        Ok(bytes)
    }

    fn ack(&self, messages: &[WaitingMessage]) -> Result<()> {
        let mut batch = self.durable_batch();
        for message in messages {
            batch.remove(&self.messages, message.key());
            if message.expires_at_ms > 0 {
                batch.remove(&self.expiries, message.expiry_key());
            }
        }
        Ok(batch.commit()?)
    }

    fn remove_expired(&self, now_ms: u64) -> Result<usize> {
        let mut batch = self.durable_batch();
        let mut expired = 0;
        for entry in self.expiries.range(..now_ms.saturating_add(1).to_be_bytes()) {
            let key = entry.key()?;
            batch.remove(&self.messages, &key[EXPIRY_BYTES..]);
            batch.remove(&self.expiries, key);
            expired += 1;
        }
        batch.commit()?;
        Ok(expired)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_queue<Q: DurableQueue>() {
        let dir = tempfile::tempdir().expect("a directory");
        let queue = Q::open(dir.path()).expect("open");
        let message =
            |to, seq| NewMessage { to: [to; 16], seq, expires_at_ms: 10 * seq, body: b"hello" };
        queue.enqueue(&[message(1, 1), message(1, 2), message(2, 3)]).expect("enqueue");
        drop(queue);
        let queue = Q::open(dir.path()).expect("open again");
        let mut messages = Vec::new();
        assert_eq!(queue.fetch(&[1; 16], &mut messages).expect("fetch"), 10);
        assert_eq!(messages.iter().map(|message| message.seq).collect::<Vec<_>>(), [1, 2]);
        queue.ack(&messages[..1]).expect("ack");
        assert_eq!(queue.remove_expired(20).expect("expiry"), 1);
        messages.clear();
        assert_eq!(queue.fetch(&[1; 16], &mut messages).expect("fetch"), 0);
        assert_eq!(queue.fetch(&[2; 16], &mut messages).expect("fetch"), 5);
    }

    #[test]
    fn a_redb_queue_stores_and_removes_messages() {
        check_queue::<RedbQueue>();
    }

    #[test]
    fn a_fjall_queue_stores_and_removes_messages() {
        check_queue::<FjallQueue>();
    }
}
