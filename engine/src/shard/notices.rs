//! Reads of the notices of expired values. They write nothing to the log, and go by log time.

use std::{iter, ops::Bound, time::Duration};

use bytes::Bytes;

use super::{FetchError, Shard};
use crate::{
    budget::Urgency,
    command::Command,
    limits::{ACKED_NOTICES_MAX, EXPIRED_VALUES_PER_PACED_COMMAND},
    state::{ScanDirection, ValueSubscription},
    value::{NameRange, NoticeId, NoticeInfo, NoticeName, Value, ValueChange, ValueInfo},
};

/// Under load, an entry deletes one notice for each such part of its commit. A worker then gets about
/// the same rate on any disk.
const COMMIT_TIME_PER_ACKED_NOTICE: Duration = Duration::from_micros(6);

/// Notices of one namespace, oldest first.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct NoticePage {
    /// A page can be empty although more notices follow.
    pub notices: Vec<NoticeInfo>,
    /// The listing has to continue after this id. `None` at the end.
    pub next_after: Option<NoticeId>,
}

/// The rule of a namespace in one shard, and the totals of its notices. After a split, the totals include
/// the other half until that is trimmed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExpiryRuleStatus {
    /// The namespace that keeps its expired values.
    pub namespace: Bytes,
    /// How long a new notice waits for its acknowledgement.
    pub lifetime_ms: u64,
    /// The number of notices.
    pub notices: u64,
    /// What the notices count against their share of the memory. A large value counts whole.
    pub memory_bytes: u64,
    /// When the value of the oldest notice has expired, in log time.
    pub oldest_expired_at_ms: Option<u64>,
}

impl Shard {
    /// True if any namespace has a rule, or any deadline of a message has a notice.
    #[must_use]
    #[inline]
    pub fn has_expiry_rules(&self) -> bool {
        self.state.load().values.index.rules.has_any()
    }

    /// True if the namespace keeps its expired values.
    #[must_use]
    #[inline]
    pub fn has_expiry_rule(&self, namespace: &[u8]) -> bool {
        self.state.load().values.index.rules.get(namespace).is_some()
    }

    /// True if the namespace refuses new values. `memory_bytes_max` is the limit for the shard's values.
    #[must_use]
    pub fn has_too_many_notices(&self, namespace: &[u8], memory_bytes_max: u64) -> bool {
        self.is_marked_full(namespace)
            || self
                .state
                .load()
                .values
                .index
                .rules
                .has_too_many_notices(namespace, memory_bytes_max)
    }

    /// Names the namespaces whose notices have reached their limit in several shards together. This
    /// is no replicated state: only a leader reads it, before it proposes a write.
    pub fn mark_full_namespaces(&self, namespaces: Vec<Bytes>) {
        *self.full_namespaces.lock() = namespaces;
    }

    /// True if the namespace has a rule, and is [marked](Self::mark_full_namespaces).
    #[must_use]
    pub fn is_marked_full(&self, namespace: &[u8]) -> bool {
        self.has_expiry_rule(namespace)
            && self.full_namespaces.lock().iter().any(|full| full == namespace)
    }

    /// `None` if the namespace has no rule.
    #[must_use]
    pub fn expiry_rule(&self, namespace: &[u8]) -> Option<ExpiryRuleStatus> {
        let state = self.state();
        let totals = state.values.index.rules.get(namespace)?;
        let range = NoticeName::range_after(namespace, totals.rule.since_ms, Bound::Unbounded);
        let oldest = state.values.scan(&range, ScanDirection::Forward, 1).values.pop();
        let oldest_name = oldest.as_ref().and_then(|oldest| NoticeName::parse(oldest.0.name()));
        Some(ExpiryRuleStatus {
            namespace: Bytes::copy_from_slice(namespace),
            lifetime_ms: totals.rule.lifetime_ms,
            notices: totals.count,
            memory_bytes: totals.memory_bytes,
            oldest_expired_at_ms: oldest_name.map(NoticeName::expired_at_ms),
        })
    }

    /// How many notices this replica has dropped at the end of their lifetime, since it was opened or
    /// imported.
    #[must_use]
    pub fn count_dropped_notices(&self) -> u64 {
        self.state().values.table.lock().dropped_notices
    }

