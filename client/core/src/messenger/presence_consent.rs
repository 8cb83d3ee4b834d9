//! Decides who may see that this device is present. If presence is allowed, only the users to whom
//! this user has written may see it. So a stranger gains nothing by sending a message.

use std::collections::HashSet;

use super::{Change, LocalMessage, MessengerState};
use crate::encryption::{StoredRecord, hex};

/// The record of the setting. Its value is one byte, which is 1 if presence is allowed.
const SETTING_RECORD: &str = "presence";
/// Prefix of the names of recipient records. The value of each record is the recipient's user id.
const RECIPIENT_PREFIX: &str = "recipient-";

/// See the module documentation.
#[derive(Debug, Default)]
pub(super) struct PresenceConsent {
    is_allowed: bool,
    recipients: HashSet<Vec<u8>>,
}

impl PresenceConsent {
    pub(super) fn includes(&self, user: &[u8]) -> bool {
        self.is_allowed && self.has_written_to(user)
    }

    pub(super) fn has_written_to(&self, user: &[u8]) -> bool {
        self.recipients.contains(user)
    }

    /// Changes the setting. Returns the record to store.
    pub(super) fn set_allowed(&mut self, is_allowed: bool) -> StoredRecord {
        self.is_allowed = is_allowed;
        StoredRecord { name: SETTING_RECORD.to_owned(), value: vec![is_allowed.into()] }
    }

    pub(super) fn matches_record(record: &StoredRecord) -> bool {
        record.name == SETTING_RECORD || record.name.starts_with(RECIPIENT_PREFIX)
    }

    pub(super) fn add_record(&mut self, record: StoredRecord) {
        if record.name == SETTING_RECORD {
            self.is_allowed = record.value == [1];
        } else {
            self.recipients.insert(record.value);
        }
    }
}

impl MessengerState {
    /// The setting of [`Self::allow_presence`].
    #[must_use]
    pub fn is_presence_allowed(&self) -> bool {
        self.presence_consent.is_allowed
    }

    /// Remembers the recipient of a message, if this user has written it.
    pub(super) fn remember_recipient(&mut self, message: &LocalMessage) {
        let (recipients, user) = (&mut self.presence_consent.recipients, &message.conversation);
        if message.key.from_user != self.user || recipients.contains(user) {
            return;
        }
        recipients.insert(user.clone());
        let record =
            StoredRecord { name: format!("{RECIPIENT_PREFIX}{}", hex(user)), value: user.clone() };
        self.output.changes.push(Change::PutRecord(record));
    }
}
