//! Carries out the plans of a batch of keys in the store. Each write expects the version that was
//! read, so a key that changes meanwhile is planned again.

use std::collections::VecDeque;

use bytes::Bytes;
use switchboard_api::limits::REQUEST_BYTES_MAX;
use switchboard_api::v1::value_write::{Condition, Expiry, Operation};
use switchboard_api::v1::{
    ItemStatus, ScanValuesRequest, StoredValue, ValueRef, ValueWrite, WriteOutcome,
    write_values_response,
};
use switchboard_output::CommandError;
use switchboard_sdk::Client;

use crate::limits::{IMPORT_ATTEMPTS_MAX, IMPORT_BATCH_KEYS_MAX};
use crate::note::{
    ImportNote, NEVER_EXPIRES, NoteState, SourceId, ValueDigest, digest_value, note_ttl_ms,
};
use crate::plan::{CopyStep, KeyOutcome, MissingKeys, StoredKey, plan_key, plan_removal};
use crate::source::SourceValue;

/// The namespace of the notes has this before the name of the target namespace.
pub const NOTES_PREFIX: &str = "import-";

/// The data of one call. The rest of a request is for keys.
const CALL_DATA_BYTES_MAX: usize = REQUEST_BYTES_MAX / 2;

pub(crate) struct ImportTarget {
    client: Client,
    namespace: Bytes,
    notes: Bytes,
    pub(crate) source_id: SourceId,
}

/// A key whose plan is being carried out.
struct KeyCopy {
    source: SourceValue,
    steps: VecDeque<CopyStep>,
    value_version: u64,
    note_version: u64,
    /// `None` after a conflict with another writer.
    outcome: Option<KeyOutcome>,
    /// True while the store has only some of the pieces.
    is_partial: bool,
}

impl ImportTarget {
    pub(crate) fn new(client: Client, namespace: String, source_id: SourceId) -> Self {
        let name = if namespace.is_empty() { "0" } else { namespace.as_str() };
        let notes = Bytes::from(format!("{NOTES_PREFIX}{name}"));
        Self { client, namespace: namespace.into(), notes, source_id }
    }

    /// Returns a page of the keys that were copied from this source, each as if it had been deleted
    /// there. Also returns the `after` of the next page.
    pub(crate) async fn list_copies(
        &self,
        after: Option<Bytes>,
    ) -> Result<(Vec<SourceValue>, Option<Bytes>), CommandError> {
        let prefix = Some(ValueRef { namespace: self.notes.clone(), ..ValueRef::default() });
        let limit = IMPORT_BATCH_KEYS_MAX as u32;
        let request = ScanValuesRequest { prefix, after, limit, without_data: false };
        let page = Box::pin(self.client.scan_values(request)).await?;
        let copies = page.values.into_iter().filter_map(|stored| {
            let note = ImportNote::decode(&stored.data)?;
            let is_of_source = note.source.database == self.source_id.database;
            let is_copy = is_of_source && note.state != NoteState::Foreign;
            is_copy.then(|| {
                SourceValue::deleted(stored.key, note.expected_source_ttl_ms(stored.ttl_ms))
            })
        });
        Ok((copies.collect(), page.next_after))
    }

    /// Takes keys that all differ. Fails if the store takes no more writes.
    pub(crate) async fn copy(
        &self,
        sources: Vec<SourceValue>,
    ) -> Result<Vec<(Bytes, KeyOutcome)>, CommandError> {
        self.carry_out(sources, |source, value, noted| {
            plan_key(self.source_id, source, value, noted)
        })
        .await
    }

    /// Like [`Self::copy`], for keys that Redis lacks.
    pub(crate) async fn remove(
        &self,
        sources: Vec<SourceValue>,
        missing_keys: MissingKeys,
    ) -> Result<Vec<(Bytes, KeyOutcome)>, CommandError> {
        self.carry_out(sources, |_, value, noted| plan_removal(missing_keys, value, noted)).await
    }

