//! The actions of operators over HTTP. The log is the record that lasts. The latest actions are
//! also in memory, for the console.

use parking_lot::Mutex;
use switchboard_api::v1::AuditRecord;

use crate::limits::AUDIT_RECORDS_MAX;

/// The latest actions that this node has carried out or heard of.
#[derive(Default)]
pub struct AuditTrail {
    /// The newest first. The lock is held to add or copy records.
    records: Mutex<Vec<AuditRecord>>,
}

impl AuditTrail {
    /// Logs and remembers an action that this node has received.
    pub fn record(&self, record: AuditRecord) {
        let error = Some(record.error.as_str()).filter(|error| !error.is_empty());
        tracing::warn!(caller = record.caller, action = record.summary, error, "operator action");
        self.merge([record]);
    }

    /// Remembers the actions that other nodes report, so that they stay visible when a node dies.
    pub fn merge(&self, reported: impl IntoIterator<Item = AuditRecord>) {
        let mut records = self.records.lock();
        for record in reported {
            if !records.contains(&record) {
                let at = records.partition_point(|newer| newer.at_ms > record.at_ms);
                records.insert(at, record);
                records.truncate(AUDIT_RECORDS_MAX);
            }
        }
    }

    /// The newest first.
    pub fn records(&self) -> Vec<AuditRecord> {
        self.records.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_records_are_kept_once_each() {
        let trail = AuditTrail::default();
        let record = |at_ms| AuditRecord { at_ms, ..AuditRecord::default() };
        trail.merge((0..100).step_by(2).map(record));
        trail.merge((0..100).rev().map(record));
        let expected: Vec<_> = (0..100).rev().take(AUDIT_RECORDS_MAX).map(record).collect();
        assert_eq!(trail.records(), expected);
    }
}
