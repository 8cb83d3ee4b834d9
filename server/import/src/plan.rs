//! Decides what an import does with one key.
//!
//! A key and its note are two values, so no write changes both. A note therefore announces each
//! write with its digest. After an interruption, the next import recognizes the written data.

use crate::note::{ImportNote, NoteState, SourceId, ValueDigest, digest_value, note_ttl_ms};
use crate::source::SourceValue;

/// How long a note may outlive its copy, because it is written later.
const IMPORT_NOTE_LAG_MS_MAX: u64 = 10_000;
/// An import takes lifetimes for equal if they differ by at most this.
const IMPORT_TTL_TOLERANCE_MS: u64 = 1_000;

/// What the store has under a key.
#[derive(Clone, Copy, Default)]
pub(crate) struct StoredKey {
    /// 0: there is no value.
    pub(crate) version: u64,
    pub(crate) time_left_ms: u64,
    /// 0: never.
    pub(crate) expires_at_ms: u64,
    pub(crate) digest: Option<ValueDigest>,
    /// The content, if the value is a note.
    pub(crate) note: Option<ImportNote>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeyOutcome {
    Copied,
    Replaced,
    Lengthened,
    Unchanged,
    /// The key is gone in Redis, and its copy has been deleted.
    Removed,
    /// The application has created, changed or deleted the key in the store.
    LeftAlone,
    Failed(String),
}

/// One write. It is made only if the one before it has succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CopyStep {
    Note(NoteState, ValueDigest),
    /// Writes the import note of a copy that lives longer than its key in Redis. `ttl_ms` is the
    /// copy's lifetime.
    NoteLongerCopy {
        digest: ValueDigest,
        ttl_ms: u64,
    },
    /// Writes the piece of the value with this index. The first one replaces the value.
    Piece(usize),
    Lengthen,
    /// Deletes the value if it still has this expiry.
    Remove {
        expires_at_ms: u64,
    },
    RemoveNote,
}

/// What becomes of the copies whose keys Redis lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MissingKeys {
    Delete,
    /// Their notes say so, so that later imports spare them too.
    Spare,
}

/// `value` is the key in the target namespace, and `noted` the key among the notes.
pub(crate) fn plan_key(
    source_id: SourceId,
    source: &SourceValue,
    value: &StoredKey,
    noted: &StoredKey,
) -> (KeyOutcome, Vec<CopyStep>) {
    let digest = digest_value(source.kind, &source.pieces);
    let ttl_ms = source.time_left_ms();
    let exceeds =
        |ttl_ms: u64, other_ms: u64| ttl_ms > other_ms.saturating_add(IMPORT_TTL_TOLERANCE_MS);
    let is_note_current = |state: NoteState| {
        noted.note.is_some_and(|note| note.state == state && note.source == source_id)
            && !exceeds(note_ttl_ms(ttl_ms), noted.time_left_ms)
    };
    let mut steps = Vec::new();

    if !may_write(value, noted.note) {
        // A note outlives its copy by a moment. Once both are gone, the key can be copied again.
        let may_have_expired = value.version == 0 && noted.time_left_ms < IMPORT_NOTE_LAG_MS_MAX;
        if !may_have_expired && !is_note_current(NoteState::Foreign) {
            steps.push(CopyStep::Note(NoteState::Foreign, digest));
        }
        return (KeyOutcome::LeftAlone, steps);
    }
    if value.digest != Some(digest) {
        for index in 0..source.pieces.len() {
            let written = digest_value(source.kind, &source.pieces[..=index]);
            steps.extend([CopyStep::Note(NoteState::Writing, written), CopyStep::Piece(index)]);
        }
        steps.push(CopyStep::Note(NoteState::Copied, digest));
        let outcome = if value.version == 0 { KeyOutcome::Copied } else { KeyOutcome::Replaced };
        return (outcome, steps);
    }
    // A new expiry keeps the version. Only the note tells whether Redis or the store has changed.
    let expected_ms = noted.note.map_or(0, |note| note.expected_source_ttl_ms(noted.time_left_ms));
    if exceeds(ttl_ms, expected_ms) && ttl_ms > value.time_left_ms {
        let steps = vec![CopyStep::Lengthen, CopyStep::Note(NoteState::Copied, digest)];
        return (KeyOutcome::Lengthened, steps);
    }
    if is_note_current(NoteState::Copied) {
        return (KeyOutcome::Unchanged, steps);
    }
    // A copy does not follow a shorter lifetime, so its note must not either. Otherwise a removal
    // would take the difference for a change by the application.
    if exceeds(expected_ms, ttl_ms) {
        steps.push(CopyStep::NoteLongerCopy { digest, ttl_ms: expected_ms });
    } else {
        steps.push(CopyStep::Note(NoteState::Copied, digest));
    }
    (KeyOutcome::Unchanged, steps)
}

