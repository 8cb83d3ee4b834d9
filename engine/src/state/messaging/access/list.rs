//! A user's access list and settings, and what they mean for a sender.

use std::{ops::Bound, sync::Arc};

use bytes::Bytes;

use super::{AccessTable, ByUser, debt_bytes};
use crate::{
    command::{AccessChange, AccessMark, AccessPolicy, CommandStatus},
    limits::BUDGETS,
    state::memory::{allocation_bytes, tree_bytes},
};

const MARKS: [AccessMark; 4] =
    [AccessMark::Blocked, AccessMark::Allowed, AccessMark::Forbidden, AccessMark::Muted];

/// The marks of one user in an access list.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AccessMarks(pub(super) u8);

impl AccessMarks {
    /// Whether the mark is set.
    #[must_use]
    pub fn has(self, mark: AccessMark) -> bool {
        self.0 & mark.to_u8() != 0
    }
}

/// How a user treats a sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SenderAccess {
    /// Messages are stored.
    Granted,
    /// Messages are accepted and discarded.
    Blocked,
    /// Messages are refused.
    NotAllowed,
}

/// The settings and the budgets of a user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessStatus {
    /// The position of the last change; 0 if the user has no entry and no setting.
    pub version: u64,
    /// Who may write to the user.
    pub policy: AccessPolicy,
    /// Whether any user is blocked or forbidden.
    pub excludes_users: bool,
    /// Divides the user's costs; at least 1.
    pub budget_factor: u32,
    /// The time until each budget is full again.
    pub debts_ns: [u64; BUDGETS],
}

#[derive(Clone, Debug, Default)]
pub(super) struct AccessList {
    pub(super) version: u64,
    pub(super) policy: AccessPolicy,
    /// 0 stands for 1.
    pub(super) budget_factor: u32,
    /// Each user has at least one mark.
    pub(super) entries: ByUser<AccessMarks>,
    /// The number of users with each of [`MARKS`].
    counts: [u32; MARKS.len()],
    /// The memory of the names in `entries`.
    name_bytes: u64,
}

impl AccessList {
    pub(super) fn marks(&self, user: &[u8]) -> AccessMarks {
        self.entries.get(user).copied().unwrap_or_default()
    }

    pub(super) fn set_marks(&mut self, user: &[u8], marks: AccessMarks) {
        let old = match marks {
            AccessMarks(0) => self.entries.remove(user),
            marks => self.entries.insert(user.into(), marks),
        };
        if marks.0 != 0 {
            self.name_bytes += allocation_bytes(user.len());
        }
        if old.is_some() {
            self.name_bytes -= allocation_bytes(user.len());
        }
        for (count, mark) in self.counts.iter_mut().zip(MARKS) {
            *count += u32::from(marks.has(mark));
            *count -= u32::from(old.unwrap_or_default().has(mark));
        }
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        let entry_bytes = tree_bytes::<(Box<[u8]>, AccessMarks)>(self.entries.len());
        allocation_bytes(size_of::<Self>()) + entry_bytes + self.name_bytes
    }

    fn apply(&mut self, change: &AccessChange, position: u64) -> CommandStatus {
        let counts_before = self.counts;
        let mut undo = Vec::new();
        for (user, mark, is_set) in &change.marks {
            let old = self.marks(user);
            if old.has(*mark) != *is_set {
                self.set_marks(user, AccessMarks(old.0 ^ mark.to_u8()));
                undo.push((user, old));
            }
        }
        let mut counts = self.counts.into_iter().zip(counts_before);
        if counts.any(|(count, before)| count > before.max(change.users_max)) {
            for (user, marks) in undo.into_iter().rev() {
                self.set_marks(user, marks);
            }
            return CommandStatus::TooLarge;
        }
        let policy = change.policy.unwrap_or(self.policy);
        if !undo.is_empty() || policy != self.policy {
            self.version = position;
        }
        self.policy = policy;
        if change.budget_factor > 0 {
            self.budget_factor = change.budget_factor;
        }
        CommandStatus::Ok
    }
}

impl AccessTable {
    pub(super) fn list(&self, user: &[u8]) -> Option<&AccessList> {
        self.bucket(user)?.lists.get(user).map(Arc::as_ref)
    }

    pub(super) fn change(
        &mut self,
        user: &[u8],
        change: &AccessChange,
        position: u64,
    ) -> CommandStatus {
        let bucket = self.bucket_mut(user);
        let mut freed_bytes = bucket.count_list_bytes(user);
        let list = Arc::make_mut(bucket.lists.entry(user.into()).or_default());
        let status = list.apply(change, position);
        if list.entries.is_empty() && list.policy == AccessPolicy::Unset && list.budget_factor <= 1
        {
            bucket.lists.remove(user);
        }
        let forgives_debts = status == CommandStatus::Ok && change.budget_factor > 0;
        if forgives_debts && bucket.paid_at_ns.remove(user).is_some() {
            freed_bytes += debt_bytes(user);
        }
        let added_bytes = bucket.count_list_bytes(user);
        self.bytes.lists = self.bytes.lists + added_bytes - freed_bytes;
        status
    }

    /// Without a `default_policy`, no policy applies, and only blocked and forbidden users are kept
    /// out.
    pub(crate) fn sender_access(
        &self,
        user: &[u8],
        sender: &[u8],
        default_policy: Option<AccessPolicy>,
    ) -> SenderAccess {
        let list = self.list(user);
        let marks = list.map(|list| list.marks(sender)).unwrap_or_default();
        let own_policy = list.map(|list| list.policy).filter(|it| *it != AccessPolicy::Unset);
        let policy = default_policy.map(|default| own_policy.unwrap_or(default));
        let lacks_permission =
            policy == Some(AccessPolicy::AllowedOnly) && !marks.has(AccessMark::Allowed);
        // A refusal comes before a block, so that a block never changes what the sender sees.
        if user == sender {
            SenderAccess::Granted
        } else if lacks_permission || marks.has(AccessMark::Forbidden) {
            SenderAccess::NotAllowed
        } else if marks.has(AccessMark::Blocked) {
            SenderAccess::Blocked
        } else {
            SenderAccess::Granted
        }
    }

    pub(crate) fn is_muted(&self, user: &[u8], sender: &[u8]) -> bool {
        self.list(user).is_some_and(|list| list.marks(sender).has(AccessMark::Muted))
    }

    pub(crate) fn status(&self, user: &[u8], now_ms: u64) -> AccessStatus {
        let no_list = AccessList::default();
        let list = self.list(user).unwrap_or(&no_list);
        let [blocked, _, forbidden, _] = list.counts;
        AccessStatus {
            version: list.version,
            policy: list.policy,
            excludes_users: blocked > 0 || forbidden > 0,
            budget_factor: list.budget_factor.max(1),
            debts_ns: self.debts_ns(user, now_ms),
        }
    }

    pub(crate) fn entries(
        &self,
        user: &[u8],
        after: &[u8],
        max: usize,
    ) -> Vec<(Bytes, AccessMarks)> {
        let Some(list) = self.list(user) else { return Vec::new() };
        let later = list.entries.range::<[u8], _>((Bound::Excluded(after), Bound::Unbounded));
        later.take(max).map(|(user, marks)| (Bytes::copy_from_slice(user), *marks)).collect()
    }
}
