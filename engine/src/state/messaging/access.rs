//! The state that protects users from each other. It stands beside the user map, so that a user
//! pays memory only for the parts in use.
//!
//! | module | a user has this part |
//! |---|---|
//! | `list` | with an entry, a policy or a budget factor |
//! | `budgets` | recipients: after the first message; debts: until the budgets are full again |
//! | `shares` | while a mailbox is deep |
//! | `reports` | until the back end has removed them |
//! | `old_revocations` | from 30 days after a revocation until the user is erased |

mod budgets;
mod encode;
mod list;
mod old_revocations;
mod reports;
mod shares;

use std::{
    collections::{BTreeMap, VecDeque},
    hash::Hasher as _,
    sync::Arc,
};

use bytes::Bytes;
use siphasher::sip::SipHasher13;
use xxhash_rust::xxh3::xxh3_64;

use super::user_map::UserMap;
use crate::{
    AccessCommand, CommandStatus, ShardRange,
    limits::{BUDGETS, USER_BUCKETS},
    state::ApplyContext,
};

pub use list::{AccessMarks, AccessStatus, SenderAccess};
pub use reports::StoredReport;
pub(super) use shares::reserve_share;

type ByUser<T> = BTreeMap<Box<[u8]>, T>;

/// A clone shares the buckets, and a change copies only its own bucket. That makes snapshots cheap.
#[derive(Clone, Debug, Default)]
pub(crate) struct AccessTable {
    /// Empty until the first change.
    buckets: Vec<Arc<AccessBucket>>,
    reports: Arc<reports::ReportsByKey>,
    /// For each millisecond with discarded messages, the first of their seqs and the log time.
    discard_times: Arc<VecDeque<(u64, u64)>>,
}

#[derive(Clone, Debug, Default)]
struct AccessBucket {
    lists: ByUser<Arc<list::AccessList>>,
    recipients: ByUser<budgets::RecipientSet>,
    /// The log time at which each budget is full again.
    paid_at_ns: ByUser<[u64; BUDGETS]>,
    /// By device and kind of message.
    ledgers: ByUser<BTreeMap<(u16, u8), shares::SenderLedger>>,
    old_revocations: ByUser<old_revocations::OldRevocations>,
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
        bucket.forget_paid_debts(now_ms);
        bucket.ledgers.retain(|name, ledgers| {
            users.read(name, |user| {
                ledgers.retain(|(device, _), ledger| ledger.has_messages_in(user.mailbox(*device)));
            });
            !ledgers.is_empty()
        });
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
        let AccessBucket { lists, recipients, paid_at_ns, ledgers, old_revocations } =
            Arc::make_mut(bucket);
        lists.retain(|user, _| own.contains(user));
        recipients.retain(|user, _| own.contains(user));
        paid_at_ns.retain(|user, _| own.contains(user));
        ledgers.retain(|user, _| own.contains(user));
        old_revocations.retain(|user, _| own.contains(user));
    }

    pub(in crate::state) fn trim_reports(&mut self, own: ShardRange) {
        Arc::make_mut(&mut self.reports).retain(|(reporter, _), _| own.contains(reporter));
    }

    /// Removes the records of `user`. The user's reports stay, because they belong to the back end.
    pub(in crate::state) fn erase(&mut self, user: &[u8]) {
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
