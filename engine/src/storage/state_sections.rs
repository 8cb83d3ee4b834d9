//! The sections that hold a group's state, common to checkpoints and exports.
//!
//! ```text
//! kind 1   header: log ids, log time, generation, dedup key, rules
//! kind 2   users
//! kind 3   dedup table (exports only: a checkpoint has an index of id files)
//! kind 4   meta state (meta group only)
//! kind 8   revocations, if there are any
//! kind 9   parts of the access table, unless it is empty
//! ```

mod loader;

use std::{io, path::PathBuf};

use bytes::BytesMut;
use thiserror::Error;

pub(crate) use loader::StateLoader;

use super::sections::{SectionError, SectionWriter};
use crate::{
    DecodeError,
    state::{
        DedupWindow, GroupHeader, MetaState, Revocations, encode_dedup, encode_meta,
        encode_revocations,
    },
};

pub(crate) const HEADER: u8 = 1;
pub(crate) const USERS: u8 = 2;
pub(crate) const DEDUP: u8 = 3;
pub(crate) const META: u8 = 4;
pub(crate) const REVOCATIONS: u8 = 8;
pub(crate) const ACCESS: u8 = 9;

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

/// Writes the revocations. If there are none, no section is written, so that the file stays
/// compatible with format 1.
pub(crate) fn write_revocations(
    sections: &mut SectionWriter<'_>,
    revocations: &Revocations,
) -> io::Result<()> {
    if revocations.is_empty() {
        return Ok(());
    }
    let mut bytes = BytesMut::new();
    encode_revocations(&mut bytes, revocations);
    sections.write(REVOCATIONS, &bytes)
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