    /// Returns the value and the note of each key.
    pub(crate) async fn read_with_notes(
        &self,
        sources: &[SourceValue],
    ) -> Result<Vec<(StoredKey, StoredKey)>, CommandError> {
        let notes = self.read(&self.notes, sources).await?;
        let values = self.read(&self.namespace, sources).await?;
        Ok(values.into_iter().zip(notes).collect())
    }

    async fn carry_out(
        &self,
        mut sources: Vec<SourceValue>,
        plan: impl Fn(&SourceValue, &StoredKey, &StoredKey) -> (KeyOutcome, Vec<CopyStep>),
    ) -> Result<Vec<(Bytes, KeyOutcome)>, CommandError> {
        let mut outcomes = Vec::new();
        for _ in 0..IMPORT_ATTEMPTS_MAX {
            let stored = self.read_with_notes(&sources).await?;
            let mut copies = Vec::new();
            for (source, (value, noted)) in std::mem::take(&mut sources).into_iter().zip(&stored) {
                let planned = plan(&source, value, noted);
                copies.push(KeyCopy::new(source, value, noted, planned));
            }
            self.write(&mut copies).await?;
            for copy in copies {
                match copy.outcome {
                    Some(outcome) => outcomes.push((copy.source.key, outcome)),
                    None => sources.push(copy.source),
                }
            }
        }
        let conflict = KeyOutcome::Failed("it keeps changing in the store".to_owned());
        outcomes.extend(sources.into_iter().map(|source| (source.key, conflict.clone())));
        Ok(outcomes)
    }

    async fn read(
        &self,
        namespace: &Bytes,
        sources: &[SourceValue],
    ) -> Result<Vec<StoredKey>, CommandError> {
        let mut stored = vec![StoredKey::default(); sources.len()];
        let mut unread: Vec<usize> = (0..sources.len()).collect();
        while !unread.is_empty() {
            let keys = unread.iter().map(|index| name_in(namespace, &sources[*index])).collect();
            let results = Box::pin(self.client.get_values(keys)).await?;
            let asked = std::mem::take(&mut unread);
            for (index, result) in asked.iter().copied().zip(results) {
                match result.status() {
                    ItemStatus::Ok => {
                        stored[index] = result.value.as_ref().map(describe).unwrap_or_default();
                    }
                    // The response was full. The first key always fits.
                    ItemStatus::TooLarge if index != asked[0] => unread.push(index),
                    status => return Err(store_error(status.as_str_name())),
                }
            }
        }
        Ok(stored)
    }

    /// Each call makes the next step of many keys. After a refusal the other keys are finished.
    async fn write(&self, copies: &mut [KeyCopy]) -> Result<(), CommandError> {
        let mut first_refusal: Option<&str> = None;
        loop {
            let mut writes = Vec::new();
            let mut indexes = Vec::new();
            let mut bytes = 0;
            for (index, copy) in copies.iter().enumerate() {
                let Some(write) = self.next_write(copy) else { continue };
                if writes.is_empty() || bytes + write.data.len() <= CALL_DATA_BYTES_MAX {
                    bytes += write.data.len();
                    writes.push(write);
                    indexes.push(index);
                }
            }
            if writes.is_empty() {
                return first_refusal.map_or(Ok(()), |reason| Err(store_error(reason)));
            }
            let results = Box::pin(self.client.write_values(writes)).await?;
            for (index, result) in indexes.into_iter().zip(&results) {
                first_refusal = first_refusal.or(copies[index].advance(result).err());
            }
        }
    }