    /// In the order of the namespaces. That of deadlines is listed only while it has notices.
    #[must_use]
    pub fn list_expiry_rules(&self) -> Vec<ExpiryRuleStatus> {
        let namespaces = self.state().values.index.rules.list();
        namespaces.iter().filter_map(|namespace| self.expiry_rule(namespace)).collect()
    }

    /// Up to `max` notices that the shard owns. `None` if the namespace has no rule.
    ///
    /// A new notice can have a lower id than one that was listed. [`Self::watch_notices`] reports it.
    #[must_use]
    pub fn list_notices(
        &self,
        namespace: &[u8],
        from: Bound<NoticeId>,
        max: usize,
    ) -> Option<NoticePage> {
        let since_ms = self.state.load().values.index.rules.get(namespace)?.rule.since_ms;
        Some(self.read_notices(&NoticeName::range_after(namespace, since_ms, from), max))
    }

    /// The notice with this id, if [`Self::list_notices`] would list it.
    #[must_use]
    pub fn find_notice(&self, namespace: &[u8], id: NoticeId) -> Option<NoticeInfo> {
        let mut page = self.list_notices(namespace, Bound::Included(id), 1)?;
        page.notices.pop().filter(|notice| notice.id() == id)
    }

    fn read_notices(&self, range: &NameRange, max: usize) -> NoticePage {
        let state = self.state();
        let now_ms = state.log_time_ms();
        let page = state.values.scan(range, ScanDirection::Forward, max);
        let mut notices = Vec::from_iter(page.values.into_iter().filter_map(NoticeInfo::of_record));
        let next_after = if page.more { notices.last().map(NoticeInfo::id) } else { None };
        notices.retain(|notice| {
            notice.stored().0.expires_at_ms() > now_ms && state.owns_notice(notice.id())
        });
        NoticePage { notices, next_after }
    }

    /// Gets the value of a notice, with the name and the expiry that it had. A large one is read from a
    /// file, which blocks the calling thread. The result can be `None` if the notice is gone.
    ///
    /// # Errors
    /// See [`FetchError`].
    #[expect(clippy::needless_pass_by_value, reason = "it matches `load_value`")]
    pub fn load_notice(&self, notice: NoticeInfo) -> Result<Option<Value>, FetchError> {
        let loaded = self.load_value(notice.stored().clone())?;
        Ok(loaded.map(|loaded| notice.restore_value(loaded)))
    }

    /// Calls `on_change` with `Written` for each new notice of the namespace, and with another change for
    /// each removed one. It runs and ends as in [`Self::watch_values`].
    pub fn watch_notices(
        &self,
        namespace: &[u8],
        on_change: impl Fn(ValueChange, NoticeId) -> bool + Send + 'static,
    ) -> ValueSubscription {
        let on_record = move |change, info: ValueInfo| {
            NoticeName::parse(info.0.name()).is_none_or(|name| on_change(change, name.id()))
        };
        let prefix = NoticeName::prefix(namespace);
        self.state().values.table.lock().watchers.add(&prefix, Box::new(on_record))
    }
}

/// The entries of an ack.
impl Shard {
    /// How many notices the next entry may delete. At full load, that takes less than `commit_time`.
    #[must_use]
    pub fn choose_ack_piece(&self, commit_time: Duration) -> usize {
        // On a full disk, each further sync would use up room for removals.
        if !self.budget.should_yield(Urgency::Normal) || self.log.check_spare_room().is_err() {
            return ACKED_NOTICES_MAX;
        }
        let count = commit_time.div_duration_f64(COMMIT_TIME_PER_ACKED_NOTICE) as usize;
        count.clamp(EXPIRED_VALUES_PER_PACED_COMMAND, ACKED_NOTICES_MAX)
    }

    /// Lets an ack make as many notices of a backlog as it deletes, so that a worker needs no sync for
    /// the sweep. `command` stays the first one.
    #[must_use]
    pub fn add_ticks_to_ack(&self, command: Command, now_ms: u64) -> Vec<Command> {
        let tick_count = match &command {
            Command::AckNotices(ack) if self.may_free_backlog(now_ms) => {
                ack.ids.len() / EXPIRED_VALUES_PER_PACED_COMMAND
            }
            _ => 0,
        };
        iter::once(command).chain(iter::repeat_n(Command::Tick, tick_count)).collect()
    }
}
