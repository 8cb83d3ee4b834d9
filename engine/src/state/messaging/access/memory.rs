//! Counts the memory of the access table. Each change adjusts the count by the records that it touches.

use std::{
    ops::{AddAssign, SubAssign},
    sync::Arc,
};

use bytes::Bytes;

use super::{
    AccessBucket, AccessTable, RecipientSet, StoredReport, debt_bytes, entry_bytes,
    list::AccessList, shares::ledger_bytes,
};
use crate::state::{
    StateMemory,
    memory::{allocation_bytes, tree_entry_bytes},
};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct AccessBytes {
    /// All records except the ledgers.
    pub(super) lists: u64,
    pub(super) ledgers: u64,
}

impl AddAssign for AccessBytes {
    fn add_assign(&mut self, other: Self) {
        self.lists += other.lists;
        self.ledgers += other.ledgers;
    }
}

impl SubAssign for AccessBytes {
    fn sub_assign(&mut self, other: Self) {
        self.lists -= other.lists;
        self.ledgers -= other.ledgers;
    }
}

fn list_bytes(user: &[u8], list: &AccessList) -> u64 {
    entry_bytes::<Arc<AccessList>>(user) + list.memory_bytes()
}

/// Counts the length and not the capacity, because a copy for a snapshot changes the capacity.
pub(super) fn recipient_bytes(user: &[u8], recipients: &RecipientSet) -> u64 {
    let capacity = recipients.0.len().next_power_of_two();
    entry_bytes::<RecipientSet>(user) + allocation_bytes(capacity * size_of::<u32>())
}

pub(super) fn report_bytes(reporter: &[u8], report: &StoredReport) -> u64 {
    tree_entry_bytes::<(Bytes, [u8; 16], StoredReport)>()
        + allocation_bytes(reporter.len())
        + allocation_bytes(report.content.len())
}

impl AccessBucket {
    pub(super) fn count_list_bytes(&self, user: &[u8]) -> u64 {
        self.lists.get(user).map_or(0, |list| list_bytes(user, list))
    }

    pub(super) fn count_user_bytes(&self, user: &[u8]) -> AccessBytes {
        let lists = self.count_list_bytes(user)
            + self.recipients.get(user).map_or(0, |recipients| recipient_bytes(user, recipients))
            + self.paid_at_ns.get(user).map_or(0, |_| debt_bytes(user))
            + self.old_revocations.count_user_bytes(user);
        let ledgers = self.ledgers.get(user).map_or(0, |ledgers| ledger_bytes(user, ledgers));
        AccessBytes { lists, ledgers }
    }

    pub(super) fn count_debts_and_ledgers(&self) -> AccessBytes {
        AccessBytes {
            lists: self.paid_at_ns.keys().map(|user| debt_bytes(user)).sum(),
            ledgers: self.ledgers.iter().map(|(user, ledgers)| ledger_bytes(user, ledgers)).sum(),
        }
    }

    pub(super) fn count_bytes(&self) -> AccessBytes {
        let mut bytes = self.count_debts_and_ledgers();
        for (user, list) in &self.lists {
            bytes.lists += list_bytes(user, list);
        }
        for (user, recipients) in &self.recipients {
            bytes.lists += recipient_bytes(user, recipients);
        }
        bytes.lists += self.old_revocations.count_bytes();
        bytes
    }
}

impl AccessTable {
    pub(in crate::state) fn memory(&self) -> StateMemory {
        let discard_bytes = self.discard_times.len() * size_of::<(u64, u64)>();
        StateMemory {
            lists: self.bytes.lists + discard_bytes as u64,
            messages: self.bytes.ledgers,
            ..StateMemory::default()
        }
    }

    /// Visits all records. Call it once a table has been decoded.
    pub(in crate::state) fn count_memory(&mut self) {
        self.bytes = AccessBytes { lists: self.count_report_bytes(), ledgers: 0 };
        for bucket in &self.buckets {
            self.bytes += bucket.count_bytes();
        }
    }

    pub(super) fn count_report_bytes(&self) -> u64 {
        self.reports.iter().map(|((reporter, _), report)| report_bytes(reporter, report)).sum()
    }
}
