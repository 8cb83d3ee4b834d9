//! Remembers when messages disappear. Each has a record, so that no row has to be searched.

use crate::{
    encryption::{StoredRecord, hex},
    messenger::{io::MessengerIo, local_message::MessageKey},
};

const RECORD_PREFIX: &str = "expiry-";

#[derive(Debug)]
struct Expiry {
    /// By the servers' clock, Unix milliseconds.
    at_ms: u64,
    key: MessageKey,
}

impl Expiry {
    fn to_record(&self) -> StoredRecord {
        let value =
            [&self.at_ms.to_be_bytes()[..], &self.key.message_id, &self.key.from_user].concat();
        StoredRecord { name: format!("{RECORD_PREFIX}{}", hex(&value)), value }
    }
}

/// The messages that will disappear, the next one first.
#[derive(Debug, Default)]
pub(crate) struct Expiries(Vec<Expiry>);

impl Expiries {
    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        record.name.starts_with(RECORD_PREFIX)
    }

    /// `None` if the record is damaged.
    pub(crate) fn add_record(&mut self, record: &StoredRecord) -> Option<()> {
        let (at_ms, rest) = record.value.split_first_chunk()?;
        let (&message_id, user) = rest.split_first_chunk()?;
        let key = MessageKey { from_user: user.to_vec(), message_id };
        self.insert(Expiry { at_ms: u64::from_be_bytes(*at_ms), key });
        Some(())
    }

    fn insert(&mut self, expiry: Expiry) {
        self.0.insert(self.0.partition_point(|it| it.at_ms <= expiry.at_ms), expiry);
    }

    pub(crate) fn add(&mut self, key: MessageKey, at_ms: u64, io: &mut MessengerIo) {
        let expiry = Expiry { at_ms, key };
        io.put_record(expiry.to_record());
        self.insert(expiry);
    }

    /// When the next message disappears, by the clock of this device.
    pub(crate) fn next_at_ms(&self, io: &MessengerIo) -> Option<u64> {
        let left_ms = self.0.first()?.at_ms.saturating_sub(io.server_time_ms());
        Some(io.now_ms().saturating_add(left_ms))
    }

    pub(crate) fn take_due(&mut self, io: &mut MessengerIo) -> Vec<MessageKey> {
        let (now_ms, mut keys) = (io.server_time_ms(), Vec::new());
        let due = self.0.iter().take_while(|it| it.at_ms <= now_ms).count();
        for expiry in self.0.drain(..due) {
            io.delete_record(expiry.to_record().name);
            keys.push(expiry.key);
        }
        keys
    }
}
