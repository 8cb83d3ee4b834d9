//! The state that protects users from each other. It stands beside the user map, so that a user
//! pays memory only for the parts in use.
//!
//! | part | a user has it |
//! |---|---|
//! | access list (`list`) | with an entry, a policy or a budget factor |
//! | recipients | after the first message |
//! | debts | until the budgets are full again |
//! | ledgers of senders (`shares`) | while a mailbox is deep |
//! | reports | until the back end has removed them; they never expire |
//! | old revocations (`old_revocations`) | from 30 days after a revocation until the user is erased |
//!
//! An *old revocation* is the date of a revocation that has left the table of recent ones. It keeps
//! out a login token that lives longer than an entry of that table.

mod encode;
mod list;
mod memory;
mod old_revocations;
mod shares;

use std::{
    collections::{BTreeMap, VecDeque},
    hash::Hasher as _,
    ops::Bound,
    sync::Arc,
};

use bytes::Bytes;
use siphasher::sip::SipHasher13;
use xxhash_rust::xxh3::xxh3_64;

use self::memory::{AccessBytes, recipient_bytes, report_bytes};
use super::user_map::UserMap;
use crate::{
    command::{AccessCommand, AccessMark, BudgetCharge, CommandStatus, ShardRange},
    limits::{
        BUDGETS, DEBT_MS_MAX, NEW_RECIPIENTS_BUDGET, RECIPIENTS_MAX, USER_BUCKETS,
        USER_REPORT_BYTES_MAX, USER_REPORTS_MAX,
    },
    redacted::redacted_debug,
    state::{
        ApplyContext,
        memory::{allocation_bytes, tree_entry_bytes},
    },
};

pub use list::{AccessMarks, AccessStatus, SenderAccess};
pub(super) use shares::reserve_share;

type ByUser<T> = BTreeMap<Box<[u8]>, T>;

/// A clone shares the buckets, and a change copies only its own bucket. That makes snapshots cheap.
#[derive(Clone, Debug, Default)]
pub(crate) struct AccessTable {
    /// Empty until the first change.
    buckets: Vec<Arc<AccessBucket>>,
    reports: Arc<ReportsByKey>,
    /// For each millisecond with discarded messages, the first of their seqs and the log time.
    discard_times: Arc<VecDeque<(u64, u64)>>,
    /// The memory of the buckets and the reports.
    bytes: AccessBytes,
}

#[derive(Clone, Debug, Default)]
struct AccessBucket {
    lists: ByUser<Arc<list::AccessList>>,
    recipients: ByUser<RecipientSet>,
    /// The log time at which each budget is full again.
    paid_at_ns: ByUser<[u64; BUDGETS]>,
    /// By device and kind of message.
    ledgers: ByUser<BTreeMap<(u16, u8), shares::SenderLedger>>,
    old_revocations: old_revocations::OldRevocations,
}

impl AccessTable {
    #[inline(never)]
    pub(in crate::state) fn apply(
        &mut self,
        context: &ApplyContext,
        user: &Bytes,
        command: &AccessCommand,
    ) -> CommandStatus {
        match command {
            AccessCommand::Change(change) => self.change(user, change, context.position.get()),
            AccessCommand::Charge(charge) => {
                self.charge(&context.dedup_key, user, charge, context.now_ms)
            }
            AccessCommand::AddReport(id, report) => {
                self.add_report(user, *id, report, context.unix_ms)
            }
            AccessCommand::RemoveReport(id) => self.remove_report(user, *id),
        }
    }

    /// Frees the paid debts and the finished ledgers of one bucket.
    pub(super) fn clean_bucket(&mut self, index: usize, now_ms: u64, users: &UserMap) {
        let Some(bucket) = self.buckets.get_mut(index) else { return };
        if bucket.paid_at_ns.is_empty() && bucket.ledgers.is_empty() {
            return;
        }
        let bucket = Arc::make_mut(bucket);
        self.bytes -= bucket.count_debts_and_ledgers();
        bucket.forget_paid_debts(now_ms);
        bucket.ledgers.retain(|name, ledgers| {
            users.read(name, |user| {
                ledgers.retain(|(device, _), ledger| ledger.has_messages_in(user.mailbox(*device)));
            });
            !ledgers.is_empty()
        });
        self.bytes += bucket.count_debts_and_ledgers();
    }

    pub(in crate::state) fn is_unused(&self) -> bool {
        self.buckets.is_empty() && self.reports.is_empty()
    }

    fn bucket(&self, user: &[u8]) -> Option<&AccessBucket> {
        if self.buckets.is_empty() {
            return None;
        }
        self.buckets.get(bucket_of(user)).map(Arc::as_ref)
    }

