//! Builds a state from the sections of a checkpoint or export.

use bytes::{Bytes, BytesMut};

use super::{ACCESS, DEDUP, HEADER, META, REVOCATIONS, StateLoadError};
use crate::{
    GroupId,
    codec::ByteReader,
    state::{
        AccessTable, Dedup, DedupWindow, GroupHeader, MetaState, ReplicatedState, Revocations,
        decode_dedup, decode_meta, decode_revocations,
    },
};

/// The parts of a state that have been read so far. Users are added directly to `state`.
#[derive(Default)]
pub(crate) struct StateLoader {
    state: Option<ReplicatedState>,
    encoded_dedup: BytesMut,
    revocations: Option<Revocations>,
    access: AccessTable,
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
            REVOCATIONS if self.revocations.is_none() => {
                let last_position = self.state(at)?.header().last_position();
                let decoded = decode_revocations(payload, last_position).map_err(invalid)?;
                self.revocations = Some(decoded);
            }
            ACCESS => {
                let last_position = self.state(at)?.header().last_position();
                self.access.decode(payload, last_position).map_err(invalid)?;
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
        let revocations = self.revocations;
        let meta = self.meta;
        let revocations = revocations.unwrap_or_default();
        state.restore_tables(Dedup::new(dedup), revocations, self.access, meta.unwrap_or_default());
        Ok(state)
    }
}
