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
//!   kind 8   revocations                                            any number
//!   kind 9   access table                                           any number
//!   kind 4   meta state                                             at most once
//! ```
//! The copies of a message for several devices have the same seq. From format 11 on, only the first
//! copy that has not expired has a record.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    sync::{Arc, Weak, atomic::Ordering},
};

use bytes::{BufMut, Bytes, BytesMut};

use super::{ExportError, FetchError, Shard, fetch::PinnedBody};
use crate::{
    budget::{Urgency, count_record, pause_if_due},
    limits::{FILE_WRITE_BYTES, USER_BUCKETS, USERS_SECTION_BYTES},
    log::Position,
    os::MemorySample,
    state::{MessageLocation, QueuedMessage, StateSnapshot, encode_user},
    storage::{
        sections::{FileKind, SectionWriter},
        state_sections::{
            ACCESS, MARKS, PRIMARY_LOGINS, REVOCATIONS, USERS, write_dedup, write_header,
            write_meta,
        },
        value_sections::write_values,
    },
    value::{FileLocation, ValueRecord},
};

/// An export pins this many entries under one lock of the log's index.
const PINNED_ENTRIES_PER_PIECE: u64 = 1_024;

pub(super) const RECORDS: u8 = 5;
pub(super) const FILE_KIND: FileKind =
    FileKind { magic: Shard::EXPORT_MAGIC, name: "shard export" };

impl Shard {
    /// The first bytes of an export, and so of the backup of an embedded store.
    pub const EXPORT_MAGIC: [u8; 8] = *b"SBEXPT01";

    /// An estimate of the length of an export. It visits no user and reads no file.
    #[must_use]
    pub fn snapshot_bytes(&self) -> u64 {
        self.state.load().export_bytes()
    }

    /// Writes the state as of the last applied entry, with every message body. Other threads can
    /// apply entries meanwhile.
    ///
    /// # Errors
    /// See [`ExportError`]. After an error, the output is incomplete, and [`Self::import`] refuses
    /// it.
    pub fn export(&self, out: &mut dyn Write) -> Result<(), ExportError> {
        // The lock excludes checkpoints. A checkpoint could purge log entries with message bodies
        // that the snapshot still needs.
        let _guard = self.lock_checkpoints();
        self.export_snapshot(self.snapshot(), &PinnedBodies::default(), out)
    }

    /// Like [`Self::export`], but checkpoints go on while `out` is slow. The files that they
    /// replace keep their disk space until the export ends.
    ///
    /// # Errors
    ///
    /// As for [`Self::export`].
    pub fn export_beside_checkpoints(&self, out: &mut dyn Write) -> Result<(), ExportError> {
        let guard = self.lock_checkpoints();
        // The snapshot keeps the present locations of its bodies, also after a checkpoint moves them.
        let snapshot = self.snapshot();
        let pinned = self.pin_all_bodies()?;
        drop(guard);
        self.export_snapshot(snapshot, &pinned, out)
    }

