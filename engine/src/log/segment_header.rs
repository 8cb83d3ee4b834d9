//! The segment header: the first frame of a segment. It contains the disk id and the state of every
//! group.
//!
//! The header is a frame of kind 2 at offset 0. It is synced before any other frame of the segment
//! is written. Its first record is the *origin*. One *group state* for each known group follows, by
//! ascending id. Both start with the header of a record (see `record`).
//!
//! ```text
//! origin (kind 16; group, life and log id are 0)  group state (kind 17, with group and life)
//! offset size                                     offset size
//!      0   16  disk id                                 0    1  which fields follow, one bit each:
//!     16    8  bytes of the segment                            0 vote, 1 committed, 2 purged,
//!                                                              3 checkpoint, 4 last, 5 first
//!                                                 then the fields that are present, in this order:
//!                                                           2+n  vote: length, bytes
//!                                                             16  term, index: committed, purged,
//!                                                                 checkpoint, last
//!                                                              8  index of the first entry
//! ```

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};

use super::error::FileError;
use super::frame::FrameBuffer;
use super::frame::{FrameBuilder, FrameKind, LogPlace, crc_seed};
use super::group_state::GroupState;
use super::limits::{BLOCK_BYTES, GROUPS_MAX, VOTE_BYTES_MAX};
use super::record::{RawRecord, RecordError, RecordHeader, RecordKind};
use super::segment::SegmentFile;
use super::segment_output::SegmentOutput;
use crate::codec::{ByteReader, DecodeError};
use crate::log::{GroupId, LogId};
use crate::planted;

/// A decoded segment header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SegmentHeader {
    pub(super) disk_id: [u8; 16],
    pub(super) segment_bytes: u64,
    pub(super) groups: BTreeMap<GroupId, GroupState>,
}

/// Why the records of a segment header cannot be decoded although their CRCs are correct.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum SegmentHeaderError {
    #[error("segment header: {0}")]
    Record(#[from] RecordError),
    #[error("segment header has a malformed group state: {0}")]
    Decode(#[from] DecodeError),
    #[error("segment header {0}")]
    Structure(&'static str),
}

/// Writes and syncs the header of a segment, and returns the CRC of its frame. Afterwards, `buffer`
/// contains the frame. `durable_until` is the end of the previous segment, and `previous_crc` is
/// the CRC of that segment's last frame.
pub(super) fn write<'a>(
    file: &SegmentFile,
    output: &SegmentOutput,
    disk_id: &[u8; 16],
    groups: impl Iterator<Item = (GroupId, &'a GroupState)>,
    durable_until: LogPlace,
    previous_crc: u32,
    buffer: &mut FrameBuffer,
) -> Result<u32, FileError> {
    let mut frame = FrameBuilder::new(buffer, BLOCK_BYTES);
    encode(&mut frame, disk_id, file.bytes, groups);
    let place = LogPlace { segment: file.sequence, offset: 0 };
    let kind = FrameKind::SegmentHeader;
    let crc = frame.finish(kind, place, durable_until, previous_crc, crc_seed(disk_id));
    output.write(file, buffer, 0)?;
    Ok(crc)
}

/// Encodes a segment header as records, and adds them to a frame.
pub(super) fn encode<'a>(
    frame: &mut FrameBuilder<'_>,
    disk_id: &[u8; 16],
    segment_bytes: u64,
    groups: impl Iterator<Item = (GroupId, &'a GroupState)>,
) {
    let mut payload = BytesMut::new();
    payload.put_slice(disk_id);
    payload.put_u64_le(segment_bytes);
    push_record(frame, RecordKind::Origin, 0, 0, &payload);
    for (group, state) in groups {
        payload.clear();
        encode_group_state(&mut payload, state);
        push_record(frame, RecordKind::GroupState, group, state.life, &payload);
    }
}

fn push_record(
    frame: &mut FrameBuilder<'_>,
    kind: RecordKind,
    group: GroupId,
    life: u32,
    payload: &[u8],
) {
    let mut payload_hasher = crc32fast::Hasher::new();
    payload_hasher.update(payload);
    let header = RecordHeader {
        payload_bytes: u32::try_from(payload.len()).unwrap_or(u32::MAX),
        crc: 0,
        group,
        life,
        id: LogId::default(),
        kind: kind as u8,
        detail: 0,
    };
    frame.push(&header.encode(payload_hasher), payload);
}

fn encode_group_state(out: &mut BytesMut, state: &GroupState) {
    let GroupState { life: _, vote, committed, purged, checkpoint, first, last } = state;
    let vote =
        if vote.is_some() && planted::VOTE_LEFT_BEHIND.is_planted() { None } else { vote.as_ref() };
    let ids = [committed, purged, checkpoint, last];
    let mut fields = u8::from(vote.is_some()) | u8::from(first.is_some()) << 5;
    for (bit, id) in (1..).zip(ids) {
        fields |= u8::from(id.is_some()) << bit;
    }
    out.put_u8(fields);
    if let Some(vote) = vote {
        crate::codec::put_bytes_with_u16_len(out, vote);
    }
    for id in ids.into_iter().flatten() {
        out.put_u64_le(id.term);
        out.put_u64_le(id.index);
    }
    if let Some(first) = first {
        out.put_u64_le(*first);
    }
}

/// Decodes the records of a header.
pub(super) fn decode(records: &[u8]) -> Result<SegmentHeader, SegmentHeaderError> {
    let (origin, mut records) = RawRecord::split_first(records)?;
    if RecordKind::from_byte(origin.header.kind) != Some(RecordKind::Origin) {
        return Err(SegmentHeaderError::Structure("does not start with an origin record"));
    }
    let mut reader = ByteReader::new(Bytes::copy_from_slice(origin.payload));
    let disk_id = reader.array()?;
    let segment_bytes = reader.u64()?;
    reader.expect_end()?;
    let mut groups = BTreeMap::new();
    while !records.is_empty() {
        let (record, rest) = RawRecord::split_first(records)?;
        records = rest;
        let kind = RecordKind::from_byte(record.header.kind);
        if kind != Some(RecordKind::GroupState) {
            return Err(SegmentHeaderError::Structure("has a record that is not a group state"));
        }
        if groups.len() == GROUPS_MAX {
            return Err(SegmentHeaderError::Structure("has more groups than a log can hold"));
        }
        let state = decode_group_state(record.header.life, record.payload)?;
        if groups.insert(record.header.group, state).is_some() {
            return Err(SegmentHeaderError::Structure("has two states of one group"));
        }
    }
    Ok(SegmentHeader { disk_id, segment_bytes, groups })
}

fn decode_group_state(life: u32, payload: &[u8]) -> Result<GroupState, DecodeError> {
    let mut reader = ByteReader::new(Bytes::copy_from_slice(payload));
    let fields = reader.u8()?;
    if fields >= 1 << 6 {
        return Err(DecodeError::Tag { what: "fields of a group's state", tag: fields, at: 0 });
    }
    let has = |bit: u8| fields & 1 << bit != 0;
    let vote = has(0).then(|| reader.bytes_with_u16_len("vote", VOTE_BYTES_MAX)).transpose()?;
    let mut id = |bit| {
        has(bit).then(|| Ok::<_, DecodeError>(LogId::new(reader.u64()?, reader.u64()?))).transpose()
    };
    let committed = id(1)?;
    let purged = id(2)?;
    let checkpoint = id(3)?;
    let last = id(4)?;
    let first = has(5).then(|| reader.u64()).transpose()?;
    reader.expect_end()?;
    Ok(GroupState { life, vote, committed, purged, checkpoint, first, last })
}
