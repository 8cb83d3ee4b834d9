//! Frees the values that a split has given to the other half. The shard's range hides them already.

use super::{
    flushes::{build_mark, read_last_name},
    name_order::ScanDirection,
    table::ValueTable,
};
use crate::{
    KeyRouting, ShardRange, ValueChange, ValueKey,
    value::{NameRange, ValueRecord},
};

impl ValueTable {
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
        let mut rest = NameRange::all();
        if let Some(record) = self.index.get(&mark) {
            rest.start_after(&read_last_name(&record));
        }
        let mut records = self.index.list(&rest, ScanDirection::Forward, max);
        // Reserved names come last.
        records.retain(|record| !ValueKey::is_reserved(record.name()));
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
        for record in records.iter().filter(|record| !ValueKey::is_reserved(record.name())) {
            if !own.contains(routing.of_value(&record.key())) {
                self.remove(record.name(), ValueChange::Deleted);
            }
        }
    }
}