/// For a key that Redis no longer has.
pub(crate) fn plan_removal(
    missing_keys: MissingKeys,
    value: &StoredKey,
    noted: &StoredKey,
) -> (KeyOutcome, Vec<CopyStep>) {
    let Some(note) = noted.note.filter(|note| may_write(value, Some(*note))) else {
        return (KeyOutcome::LeftAlone, Vec::new());
    };
    // Without its note, the key is copied again if it returns, as a lock does.
    if value.version == 0 {
        return (KeyOutcome::Unchanged, vec![CopyStep::RemoveNote]);
    }
    // A new expiry keeps the version. So only the lifetime shows that the application uses the copy.
    let expected_ms = note.expected_source_ttl_ms(noted.time_left_ms);
    let shortest_ms = expected_ms.saturating_sub(IMPORT_NOTE_LAG_MS_MAX);
    let longest_ms = expected_ms.saturating_add(IMPORT_TTL_TOLERANCE_MS);
    if !(shortest_ms..=longest_ms).contains(&value.time_left_ms) {
        return (KeyOutcome::LeftAlone, Vec::new());
    }
    if missing_keys == MissingKeys::Spare {
        let mark = CopyStep::Note(NoteState::Spared, note.digest);
        let steps = if note.state == NoteState::Spared { Vec::new() } else { vec![mark] };
        return (KeyOutcome::LeftAlone, steps);
    }
    let announce = CopyStep::Note(NoteState::Removing, note.digest);
    let remove = CopyStep::Remove { expires_at_ms: value.expires_at_ms };
    (KeyOutcome::Removed, vec![announce, remove, CopyStep::RemoveNote])
}

