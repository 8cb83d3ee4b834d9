//! Reads the state in an export and assigns a location to every message.
//!
//! All copies of a message get the same location, also if an older export has a record for each.

use std::{
    collections::{HashMap, VecDeque},
    io::Read,
};

use bytes::Bytes;
use foldhash::fast::FixedState;

use super::super::{CheckpointError, ImportError, export};
use crate::{
    budget::count_record,
    codec::{ByteReader, DecodeError},
    limits::USERS_SECTION_BYTES,
    log::GroupId,
    state::{
        GroupHeader, LiveRecord, MessageLocation, QueuedMessage, ReplicatedState,
        UserDecodeContext, UserRecord, decode_users,
    },
    storage::{
        body_files::BodyError,
        sections::SectionReader,
        state_sections::{StateLoadError, StateLoader, USERS},
        value_sections::{VALUES, decode_values, fill_values, move_value},
    },
    value::NEVER,
};

/// Reads a whole export. `check_header` may refuse the export before its users are read.
/// `store_record` receives each verified record once, with its expiry and CRC, and returns its location.
pub(super) fn read_state(
    group: GroupId,
    input: &mut dyn Read,
    check_header: impl Fn(&GroupHeader) -> Result<(), ImportError>,
    mut store_record: impl FnMut(u64, &Bytes, u32) -> Result<MessageLocation, BodyError>,
) -> Result<ReplicatedState, ImportError> {
    let mut sections = SectionReader::new(input, export::FILE_KIND)?;
    let mut loader = StateLoader::default();
    let mut users = PendingUsers::default();
    let mut values = Vec::new();
    loop {
        let at = sections.offset();
        let Some((kind, payload)) = sections.next()? else { break };
        match kind {
            USERS => {
                let state = loader.state(at)?;
                users.begin_section(at, &payload, state)?;
            }
            export::RECORDS => {
                let mut reader = ByteReader::new(payload);
                while reader.remaining() > 0 {
                    count_record();
                    let record = read_message_record(&mut reader);
                    let record = record.map_err(|source| StateLoadError::Decode { at, source })?;
                    let LiveRecord { mut message, is_repeated } = users.take_awaited(at)?;
                    let is_intact = crc32fast::hash(&record) == message.crc;
                    if !is_intact || record.len() != message.record_len() {
                        return Err(ImportError::Record { seq: message.seq() });
                    }
                    if !is_repeated {
                        let location = store_record(message.expires_at_ms(), &record, message.crc);
                        message.set_location(location.map_err(CheckpointError::from)?);
                        users.stored.push_back(message);
                    }
                }
            }
            VALUES => decode_values(
                loader.state(at)?,
                &mut values,
                at,
                payload,
                |len, stated, reader| {
                    let data =
                        reader.bytes(len).ok().filter(|it| crc32fast::hash(it) == stated.crc);
                    let reason = "a value does not have its stated length or CRC";
                    let data = data.ok_or(StateLoadError::Inconsistent { at, reason })?;
                    let stored =
                        store_record(NEVER, &data, stated.crc).map_err(CheckpointError::from)?;
                    Ok::<_, ImportError>(move_value(stated, stored))
                },
            )?,
            kind => {
                loader.add(at, kind, payload)?;
                check_header(&loader.state(at)?.header())?;
            }
        }
    }
    let end = sections.offset();
    users.add_to(loader.state(end)?, end)?;
    fill_values(loader.state(end)?, values, end)?;
    let dedup = loader.take_dedup(end)?;
    Ok(loader.finish(group, end, dedup)?)
}

fn read_message_record(reader: &mut ByteReader) -> Result<Bytes, DecodeError> {
    let len = reader.count(1)?;
    reader.bytes(len)
}

/// The users of the current bucket, which are added together. The message records of each section come
/// next in the export, in the same order.
#[derive(Default)]
struct PendingUsers {
    users: Vec<(Bytes, UserRecord<'static>)>,
    /// The messages whose record has not been read yet.
    awaited: VecDeque<LiveRecord>,
    /// The first copy of each message whose record has been read, with its location.
    stored: VecDeque<QueuedMessage>,
    /// The last section was full, so its bucket may continue in the next.
    may_continue: bool,
}

impl PendingUsers {
    fn begin_section(
        &mut self,
        at: u64,
        payload: &Bytes,
        state: &ReplicatedState,
    ) -> Result<(), StateLoadError> {
        self.check_records_are_read(at)?;
        if !self.may_continue {
            self.add_to(state, at)?;
        }
        self.may_continue = payload.len() >= USERS_SECTION_BYTES;
        let header = state.header();
        let expected =
            UserDecodeContext { has_locations: false, last_position: header.last_position() };
        let earlier = self.users.len();
        let users = &mut self.users;
        let decoded = decode_users(payload, expected, |name, user| {
            users.push((Bytes::copy_from_slice(name), user.into_record()));
        });
        decoded.map_err(|source| StateLoadError::Decode { at, source })?;
        for (_, user) in users.iter().skip(earlier) {
            let records = user.live_records(header.log_time_ms);
            self.awaited.extend(records.filter(|it| it.is_exported_in(header.format)));
        }
        Ok(())
    }

    fn take_awaited(&mut self, at: u64) -> Result<LiveRecord, StateLoadError> {
        let reason = "a message record without a message";
        self.awaited.pop_front().ok_or(StateLoadError::Inconsistent { at, reason })
    }

    fn check_records_are_read(&self, at: u64) -> Result<(), StateLoadError> {
        let missing = StateLoadError::Inconsistent { at, reason: "a message without its record" };
        if self.awaited.is_empty() { Ok(()) } else { Err(missing) }
    }

    fn add_to(&mut self, state: &ReplicatedState, at: u64) -> Result<(), StateLoadError> {
        self.check_records_are_read(at)?;
        let now_ms = state.log_time_ms();
        let mut loader = state.bulk_load();
        for (name, mut user) in self.users.drain(..) {
            let reason = "the copies of a message differ in length or CRC";
            assign_locations(&mut user, now_ms, &mut self.stored)
                .ok_or(StateLoadError::Inconsistent { at, reason })?;
            loader.add_user(&name, &mut user);
        }
        let duplicate = StateLoadError::Inconsistent { at, reason: "a user occurs twice" };
        if loader.finish() { Ok(()) } else { Err(duplicate) }
    }
}

/// Gives the user's messages their locations from the front of `stored`. Returns `None` if a copy does
/// not match the record of the first.
fn assign_locations(
    user: &mut UserRecord<'_>,
    now_ms: u64,
    stored: &mut VecDeque<QueuedMessage>,
) -> Option<()> {
    let may_share = user.devices.len() > 1;
    let mut first_by_seq = HashMap::<u64, QueuedMessage, FixedState>::default();
    let messages = user.devices.iter_mut().flat_map(|device| device.stored_records_mut());
    for message in messages.filter(|it| !it.is_expired(now_ms)) {
        let first = first_by_seq.get(&message.seq()).copied().or_else(|| stored.pop_front())?;
        if first.crc != message.crc || first.record_len() != message.record_len() {
            return None;
        }
        if may_share {
            first_by_seq.insert(message.seq(), first);
        }
        message.set_location(first.location());
    }
    Some(())
}
