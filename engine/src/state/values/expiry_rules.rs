//! The rules by which namespaces keep their expired values, and the totals of their notices.
//!
//! A rule is a record under a reserved name, so it is in checkpoints and in both halves of a split.
//! [`ExpiryRules`] is derived from the records. Readers use it without the lock of the table.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;
use parking_lot::RwLock;

use crate::{
    limits::{NOTICE_LIFETIME_MS_DEFAULT, NOTICE_MEMORY_DIVISOR},
    value::{DEADLINE_NAMESPACE, NEVER, NoticeName, ValueKey, ValueRecord},
};

/// The rule of the deadlines of messages. It has no record.
const DEADLINE_RULE: ExpiryRule =
    ExpiryRule { lifetime_ms: NOTICE_LIFETIME_MS_DEFAULT, since_ms: 0, has_hidden: false };

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExpiryRule {
    /// 0 if the rule was removed. It then stays only until its notices are freed.
    pub(crate) lifetime_ms: u64,
    /// Only a later expiry gives a notice. Notices up to this time are of a removed rule, and hidden.
    pub(crate) since_ms: u64,
    /// True while hidden notices wait to be freed.
    pub(super) has_hidden: bool,
}

impl ExpiryRule {
    pub(super) fn is_on(self) -> bool {
        self.lifetime_ms > 0
    }

    pub(super) fn to_record(self, namespace: &[u8], version: u64) -> ValueRecord {
        let data = [self.lifetime_ms, self.since_ms, self.has_hidden.into()].map(u64::to_le_bytes);
        let key = ValueKey::of_expiry_rule(namespace);
        ValueRecord::new(&key, version, NEVER, data.as_flattened(), None)
    }

    /// Also returns the namespace. `None` for any other record.
    pub(super) fn of_record(record: &ValueRecord) -> Option<(&[u8], Self)> {
        let namespace = ValueKey::namespace_of_expiry_rule(record.name())?;
        let numbers = record.data()?.as_chunks().0.first_chunk()?;
        let [lifetime_ms, since_ms, has_hidden] = numbers.map(u64::from_le_bytes);
        Some((namespace, Self { lifetime_ms, since_ms, has_hidden: has_hidden != 0 }))
    }
}

/// The rule of one namespace, and the totals of its notices. Hidden notices do not count.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NamespaceNotices {
    pub(crate) rule: ExpiryRule,
    pub(crate) count: u64,
    pub(crate) memory_bytes: u64,
}

#[derive(Default)]
pub(crate) struct ExpiryRules {
    /// True unless `by_namespace` is empty. So a shard without rules takes no lock.
    has_any: AtomicBool,
    /// True from the format on that has deadlines.
    keeps_deadlines: AtomicBool,
    /// It has the namespace of deadlines only while that has notices.
    by_namespace: RwLock<BTreeMap<Bytes, NamespaceNotices>>,
}

impl ExpiryRules {
    /// True if any rule has a record, or any deadline a notice.
    #[inline]
    pub(crate) fn has_any(&self) -> bool {
        self.has_any.load(Ordering::Acquire)
    }

    pub(crate) fn keep_deadlines(&self) {
        self.keeps_deadlines.store(true, Ordering::Release);
    }

    /// `None` unless the namespace keeps its expired values.
    #[inline]
    pub(crate) fn get(&self, namespace: &[u8]) -> Option<NamespaceNotices> {
        if let Some(stored) = self.get_stored(namespace) {
            return stored.rule.is_on().then_some(stored);
        }
        let has_rule = is_of_deadlines(namespace) && self.keeps_deadlines.load(Ordering::Acquire);
        has_rule.then(|| NamespaceNotices { rule: DEADLINE_RULE, ..NamespaceNotices::default() })
    }

    /// Also finds a removed rule.
    #[inline]
    pub(super) fn get_stored(&self, namespace: &[u8]) -> Option<NamespaceNotices> {
        if self.has_any() { self.by_namespace.read().get(namespace).copied() } else { None }
    }

    /// The namespaces that keep their expired values, in byte order.
    pub(crate) fn list(&self) -> Vec<Bytes> {
        let by_namespace = self.by_namespace.read();
        let with_rule = by_namespace.iter().filter(|(_, notices)| notices.rule.is_on());
        with_rule.map(|(namespace, _)| namespace.clone()).collect()
    }

    /// The number of rules that commands have set.
    pub(super) fn count(&self) -> usize {
        self.list().iter().filter(|namespace| !is_of_deadlines(namespace)).count()
    }

    /// True if the namespace refuses new values. `memory_bytes_max` is the limit for the shard's values.
    #[inline]
    pub(crate) fn has_too_many_notices(&self, namespace: &[u8], memory_bytes_max: u64) -> bool {
        let bytes_max = (memory_bytes_max / NOTICE_MEMORY_DIVISOR).max(1);
        self.get_stored(namespace).is_some_and(|notices| notices.memory_bytes >= bytes_max)
    }

    /// `None` forgets the namespace. A later [`ExpiryRule::since_ms`] must hide all its notices.
    pub(super) fn set(&self, namespace: &[u8], rule: Option<ExpiryRule>) {
        let mut by_namespace = self.by_namespace.write();
        let old = by_namespace.remove(namespace);
        if let Some(rule) = rule {
            let totals = old.filter(|old| old.rule.since_ms == rule.since_ms).unwrap_or_default();
            let notices = NamespaceNotices { rule, ..totals };
            by_namespace.insert(Bytes::copy_from_slice(namespace), notices);
        }
        self.has_any.store(!by_namespace.is_empty(), Ordering::Release);
    }

    pub(super) fn count_added(&self, name: NoticeName<'_>, memory_bytes: u64) {
        if is_of_deadlines(name.namespace) && self.get_stored(name.namespace).is_none() {
            self.set(name.namespace, Some(DEADLINE_RULE));
        }
        self.change_totals(name, |notices| {
            notices.count += 1;
            notices.memory_bytes += memory_bytes;
        });
    }

    pub(super) fn count_removed(&self, name: NoticeName<'_>, memory_bytes: u64) {
        self.change_totals(name, |notices| {
            notices.count = notices.count.saturating_sub(1);
            notices.memory_bytes = notices.memory_bytes.saturating_sub(memory_bytes);
        });
        if is_of_deadlines(name.namespace)
            && self.get_stored(name.namespace).is_some_and(|notices| notices.count == 0)
        {
            self.set(name.namespace, None);
        }
    }

    fn change_totals(&self, name: NoticeName<'_>, change: impl FnOnce(&mut NamespaceNotices)) {
        if let Some(notices) = self.by_namespace.write().get_mut(name.namespace)
            && name.expired_at_ms() > notices.rule.since_ms
        {
            change(notices);
        }
    }
}

#[inline]
fn is_of_deadlines(namespace: &[u8]) -> bool {
    namespace == DEADLINE_NAMESPACE.as_bytes()
}
