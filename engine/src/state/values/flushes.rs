//! Flushes and trims: removals of many records, spread over many entries.
//!
//! A *flush* empties a namespace in one step, and frees its records over the next entries.
//! It leaves a *mark*: a record under a reserved name, so it is in checkpoints and in both halves
//! of a split. Each older record of the namespace is hidden. The data of the mark is the last name
//! that was visited.
//!
//! A value that expired before a flush still gives a notice, although the flush hides it. So if expired
//! values exist, a flush also records its *time*. A second flush replaces the mark, and keeps that time.
//!
//! A *trim* frees the values and the notices that a split has given to the other half. The shard's
//! range hides them already.

use super::{ScanDirection, expiry_rules::ExpiryRule, index::FlushMarks, table::ValueTable};
use crate::{
    command::ShardRange,
    limits::SMALL_VALUE_BYTES_MAX,
    value::{
        Fields, KeyRouting, NEVER, NameRange, NoticeName, ValueChange, ValueKey, ValueKind,
        ValueRecord,
    },
};

impl ValueTable {
    /// Removes all values with the scope of `key`, which has no user.
    pub(super) fn flush(&mut self, key: &ValueKey, version: u64) {
        let scope = ValueKey::join(&[key.scope()]);
        if self.counts.remove_scope(&scope) {
            self.record_flush_time(&scope, version);
            self.insert(build_mark(&ValueKey::of_flush(&scope), version, &[]));
            self.set_mark(scope, Some(version));
        }
    }

    /// The record has the time, and the version of the flush before: older values were hidden already.
    fn record_flush_time(&mut self, scope: &ValueKey, version: u64) {
        let has_rule = self.index.rules.get(ValueKey::namespace_of(scope.name())).is_some();
        if !has_rule || self.next_expiry_ms().is_none_or(|at_ms| at_ms > self.now_ms) {
            return;
        }
        let earlier = self.flushes.list().iter().find(|(marked, _)| marked == scope);
        let first_version = earlier.map_or(0, |(_, version)| *version);
        let data = [first_version, self.now_ms].map(u64::to_le_bytes);
        let key = build_flush_time_key(scope.name(), version);
        self.insert(ValueRecord::new(&key, version, NEVER, data.as_flattened(), None));
    }

    /// True if a hidden value had expired by the first flush after its write.
    pub(super) fn expired_before_flush(&self, hidden: &ValueRecord) -> bool {
        if hidden.expires_at_ms() > self.now_ms {
            return false;
        }
        let scope = ValueKey::scope_of(hidden.name());
        let mut later = NameRange::with_prefix(ValueKey::of_flush_times(scope).name());
        later.start = build_flush_time_key(scope, hidden.version());
        let next = self.index.list(&later, ScanDirection::Forward, 1).pop();
        let numbers = next.as_ref().and_then(|next| next.data()?.as_chunks().0.first_chunk());
        numbers.is_some_and(|numbers| {
            let [first_version, flushed_at_ms] = numbers.map(u64::from_le_bytes);
            first_version <= hidden.version() && hidden.expires_at_ms() <= flushed_at_ms
        })
    }

    /// Whether flushed values, or the notices of a removed rule, wait to be freed.
    pub(crate) fn has_hidden_records(&self) -> bool {
        !self.flushes.list().is_empty() || self.notices.has_hidden()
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
            return;
        }
        let times = NameRange::with_prefix(ValueKey::of_flush_times(scope.name()).name());
        if self.remove_first(&times, max) < max {
            self.remove(mark.name(), ValueChange::Deleted);
            self.set_mark(scope, None);
        }
    }

    /// Finds the marks and the rules among sorted records, before they are added.
    pub(super) fn load_marks(&mut self, records: &[ValueRecord]) {
        let reserved = records.iter().rev().take_while(|it| ValueKey::is_reserved(it.name()));
        for record in reserved {
            if let Some(scope) = ValueKey::flushed_scope(record.name()) {
                self.set_mark(scope, Some(record.version()));
            } else if let Some((namespace, rule)) = ExpiryRule::of_record(record) {
                self.load_rule(namespace, rule);
            }
        }
    }

    fn set_mark(&mut self, scope: ValueKey, version: Option<u64>) {
        let mut marks = self.flushes.list().to_vec();
        marks.retain(|(marked, _)| *marked != scope);
        if let Some(version) = version {
            marks.push((scope, version));
        }
        self.flushes = FlushMarks::new(marks);
        self.index.flushes.store(&self.flushes);
    }

    /// Visits the next `max` records in the order of their names, and returns true after the last.
    /// As in a flush, a mark with this `version` remembers the last name.
    pub(crate) fn trim_next(
        &mut self,
        max: usize,
        own: ShardRange,
        routing: KeyRouting,
        version: u64,
    ) -> bool {
        let mark = ValueKey::of_trim();
        // The values come first. So no foreign value is left that could give a notice behind the cursor.
        let mut rest = NameRange::of_values_and_notices();
        if let Some(record) = self.index.get(&mark) {
            rest.start_after(&read_last_name(&record));
        }
        let records = self.index.list(&rest, ScanDirection::Forward, max);
        self.remove_foreign(&records, own, routing);
        if records.len() == max
            && let Some(last) = records.last()
        {
            self.insert(build_mark(&mark, version, last.name()));
            return false;
        }
        self.remove(mark.name(), ValueChange::Deleted);
        true
    }

    /// Trims a whole bucket, as formats before 8 do. Returns how many records it had.
    pub(crate) fn trim_bucket(
        &mut self,
        bucket: usize,
        own: ShardRange,
        routing: KeyRouting,
    ) -> usize {
        let records = self.index.list_bucket(bucket, &NameRange::all(), usize::MAX);
        self.remove_foreign(&records, own, routing);
        records.len()
    }

    fn remove_foreign(&mut self, records: &[ValueRecord], own: ShardRange, routing: KeyRouting) {
        for record in records {
            let key = match NoticeName::parse(record.name()) {
                Some(notice) => notice.value_key(),
                None if ValueKey::is_reserved(record.name()) => continue,
                None => record.key(),
            };
            if !own.contains(routing.of_value(&key)) {
                self.remove(record.name(), ValueChange::Deleted);
            }
        }
    }
}

fn build_flush_time_key(scope: &[u8], version: u64) -> ValueKey {
    ValueKey::join(&[ValueKey::of_flush_times(scope).name(), &version.to_be_bytes()])
}

/// Builds the mark of a flush or a trim. A name that is too long for a string in memory is stored as
/// the only member of a set.
fn build_mark(mark: &ValueKey, version: u64, last_name: &[u8]) -> ValueRecord {
    if last_name.len() <= SMALL_VALUE_BYTES_MAX {
        return ValueRecord::new(mark, version, NEVER, last_name, None);
    }
    let members = Fields::from_iter([(last_name, "")]);
    ValueRecord::with_fields(mark, version, NEVER, ValueKind::Set, members)
}

fn read_last_name(mark: &ValueRecord) -> Vec<u8> {
    let members = mark.fields().unwrap_or_default();
    let member = members.iter().next().map(|(name, _)| name);
    member.or(mark.data()).unwrap_or_default().to_vec()
}
