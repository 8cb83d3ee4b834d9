//! Remembers when messages disappear. Each has a record, so that no row has to be searched.

use super::{Change, MessageKey, MessengerState};
use crate::encryption::{StoredRecord, hex};

pub(super) const RECORD_PREFIX: &str = "expiry-";

#[derive(Debug)]
pub(super) struct Expiry {
    at_ms: u64,
    key: MessageKey,
}

impl Expiry {
    fn to_record(&self) -> StoredRecord {
        let value =
            [&self.at_ms.to_be_bytes()[..], &self.key.message_id, &self.key.from_user].concat();
        StoredRecord { name: format!("{RECORD_PREFIX}{}", hex(&value)), value }
    }

    pub(super) fn decode(value: &[u8]) -> Option<Self> {
        let (at_ms, rest) = value.split_first_chunk()?;
        let (&message_id, user) = rest.split_first_chunk()?;
        Some(Self {
            at_ms: u64::from_be_bytes(*at_ms),
            key: MessageKey { from_user: user.to_vec(), message_id },
        })
    }

    pub(super) fn insert_into(self, sorted: &mut Vec<Self>) {
        sorted.insert(sorted.partition_point(|it| it.at_ms <= self.at_ms), self);
    }
}

impl MessengerState {
    pub(crate) fn add_expiry(&mut self, key: MessageKey, at_ms: u64) {
        let expiry = Expiry { at_ms, key };
        self.output.changes.push(Change::PutRecord(expiry.to_record()));
        expiry.insert_into(&mut self.expiries);
    }

    /// By the clock of this device.
    pub(crate) fn next_expiry_at_ms(&self) -> Option<u64> {
        let left_ms = self.expiries.first()?.at_ms.saturating_sub(self.server_time_ms());
        Some(self.now_ms.saturating_add(left_ms))
    }

    pub(crate) fn take_expired(&mut self) -> Vec<MessageKey> {
        let (now_ms, mut keys) = (self.server_time_ms(), Vec::new());
        let due = self.expiries.iter().take_while(|it| it.at_ms <= now_ms).count();
        for expiry in self.expiries.drain(..due) {
            self.output.changes.push(Change::DeleteRecord { name: expiry.to_record().name });
            keys.push(expiry.key);
        }
        keys
    }
}
