//! The sections that hold a group's state, common to checkpoints and exports.
//!
//! ```text
//! kind 1   header: log ids, log time, generation, dedup key, rules
//! kind 2   users
//! kind 3   dedup table (exports only: a checkpoint has an index of id files)
//! kind 4   meta state (meta group only)
//! kind 8   parts of the revocations, if there are any
//! kind 9   parts of the access table, unless it is empty
//! kind 11  parts of the marks of calls, if there are any
//! kind 12  parts of the logins of primary devices, if there are any
//! ```

use std::{io, path::PathBuf};

use bytes::{Bytes, BytesMut};
use thiserror::Error;

use super::sections::{SectionError, SectionWriter};
use crate::{
    codec::{ByteReader, DecodeError},
    log::GroupId,
    state::{
        AccessTable, Dedup, DedupWindow, GroupHeader, MarkBuckets, MetaState, PrimaryLogins,
        ReplicatedState, Revocations, decode_dedup, decode_meta, encode_dedup, encode_meta,
    },
};

pub(crate) const HEADER: u8 = 1;
pub(crate) const USERS: u8 = 2;
pub(crate) const DEDUP: u8 = 3;
pub(crate) const META: u8 = 4;
pub(crate) const REVOCATIONS: u8 = 8;
pub(crate) const ACCESS: u8 = 9;
pub(crate) const MARKS: u8 = 11;
pub(crate) const PRIMARY_LOGINS: u8 = 12;

/// Why the state in a checkpoint or export cannot be loaded.
#[derive(Debug, Error)]
pub(crate) enum StateLoadError {
    #[error(transparent)]
    Sections(#[from] SectionError),
    #[error("cannot decode the section at byte {at}: {source}")]
    Decode { at: u64, source: DecodeError },
    #[error("inconsistent data at byte {at}: {reason}")]
    Inconsistent { at: u64, reason: &'static str },
    #[error("cannot load the id file {path} of the checkpoint: {source}")]
    IdFile { path: PathBuf, source: Box<StateLoadError> },
}

impl StateLoadError {
    /// See [`ShardOpenError::is_damage`](crate::ShardOpenError::is_damage).
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Sections(error) => {
                matches!(error, SectionError::Magic { .. } | SectionError::Damaged { .. })
            }
            Self::Decode { .. } => false,
            Self::Inconsistent { .. } => true,
            Self::IdFile { source, .. } => source.is_missing_file() || source.is_damage(),
        }
    }

    fn is_missing_file(&self) -> bool {
        let Self::Sections(SectionError::Io { source, .. }) = self else { return false };
        source.kind() == io::ErrorKind::NotFound
    }
}

pub(crate) fn write_header(
    sections: &mut SectionWriter<'_>,
    header: &GroupHeader,
) -> io::Result<()> {
    let mut bytes = BytesMut::new();
    header.encode(&mut bytes);
    sections.write(HEADER, &bytes)
}

/// Writes the dedup table with all its message ids.
pub(crate) fn write_dedup(sections: &mut SectionWriter<'_>, dedup: &DedupWindow) -> io::Result<()> {
    let mut bytes = BytesMut::new();
    encode_dedup(&mut bytes, dedup);
    sections.write_split(DEDUP, &bytes)
}

/// Writes the meta state, unless it is empty. Only the meta group has a meta state.
pub(crate) fn write_meta(sections: &mut SectionWriter<'_>, meta: &MetaState) -> io::Result<()> {
    if *meta == MetaState::default() {
        return Ok(());
    }
    let mut bytes = BytesMut::new();
    encode_meta(&mut bytes, meta);
    sections.write(META, &bytes)
}

/// The parts of a state that have been read so far. Users are added directly to `state`.
#[derive(Default)]
pub(crate) struct StateLoader {
    state: Option<ReplicatedState>,
    encoded_dedup: BytesMut,
    revocations: Revocations,
    access: AccessTable,
    primary_logins: PrimaryLogins,
    marks: MarkBuckets,
    meta: Option<MetaState>,
}

impl StateLoader {
    /// Adds a section of any kind except users. The header must come first.
    pub(crate) fn add(&mut self, at: u64, kind: u8, payload: Bytes) -> Result<(), StateLoadError> {
        let invalid = |source| StateLoadError::Decode { at, source };
        match kind {
            HEADER if self.state.is_none() => {
                let mut reader = ByteReader::new(payload);
                let header = GroupHeader::decode(&mut reader).map_err(invalid)?;
                reader.expect_end().map_err(invalid)?;
                self.state = Some(ReplicatedState::new(header));
            }
            DEDUP => self.encoded_dedup.extend_from_slice(&payload),
            META if self.meta.is_none() => {
                self.meta = Some(decode_meta(payload).map_err(invalid)?);
            }
            REVOCATIONS => {
                let last_position = self.state(at)?.header().last_position();
                self.revocations.decode(payload, last_position).map_err(invalid)?;
            }
            ACCESS => {
                let last_position = self.state(at)?.header().last_position();
                self.access.decode(payload, last_position).map_err(invalid)?;
            }
            PRIMARY_LOGINS => self.primary_logins.decode(payload).map_err(invalid)?,
            MARKS => {
                let last_position = self.state(at)?.header().last_position();
                self.marks.decode(payload, last_position).map_err(invalid)?;
            }
            _ => {
                let reason = "a section of this kind is not allowed here";
                return Err(StateLoadError::Inconsistent { at, reason });
            }
        }
        Ok(())
    }

    /// The state that has been read so far. If the header has not been read, returns an error with
    /// the offset `at`.
    pub(crate) fn state(&self, at: u64) -> Result<&ReplicatedState, StateLoadError> {
        let reason = "the header section does not come first";
        self.state.as_ref().ok_or(StateLoadError::Inconsistent { at, reason })
    }

    /// Decodes the dedup table of an export.
    pub(crate) fn take_dedup(&mut self, at: u64) -> Result<DedupWindow, StateLoadError> {
        let decoded = decode_dedup(self.encoded_dedup.split().freeze());
        decoded.map_err(|source| StateLoadError::Decode { at, source })
    }

    /// Completes the state, once all users have been added.
    pub(crate) fn finish(
        self,
        group: GroupId,
        at: u64,
        dedup: DedupWindow,
    ) -> Result<ReplicatedState, StateLoadError> {
        let inconsistent = |reason| StateLoadError::Inconsistent { at, reason };
        let mut state = self.state.ok_or(inconsistent("the header section is missing"))?;
        let header = state.header();
        if header.group != group {
            return Err(inconsistent("the state belongs to another group"));
        }
        if dedup.ids.last_seq() > header.last_position() {
            return Err(inconsistent("a message id is newer than the last applied entry"));
        }
        let meta = self.meta.unwrap_or_default();
        state.restore_tables(
            Dedup::new(dedup),
            self.revocations,
            self.access,
            self.primary_logins,
            self.marks,
            meta,
        );
        Ok(state)
    }
}
