//! Reads the state in an export and assigns a location to every message.

use std::{collections::VecDeque, io::Read};

use bytes::Bytes;

use super::super::{CheckpointError, ImportError, export};
use crate::{
    BodyError, DecodeError, GroupId,
    codec::ByteReader,
    state::{
        GroupHeader, MessageLocation, QueuedMessage, ReplicatedState, UserDecodeContext,
        UserRecord, decode_users,
    },
    storage::{
        sections::SectionReader,
        state_sections::{StateLoadError, StateLoader, USERS},
        value_sections::{VALUES, load_values, move_value},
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
    let mut users = UsersOfSection::default();
    loop {
        let at = sections.offset();
        let Some((kind, payload)) = sections.next()? else { break };
        match kind {
            USERS => {
                let state = loader.state(at)?;
                users.add_to(state, at)?;
                users = UsersOfSection::decode(at, &payload, &state.header())?;
            }
            export::RECORDS => {
                let mut reader = ByteReader::new(payload);
                while reader.remaining() > 0 {
                    let record = read_message_record(&mut reader);
                    let record = record.map_err(|source| StateLoadError::Decode { at, source })?;
                    let message = users.take_next_message(at)?;
                    let is_intact = crc32fast::hash(&record) == message.crc;
                    if !is_intact || record.len() != message.record_len() {
                        return Err(ImportError::Record { seq: message.seq });
                    }
                    let location = store_record(message.expires_at_ms(), &record, message.crc);
                    message.set_location(location.map_err(CheckpointError::from)?);
                }
            }
            VALUES => load_values(loader.state(at)?, at, payload, |len, stated, reader| {
                let data = reader.bytes(len).ok().filter(|it| crc32fast::hash(it) == stated.crc);
                let reason = "a value does not have its stated length or CRC";
                let data = data.ok_or(StateLoadError::Inconsistent { at, reason })?;
                let stored =
                    store_record(NEVER, &data, stated.crc).map_err(CheckpointError::from)?;
                Ok::<_, ImportError>(move_value(stated, stored))
            })?,
            kind => {
                loader.add(at, kind, payload)?;
                check_header(&loader.state(at)?.header())?;
            }
        }
    }
    let end = sections.offset();
    users.add_to(loader.state(end)?, end)?;
    let dedup = loader.take_dedup(end)?;
    Ok(loader.finish(group, end, dedup)?)
}

fn read_message_record(reader: &mut ByteReader) -> Result<Bytes, DecodeError> {
    let len = reader.count(1)?;
    reader.bytes(len)
}

/// The users in the most recent section. Their message records come next in the export, in the same
/// order.
#[derive(Default)]
struct UsersOfSection {
    users: Vec<(Bytes, UserRecord)>,
    /// The messages whose record has not been read yet.
    without_location: VecDeque<MessageIndex>,
}

/// Identifies a message by three indexes: the user in the section, the device of that user, and the
/// message in that device's `stored_records`.
struct MessageIndex {
    user: usize,
    device: usize,
    message: usize,
}

impl UsersOfSection {
    fn decode(at: u64, payload: &Bytes, header: &GroupHeader) -> Result<Self, StateLoadError> {
        let expected =
            UserDecodeContext { has_locations: false, last_position: header.last_position() };
        let mut users = Vec::new();
        let decoded = decode_users(payload, expected, |name, user| {
            users.push((Bytes::copy_from_slice(name), user.into_record()));
        });
        decoded.map_err(|source| StateLoadError::Decode { at, source })?;
        let mut without_location = VecDeque::new();
        for (user, (_, record)) in users.iter().enumerate() {
            for (device, device_record) in record.devices().iter().enumerate() {
                // An export has no records of expired messages.
                let messages = device_record.stored_records().enumerate();
                let live = messages.filter(|(_, m)| !m.is_expired(header.log_time_ms));
                let index = |(message, _)| MessageIndex { user, device, message };
                without_location.extend(live.map(index));
            }
        }
        Ok(Self { users, without_location })
    }

    fn take_next_message(&mut self, at: u64) -> Result<&mut QueuedMessage, StateLoadError> {
        let reason = "a message record without a message";
        let surplus = StateLoadError::Inconsistent { at, reason };
        let Some(index) = self.without_location.pop_front() else { return Err(surplus) };
        let user = self.users.get_mut(index.user);
        let device = user.and_then(|(_, user)| user.devices_mut().get_mut(index.device));
        device.and_then(|device| device.stored_records_mut().nth(index.message)).ok_or(surplus)
    }

    /// Adds the users to `state`. Every message must already have been assigned a location.
    fn add_to(&mut self, state: &ReplicatedState, at: u64) -> Result<(), StateLoadError> {
        let inconsistent = |reason| StateLoadError::Inconsistent { at, reason };
        if !self.without_location.is_empty() {
            return Err(inconsistent("a message without its record"));
        }
        for (name, user) in std::mem::take(&mut self.users) {
            if !state.restore_user(&name, user) {
                return Err(inconsistent("a user occurs twice"));
            }
        }
        Ok(())
    }
}
