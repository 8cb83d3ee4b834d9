//! The reports of users, which wait for the back end. They never expire.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use bytes::Bytes;

use super::AccessTable;
use crate::{
    CommandStatus, ShardRange,
    limits::{USER_REPORT_BYTES_MAX, USER_REPORTS_MAX},
    redacted::redacted_debug,
};

/// By reporter and id.
pub(super) type ReportsByKey = BTreeMap<(Bytes, [u8; 16]), StoredReport>;

/// A report that waits for the back end.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredReport {
    /// Log time, Unix milliseconds.
    pub received_at_ms: u64,
    /// The bytes of [`AccessCommand::AddReport`](crate::AccessCommand::AddReport).
    pub content: Bytes,
}

redacted_debug!(StoredReport { received_at_ms } redacted { content });

impl AccessTable {
    pub(super) fn add_report(
        &mut self,
        user: &[u8],
        id: [u8; 16],
        content: &[u8],
        received_at_ms: u64,
    ) -> CommandStatus {
        // User and content are copied, so that they do not keep the whole log entry in memory.
        let user = Bytes::copy_from_slice(user);
        if self.reports.contains_key(&(user.clone(), id)) {
            return CommandStatus::Ok;
        }
        let waiting = self.reports.range((user.clone(), [0; 16])..=(user.clone(), [u8::MAX; 16]));
        let bytes: usize = waiting.clone().map(|(_, report)| report.content.len()).sum();
        if waiting.count() >= USER_REPORTS_MAX || bytes + content.len() > USER_REPORT_BYTES_MAX {
            return CommandStatus::MailboxFull;
        }
        let report = StoredReport { received_at_ms, content: Bytes::copy_from_slice(content) };
        Arc::make_mut(&mut self.reports).insert((user, id), report);
        CommandStatus::Ok
    }

    pub(super) fn remove_report(&mut self, user: &Bytes, id: [u8; 16]) -> CommandStatus {
        Arc::make_mut(&mut self.reports).remove(&(user.clone(), id));
        CommandStatus::Ok
    }

    pub(crate) fn reports(
        &self,
        range: ShardRange,
        after: (Bytes, [u8; 16]),
        max: usize,
    ) -> Vec<StoredReport> {
        let later = self.reports.range((Bound::Excluded(after), Bound::Unbounded));
        let of_range = later.filter(|((reporter, _), _)| range.contains(reporter));
        of_range.take(max).map(|(_, report)| report.clone()).collect()
    }

    pub(crate) fn report_count(&self) -> usize {
        self.reports.len()
    }
}