    fn bucket_mut(&mut self, user: &[u8]) -> &mut AccessBucket {
        if self.buckets.is_empty() {
            self.buckets.resize(USER_BUCKETS, Arc::default());
        }
        Arc::make_mut(&mut self.buckets[bucket_of(user)])
    }

    pub(in crate::state) fn trim_bucket(&mut self, index: usize, own: ShardRange) {
        let Some(bucket) = self.buckets.get_mut(index) else { return };
        self.bytes -= bucket.count_bytes();
        let AccessBucket { lists, recipients, paid_at_ns, ledgers, old_revocations } =
            Arc::make_mut(bucket);
        lists.retain(|user, _| own.contains(user));
        recipients.retain(|user, _| own.contains(user));
        paid_at_ns.retain(|user, _| own.contains(user));
        ledgers.retain(|user, _| own.contains(user));
        old_revocations.trim(own);
        self.bytes += bucket.count_bytes();
    }

    pub(in crate::state) fn trim_reports(&mut self, own: ShardRange) {
        self.bytes.lists -= self.count_report_bytes();
        Arc::make_mut(&mut self.reports).retain(|(reporter, _), _| own.contains(reporter));
        self.bytes.lists += self.count_report_bytes();
    }

    /// Removes the records of `user`. The user's reports stay, because they belong to the back end.
    pub(in crate::state) fn erase(&mut self, user: &[u8]) {
        let freed = self.bucket(user).map(|bucket| bucket.count_user_bytes(user));
        self.bytes -= freed.unwrap_or_default();
        let AccessBucket { lists, recipients, paid_at_ns, ledgers, old_revocations } =
            self.bucket_mut(user);
        lists.remove(user);
        recipients.remove(user);
        paid_at_ns.remove(user);
        ledgers.remove(user);
        old_revocations.remove(user);
    }
}

/// A user must be in the same bucket on all replicas, because they clean up the buckets in order.
fn bucket_of(user: &[u8]) -> usize {
    (xxh3_64(user) % USER_BUCKETS as u64) as usize
}

/// Stands for `other` in the records of `owner`. The lowest bit is 0, and free for a flag. The key
/// is secret, so no user can choose a name that passes for another one.
fn hash_other_user(key: &[u8; 16], owner: &[u8], other: &[u8]) -> u32 {
    let mut hasher = SipHasher13::new_with_key(key);
    hasher.write(&[owner.len() as u8]);
    hasher.write(owner);
    hasher.write(other);
    hasher.finish() as u32 & !1
}

impl AccessTable {
    /// Records when a message of a blocked sender was discarded.
    ///
    /// The reply to a repeated message has the time of the original, which usually comes from the
    /// mailbox. Without that time, a sender would notice the block.
    pub(in crate::state) fn record_discard(&mut self, context: &ApplyContext) {
        let times = Arc::make_mut(&mut self.discard_times);
        let rules = &context.rules;
        // The dedup window forgets its ids in slices, so it keeps some beyond the horizon.
        let oldest_ms = context.now_ms.saturating_sub(rules.dedup_horizon_ms.saturating_mul(2));
        let excess = times.len().saturating_sub(rules.dedup_ids_max as usize);
        times.drain(..times.partition_point(|(_, at_ms)| *at_ms < oldest_ms).max(excess));
        if times.back().is_none_or(|(_, at_ms)| *at_ms != context.now_ms) {
            times.push_back((context.position.get(), context.now_ms));
        }
    }

    /// When the message `seq` was discarded, or 0 if that time is forgotten.
    pub(in crate::state) fn discarded_at_ms(&self, seq: u64) -> u64 {
        let index = self.discard_times.partition_point(|(first, _)| *first <= seq).checked_sub(1);
        index.and_then(|index| self.discard_times.get(index)).map_or(0, |(_, at_ms)| *at_ms)
    }
}

/// Hashes of users, ascending. The lowest bit is set if the owner has written to the user.
#[derive(Clone, Debug, Default)]
struct RecipientSet(Vec<u32>);

impl RecipientSet {
    /// Returns whether the recipient is new.
    fn insert(&mut self, hash: u32, has_written: bool) -> bool {
        let found = self.0.binary_search_by_key(&hash, |entry| entry & !1);
        let entry = hash | u32::from(has_written);
        let len = self.0.len();
        match found {
            Ok(index) => self.0[index] |= entry,
            // Other users can cause automatic messages, so these never displace a recipient.
            Err(_) if !has_written && len >= RECIPIENTS_MAX / 2 => {}
            // The neighbour in the order of hashes is a random choice.
            Err(index) if len >= RECIPIENTS_MAX => self.0[index.min(len - 1)] = entry,
            Err(index) => self.0.insert(index, entry),
        }
        found.is_err()
    }
}

