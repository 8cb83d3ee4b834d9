//! Group-wide state, such as the last applied entry and the rules.

use bytes::{BufMut, Bytes, BytesMut};

use crate::{
    codec::{ByteReader, DecodeError, put_count},
    command::{Rules, ShardRange},
    format::FORMAT_NEWEST,
    limits::{GENERATION_MAX, SHARDS_MAX},
    log::{GroupId, LogId, Position},
    time::Calendar,
    value::KeyRouting,
};

const FORMAT_FIRST: u8 = 1;
/// Set in the byte of the format if a range and a hand-over follow the membership.
const HAS_RANGE: u8 = 0x80;
/// Set in the byte of the format if the header ends with a calendar.
const HAS_CALENDAR: u8 = 0x40;
/// Set in the byte of the format for [`KeyRouting::HashTag`].
const HAS_HASH_TAGS: u8 = 0x20;

/// The transfer of users to a new group, the *successor*: the upper half of a shard in a split, or all of
/// it in a move to another cell. The successor begins as a copy, so both groups have this record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct HandOver {
    /// The position of the command that began it.
    pub id: u64,
    /// Both halves.
    pub range: ShardRange,
    /// The group that had the range before.
    pub predecessor: GroupId,
    /// In a move, a group of another cell.
    pub successor: GroupId,
    /// After the seal, each group advances by itself.
    pub phase: HandOverPhase,
}

impl HandOver {
    /// Whether the whole range goes to another cell.
    #[must_use]
    pub fn is_move(&self) -> bool {
        self.successor != self.range.successor_group()
    }

    pub(super) fn range_after_seal(&self, group: GroupId) -> ShardRange {
        match (self.is_move(), group == self.successor) {
            (false, is_upper) => self.range.half(is_upper),
            (true, true) => self.range,
            (true, false) => ShardRange::NONE,
        }
    }
}

/// How far a [`HandOver`] has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HandOverPhase {
    /// The predecessor serves both halves.
    Copying,
    /// Each group serves its half, and still has the data of the other.
    Sealed,
    /// The other half is removed from this many buckets. From format 8 on, the values follow after the
    /// last bucket.
    Trimming(u16),
}

/// Progress, membership and settings of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupHeader {
    pub(crate) group: GroupId,
    /// The last applied entry.
    pub(crate) applied: Option<LogId>,
    /// The last applied membership, and the log id of the entry that set it.
    pub(crate) membership: Option<(LogId, Bytes)>,
    /// Log time: the highest timestamp of any applied entry.
    pub(crate) log_time_ms: u64,
    pub(crate) calendar: Calendar,
    /// Whether `Init`, or `InitCluster` in the meta group, has been applied.
    pub(crate) is_initialized: bool,
    /// The shard's active format. In the meta group this is always the first format, because the
    /// format of the cluster is stored in the meta state.
    pub(crate) format: u8,
    pub(crate) generation: u8,
    /// Key for the hashes of message ids.
    pub(crate) dedup_key: [u8; 16],
    pub(crate) rules: Rules,
    /// The users whose commands the group accepts. Before its first split, the caller does the routing.
    pub(crate) range: ShardRange,
    /// How `range` applies to values. A shard learns it from the meta group before its first hand-over.
    pub(crate) key_routing: KeyRouting,
    pub(crate) hand_over: Option<HandOver>,
}

impl GroupHeader {
    /// Creates the header of a group that has not applied any entry.
    pub(crate) fn new(group: GroupId) -> Self {
        Self {
            group,
            applied: None,
            membership: None,
            log_time_ms: 0,
            calendar: Calendar::default(),
            is_initialized: false,
            format: FORMAT_FIRST,
            generation: 0,
            dedup_key: [0; 16],
            rules: Rules::default(),
            range: ShardRange::ALL,
            key_routing: KeyRouting::WholeKey,
            hand_over: None,
        }
    }

    /// An upper bound of all positions in the state: the highest position in the last applied
    /// entry.
    pub(crate) fn last_position(&self) -> u64 {
        let last_place = |at: LogId| Position::new(self.generation, at.index, u16::MAX);
        self.applied.and_then(last_place).unwrap_or(Position::NONE).get()
    }

