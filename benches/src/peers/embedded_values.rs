//! Values that expire, built on the embedded stores `redb` and `fjall`.
//!
//! A value begins with its expiry, which a read compares with the clock. A second table lists the keys
//! by expiry. A put is one transaction. It neither removes the key's old entry from that table nor
//! assigns a version, which favours the peers. Their caches hold all values.
//!
//! | Switchboard | fjall | redb |
//! |---|---|---|
//! | `Synced` | `SyncData` | `Immediate` |
//! | `Mapped` | `Buffer` | `None`, which does not even survive a killed process |

use std::{ops::Range, path::Path, time::Duration};

use anyhow::Result;
use redb::ReadableDatabase as _;
use switchboard_engine::Durability;

use super::value_store::{ExpiringStore, TTL, VALUE, unix_ms_after};
use crate::workload::user;

const CACHE_BYTES: usize = 8 << 30;
const VALUES: redb::TableDefinition<'_, &[u8], &[u8]> = redb::TableDefinition::new("values");
const EXPIRIES: redb::TableDefinition<'_, &[u8], ()> = redb::TableDefinition::new("expiries");

/// Returns the stored value, and the key for the table of expiries.
fn encode(key: &[u8]) -> (Vec<u8>, Vec<u8>) {
    let expiry = unix_ms_after(TTL).to_be_bytes();
    ([&expiry[..], &VALUE[..]].concat(), [&expiry[..], key].concat())
}

fn read_if_live(stored: &[u8]) -> Option<u8> {
    let (expiry, value) = stored.split_first_chunk()?;
    let is_live = u64::from_be_bytes(*expiry) > unix_ms_after(Duration::ZERO);
    if is_live { value.last().copied() } else { None }
}

pub(crate) struct RedbValues {
    database: redb::Database,
    durability: Durability,
}

impl ExpiringStore for RedbValues {
    fn open_in(dir: &Path, durability: Durability) -> Result<Self> {
        let path = dir.join("values.redb");
        let database = redb::Database::builder().set_cache_size(CACHE_BYTES).create(path)?;
        Ok(Self { database, durability })
    }

    fn put_values(&self, keys: Range<u64>) -> Result<()> {
        let mut transaction = self.database.begin_write()?;
        // The batches that fill the store are always synced, so that reads find clean pages.
        if self.durability == Durability::Mapped && keys.end == keys.start + 1 {
            transaction.set_durability(redb::Durability::None)?;
        }
        {
            let mut values = transaction.open_table(VALUES)?;
            let mut expiries = transaction.open_table(EXPIRIES)?;
            for key in keys.map(user) {
                let (value, expiry_key) = encode(&key);
                values.insert(key.as_slice(), value.as_slice())?;
                expiries.insert(expiry_key.as_slice(), ())?;
            }
        }
        Ok(transaction.commit()?)
    }

    fn read_value(&self, key: u64) -> Result<Option<u8>> {
        let values = self.database.begin_read()?.open_table(VALUES)?;
        let stored = redb::ReadableTable::get(&values, user(key).as_slice())?;
        Ok(stored.and_then(|stored| read_if_live(stored.value())))
    }
}

pub(crate) struct FjallValues {
    values: fjall::Keyspace,
    expiries: fjall::Keyspace,
    database: fjall::Database,
    durability: Durability,
}

impl ExpiringStore for FjallValues {
    fn open_in(dir: &Path, durability: Durability) -> Result<Self> {
        let database =
            fjall::Database::builder(dir.join("fjall")).cache_size(CACHE_BYTES as u64).open()?;
        let values = database.keyspace("values", fjall::KeyspaceCreateOptions::default)?;
        let expiries = database.keyspace("expiries", fjall::KeyspaceCreateOptions::default)?;
        Ok(Self { values, expiries, database, durability })
    }

    fn put_values(&self, keys: Range<u64>) -> Result<()> {
        let mut batch = self.database.batch().durability(Some(match self.durability {
            Durability::Mapped => fjall::PersistMode::Buffer,
            _ => fjall::PersistMode::SyncData,
        }));
        for key in keys.map(user) {
            let (value, expiry_key) = encode(&key);
            batch.insert(&self.values, key, value);
            batch.insert(&self.expiries, expiry_key, []);
        }
        Ok(batch.commit()?)
    }

    fn read_value(&self, key: u64) -> Result<Option<u8>> {
        Ok(self.values.get(user(key))?.and_then(|stored| read_if_live(&stored)))
    }
}
