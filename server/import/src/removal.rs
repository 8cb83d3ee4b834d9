//! Deletes the copies of keys that are gone in Redis, unless Redis seems to have lost them.
//!
//! A first pass through the notes only counts. The second pass deletes the copies, or notes that they
//! were spared. Without that note, new keys in Redis would hide the loss from the next import.

use bytes::Bytes;
use switchboard_output::CommandError;

use crate::note::{NoteState, SourceId};
use crate::plan::{KeyOutcome, MissingKeys, StoredKey, may_write, plan_removal};
use crate::source::{RedisSource, SourceValue};
use crate::target::ImportTarget;

/// The copies of one source that still live in the store.
#[derive(Debug, Default)]
struct CopyCensus {
    live: u64,
    /// The live copies whose keys Redis lacks.
    missing: u64,
    /// The missing copies that an import would delete. The application uses the others.
    deletable: u64,
    /// True if a deletable copy comes from another run of Redis.
    has_earlier_run: bool,
    /// True if an earlier import has spared a deletable copy.
    has_spared: bool,
}

impl CopyCensus {
    async fn take(source: &mut RedisSource, target: &ImportTarget) -> Result<Self, CommandError> {
        let mut census = Self::default();
        let mut after = None;
        loop {
            let (copies, next_after) = target.list_copies(after).await?;
            let are_missing = source.find_missing(&copies).await?;
            let stored = target.read_with_notes(&copies).await?;
            for ((value, noted), is_missing) in stored.iter().zip(are_missing) {
                census.count(target.source_id, value, noted, is_missing);
            }
            if next_after.is_none() {
                return Ok(census);
            }
            after = next_after;
        }
    }

    async fn of_missing(target: &ImportTarget, keys: &[SourceValue]) -> Result<Self, CommandError> {
        let mut census = Self::default();
        for (value, noted) in target.read_with_notes(keys).await? {
            census.count(target.source_id, &value, &noted, true);
        }
        Ok(census)
    }

    fn count(&mut self, source: SourceId, value: &StoredKey, noted: &StoredKey, is_missing: bool) {
        let Some(note) = noted.note else { return };
        if value.version == 0 || !may_write(value, Some(note)) {
            return;
        }
        self.live += 1;
        if !is_missing {
            return;
        }
        self.missing += 1;
        let (outcome, _) = plan_removal(MissingKeys::Delete, value, noted);
        if outcome == KeyOutcome::Removed {
            self.deletable += 1;
            self.has_earlier_run |= note.source.run != source.run;
            self.has_spared |= note.state == NoteState::Spared;
        }
    }

    /// Why the missing keys may be lost instead of deleted.
    fn find_doubt(&self) -> Option<&'static str> {
        if self.has_earlier_run {
            Some("it seems to have restarted since they were copied")
        } else if self.has_spared {
            Some("an earlier import has found that it may have lost them")
        } else if self.deletable > 0 && 2 * self.missing > self.live {
            Some("it may have been emptied")
        } else {
            None
        }
    }

    fn refuse(&self, doubt: &str) -> CommandError {
        let Self { live, missing, .. } = self;
        CommandError::new(format!(
            "Redis lacks {missing} of {live} copied keys, and {doubt}: no copy was deleted"
        ))
        .with_help(CONFIRMATION_HELP)
    }
}

const CONFIRMATION_HELP: &str =
    "if these keys must go in the store too, run the import again with --delete-missing";

/// Passes each key that was removed or has failed to `report`. Returns the error with which the import
/// has to end, if it has spared copies.
pub(crate) async fn remove_missing(
    source: &mut RedisSource,
    target: &ImportTarget,
    is_confirmed: bool,
    mut report: impl FnMut(Bytes, KeyOutcome),
) -> Result<Option<CommandError>, CommandError> {
    let census = if is_confirmed { None } else { Some(CopyCensus::take(source, target).await?) };
    let mut refusal = census.as_ref().and_then(|it| it.find_doubt().map(|doubt| it.refuse(doubt)));
    let mut removed = 0;
    let mut after = None;
    loop {
        let (copies, next_after) = target.list_copies(after).await?;
        let are_missing = source.find_missing(&copies).await?;
        let missing = copies.into_iter().zip(are_missing).filter(|(_, is_missing)| *is_missing);
        let missing = Vec::from_iter(missing.map(|(copy, _)| copy));
        // Redis may have been emptied since the census.
        if let Some(census) = &census
            && refusal.is_none()
        {
            let page = CopyCensus::of_missing(target, &missing).await?;
            if page.deletable > 0 && 2 * (removed + page.deletable) > census.live {
                let message = "Redis has lost most keys during the import, which stopped deleting";
                refusal = Some(CommandError::new(message).with_help(CONFIRMATION_HELP));
            }
        }
        let missing_keys = if refusal.is_some() { MissingKeys::Spare } else { MissingKeys::Delete };
        for (key, outcome) in Box::pin(target.remove(missing, missing_keys)).await? {
            removed += u64::from(outcome == KeyOutcome::Removed);
            // The other counts are about the keys that Redis has.
            if matches!(outcome, KeyOutcome::Removed | KeyOutcome::Failed(_)) {
                report(key, outcome);
            }
        }
        if next_after.is_none() {
            return Ok(refusal);
        }
        after = next_after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::note::{ImportNote, NEVER_EXPIRES};

    const SOURCE: SourceId = SourceId { database: [1; 8], run: [2; 8] };
    const COPY: StoredKey = StoredKey {
        version: 5,
        time_left_ms: NEVER_EXPIRES,
        expires_at_ms: 0,
        digest: None,
        note: None,
    };
    const NOTE: ImportNote = ImportNote {
        state: NoteState::Copied,
        version: 5,
        source_ttl_ms: NEVER_EXPIRES,
        digest: [0; 32],
        source: SOURCE,
    };
    const RENEWED: StoredKey = StoredKey { time_left_ms: 60_000, ..COPY };
    const LOGGED_OUT: StoredKey = StoredKey { version: 0, ..COPY };

    /// Takes the values whose keys Redis has, and those whose keys it lacks.
    fn has_doubt(note: ImportNote, present: &[StoredKey], missing: &[StoredKey]) -> bool {
        let noted = StoredKey { note: Some(note), ..StoredKey::default() };
        let mut census = CopyCensus::default();
        for value in present {
            census.count(SOURCE, value, &noted, false);
        }
        for value in missing {
            census.count(SOURCE, value, &noted, true);
        }
        census.find_doubt().is_some()
    }

    #[test]
    fn a_source_that_lacks_most_live_copies_is_doubted() {
        assert!(!has_doubt(NOTE, &[COPY], &[COPY]));
        assert!(!has_doubt(NOTE, &[COPY], &[COPY, LOGGED_OUT, LOGGED_OUT]));
        assert!(has_doubt(NOTE, &[COPY], &[COPY, COPY]));
        assert!(has_doubt(NOTE, &[COPY], &[COPY, RENEWED]));
        assert!(has_doubt(NOTE, &[LOGGED_OUT, LOGGED_OUT], &[COPY]));
    }

    #[test]
    fn a_restart_or_an_earlier_refusal_matters_only_if_a_copy_would_be_deleted() {
        let restarted = ImportNote { source: SourceId { run: [3; 8], ..SOURCE }, ..NOTE };
        for note in [restarted, ImportNote { state: NoteState::Spared, ..NOTE }] {
            assert!(has_doubt(note, &[COPY; 9], &[COPY]));
            assert!(!has_doubt(note, &[COPY], &[RENEWED, RENEWED, LOGGED_OUT]));
        }
    }
}
