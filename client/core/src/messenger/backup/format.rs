//! The index and the parts of a backup, and the record in which a device remembers them.
//! `docs/file-format.md` has a table of the bytes.

use prost::Message as _;

use crate::{
    encryption::{Cipher, Content, ContentKind, HistoryPart, KnownContact, Unblock},
    limits::BACKUP_PART_BYTES_MAX,
    messenger::{contacts::Contacts, linking::encode_for_history, local_message::StampedMessage},
};

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct BackupRecord {
    /// The recovery key, then the prefix of the user key that it was made for. Empty: recovery is
    /// off.
    #[prost(bytes = "vec", tag = "1")]
    pub(super) key: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub(super) key_version: u64,
    /// Sorted by first row. Each range ends where the next begins.
    #[prost(message, repeated, tag = "3")]
    pub(super) parts: Vec<RowRange>,
    #[prost(bool, tag = "4")]
    pub(super) is_behind: bool,
    /// True while the application waits for an update.
    #[prost(bool, tag = "5")]
    pub(super) is_requested: bool,
    /// True if this device has made the key. Its backup then replaces one with any other key.
    #[prost(bool, tag = "6")]
    pub(super) is_key_new: bool,
    /// A `RecoveryError`.
    #[prost(uint32, optional, tag = "7")]
    pub(super) failure: Option<u32>,
    /// The version of an index whose whole content this device has restored.
    #[prost(uint64, tag = "8")]
    pub(super) restored_version: u64,
    /// The recovery key of an unfinished restore.
    #[prost(bytes = "vec", tag = "9")]
    pub(super) restore_key: Vec<u8>,
    /// The parts that the last restore could not read. They stay in the backup, for another
    /// attempt.
    #[prost(bytes = "vec", tag = "10")]
    pub(super) unread_parts: Vec<u8>,
    /// True if the requested update has to turn recovery on, should it be off.
    #[prost(bool, tag = "11")]
    pub(super) needs_key: bool,
}

/// What decides what a user sees, and is in no row. These are further fields of an empty part,
/// which release 0.3.0 ignores.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct BackupSettings {
    /// Without them, a restored device would fetch what was written during a block.
    #[prost(message, repeated, tag = "40")]
    pub(crate) unblocks: Vec<Unblock>,
    #[prost(bool, tag = "41")]
    pub(crate) is_presence_allowed: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct RowRange {
    #[prost(uint64, tag = "1")]
    pub(super) first_row: u64,
    /// The part that was last uploaded for these rows.
    #[prost(bytes = "vec", tag = "2")]
    pub(super) part: Vec<u8>,
    #[prost(bool, tag = "3")]
    pub(super) is_current: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct BackupIndex {
    /// The private key.
    #[prost(bytes = "vec", tag = "1")]
    pub(super) user_key: Vec<u8>,
    /// The newest one first.
    #[prost(message, repeated, tag = "2")]
    pub(super) sections: Vec<DeviceSection>,
}

/// The parts that one device has uploaded.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct DeviceSection {
    #[prost(uint32, tag = "1")]
    pub(super) device: u32,
    /// The version of the index that the device has replaced.
    #[prost(uint64, tag = "2")]
    pub(super) replaced_version: u64,
    /// 16 bytes each: first the contacts and the settings, then the messages from the oldest on.
    #[prost(bytes = "vec", tag = "3")]
    pub(super) parts: Vec<u8>,
}

/// Reads the version of the recovery key, which precedes the index. A deleted backup has no index.
pub(super) fn key_version_of(stored: &[u8]) -> u64 {
    stored.first_chunk().map_or(0, |it| u64::from_le_bytes(*it))
}

pub(super) fn has_index(stored: &[u8]) -> bool {
    stored.len() > size_of::<u64>()
}

impl BackupIndex {
    pub(super) fn open(cipher: &Cipher, stored: &[u8]) -> Option<Self> {
        let (key_version, encrypted) = stored.split_at_checked(8)?;
        Self::decode(&cipher.decrypt(key_version, encrypted)?[..]).ok()
    }

    pub(super) fn parts(&self) -> Vec<u8> {
        let mut parts = Vec::new();
        self.sections.iter().for_each(|it| parts.extend_from_slice(&it.parts));
        parts
    }
}

/// A part has the form of a part of the history.
fn encode_part(contacts: Vec<KnownContact>, messages: Vec<Vec<u8>>) -> Vec<u8> {
    let part =
        HistoryPart { messages_sent: 0, messages_total: 0, messages, contacts, is_last: false };
    Content::new(&[][..], 0, ContentKind::History(part)).encode()
}

/// Returns the id and the content of each part with contacts or settings. The id is a hash of the
/// content, so the server can tell which parts have changed.
pub(super) fn encode_state(
    all: &Contacts,
    settings: &BackupSettings,
    device: u16,
    cipher: &Cipher,
) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut parts = Vec::new();
    let mut contacts = Vec::new();
    let mut bytes = 0;
    let count = all.iter().len();
    for (position, (user, contact)) in all.iter().enumerate() {
        if let Some(known) = contact.to_known(user) {
            bytes += user.len() + known.device_list.len();
            contacts.push(known);
        }
        if bytes > BACKUP_PART_BYTES_MAX / 2 || position + 1 == count {
            parts.push(encode_part(std::mem::take(&mut contacts), Vec::new()));
            bytes = 0;
        }
    }
    if *settings != BackupSettings::default() {
        parts.push(settings.encode_as_part());
    }
    parts.into_iter().map(|part| (cipher.hash(&[&device.to_le_bytes(), &part]), part)).collect()
}

impl BackupSettings {
    fn encode_as_part(&self) -> Vec<u8> {
        [encode_part(Vec::new(), Vec::new()), self.encode_to_vec()].concat()
    }
}

/// Collects the rows of one part, newest first. If they do not fit, the part takes half as many as
/// would fit, so that it can grow.
#[derive(Default)]
pub(crate) struct PartRows {
    entries: Vec<Vec<u8>>,
    bytes: usize,
    /// The number of entries in the first half, and the lowest row id among them.
    half: (usize, u64),
}

impl PartRows {
    /// Returns whether there is room for more.
    pub(crate) fn add(&mut self, row_id: u64, stamped: &StampedMessage) -> bool {
        let entry = encode_for_history(stamped);
        self.bytes += entry.len() + 8;
        self.entries.push(entry);
        if self.bytes <= BACKUP_PART_BYTES_MAX / 2 {
            self.half = (self.entries.len(), row_id);
        }
        self.bytes <= BACKUP_PART_BYTES_MAX
    }

    /// Returns the part, and its first row id if earlier rows are left over.
    pub(super) fn finish(mut self) -> (Vec<u8>, Option<u64>) {
        let is_split = self.bytes > BACKUP_PART_BYTES_MAX;
        if is_split {
            self.entries.truncate(self.half.0);
        }
        self.entries.reverse();
        (encode_part(Vec::new(), self.entries), is_split.then_some(self.half.1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encryption::hex;

    #[test]
    fn the_settings_have_their_golden_bytes_and_are_an_empty_part() {
        let unblock = Unblock { user: "eve".into(), at_ms: 7, ..<_>::default() };
        let settings = BackupSettings { unblocks: vec![unblock], is_presence_allowed: true };
        let part = settings.encode_as_part();
        assert_eq!(hex(&part), "4200c202070a036576651007c80201");
        assert_eq!(BackupSettings::decode(&part[..]), Ok(settings));
        assert_eq!(Content::decode(&part), Content::decode(&encode_part(vec![], vec![])));
    }
}