    fn next_write(&self, copy: &KeyCopy) -> Option<ValueWrite> {
        let source = &copy.source;
        let version = copy.value_version;
        let ttl_ms = source.time_left_ms();
        let change = |operation: Operation| ValueWrite {
            expiry: (ttl_ms != NEVER_EXPIRES).then_some(Expiry::TtlMs(ttl_ms)),
            if_version: Some(version),
            ..ValueWrite::new(operation, name_in(&self.namespace, source))
        };
        let put_note = |state: NoteState, digest: ValueDigest, source_ttl_ms: u64| {
            let note = ImportNote { state, version, source_ttl_ms, digest, source: self.source_id };
            ValueWrite {
                expiry: Some(Expiry::TtlMs(note_ttl_ms(source_ttl_ms))),
                if_version: Some(copy.note_version),
                ..ValueWrite::put(name_in(&self.notes, source), note.encode())
            }
        };
        Some(match *copy.steps.front()? {
            CopyStep::Note(state, digest) => put_note(state, digest, ttl_ms),
            CopyStep::NoteLongerCopy { digest, ttl_ms } => {
                put_note(NoteState::Copied, digest, ttl_ms)
            }
            CopyStep::Piece(index) => ValueWrite {
                data: source.pieces[index].clone(),
                kind: source.kind.into(),
                ..change(if index == 0 { Operation::Put } else { Operation::SetFields })
            },
            CopyStep::Lengthen => {
                let condition = match ttl_ms {
                    NEVER_EXPIRES => Condition::Expires,
                    _ => Condition::ExpiresEarlier,
                };
                ValueWrite { condition: condition.into(), ..change(Operation::Touch) }
            }
            CopyStep::Remove { expires_at_ms } => {
                let expiry = (expires_at_ms != 0).then_some(Expiry::ExpiresAtMs(expires_at_ms));
                let condition =
                    if expiry.is_some() { Condition::ExpiresThen } else { Condition::NeverExpires };
                ValueWrite { expiry, condition: condition.into(), ..change(Operation::Delete) }
            }
            CopyStep::RemoveNote => ValueWrite {
                if_version: Some(copy.note_version),
                ..ValueWrite::new(Operation::Delete, name_in(&self.notes, source))
            },
        })
    }
}

impl KeyCopy {
    fn new(
        source: SourceValue,
        value: &StoredKey,
        noted: &StoredKey,
        (outcome, steps): (KeyOutcome, Vec<CopyStep>),
    ) -> Self {
        Self {
            source,
            steps: steps.into(),
            value_version: value.version,
            note_version: noted.version,
            outcome: Some(outcome),
            is_partial: false,
        }
    }

    /// Takes the result of the next step. Fails with the reason if the store has refused the write.
    fn advance(&mut self, result: &write_values_response::Result) -> Result<(), &'static str> {
        if result.outcome() == WriteOutcome::Applied {
            match self.steps.pop_front() {
                Some(CopyStep::Note(..) | CopyStep::NoteLongerCopy { .. }) => {
                    self.note_version = result.version;
                }
                Some(CopyStep::Piece(index)) => {
                    self.value_version = result.version;
                    self.is_partial = index + 1 < self.source.pieces.len();
                }
                Some(CopyStep::Lengthen | CopyStep::Remove { .. } | CopyStep::RemoveNote)
                | None => {}
            }
            return Ok(());
        }
        self.steps.clear();
        if !matches!(result.outcome(), WriteOutcome::ConditionFailed | WriteOutcome::NotFound) {
            return Err(result.refusal().unwrap_or("the write was refused"));
        }
        // A key that has expired during its copy needs no further attempt.
        if self.source.time_left_ms() > 1 {
            let reason = "it has changed in the store between two pieces, so it may lack fields";
            self.outcome = self.is_partial.then(|| KeyOutcome::Failed(reason.to_owned()));
        }
        Ok(())
    }
}

fn name_in(namespace: &Bytes, source: &SourceValue) -> ValueRef {
    ValueRef { key: source.key.clone(), namespace: namespace.clone(), user: Bytes::new() }
}

fn describe(value: &StoredValue) -> StoredKey {
    StoredKey {
        version: value.version,
        time_left_ms: if value.expires_at_ms == 0 { NEVER_EXPIRES } else { value.ttl_ms },
        expires_at_ms: value.expires_at_ms,
        digest: Some(digest_value(value.kind(), std::slice::from_ref(&value.data))),
        note: ImportNote::decode(&value.data),
    }
}

pub(crate) fn store_error(reason: &str) -> CommandError {
    CommandError::new(format!("the store has stopped the import: {reason}"))
        .with_help("check `switchboard cluster status`, and run the import again")
}
