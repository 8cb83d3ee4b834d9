//! Reads the state in an export and assigns a location to every message.

use std::{collections::VecDeque, io::Read};

use bytes::Bytes;

use super::super::{CheckpointError, ImportError, export};
use crate::{
    budget::count_record,
    codec::{ByteReader, DecodeError},
    limits::USERS_SECTION_BYTES,
    log::GroupId,
    state::{
        GroupHeader, MessageLocation, QueuedMessage, ReplicatedState, UserDecodeContext,
        UserRecord, decode_users,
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
/// `store_record` receives each verified record with its expiry and CRC, and returns its location.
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
                    let message = users.take_next_message(at)?;
                    let is_intact = crc32fast::hash(&record) == message.crc;
                    if !is_intact || record.len() != message.record_len() {
                        return Err(ImportError::Record { seq: message.seq() });
                    }
                    let location = store_record(message.expires_at_ms(), &record, message.crc);
                    message.set_location(location.map_err(CheckpointError::from)?);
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
    without_location: VecDeque<MessageIndex>,
    /// The last section was full, so its bucket may continue in the next.
    may_continue: bool,
}

/// Identifies a message by the index of its pending user, the index of the device, and its seq.
struct MessageIndex {
    user: usize,
    device: usize,
    /// `None` for the record of the device's keys.
    seq: Option<u64>,
}

impl PendingUsers {
    fn begin_section(
        &mut self,
        at: u64,
        payload: &Bytes,
        state: &ReplicatedState,
    ) -> Result<(), StateLoadError> {
        self.check_locations(at)?;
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
        for (user, (_, record)) in users.iter().enumerate().skip(earlier) {
            for (device, device_record) in record.devices.iter().enumerate() {
                // An export has no records of expired messages.
                let is_live = |it: &QueuedMessage| !it.is_expired(header.log_time_ms);
                let messages = device_record.mailbox.iter().filter(|it| is_live(it));
                let index = |seq| MessageIndex { user, device, seq };
                self.without_location.extend(messages.map(|it| index(Some(it.seq()))));
                if device_record.keys.as_ref().is_some_and(|keys| is_live(&keys.record)) {
                    self.without_location.push_back(index(None));
                }
            }
        }
        Ok(())
    }

    fn take_next_message(&mut self, at: u64) -> Result<&mut QueuedMessage, StateLoadError> {
        let reason = "a message record without a message";
        let surplus = StateLoadError::Inconsistent { at, reason };
        let Some(index) = self.without_location.pop_front() else { return Err(surplus) };
        let user = self.users.get_mut(index.user);
        let device = user.and_then(|(_, user)| user.devices.get_mut(index.device));
        let message = device.and_then(|device| match index.seq {
            Some(seq) => device.mailbox.to_mut().get_mut(seq),
            None => device.keys.as_mut().map(|keys| &mut keys.record),
        });
        message.ok_or(surplus)
    }

    fn check_locations(&self, at: u64) -> Result<(), StateLoadError> {
        let missing = StateLoadError::Inconsistent { at, reason: "a message without its record" };
        if self.without_location.is_empty() { Ok(()) } else { Err(missing) }
    }

    fn add_to(&mut self, state: &ReplicatedState, at: u64) -> Result<(), StateLoadError> {
        self.check_locations(at)?;
        let mut loader = state.bulk_load();
        for (name, mut user) in self.users.drain(..) {
            loader.add_user(&name, &mut user);
        }
        let duplicate = StateLoadError::Inconsistent { at, reason: "a user occurs twice" };
        if loader.finish() { Ok(()) } else { Err(duplicate) }
    }
}