    /// An export goes at the pace of its reader, and keeps a copy of all that changes meanwhile. If the
    /// `memory` has no room for the copies of all `shards`, this frees the largest and lets their exports
    /// fail. A checkpoint must not fail, so later ones get the bound at which they
    /// [count as outrun](Self::is_checkpoint_outrun).
    pub fn bound_copies<'a>(shards: impl IntoIterator<Item = &'a Self>, memory: MemorySample) {
        let Some(bytes_max) = memory.room_for_copies() else { return };
        let mut exports = Vec::new();
        for shard in shards {
            shard.copied_bytes_max.store(bytes_max, Ordering::Relaxed);
            if memory.is_almost_full() {
                exports.extend(shard.exports.lock().iter().filter_map(Weak::upgrade));
            }
        }
        exports.sort_by_cached_key(|export| export.copied_bytes());
        let mut kept_bytes = 0;
        for export in exports {
            kept_bytes += export.copied_bytes();
            if kept_bytes > bytes_max {
                export.abandon();
            }
        }
    }

    /// The caller must hold `checkpoint_lock`.
    fn pin_all_bodies(&self) -> Result<PinnedBodies, FetchError> {
        let mut pinned = PinnedBodies::default();
        // The bodies of earlier entries are in body files.
        let first = self.checkpoint_meta().map_or(0, |checkpoint| checkpoint.at.index + 1);
        let last = self.applied().unwrap_or_default().index;
        for start in (first..=last).step_by(PINNED_ENTRIES_PER_PIECE as usize) {
            let piece = start..start + PINNED_ENTRIES_PER_PIECE;
            for entry in self.log.pin_entries(self.group, piece, usize::MAX)? {
                pinned.entries.insert(entry.log_id().index, PinnedBody::InLog(entry));
            }
            pause_if_due();
        }
        let numbers: Vec<u32> = self.body_file_usage.lock().files().collect();
        for number in numbers {
            // An unreadable file fails the export only if one of its bodies is still needed.
            if let Ok(file) = self.body_files.map_file(number) {
                pinned.files.insert(number, PinnedBody::InBodyFile(file));
            }
        }
        Ok(pinned)
    }

    fn export_snapshot(
        &self,
        snapshot: StateSnapshot,
        pinned: &PinnedBodies,
        out: &mut dyn Write,
    ) -> Result<(), ExportError> {
        let _job = self.begin_job(Urgency::Normal);
        let snapshot = Arc::new(snapshot);
        let mut exports = self.exports.lock();
        exports.retain(|export| export.strong_count() > 0);
        exports.push(Arc::downgrade(&snapshot));
        drop(exports);
        self.write_export(&snapshot, pinned, out).inspect_err(|error| {
            if let ExportError::Message(error) = error {
                self.note_failed_read(error);
            }
        })
    }

    fn write_export(
        &self,
        snapshot: &StateSnapshot,
        pinned: &PinnedBodies,
        out: &mut dyn Write,
    ) -> Result<(), ExportError> {
        if self.is_poisoned() {
            return Err(io::Error::other("a write has panicked: open the store again").into());
        }
        let mut sections = SectionWriter::new(out, FILE_KIND)?;
        write_header(&mut sections, &snapshot.header)?;
        for bucket in 0..USER_BUCKETS {
            check_not_abandoned(snapshot)?;
            for UserSection { users, messages } in encode_bucket(snapshot, bucket) {
                sections.write(USERS, &users)?;
                self.write_records(&mut sections, pinned, &messages)?;
            }
        }
        write_values(
            &mut sections,
            &snapshot.values,
            || check_not_abandoned(snapshot),
            |record, location, out| {
                let nowhere = FileLocation { file: 0, offset: 0, ..location };
                record.with_location(nowhere).encode(out);
                out.put_slice(&self.read_exported_value(record, location, pinned)?);
                Ok::<_, ExportError>(())
            },
        )?;
        check_not_abandoned(snapshot)?;
        write_dedup(&mut sections, &snapshot.dedup)?;
        snapshot.revocations.encode(|part| sections.write(REVOCATIONS, part))?;
        snapshot.access.encode(|part| sections.write(ACCESS, part))?;
        snapshot.encode_marks(|part| sections.write(MARKS, part))?;
        check_not_abandoned(snapshot)?;
        snapshot.primary_logins.encode(|part| sections.write(PRIMARY_LOGINS, part))?;
        write_meta(&mut sections, &snapshot.meta)?;
        Ok(sections.finish()?)
    }

    fn read_exported_value(
        &self,
        record: &ValueRecord,
        FileLocation { crc, file, offset }: FileLocation,
        pinned: &PinnedBodies,
    ) -> Result<Bytes, FetchError> {
        let body = if file == 0 {
            pinned.entries.get(&Position::clamped(record.version()).index())
        } else {
            pinned.files.get(&file)
        };
        let len = record.data_len();
        Ok(match body {
            Some(PinnedBody::InLog(entry)) => entry.part(offset as usize, len, crc)?,
            Some(PinnedBody::InBodyFile(file)) => {
                self.body_files.read_record(file, offset, len, crc)?
            }
            None => self.read_large_value(record)?.unwrap_or_default(),
        })
    }

    fn write_records(
        &self,
        sections: &mut SectionWriter<'_>,
        pinned: &PinnedBodies,
        messages: &[QueuedMessage],
    ) -> Result<(), ExportError> {
        let mut records = BytesMut::new();
        for message in messages {
            count_record();
            let record = match pinned.find(message.location()) {
                Some(body) => self.read_record(message, body)?,
                None => self.read_record(message, &self.pin_body(message)?)?,
            };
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

fn check_not_abandoned(snapshot: &StateSnapshot) -> Result<(), ExportError> {
    if !snapshot.is_abandoned() {
        return Ok(());
    }
    let reason = "the memory has no room for the data that has changed meanwhile: \
                  try again with a faster receiver, or with fewer writes";
    Err(io::Error::new(io::ErrorKind::Interrupted, reason).into())
}

/// The log entries and body files that stay readable for an export.
#[derive(Default)]
struct PinnedBodies {
    /// By log index.
    entries: BTreeMap<u64, PinnedBody>,
    /// By file number.
    files: BTreeMap<u32, PinnedBody>,
}

impl PinnedBodies {
    fn find(&self, location: MessageLocation) -> Option<&PinnedBody> {
        match location {
            MessageLocation::InLog { index, .. } => self.entries.get(&index),
            MessageLocation::InBodyFile { file, .. } => self.files.get(&file),
            MessageLocation::Expired => None,
        }
    }
}

/// The encoded users of one section, and the messages whose records follow it.
#[derive(Default)]
struct UserSection {
    users: BytesMut,
    messages: Vec<QueuedMessage>,
}

fn encode_bucket(snapshot: &StateSnapshot, bucket: usize) -> Vec<UserSection> {
    let now_ms = snapshot.header.log_time_ms;
    let format = snapshot.header.format;
    let mut sections = Vec::new();
    let mut section = UserSection::default();
    snapshot.visit(bucket, |name, user| {
        encode_user(&mut section.users, name, user, None);
        let records = user.live_records(now_ms).filter(|it| it.is_exported_in(format));
        section.messages.extend(records.map(|record| record.message));
        if section.users.len() >= USERS_SECTION_BYTES {
            sections.push(std::mem::take(&mut section));
        }
    });
    if !section.users.is_empty() {
        sections.push(section);
    }
    sections
}
