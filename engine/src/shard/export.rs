//! Exports a shard as a stream, with the message bodies. An export is used in a backup, or as a
//! snapshot for a replica whose missing entries are already purged.
//!
//! ```text
//! sections, magic number "SBEXPT01"
//!   kind 1   header, as in a checkpoint                             once, first
//!   kind 2   users, without the locations of their messages         any number, each followed by
//!   kind 5   records of their messages that have not expired, in    any number
//!            the order of the messages: length u32, record
//!   kind 10  values; the bytes of a large one follow its record     any number
//!   kind 3   dedup table, with all message ids                      any number
//!   kind 8   revocations                                            at most once
//!   kind 9   access table                                           any number
//!   kind 4   meta state                                             at most once
//! ```

use std::io::Write;

use bytes::{BufMut, BytesMut};

use super::{ExportError, Shard};
use crate::{
    limits::{FILE_WRITE_BYTES, USER_BUCKETS, USERS_SECTION_BYTES},
    state::{QueuedMessage, StateSnapshot, encode_user},
    storage::{
        sections::{FileKind, SectionWriter},
        state_sections::{ACCESS, USERS, write_dedup, write_header, write_meta, write_revocations},
        value_sections::write_values,
    },
    value::FileLocation,
};

pub(super) const RECORDS: u8 = 5;
pub(super) const FILE_KIND: FileKind =
    FileKind { magic: Shard::EXPORT_MAGIC, name: "shard export" };

impl Shard {
    /// The first bytes of an export, and so of the backup of an embedded store.
    pub const EXPORT_MAGIC: [u8; 8] = *b"SBEXPT01";

    /// Writes the state as of the last applied entry, with every message body. Other threads can
    /// apply entries meanwhile.
    ///
    /// # Errors
    /// See [`ExportError`]. After an error, the output is incomplete, and [`Self::import`] refuses
    /// it.
    pub fn export(&self, out: &mut dyn Write) -> Result<(), ExportError> {
        // The lock excludes checkpoints. A checkpoint could purge log entries with message bodies
        // that the snapshot still needs.
        let _guard = self.checkpoint_lock.lock();
        self.write_export(out).inspect_err(|error| {
            if let ExportError::Message(error) = error {
                self.note_failed_read(error);
            }
        })
    }

    fn write_export(&self, out: &mut dyn Write) -> Result<(), ExportError> {
        let snapshot = self.snapshot();
        let mut sections = SectionWriter::new(out, FILE_KIND)?;
        write_header(&mut sections, &snapshot.header)?;
        for bucket in 0..USER_BUCKETS {
            for UserSection { users, messages } in encode_bucket(&snapshot, bucket) {
                sections.write(USERS, &users)?;
                self.write_records(&mut sections, &messages)?;
            }
        }
        write_values(
            &mut sections,
            &snapshot.values,
            || Ok(()),
            |record, location, out| {
                let nowhere = FileLocation { file: 0, offset: 0, ..location };
                record.with_location(nowhere).encode(out);
                out.put_slice(&self.read_large_value(record)?.unwrap_or_default());
                Ok::<_, ExportError>(())
            },
        )?;
        write_dedup(&mut sections, &snapshot.dedup)?;
        write_revocations(&mut sections, &snapshot.revocations)?;
        snapshot.access.encode(|part| sections.write(ACCESS, part))?;
        write_meta(&mut sections, &snapshot.meta)?;
        Ok(sections.finish()?)
    }

    fn write_records(
        &self,
        sections: &mut SectionWriter<'_>,
        messages: &[QueuedMessage],
    ) -> Result<(), ExportError> {
        let mut records = BytesMut::new();
        for message in messages {
            let pinned = self.pin_body(message)?;
            let record = self.read_record(message, &pinned)?;
            records.put_u32_le(u32::try_from(record.len()).unwrap_or(u32::MAX));
            records.put_slice(&record);
            if records.len() >= FILE_WRITE_BYTES {
                sections.write(RECORDS, &records.split())?;
            }
        }
        if !records.is_empty() {
            sections.write(RECORDS, &records)?;
        }
        Ok(())
    }
}

/// The encoded users of one section, and their messages that have not expired.
#[derive(Default)]
struct UserSection {
    users: BytesMut,
    messages: Vec<QueuedMessage>,
}

fn encode_bucket(snapshot: &StateSnapshot, bucket: usize) -> Vec<UserSection> {
    let now_ms = snapshot.header.log_time_ms;
    let mut sections = Vec::new();
    let mut section = UserSection::default();
    snapshot.visit(bucket, |name, user| {
        encode_user(&mut section.users, name, user, None);
        let messages = user.devices().iter().flat_map(|device| device.stored_records());
        section.messages.extend(messages.filter(|m| !m.is_expired(now_ms)).copied());
        if section.users.len() >= USERS_SECTION_BYTES {
            sections.push(std::mem::take(&mut section));
        }
    });
    if !section.users.is_empty() {
        sections.push(section);
    }
    sections
}
