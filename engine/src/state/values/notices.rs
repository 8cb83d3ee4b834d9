//! Turns expired values into notices, and removes notices (`docs/design/shard.md#kept-expiries`).
//!
//! A notice is the expired record under a [reserved name](NoticeName), with a new expiry. So
//! checkpoints, snapshots and the hash of the state have it, and no call for values reaches it.

use super::{ScanDirection, expiry_rules::ExpiryRule, table::ValueTable};
use crate::{
    command::{AckNotices, CommandStatus, SetExpiryRule},
    limits::EXPIRY_RULES_MAX,
    value::{EpochGuard, NameRange, NoticeName, ValueChange, ValueKey, ValueRecord},
};

impl ValueTable {
    /// Keeps a value that was just removed, if its namespace has a rule and the value has expired.
    pub(super) fn make_notice(&mut self, removed: &ValueRecord) {
        if ValueKey::is_reserved(removed.name()) {
            return;
        }
        let Some(notices) = self.index.rules.get(ValueKey::namespace_of(removed.name())) else {
            return;
        };
        let was_flushed_in_time = self.flushes.hide(removed) && !self.expired_before_flush(removed);
        if removed.expires_at_ms() <= notices.rule.since_ms || was_flushed_in_time {
            return;
        }
        // Counted from the expiry, the lifetime could end while the store is down.
        let until_ms = self.now_ms.saturating_add(notices.rule.lifetime_ms);
        let notice = removed.with_name(&NoticeName::build(removed), until_ms);
        self.insert(notice.clone());
        self.watchers.notify(ValueChange::Written, &notice, self.date_offset_ms);
    }

    /// False for any other record, and for a notice of a removed rule.
    pub(super) fn is_visible_notice(&self, record: &ValueRecord) -> bool {
        NoticeName::parse(record.name()).is_some_and(|name| {
            let notices = self.index.rules.get(name.namespace);
            notices.is_some_and(|notices| name.expired_at_ms() > notices.rule.since_ms)
        })
    }

    /// True if the namespace refuses new values. `memory_bytes_max` is the limit for the shard's values.
    pub(crate) fn has_too_many_notices(&self, namespace: &[u8], memory_bytes_max: u64) -> bool {
        self.index.rules.has_too_many_notices(namespace, memory_bytes_max)
    }

    #[inline(never)]
    pub(in crate::state) fn set_expiry_rule(
        &mut self,
        command: &SetExpiryRule,
        version: u64,
    ) -> CommandStatus {
        let SetExpiryRule { ref namespace, lifetime_ms, .. } = *command;
        let old = self.index.rules.get_stored(namespace).unwrap_or_default().rule;
        let mut new = ExpiryRule { lifetime_ms, ..old };
        if new == old {
            return CommandStatus::Ok;
        }
        if !old.is_on() {
            if self.index.rules.count() >= EXPIRY_RULES_MAX {
                return CommandStatus::TooLarge;
            }
            new.since_ms = old.since_ms.max(self.now_ms);
        }
        if !new.is_on()
            && let Some(newest_ms) = self.find_newest_expiry_ms(namespace)
        {
            new.since_ms = old.since_ms.max(newest_ms);
            new.has_hidden = true;
        }
        self.store_rule(namespace, new, version);
        CommandStatus::Ok
    }

    /// It can lie after log time, because a step has a time of its own.
    fn find_newest_expiry_ms(&self, namespace: &[u8]) -> Option<u64> {
        let all = NameRange::with_prefix(NoticeName::prefix(namespace).name());
        let newest = self.index.list(&all, ScanDirection::Backward, 1).pop()?;
        NoticeName::parse(newest.name()).map(NoticeName::expired_at_ms)
    }

    fn store_rule(&mut self, namespace: &[u8], rule: ExpiryRule, version: u64) {
        let record = rule.to_record(namespace, version);
        if rule.is_on() || rule.has_hidden {
            self.insert(record);
        } else {
            self.remove(record.name(), ValueChange::Deleted);
        }
        self.load_rule(namespace, rule);
    }

    pub(super) fn load_rule(&mut self, namespace: &[u8], rule: ExpiryRule) {
        let has_record = rule.is_on() || rule.has_hidden;
        self.index.rules.set(namespace, has_record.then_some(rule));
        if rule.has_hidden {
            self.notices.with_hidden.insert(namespace.into());
        } else {
            self.notices.with_hidden.remove(namespace);
        }
    }

    /// Frees the next `max` notices of a removed rule.
    pub(super) fn free_hidden_notices(&mut self, max: usize) {
        let Some(namespace) = self.notices.with_hidden.first().cloned() else { return };
        let rule = self.index.rules.get_stored(&namespace).unwrap_or_default().rule;
        let hidden = NoticeName::range_until(&namespace, rule.since_ms);
        if self.remove_first(&hidden, max) < max {
            let record = self.index.get(&ValueKey::of_expiry_rule(&namespace));
            let version = record.map_or(0, |record| record.version());
            self.store_rule(&namespace, ExpiryRule { has_hidden: false, ..rule }, version);
        }
    }

    #[inline(never)]
    pub(in crate::state) fn ack_notices(&mut self, command: &AckNotices) {
        for id in &command.ids {
            let prefix = NoticeName::prefix_of_id(&command.namespace, *id);
            self.remove_first(&NameRange::with_prefix(prefix.name()), 1);
        }
    }

    /// Removes the values and the notices of a user. An expired value gives no notice.
    ///
    /// It takes one step. The share of the memory that notices may take bounds their number.
    pub(crate) fn erase_user(&mut self, user: &[u8], now_ms: u64) {
        self.remove_each(&ValueKey::of_user(user), now_ms, Self::remove_without_notice);
        for id in self.notices.list_for_user(user) {
            let guard = &EpochGuard::pin();
            let is_own = self.index.cells.load(id, guard).is_some_and(|block| {
                NoticeName::parse(block.name()).is_some_and(|name| name.user == user)
            });
            if is_own {
                self.take_out(id, ValueChange::Deleted, guard);
            }
        }
    }

    /// The notice that a large value has become. The value may have got another expiry before.
    pub(super) fn find_notice_with_body(&self, value: &ValueRecord) -> Option<ValueRecord> {
        let guard = &EpochGuard::pin();
        let ids = self.notices.list_for_body(value)?;
        let mut blocks = ids.into_iter().filter_map(|id| self.index.cells.load(id, guard));
        let block = blocks.find(|block| block.location() == value.location())?;
        Some(ValueRecord::read(&block))
    }
}