/// True if the store has what an import has written, or has never had the key.
pub(crate) fn may_write(value: &StoredKey, note: Option<ImportNote>) -> bool {
    let Some(note) = note else { return value.version == 0 };
    match note.state {
        NoteState::Writing => value.version == note.version || value.digest == Some(note.digest),
        NoteState::Copied | NoteState::Spared => value.version == note.version,
        NoteState::Removing => value.version == note.version || value.version == 0,
        NoteState::Foreign => false,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use bytes::Bytes;
    use switchboard_api::v1::ValueKind;

    use super::*;
    use crate::note::NEVER_EXPIRES;

    const DAY_MS: u64 = 24 * 60 * 60 * 1000;
    const SOURCE_ID: SourceId = SourceId { database: [1; 8], run: [2; 8] };

    fn plan_key(
        source: &SourceValue,
        value: &StoredKey,
        noted: &StoredKey,
    ) -> (KeyOutcome, Vec<CopyStep>) {
        if source.pieces.is_empty() {
            return plan_removal(MissingKeys::Delete, value, noted);
        }
        super::plan_key(SOURCE_ID, source, value, noted)
    }

    fn source(pieces: &[&'static str], ttl_ms: u64) -> SourceValue {
        let pieces = pieces.iter().copied().map(Bytes::from).collect();
        let key = Bytes::new();
        let read_at = Instant::now();
        SourceValue { key, kind: ValueKind::Hash, pieces, ttl_ms, read_at }
    }

    fn digest(data: &'static str) -> ValueDigest {
        digest_value(ValueKind::Hash, &[Bytes::from(data)])
    }

    fn value(version: u64, data: &'static str, time_left_ms: u64) -> StoredKey {
        StoredKey { version, time_left_ms, digest: Some(digest(data)), ..StoredKey::default() }
    }

    /// A note that was written just now.
    fn note(state: NoteState, version: u64, data: &'static str, source_ttl_ms: u64) -> StoredKey {
        let note = Some(ImportNote {
            state,
            version,
            source_ttl_ms,
            digest: digest(data),
            source: SOURCE_ID,
        });
        StoredKey {
            version: 1,
            time_left_ms: note_ttl_ms(source_ttl_ms),
            note,
            ..StoredKey::default()
        }
    }

    #[test]
    fn an_import_that_was_interrupted_after_any_step_is_completed() {
        let source = source(&["a", "b"], DAY_MS);
        let missing = StoredKey::default();
        let half = value(5, "a", DAY_MS);
        let whole = value(6, "ab", DAY_MS);
        let first = note(NoteState::Writing, 0, "a", DAY_MS);
        let second = note(NoteState::Writing, 5, "ab", DAY_MS);
        for (value, noted, expected) in [
            (missing, missing, KeyOutcome::Copied),
            (missing, first, KeyOutcome::Copied),
            (half, first, KeyOutcome::Replaced),
            (half, second, KeyOutcome::Replaced),
            (whole, second, KeyOutcome::Unchanged),
        ] {
            let (outcome, steps) = plan_key(&source, &value, &noted);
            assert_eq!(outcome, expected);
            assert_eq!(steps.last(), Some(&CopyStep::Note(NoteState::Copied, digest("ab"))));
        }
    }

    #[test]
    fn a_key_of_the_application_is_noted_as_foreign() {
        let source = source(&["new"], DAY_MS);
        let missing = StoredKey::default();
        let copied = note(NoteState::Copied, 5, "old", DAY_MS);
        for (value, noted) in [
            (value(5, "own", DAY_MS), missing),
            (value(5, "own", DAY_MS), note(NoteState::Writing, 0, "old", DAY_MS)),
            (value(6, "old", DAY_MS), copied),
            (missing, copied),
            (missing, note(NoteState::Foreign, 0, "old", DAY_MS / 2)),
        ] {
            let steps = vec![CopyStep::Note(NoteState::Foreign, digest("new"))];
            assert_eq!(plan_key(&source, &value, &noted), (KeyOutcome::LeftAlone, steps));
        }
        let ending = note(NoteState::Copied, 5, "old", 20);
        assert_eq!(plan_key(&source, &missing, &ending), (KeyOutcome::LeftAlone, Vec::new()));
    }

    #[test]
    fn a_deletion_in_redis_removes_only_a_copy_that_the_application_has_not_touched() {
        let deleted = source(&[], DAY_MS);
        let missing = StoredKey::default();
        let copied = note(NoteState::Copied, 5, "a", DAY_MS);
        let removing = note(NoteState::Removing, 5, "a", DAY_MS);
        for (value, noted, expected) in [
            (value(5, "a", DAY_MS), copied, KeyOutcome::Removed),
            (value(5, "a", DAY_MS), removing, KeyOutcome::Removed),
            (missing, removing, KeyOutcome::Unchanged),
            (value(6, "a", DAY_MS), copied, KeyOutcome::LeftAlone),
            (value(6, "a", DAY_MS), removing, KeyOutcome::LeftAlone),
            (value(5, "a", DAY_MS + 5_000), copied, KeyOutcome::LeftAlone),
            (value(5, "a", DAY_MS / 2), copied, KeyOutcome::LeftAlone),
            (value(5, "a", NEVER_EXPIRES), copied, KeyOutcome::LeftAlone),
            (
                value(5, "a", DAY_MS),
                note(NoteState::Foreign, 5, "a", DAY_MS),
                KeyOutcome::LeftAlone,
            ),
            (missing, copied, KeyOutcome::LeftAlone),
        ] {
            let (outcome, steps) = plan_key(&deleted, &value, &noted);
            assert_eq!(
                steps.last() == Some(&CopyStep::RemoveNote),
                expected != KeyOutcome::LeftAlone
            );
            assert_eq!(outcome, expected);
        }
    }

    #[test]
    fn a_copy_is_still_removed_after_its_lifetime_has_become_shorter_in_redis() {
        for (first_ms, left_ms) in [(30 * DAY_MS, 29 * DAY_MS), (NEVER_EXPIRES, NEVER_EXPIRES)] {
            let stored = value(5, "a", left_ms);
            let mut a_day_old = note(NoteState::Copied, 5, "a", first_ms);
            a_day_old.time_left_ms -= DAY_MS;
            let (_, steps) = plan_key(&source(&["a"], 14 * DAY_MS), &stored, &a_day_old);
            assert_eq!(steps, [CopyStep::NoteLongerCopy { digest: digest("a"), ttl_ms: left_ms }]);

            let renewed = note(NoteState::Copied, 5, "a", left_ms);
            assert_eq!(plan_key(&source(&[], left_ms), &stored, &renewed).0, KeyOutcome::Removed);
        }
    }

    #[test]
    fn a_lifetime_grows_only_if_it_has_grown_in_redis() {
        for (noted_ms, source_ms, stored_ms, expected) in [
            (DAY_MS, 2 * DAY_MS, DAY_MS, KeyOutcome::Lengthened),
            (20 * DAY_MS, NEVER_EXPIRES, 20 * DAY_MS, KeyOutcome::Lengthened),
            (DAY_MS, 2 * DAY_MS, 3 * DAY_MS, KeyOutcome::Unchanged),
            (20 * DAY_MS, 20 * DAY_MS, DAY_MS, KeyOutcome::Unchanged),
            (NEVER_EXPIRES, NEVER_EXPIRES, DAY_MS, KeyOutcome::Unchanged),
        ] {
            let stored = value(5, "a", stored_ms);
            let noted = note(NoteState::Copied, 5, "a", noted_ms);
            assert_eq!(plan_key(&source(&["a"], source_ms), &stored, &noted).0, expected);
        }
    }
}
