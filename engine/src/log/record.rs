//! The format of records on disk, and the change that each record makes to its group.
//!
//! ```text
//! offset size
//!      0    4  length of the payload
//!      4    4  CRC-32 (IEEE) of the payload, then of bytes 0..4, then of bytes 8..36
//!      8    4  group
//!     12    4  life of the group
//!     16    8  term     of the log id in the record, or 0
//!     24    8  index    of the log id in the record, or 0
//!     32    1  kind
//!     33    1  detail   entry: 0 blank, 1 commands, 2 membership; truncate: 1 if there is a log id
//!     34    2  zero
//!     36       payload  of an entry, a vote, or a record in a segment header; else empty
//!
//! kinds  1 entry  2 vote  3 committed  4 truncate  5 purge  6 checkpoint  7 drop
//!        16 origin and 17 group state, only in the first frame of a segment: see `segment_header`
//! ```
//!
//! Integers are little-endian. Records are packed; only frames are aligned. The CRC covers the
//! payload before the header, so that callers can hash the payload before they take a lock.

use bytes::Bytes;

use super::{
    error::AppendError,
    limits::{RECORD_HEADER_BYTES, VOTE_BYTES_MAX},
};
use crate::log::{EntryPayload, GroupId, LogId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum RecordKind {
    Entry = 1,
    Vote = 2,
    Committed = 3,
    Truncate = 4,
    Purge = 5,
    Checkpoint = 6,
    Drop = 7,
    Origin = 16,
    GroupState = 17,
}

impl RecordKind {
    pub(super) fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            1 => Self::Entry,
            2 => Self::Vote,
            3 => Self::Committed,
            4 => Self::Truncate,
            5 => Self::Purge,
            6 => Self::Checkpoint,
            7 => Self::Drop,
            16 => Self::Origin,
            17 => Self::GroupState,
            _ => return None,
        })
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Entry => "entry",
            Self::Vote => "vote",
            Self::Committed => "committed",
            Self::Truncate => "truncate",
            Self::Purge => "purge",
            Self::Checkpoint => "checkpoint",
            Self::Drop => "drop",
            Self::Origin => "origin",
            Self::GroupState => "group-state",
        }
    }
}

/// The variant of an [`EntryPayload`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum PayloadKind {
    Blank = 0,
    Commands = 1,
    Membership = 2,
}

impl PayloadKind {
    pub(super) fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(Self::Blank),
            1 => Some(Self::Commands),
            2 => Some(Self::Membership),
            _ => None,
        }
    }

    pub(super) fn with_bytes(self, bytes: Bytes) -> EntryPayload {
        match self {
            Self::Blank => EntryPayload::Blank,
            Self::Commands => EntryPayload::Commands(bytes),
            Self::Membership => EntryPayload::Membership(bytes),
        }
    }
}

/// Splits a payload into its kind and its bytes.
pub(super) fn split_payload(payload: &EntryPayload) -> (PayloadKind, Bytes) {
    match payload {
        EntryPayload::Blank => (PayloadKind::Blank, Bytes::new()),
        EntryPayload::Commands(bytes) => (PayloadKind::Commands, bytes.clone()),
        EntryPayload::Membership(bytes) => (PayloadKind::Membership, bytes.clone()),
    }
}

/// What a record changes in its group. The payload of an entry is not included.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum GroupChange {
    Entry { id: LogId, kind: PayloadKind, payload_bytes: u32 },
    Vote(Bytes),
    Committed(LogId),
    Truncate(Option<LogId>),
    Purge(LogId),
    Checkpoint(LogId),
    Drop,
}

impl GroupChange {
    pub(super) fn removes_entries(&self) -> bool {
        matches!(self, Self::Truncate(_) | Self::Purge(_) | Self::Drop)
    }
}

/// The fields before a record's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordHeader {
    pub(super) payload_bytes: u32,
    pub(super) crc: u32,
    pub(super) group: GroupId,
    pub(super) life: u32,
    pub(super) id: LogId,
    pub(super) kind: u8,
    pub(super) detail: u8,
}

impl RecordHeader {
    /// Encodes the header, and computes its CRC. `payload_hasher` must already have processed the
    /// payload.
    pub(super) fn encode(
        &self,
        mut payload_hasher: crc32fast::Hasher,
    ) -> [u8; RECORD_HEADER_BYTES] {
        let mut out = [0; RECORD_HEADER_BYTES];
        let mut put = |at: usize, bytes: &[u8]| out[at..at + bytes.len()].copy_from_slice(bytes);
        put(0, &self.payload_bytes.to_le_bytes());
        put(8, &self.group.to_le_bytes());
        put(12, &self.life.to_le_bytes());
        put(16, &self.id.term.to_le_bytes());
        put(24, &self.id.index.to_le_bytes());
        put(32, &[self.kind, self.detail]);
        payload_hasher.update(&out[0..4]);
        payload_hasher.update(&out[8..RECORD_HEADER_BYTES]);
        out[4..8].copy_from_slice(&payload_hasher.finalize().to_le_bytes());
        out
    }

