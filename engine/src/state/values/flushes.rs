//! Empties a namespace in one step, and frees its records over the next entries.
//!
//! A flush leaves a *mark*: a record under a reserved name, so it is in checkpoints and in both halves
//! of a split. Each older record of the namespace is hidden. The data of the mark is the last name
//! that was visited.

use super::{ScanDirection, flush_marks::FlushMarks, table::ValueTable};
use crate::{
    limits::SMALL_VALUE_BYTES_MAX,
    value::{Fields, NEVER, NameRange, ValueChange, ValueKey, ValueKind, ValueRecord},
};

/// A name that is too long for a string in memory becomes the only member of a set.
pub(super) fn build_mark(mark: &ValueKey, version: u64, last_name: &[u8]) -> ValueRecord {
    if last_name.len() <= SMALL_VALUE_BYTES_MAX {
        return ValueRecord::new(mark, version, NEVER, last_name, None);
    }
    let members = Fields::from_iter([(last_name, "")]);
    ValueRecord::with_fields(mark, version, NEVER, ValueKind::Set, members)
}

pub(super) fn read_last_name(mark: &ValueRecord) -> Vec<u8> {
    let members = mark.fields().unwrap_or_default();
    let member = members.iter().next().map(|(name, _)| name);
    member.or(mark.data()).unwrap_or_default().to_vec()
}

impl ValueTable {
    /// Removes all values with the scope of `key`, which has no user.
    pub(super) fn flush(&mut self, key: &ValueKey, version: u64) {
        let scope = ValueKey::join(&[key.scope()]);
        if self.counts.remove_scope(&scope) {
            self.insert(build_mark(&ValueKey::of_flush(&scope), version, &[]));
            self.set_mark(scope, Some(version));
        }
    }

    /// Whether flushed records wait to be freed.
    pub(crate) fn is_flushing(&self) -> bool {
        !self.flushes.list().is_empty()
    }

    /// Visits the next `max` records of a flushed namespace.
    pub(super) fn free_flushed(&mut self, max: usize) {
        let Some((scope, version)) = self.flushes.list().first().cloned() else { return };
        let mark = ValueKey::of_flush(&scope);
        let mut rest = NameRange::with_prefix(scope.name());
        rest.start_after(&self.index.get(&mark).as_ref().map(read_last_name).unwrap_or_default());
        let records = self.index.list(&rest, ScanDirection::Forward, max);
        for record in records.iter().filter(|record| record.version() < version) {
            self.remove(record.name(), ValueChange::Dropped);
        }
        if records.len() == max
            && let Some(last) = records.last()
        {
            self.insert(build_mark(&mark, version, last.name()));
        } else {
            self.remove(mark.name(), ValueChange::Deleted);
            self.set_mark(scope, None);
        }
    }

    /// Finds the marks among sorted records, before they are added.
    pub(super) fn load_marks(&mut self, records: &[ValueRecord]) {
        let reserved = records.iter().rev().take_while(|it| ValueKey::is_reserved(it.name()));
        for record in reserved {
            if let Some(scope) = ValueKey::flushed_scope(record.name()) {
                self.set_mark(scope, Some(record.version()));
            }
        }
    }

    fn set_mark(&mut self, scope: ValueKey, version: Option<u64>) {
        let mut marks = self.flushes.list().to_vec();
        marks.retain(|mark| mark.0 != scope);
        marks.extend(version.map(|version| (scope, version)));
        self.flushes = FlushMarks::new(marks);
        self.index.flushes.store(&self.flushes);
    }
}
