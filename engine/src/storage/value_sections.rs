//! The sections with values: a sequence of [`ValueRecord`]s. In an export, the bytes of a large value
//! follow its record.

use std::io;

use bytes::{Bytes, BytesMut};

use super::{sections::SectionWriter, state_sections::StateLoadError};
use crate::{
    budget::count_record,
    codec::ByteReader,
    limits::VALUES_SECTION_BYTES,
    state::{MessageLocation, ReplicatedState, ValueSnapshot},
    value::{FileLocation, ValueRecord},
};

pub(crate) const VALUES: u8 = 10;

/// The location of a large value after it was appended to a body file. All values share the files of
/// one expiry, `NEVER`, because their expiries are spread over years, and change.
pub(crate) fn move_value(from: FileLocation, to: MessageLocation) -> FileLocation {
    match to {
        MessageLocation::InBodyFile { file, offset } => FileLocation { file, offset, ..from },
        MessageLocation::InLog { .. } | MessageLocation::Expired => from,
    }
}

/// Writes all records. `encode_large` appends those of large values. `may_continue` is called after
/// each section.
pub(crate) fn write_values<E: From<io::Error>>(
    sections: &mut SectionWriter<'_>,
    values: &ValueSnapshot,
    may_continue: impl Fn() -> Result<(), E>,
    mut encode_large: impl FnMut(&ValueRecord, FileLocation, &mut BytesMut) -> Result<(), E>,
) -> Result<(), E> {
    let mut out = BytesMut::new();
    let mut records = values.take_records().peekable();
    while let Some(record) = records.next() {
        match record.location() {
            Some(location) => encode_large(&record, location, &mut out)?,
            None => record.encode(&mut out),
        }
        if out.len() >= VALUES_SECTION_BYTES || records.peek().is_none() {
            sections.write(VALUES, &out)?;
            out.clear();
            may_continue()?;
        }
    }
    Ok(())
}

/// Adds the records of the section at offset `at` to `records`. `locate_large` gets the length and the
/// stated location of each large value, and returns the location to keep.
pub(crate) fn decode_values<E: From<StateLoadError>>(
    state: &ReplicatedState,
    records: &mut Vec<ValueRecord>,
    at: u64,
    payload: Bytes,
    mut locate_large: impl FnMut(usize, FileLocation, &mut ByteReader) -> Result<FileLocation, E>,
) -> Result<(), E> {
    let reader = &mut ByteReader::new(payload);
    let last_position = state.header().last_position();
    while reader.remaining() > 0 {
        count_record();
        let decoded = ValueRecord::decode(reader);
        let mut record = decoded.map_err(|source| StateLoadError::Decode { at, source })?;
        if let Some(location) = record.location() {
            record = record.with_location(locate_large(record.data_len(), location, reader)?);
        }
        if !(1..=last_position).contains(&record.version()) {
            let reason = "a value is newer than the last applied entry";
            return Err(StateLoadError::Inconsistent { at, reason }.into());
        }
        records.push(record);
    }
    Ok(())
}

/// Gives `state` the records of all sections, which end at offset `at`.
pub(crate) fn fill_values(
    state: &ReplicatedState,
    records: Vec<ValueRecord>,
    at: u64,
) -> Result<(), StateLoadError> {
    let duplicate = StateLoadError::Inconsistent { at, reason: "a value occurs twice" };
    if records.is_empty() || state.values.table.lock().fill(records) {
        Ok(())
    } else {
        Err(duplicate)
    }
}
