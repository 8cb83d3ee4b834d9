//! What an import remembers of a key, so that the next one can tell its copy from the
//! application's changes. `docs/file-format.md` has the byte table.

use bytes::{Buf as _, BufMut as _, Bytes};
use sha2::{Digest as _, Sha256};
use switchboard_api::v1::ValueKind;

/// Maximum lifetime of the note about an imported key.
const IMPORT_NOTE_TTL_MS_MAX: u64 = 7 * 24 * 60 * 60 * 1000;

/// The lifetime of a key without an expiry.
pub(crate) const NEVER_EXPIRES: u64 = u64::MAX;

/// Release 0.4.0 wrote this format, which lacks the source.
const FIRST_FORMAT: u8 = 1;
/// Releases up to 0.8.0 wrote this format, which lacks the run of the source.
const SECOND_FORMAT: u8 = 2;
const FORMAT: u8 = 3;
const FIRST_NOTE_BYTES: usize = 50;

pub(crate) type ValueDigest = [u8; 32];

/// Where a copy comes from. A part that is unknown is all zeros.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct SourceId {
    /// Tells the databases apart that are copied into one namespace.
    pub(crate) database: [u8; 8],
    /// Changes with each start of Redis, and with a failover.
    pub(crate) run: [u8; 8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoteState {
    /// The value had the noted version. A write was about to give it the noted digest.
    Writing = 0,
    /// The value with the noted version is a copy.
    Copied = 1,
    /// The key belongs to the application, and imports leave it alone.
    Foreign = 2,
    /// The value with the noted version is a copy, and was about to be deleted.
    Removing = 3,
    /// The value with the noted version is a copy. Redis lacked its key, and an import refused to
    /// delete it.
    Spared = 4,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ImportNote {
    pub(crate) state: NoteState,
    /// 0: there was no value.
    pub(crate) version: u64,
    /// The time that the key had left in Redis when the note was written.
    pub(crate) source_ttl_ms: u64,
    pub(crate) digest: ValueDigest,
    pub(crate) source: SourceId,
}

impl ImportNote {
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = vec![FORMAT, self.state as u8];
        bytes.put_u64_le(self.version);
        bytes.put_u64_le(self.source_ttl_ms);
        bytes.put_slice(&self.digest);
        bytes.put_slice(&self.source.database);
        bytes.put_slice(&self.source.run);
        bytes.into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut bytes, rest) = bytes.split_at_checked(FIRST_NOTE_BYTES)?;
        let source = match (bytes.get_u8(), rest.as_chunks()) {
            (FIRST_FORMAT, ([], [])) => SourceId::default(),
            (SECOND_FORMAT, (&[database], [])) => SourceId { database, ..SourceId::default() },
            (FORMAT, (&[database, run], [])) => SourceId { database, run },
            _ => return None,
        };
        let states = [
            NoteState::Writing,
            NoteState::Copied,
            NoteState::Foreign,
            NoteState::Removing,
            NoteState::Spared,
        ];
        let state = *states.get(usize::from(bytes.get_u8()))?;
        let version = bytes.get_u64_le();
        let source_ttl_ms = bytes.get_u64_le();
        Some(Self { state, version, source_ttl_ms, digest: bytes.try_into().ok()?, source })
    }

    /// The ttl that Redis reports now, unless the key's expiry has changed since the import. The
    /// note's age follows from `note_left_ms`, so the clocks of Redis and the store may differ.
    pub(crate) fn expected_source_ttl_ms(&self, note_left_ms: u64) -> u64 {
        match self.source_ttl_ms {
            NEVER_EXPIRES => NEVER_EXPIRES,
            ttl_ms => ttl_ms - note_ttl_ms(ttl_ms).saturating_sub(note_left_ms),
        }
    }
}

/// The lifetime of the note about a key with this lifetime.
pub(crate) fn note_ttl_ms(source_ttl_ms: u64) -> u64 {
    source_ttl_ms.min(IMPORT_NOTE_TTL_MS_MAX)
}

pub(crate) fn identify_source(
    host: &str,
    port: u16,
    database: u32,
    run_id: Option<&str>,
) -> SourceId {
    SourceId {
        database: digest_name(&format!("{host}:{port}/{database}")),
        run: run_id.map(digest_name).unwrap_or_default(),
    }
}

fn digest_name(name: &str) -> [u8; 8] {
    let digest = Sha256::digest(name);
    std::array::from_fn(|index| digest[index])
}

/// The digest of a value whose data is these pieces in a row.
pub(crate) fn digest_value(kind: ValueKind, pieces: &[Bytes]) -> ValueDigest {
    let mut hasher = Sha256::new();
    hasher.update([kind as u8]);
    for piece in pieces {
        hasher.update(piece);
    }
    hasher.finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_keeps_its_bytes() {
        let note = ImportNote {
            state: NoteState::Copied,
            version: 7,
            source_ttl_ms: 258,
            digest: [9; 32],
            source: SourceId { database: [5; 8], run: [6; 8] },
        };
        let mut bytes = vec![3_u8, 1, 7, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0];
        bytes.extend([9_u8; 32]);
        bytes.extend([5_u8; 8]);
        bytes.extend([6_u8; 8]);
        assert_eq!(note.encode(), bytes);
        assert_eq!(ImportNote::decode(&bytes), Some(note));
        assert_eq!(ImportNote::decode(&bytes[..50]), None);
        bytes[0] = SECOND_FORMAT;
        let source = SourceId { database: [5; 8], run: [0; 8] };
        assert_eq!(ImportNote::decode(&bytes[..58]), Some(ImportNote { source, ..note }));
        bytes[0] = FIRST_FORMAT;
        let source = SourceId::default();
        assert_eq!(ImportNote::decode(&bytes[..50]), Some(ImportNote { source, ..note }));
    }
}