    fn decode(bytes: &[u8; RECORD_HEADER_BYTES]) -> Self {
        let u32_at = |at: usize| u32::from_le_bytes(read_field(bytes, at));
        let u64_at = |at: usize| u64::from_le_bytes(read_field(bytes, at));
        let [kind, detail] = read_field(bytes, 32);
        Self {
            payload_bytes: u32_at(0),
            crc: u32_at(4),
            group: u32_at(8),
            life: u32_at(12),
            id: LogId::new(u64_at(16), u64_at(24)),
            kind,
            detail,
        }
    }
}

/// Copies the `N` bytes at offset `at`. Returns zeros if `bytes` is too short.
pub(super) fn read_field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let end = at.saturating_add(N);
    bytes.get(at..end).and_then(|part| part.try_into().ok()).unwrap_or([0; N])
}

/// A record as it was read from a disk. Its fields may be invalid.
#[derive(Clone, Copy, Debug)]
pub(super) struct RawRecord<'a> {
    pub(super) header: RecordHeader,
    pub(super) payload: &'a [u8],
}

/// Why bytes are not a valid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RecordError {
    #[error("record is truncated")]
    Truncated,
    #[error("record has a wrong CRC")]
    Crc,
    #[error("record has an unknown kind")]
    UnknownKind,
    #[error("record has fields that contradict its kind")]
    Malformed,
}

impl<'a> RawRecord<'a> {
    /// Splits `bytes` into the first record and the rest, and checks the CRC of the record.
    pub(super) fn split_first(bytes: &'a [u8]) -> Result<(Self, &'a [u8]), RecordError> {
        let (record, rest) = Self::split_first_unchecked(bytes)?;
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(record.payload);
        hasher.update(bytes.get(0..4).unwrap_or_default());
        hasher.update(bytes.get(8..RECORD_HEADER_BYTES).unwrap_or_default());
        if hasher.finalize() != record.header.crc {
            return Err(RecordError::Crc);
        }
        Ok((record, rest))
    }

    /// Like [`RawRecord::split_first`], for records whose CRC was checked before.
    pub(super) fn split_first_unchecked(bytes: &'a [u8]) -> Result<(Self, &'a [u8]), RecordError> {
        let (header, rest) = bytes.split_first_chunk().ok_or(RecordError::Truncated)?;
        let header = RecordHeader::decode(header);
        let len = usize::try_from(header.payload_bytes).map_err(|_| RecordError::Truncated)?;
        let (payload, rest) = rest.split_at_checked(len).ok_or(RecordError::Truncated)?;
        Ok((Self { header, payload }, rest))
    }

    /// Bytes of the record with its header.
    pub(super) fn encoded_len(&self) -> u64 {
        (RECORD_HEADER_BYTES + self.payload.len()) as u64
    }

    pub(super) fn decode_change(&self) -> Result<GroupChange, RecordError> {
        let RecordHeader { id, detail, payload_bytes, .. } = self.header;
        let kind = RecordKind::from_byte(self.header.kind).ok_or(RecordError::UnknownKind)?;
        if !self.payload.is_empty() && !matches!(kind, RecordKind::Entry | RecordKind::Vote) {
            return Err(RecordError::Malformed);
        }
        Ok(match (kind, detail) {
            (RecordKind::Entry, _) => {
                let kind = PayloadKind::from_byte(detail).ok_or(RecordError::Malformed)?;
                GroupChange::Entry { id, kind, payload_bytes }
            }
            (RecordKind::Vote, 0) if self.payload.len() <= VOTE_BYTES_MAX => {
                GroupChange::Vote(Bytes::copy_from_slice(self.payload))
            }
            (RecordKind::Committed, 0) => GroupChange::Committed(id),
            (RecordKind::Truncate, 0) => GroupChange::Truncate(None),
            (RecordKind::Truncate, 1) => GroupChange::Truncate(Some(id)),
            (RecordKind::Purge, 0) => GroupChange::Purge(id),
            (RecordKind::Checkpoint, 0) => GroupChange::Checkpoint(id),
            (RecordKind::Drop, 0) => GroupChange::Drop,
            _ => return Err(RecordError::Malformed),
        })
    }
}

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
