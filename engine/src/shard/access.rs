//! Reads of access lists, budgets and reports.

use bytes::Bytes;
use siphasher::sip128::SipHasher24;

use super::Shard;
use crate::{AccessMarks, AccessPolicy, AccessStatus, SenderAccess, ShardRange, StoredReport};

impl Shard {
    /// How `user` treats a message of `sender`. `default` applies if the user has no policy.
    #[must_use]
    pub fn sender_access(&self, user: &[u8], sender: &[u8], default: AccessPolicy) -> SenderAccess {
        self.state.load().read_access(|table| table.sender_access(user, sender, Some(default)))
    }

    /// Whether `user` has muted `sender`.
    #[must_use]
    pub fn is_muted(&self, user: &[u8], sender: &[u8]) -> bool {
        self.state.load().read_access(|table| table.is_muted(user, sender))
    }

    /// The user's settings, and the debts that remain at `now_ms`.
    #[must_use]
    pub fn access_status(&self, user: &[u8], now_ms: u64) -> AccessStatus {
        self.state.load().read_access(|table| table.status(user, now_ms))
    }

    /// Up to `max` entries of the user's list whose names sort after `after`, ascending.
    #[must_use]
    pub fn access_list(&self, user: &[u8], after: &[u8], max: usize) -> Vec<(Bytes, AccessMarks)> {
        self.state().read_access(|table| table.entries(user, after, max))
    }

    /// Up to `max` reports whose reporter and id sort after `after`, ascending.
    #[must_use]
    pub fn reports(&self, after: (Bytes, [u8; 16]), max: usize) -> Vec<StoredReport> {
        self.reports_in(self.range(), after, max)
    }

    /// Like [`Self::reports`], for the reporters in `range`.
    #[must_use]
    pub fn reports_in(
        &self,
        range: ShardRange,
        after: (Bytes, [u8; 16]),
        max: usize,
    ) -> Vec<StoredReport> {
        self.state().read_access(|table| table.reports(range, after, max))
    }

    /// Number of reports that wait for the back end.
    #[must_use]
    pub fn report_count(&self) -> usize {
        self.state().read_access(|table| table.report_count())
    }

    /// A secret for the tags of messages. It is the same on all replicas and in backups, and never
    /// changes.
    #[must_use]
    pub fn franking_secret(&self) -> [u8; 16] {
        SipHasher24::new_with_key(&self.state().header().dedup_key).hash(b"franking").as_bytes()
    }
}