impl AccessTable {
    fn charge(
        &mut self,
        key: &[u8; 16],
        user: &[u8],
        charge: &BudgetCharge,
        now_ms: u64,
    ) -> CommandStatus {
        let factor = self.list(user).map_or(1, |list| list.budget_factor.max(1));
        let bucket = self.bucket_mut(user);
        let mut new_recipients = 0;
        let mut added_bytes = 0;
        if !charge.recipients.is_empty() {
            let known = bucket.recipients.entry(user.into()).or_insert_with(|| {
                added_bytes += recipient_bytes(user, &RecipientSet::default());
                RecipientSet::default()
            });
            let bytes_before = recipient_bytes(user, known);
            for (recipient, has_written) in &charge.recipients {
                let hash = hash_other_user(key, user, recipient);
                new_recipients += u64::from(known.insert(hash, *has_written));
            }
            added_bytes += recipient_bytes(user, known) - bytes_before;
        }
        let mut costs_ns = charge.costs_ns;
        let cost_ns = &mut costs_ns[NEW_RECIPIENTS_BUDGET];
        *cost_ns = cost_ns.saturating_mul(new_recipients);
        let now_ns = to_ns(now_ms);
        let latest_ns = to_ns(now_ms.saturating_add(DEBT_MS_MAX));
        let paid_at_ns = bucket.paid_at_ns.entry(user.into()).or_insert_with(|| {
            added_bytes += debt_bytes(user);
            [0; BUDGETS]
        });
        for (at_ns, cost_ns) in paid_at_ns.iter_mut().zip(costs_ns).filter(|(_, cost)| *cost > 0) {
            *at_ns = now_ns.max(*at_ns).saturating_add(cost_ns / u64::from(factor)).min(latest_ns);
        }
        self.bytes.lists += added_bytes;
        CommandStatus::Ok
    }

    fn debts_ns(&self, user: &[u8], now_ms: u64) -> [u64; BUDGETS] {
        let paid_at_ns = self.bucket(user).and_then(|bucket| bucket.paid_at_ns.get(user));
        paid_at_ns.copied().unwrap_or_default().map(|at_ns| at_ns.saturating_sub(to_ns(now_ms)))
    }

    /// A stranger is a user whom `user` has neither allowed nor written to.
    pub(in crate::state) fn is_stranger(&self, key: &[u8; 16], user: &[u8], other: &[u8]) -> bool {
        let recipients = self.bucket(user).and_then(|bucket| bucket.recipients.get(user));
        let entry = hash_other_user(key, user, other) | 1;
        user != other
            && recipients.is_none_or(|known| known.0.binary_search(&entry).is_err())
            && self.list(user).is_none_or(|list| !list.marks(other).has(AccessMark::Allowed))
    }
}

impl AccessBucket {
    fn forget_paid_debts(&mut self, now_ms: u64) {
        self.paid_at_ns.retain(|_, times| times.iter().any(|at_ns| *at_ns > to_ns(now_ms)));
    }
}

fn to_ns(ms: u64) -> u64 {
    ms.saturating_mul(1_000_000)
}

/// By reporter and id.
type ReportsByKey = BTreeMap<(Bytes, [u8; 16]), StoredReport>;

/// A report that waits for the back end.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredReport {
    /// Log time, Unix milliseconds.
    pub received_at_ms: u64,
    /// The bytes of [`AccessCommand::AddReport`].
    pub content: Bytes,
}

redacted_debug!(StoredReport { received_at_ms } redacted { content });

impl AccessTable {
    fn add_report(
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
        self.bytes.lists += report_bytes(&user, &report);
        Arc::make_mut(&mut self.reports).insert((user, id), report);
        CommandStatus::Ok
    }

    fn remove_report(&mut self, user: &Bytes, id: [u8; 16]) -> CommandStatus {
        if let Some(report) = Arc::make_mut(&mut self.reports).remove(&(user.clone(), id)) {
            self.bytes.lists -= report_bytes(user, &report);
        }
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

/// The entry of `user` in a map of a bucket, without what its value points to.
fn entry_bytes<T>(user: &[u8]) -> u64 {
    tree_entry_bytes::<(Box<[u8]>, T)>() + allocation_bytes(user.len())
}

fn debt_bytes(user: &[u8]) -> u64 {
    entry_bytes::<[u64; BUDGETS]>(user)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recipients_are_bounded_and_automatic_messages_displace_none() {
        let mut set = RecipientSet::default();
        let mut hashes = (0..2 * RECIPIENTS_MAX as u32).map(|n| n.wrapping_mul(0x9e37_79b1) << 2);
        assert!(hashes.clone().all(|hash| set.insert(hash, true) && !set.insert(hash, false)));
        assert!(set.0.len() == RECIPIENTS_MAX && set.0.is_sorted());
        let before = set.0.clone();
        assert!(hashes.all(|hash| set.insert(hash | 2, false)));
        assert_eq!(set.0, before);
    }
}
