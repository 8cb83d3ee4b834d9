//! The records that callers append, and the validation and checksumming done before any lock is
//! taken.

use bytes::Bytes;

use super::super::error::AppendError;
use super::super::limits::{RECORD_HEADER_BYTES, VOTE_BYTES_MAX};
use super::{GroupChange, RecordHeader, RecordKind, split_payload};
use crate::{EntryPayload, GroupId, LogId};

/// A change of one group that can be appended to the log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "`group` is the group to change; variants explain other fields")]
pub enum Record {
    /// An entry. Its index must follow the index of the last entry. If the group has no entries,
    /// any index after the last purged entry is allowed.
    Entry { group: GroupId, log_id: LogId, payload: EntryPayload },
    /// The group's vote: opaque bytes, at most 256.
    Vote { group: GroupId, bytes: Bytes },
    /// The last entry known to be committed. An append that consists only of such records completes
    /// at once. The records are written with a later frame, and a crash may lose them.
    Committed { group: GroupId, log_id: LogId },
    /// Removes the entries after `after`, or all entries if `after` is `None`. A log id after the
    /// last entry changes nothing.
    Truncate { group: GroupId, after: Option<LogId> },
    /// Removes the entries up to and including `upto`. If `upto` is after the last entry, all
    /// entries are removed, and the next entry must have a higher index than `upto`. A log id that
    /// was already purged changes nothing.
    Purge { group: GroupId, upto: LogId },
    /// The state of the group up to `at` is durable outside the log.
    Checkpoint { group: GroupId, at: LogId },
    /// Removes the group. If it is added again, it starts empty, with a higher `GroupState::life`.
    Drop { group: GroupId },
}

/// A record whose size has been checked and whose payload CRC has been computed. The group's `life`
/// is filled in later, because reading it requires the index lock.
pub(crate) struct PreparedRecord {
    pub(crate) group: GroupId,
    pub(crate) change: GroupChange,
    pub(crate) payload: Bytes,
    payload_hasher: crc32fast::Hasher,
}

impl PreparedRecord {
    pub(crate) fn new(record: Record, payload_bytes_max: usize) -> Result<Self, AppendError> {
        let (group, change, payload) = match record {
            Record::Entry { group, log_id: id, payload } => {
                let (kind, bytes) = split_payload(&payload);
                let payload_bytes = u32::try_from(bytes.len()).unwrap_or(u32::MAX);
                (group, GroupChange::Entry { id, kind, payload_bytes }, bytes)
            }
            Record::Vote { group, bytes } => (group, GroupChange::Vote(bytes.clone()), bytes),
            Record::Committed { group, log_id } => {
                (group, GroupChange::Committed(log_id), Bytes::new())
            }
            Record::Truncate { group, after } => {
                (group, GroupChange::Truncate(after), Bytes::new())
            }
            Record::Purge { group, upto } => (group, GroupChange::Purge(upto), Bytes::new()),
            Record::Checkpoint { group, at } => (group, GroupChange::Checkpoint(at), Bytes::new()),
            Record::Drop { group } => (group, GroupChange::Drop, Bytes::new()),
        };
        let bytes_max = match change {
            GroupChange::Vote(_) => VOTE_BYTES_MAX,
            _ => payload_bytes_max,
        };
        if payload.len() > bytes_max {
            return Err(AppendError::TooLarge { group, bytes: payload.len(), bytes_max });
        }
        let mut payload_hasher = crc32fast::Hasher::new();
        payload_hasher.update(&payload);
        Ok(Self { group, change, payload, payload_hasher })
    }

    /// Whether the record is lazy: it triggers no write, and may wait for a later frame.
    pub(crate) fn is_lazy(&self) -> bool {
        matches!(self.change, GroupChange::Committed(_))
    }

    /// Bytes of the record with its header.
    pub(crate) fn encoded_len(&self) -> u64 {
        (RECORD_HEADER_BYTES + self.payload.len()) as u64
    }

    pub(crate) fn encode_header(&self, life: u32) -> [u8; RECORD_HEADER_BYTES] {
        let (kind, detail, id) = match &self.change {
            GroupChange::Entry { id, kind, .. } => (RecordKind::Entry, *kind as u8, *id),
            GroupChange::Vote(_) => (RecordKind::Vote, 0, LogId::default()),
            GroupChange::Committed(id) => (RecordKind::Committed, 0, *id),
            GroupChange::Truncate(after) => {
                (RecordKind::Truncate, u8::from(after.is_some()), after.unwrap_or_default())
            }
            GroupChange::Purge(id) => (RecordKind::Purge, 0, *id),
            GroupChange::Checkpoint(id) => (RecordKind::Checkpoint, 0, *id),
            GroupChange::Drop => (RecordKind::Drop, 0, LogId::default()),
        };
        let header = RecordHeader {
            payload_bytes: u32::try_from(self.payload.len()).unwrap_or(u32::MAX),
            crc: 0,
            group: self.group,
            life,
            id,
            kind: kind as u8,
            detail,
        };
        header.encode(self.payload_hasher.clone())
    }
}