    /// Encodes the header into `out`, omitting the log ids.
    pub(crate) fn encode_content(&self, out: &mut BytesMut) {
        out.put_u32_le(self.group);
        out.put_u64_le(self.log_time_ms);
        let has_range = self.range != ShardRange::ALL || self.hand_over.is_some();
        let format = if self.is_initialized { self.format } else { 0 };
        let has_calendar = self.calendar != Calendar::default();
        let format = format | if has_calendar { HAS_CALENDAR } else { 0 };
        let format = format | self.key_routing.to_flag(HAS_HASH_TAGS);
        out.put_u8(format | if has_range { HAS_RANGE } else { 0 });
        out.put_u8(self.generation);
        out.put_slice(&self.dedup_key);
        self.rules.encode(out);
        let membership = self.membership.as_ref().map_or(&[][..], |(_, bytes)| bytes);
        put_count(out, membership.len());
        out.put_slice(membership);
        if has_range {
            // An empty range follows from the seal of a move.
            match self.hand_over {
                Some(hand_over) if self.range == ShardRange::NONE => hand_over.range.encode(out),
                _ => self.range.encode(out),
            }
            encode_hand_over(out, self.hand_over);
        }
        if has_calendar {
            self.calendar.encode(out);
        }
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        encode_log_id(out, self.applied);
        encode_log_id(out, self.membership.as_ref().map(|(at, _)| *at));
        self.encode_content(out);
    }

    pub(crate) fn decode(reader: &mut ByteReader) -> Result<Self, DecodeError> {
        let applied = decode_log_id(reader)?;
        let membership_at = decode_log_id(reader)?;
        let mut header = Self::new(reader.u32()?);
        header.applied = applied;
        header.log_time_ms = reader.u64()?;
        let format_and_flags = reader.u8()?;
        header.key_routing = KeyRouting::from_flag(format_and_flags & HAS_HASH_TAGS);
        let has_calendar = format_and_flags & HAS_CALENDAR != 0;
        let has_range = format_and_flags & HAS_RANGE != 0;
        let format = format_and_flags & !(HAS_HASH_TAGS | HAS_CALENDAR | HAS_RANGE);
        header.is_initialized = format != 0;
        header.format = format.max(FORMAT_FIRST);
        header.generation = reader.u8()?;
        header.dedup_key = reader.array()?;
        header.rules = Rules::decode(reader)?;
        let len = reader.count(1)?;
        // Copied, so that the header does not keep the whole input in memory.
        let membership = Bytes::copy_from_slice(&reader.bytes(len)?);
        header.membership = membership_at.map(|at| (at, membership));
        if has_range {
            header.range = ShardRange::decode(reader)?;
            header.hand_over = decode_hand_over(reader)?;
            if let Some(sealed) = header.hand_over.filter(|it| it.phase == HandOverPhase::Sealed) {
                header.range = sealed.range_after_seal(header.group);
            }
        }
        if has_calendar {
            header.calendar = Calendar::decode(reader)?;
        }
        let is_readable = u32::from(header.format) <= FORMAT_NEWEST;
        if header.generation > GENERATION_MAX || !header.rules.is_valid() || !is_readable {
            return Err(DecodeError::Range { what: "header", at: reader.offset() });
        }
        Ok(header)
    }
}

fn encode_hand_over(out: &mut BytesMut, hand_over: Option<HandOver>) {
    let Some(it @ HandOver { id, range, predecessor, successor, phase }) = hand_over else {
        return out.put_u8(0);
    };
    match phase {
        HandOverPhase::Copying => out.put_u8(1),
        HandOverPhase::Sealed => out.put_u8(2),
        HandOverPhase::Trimming(buckets) => {
            out.put_u8(3);
            out.put_u16_le(buckets);
        }
    }
    out.put_u64_le(id);
    out.put_u32_le(if it.is_move() { successor } else { range.0 });
    out.put_u32_le(predecessor);
}

fn decode_hand_over(reader: &mut ByteReader) -> Result<Option<HandOver>, DecodeError> {
    let what = "hand-over";
    let at = reader.offset();
    let phase = match reader.u8()? {
        0 => return Ok(None),
        1 => HandOverPhase::Copying,
        2 => HandOverPhase::Sealed,
        3 => HandOverPhase::Trimming(reader.u16()?),
        tag => return Err(DecodeError::Tag { what, tag, at }),
    };
    let id = reader.u64()?;
    let number = reader.u32()?;
    let predecessor = reader.u32()?;
    let (range, successor) = match ShardRange::of_moved_group(number) {
        Some((range, _)) => (range, number),
        None if (1..SHARDS_MAX).contains(&number) => {
            (ShardRange(number), ShardRange(number).successor_group())
        }
        None => return Err(DecodeError::Range { what, at }),
    };
    Ok(Some(HandOver { id, range, predecessor, successor, phase }))
}

fn encode_log_id(out: &mut BytesMut, log_id: Option<LogId>) {
    out.put_u8(u8::from(log_id.is_some()));
    let log_id = log_id.unwrap_or_default();
    out.put_u64_le(log_id.term);
    out.put_u64_le(log_id.index);
}

fn decode_log_id(reader: &mut ByteReader) -> Result<Option<LogId>, DecodeError> {
    let is_present = reader.bool("log id flag")?;
    let log_id = LogId::new(reader.u64()?, reader.u64()?);
    Ok(is_present.then_some(log_id))
}
