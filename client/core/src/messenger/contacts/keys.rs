//! Which keys a contact has had, and which messages the current one may read.
//!
//! A message may be sent or repeated for the key that it was written for. Any other key must have
//! been confirmed on this device as a successor of that key.

use prost::Message as _;

use crate::encryption::{KeyPrefix, Stamp, StoredRecord, hex};

/// The earlier keys of a user that a device remembers, and that a list names.
const REPLACED_KEYS_MAX: usize = 64;

const RECORD_PREFIX: &str = "keys-";

/// See the module documentation. It is also the stored form.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ContactKeys {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) user: Vec<u8>,
    /// Keys that are never accepted again, oldest first.
    #[prost(bytes = "vec", repeated, tag = "2")]
    replaced: Vec<KeyPrefix>,
    /// Keys for which a device of this user has written messages.
    #[prost(bytes = "vec", repeated, tag = "3")]
    written_for: Vec<KeyPrefix>,
    /// Earlier keys whose messages the current key may read, because it was confirmed.
    #[prost(bytes = "vec", repeated, tag = "4")]
    confirmed: Vec<KeyPrefix>,
    /// The last message that this device has written to the contact, and its key.
    #[prost(bytes = "vec", tag = "5")]
    last_message: Vec<u8>,
    #[prost(bytes = "vec", tag = "6")]
    last_key: KeyPrefix,
    /// The agreement key of the device that has stayed in the list when the user's key changed.
    #[prost(bytes = "vec", tag = "7")]
    pub(super) remaining_device: Vec<u8>,
    #[prost(uint64, tag = "8")]
    last_written_at_ms: u64,
    #[prost(fixed32, tag = "9")]
    chain_id: u32,
    /// 0 until the chain has its id.
    #[prost(uint64, tag = "10")]
    last_rank: u64,
}

/// Returns whether the key is new.
fn insert(keys: &mut Vec<KeyPrefix>, key: &KeyPrefix) -> bool {
    let is_new = !key.is_empty() && !keys.contains(key);
    if is_new {
        keys.push(key.clone());
        keys.drain(..keys.len().saturating_sub(REPLACED_KEYS_MAX));
    }
    is_new
}

impl ContactKeys {
    pub(crate) fn replaced(&self) -> &[KeyPrefix] {
        &self.replaced
    }

    pub(crate) fn add_replaced(&mut self, key: &KeyPrefix) {
        insert(&mut self.replaced, key);
    }

    /// The contact has a new key in place of `old`.
    pub(crate) fn change_key(&mut self, old: &KeyPrefix) {
        insert(&mut self.replaced, old);
        insert(&mut self.written_for, old);
        self.confirmed.clear();
    }

    /// Remembers the key of a message. `is_confirmed` is true if the device that forwarded the
    /// message trusts the current key. Returns whether something has changed.
    pub(crate) fn add_written_for(&mut self, key: &KeyPrefix, is_confirmed: bool) -> bool {
        insert(&mut self.written_for, key) | (is_confirmed && insert(&mut self.confirmed, key))
    }

    /// Whether there are messages that the key `current` may not read.
    pub(crate) fn needs_confirmation(&self, current: &KeyPrefix) -> bool {
        self.written_for.iter().any(|key| !self.may_read(current, key))
    }

    pub(crate) fn may_read(&self, current: &KeyPrefix, written_for: &KeyPrefix) -> bool {
        current == written_for || self.confirmed.contains(written_for)
    }

    pub(crate) fn confirm(&mut self) {
        self.confirmed = self.written_for.clone();
    }

    /// Appends a new message to this device's chain. `user_key` is empty if no key is known yet.
    pub(crate) fn stamp(
        &mut self,
        message_id: [u8; 16],
        user_key: KeyPrefix,
        now_ms: u64,
    ) -> Stamp {
        let previous_at_ms = std::mem::replace(&mut self.last_written_at_ms, now_ms);
        let previous = std::mem::replace(&mut self.last_message, message_id.to_vec());
        let last_key = std::mem::replace(&mut self.last_key, user_key.clone());
        let is_first_for_key = !last_key.is_empty() && last_key != user_key;
        if self.last_rank == 0 {
            self.chain_id = uuid::Uuid::new_v4().as_fields().0;
        }
        // With a plain counter, an old copy of the database would use the same ranks again.
        self.last_rank = self.last_rank.saturating_add(1).max(now_ms / 1_000);
        Stamp {
            previous,
            user_key,
            is_first_for_key,
            previous_at_ms,
            chain_id: self.chain_id,
            rank: self.last_rank,
            ..Stamp::default()
        }
    }

    /// Gives the messages that were written before any key was known the first key.
    pub(crate) fn set_first_key(&mut self, key: &KeyPrefix) {
        if self.last_key.is_empty() {
            self.last_key.clone_from(key);
        }
    }

    pub(crate) fn to_record(&self, user: &[u8]) -> StoredRecord {
        let value = Self { user: user.to_vec(), ..self.clone() }.encode_to_vec();
        StoredRecord { name: format!("{RECORD_PREFIX}{}", hex(user)), value }
    }

    pub(crate) fn matches_record(record: &StoredRecord) -> bool {
        record.name.starts_with(RECORD_PREFIX)
    }
}
