//! Hands each notice to one worker at a time. Leases are only in this process's memory, so a take writes
//! nothing, and a new leader hands the notices out again.
//!
//! ```text
//!   notices ── cursor ──▶ available ── take ──▶ leased ── ack ──▶ forgotten
//!                             ▲                    │
//!                             └── the lease ends ──┘
//! ```
//! The cursor lists each notice once, so the cost of a take does not depend on the number of leases.
//!
//! A new notice that sorts before the cursor moves it back, and it then passes the leased notices again.
//! That is rare, because the sweep makes notices in their order. A write to an expired key makes one ahead
//! of the sweep, so the cursor never overtakes the sweep.

use std::{
    collections::BTreeMap,
    fmt,
    ops::Bound,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{FetchError, Shard, lease_table::LeaseTable};
use crate::{
    limits::{TAKE_COUNT_MAX, VALUE_PAGE_MAX},
    state::ValueSubscription,
    value::{
        DEADLINE_NAMESPACE, ExpiredValue, ExpiryReceipt, NoticeId, NoticeInfo, ValueChange,
        expired_value,
    },
};

/// One call lists at most this many pages. The next call goes on from there.
const LISTED_PAGES_MAX: usize = 16;
/// One search skips at most this many available notices that the shard no longer has.
const SKIPPED_NOTICES_MAX: usize = 4_096;

/// A take whose arguments are within their limits.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TakeRequest {
    /// It may be that of deadlines.
    pub namespace: Bytes,
    /// The most notices.
    pub max: usize,
    /// The most bytes of names and data.
    pub bytes_max: usize,
    /// True if the first notice may be larger than `bytes_max`.
    pub may_exceed_bytes: bool,
    /// How long no other take gets the notices.
    pub lease: Duration,
    /// How long the take waits for its first notice.
    pub wait: Duration,
}

/// The shard does not keep the expired values of this namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoExpiryRule(pub Bytes);

/// The leases of a shard, for each namespace that has a rule and has had a take.
#[derive(Default)]
pub(super) struct NoticeLeases(Mutex<BTreeMap<Bytes, Arc<NamespaceLeases>>>);

struct NamespaceLeases {
    namespace: Bytes,
    /// Held during a whole take.
    cursor: Mutex<Option<NoticeCursor>>,
    /// `apply` takes this lock too, so it is never held while the shard is read.
    table: Arc<Mutex<LeaseTable>>,
}

struct NoticeCursor {
    /// The table knows all notices before this bound, except for new ones.
    from: Bound<NoticeId>,
    /// Dead once a split or an import has ended the subscription.
    subscriber: Weak<()>,
    _subscription: ValueSubscription,
}

impl NoticeCursor {
    fn start(shard: &Shard, namespace: &[u8], table: Arc<Mutex<LeaseTable>>) -> Self {
        let alive = Arc::new(());
        let subscriber = Arc::downgrade(&alive);
        let subscription = shard.watch_notices(namespace, move |change, id| {
            let _alive = &alive;
            if change == ValueChange::Written {
                table.lock().note_new(id);
            } else {
                table.lock().forget(id);
            }
            true
        });
        Self { from: Bound::Unbounded, subscriber, _subscription: subscription }
    }

    fn move_back_to(&mut self, id: NoticeId) {
        if let Bound::Included(bound) | Bound::Excluded(bound) = self.from
            && id <= bound
        {
            self.from = Bound::Included(id);
        }
    }
}

impl NamespaceLeases {
    /// Makes `wanted` notices available, if the shard has so many.
    fn refill(&self, shard: &Shard, cursor: &mut Option<NoticeCursor>, wanted: usize, now_ms: u64) {
        cursor.take_if(|cursor| cursor.subscriber.strong_count() == 0);
        let cursor = cursor
            .get_or_insert_with(|| NoticeCursor::start(shard, &self.namespace, self.table.clone()));
        let next_to_make = shard.find_next_swept_notice();
        let mut table = self.table.lock();
        table.end_due_leases(now_ms, TAKE_COUNT_MAX);
        if let Some(id) = table.take_oldest_new() {
            cursor.move_back_to(id);
        }
        drop(table);

        for pages in 0..LISTED_PAGES_MAX {
            let missing = self.table.lock().count_missing(wanted);
            if missing == 0 {
                return;
            }
            // A page is not enough only among notices that are leased or hidden.
            let page_max = if pages == 0 { missing } else { VALUE_PAGE_MAX };
            let Some(page) = shard.list_notices(&self.namespace, cursor.from, page_max) else {
                return;
            };
            for id in page.notices.iter().map(NoticeInfo::id) {
                if next_to_make.is_some_and(|next| id >= next) {
                    return;
                }
                self.table.lock().offer(id);
                cursor.from = Bound::Excluded(id);
            }
            let Some(last) = page.next_after else { return };
            cursor.from = Bound::Excluded(last);
        }
    }

    fn find_oldest_available(&self, shard: &Shard) -> Option<NoticeInfo> {
        for _ in 0..SKIPPED_NOTICES_MAX {
            let id = self.table.lock().oldest_available()?;
            match shard.find_notice(&self.namespace, id) {
                Some(notice) => return Some(notice),
                None => self.table.lock().forget(id),
            }
        }
        None
    }
}

/// Notices on their way to a worker. Dropping this ends their leases, unless they were
/// [handed out](Self::hand_out).
#[derive(Default)]
#[must_use]
pub struct LeasedNotices {
    notices: Vec<NoticeInfo>,
    bytes: usize,
    end_ms: u64,
    table: Weak<Mutex<LeaseTable>>,
}

impl fmt::Debug for LeasedNotices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LeasedNotices({})", self.len())
    }
}

impl LeasedNotices {
    /// The number of notices.
    #[must_use]
    pub fn len(&self) -> usize {
        self.notices.len()
    }

    /// True if there was nothing to take.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.notices.is_empty()
    }

    /// What counts against [`TakeRequest::bytes_max`].
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// True if [`Self::load`] may wait for the disk.
    #[must_use]
    pub fn needs_disk(&self) -> bool {
        self.notices.iter().any(|notice| notice.stored().0.location().is_some())
    }

    /// Reads the values. It leaves out the notices that were removed meanwhile.
    ///
    /// # Errors
    /// If a value cannot be read. That notice stays leased, so that it does not hold up the others.
    pub fn load(&mut self, shard: &Shard) -> Result<Vec<ExpiredValue>, FetchError> {
        let mut expired = Vec::with_capacity(self.len());
        for (place, notice) in self.notices.iter().enumerate() {
            match shard.load_notice(notice.clone()) {
                Ok(Some(value)) => expired.push(expired_value(value, ExpiryReceipt(notice.id()))),
                Ok(None) => {}
                Err(error) => {
                    self.notices.remove(place);
                    return Err(error);
                }
            }
        }
        Ok(expired)
    }

    /// Lets the leases run until their end.
    pub fn hand_out(mut self) {
        self.notices.clear();
    }
}

impl Drop for LeasedNotices {
    fn drop(&mut self) {
        let Some(table) = self.table.upgrade() else { return };
        for notice in &self.notices {
            table.lock().end_lease(notice.id(), self.end_ms);
        }
    }
}

impl Shard {
    /// True if [`Self::lease_notices`] would find a notice. `now` is the time of a monotonic clock, which
    /// has to be the same in all calls.
    pub fn has_notice_to_take(
        &self,
        namespace: &[u8],
        now: Duration,
    ) -> Result<bool, NoExpiryRule> {
        let Some(leases) = self.find_leases(namespace)? else { return Ok(false) };
        let mut cursor = leases.cursor.lock();
        leases.refill(self, &mut cursor, 1, now.as_millis() as u64);
        Ok(leases.find_oldest_available(self).is_some())
    }

    /// Leases the oldest notices that have no lease. It neither waits nor reads the disk.
    pub fn lease_notices(
        &self,
        request: &TakeRequest,
        now: Duration,
    ) -> Result<LeasedNotices, NoExpiryRule> {
        let mut leased = LeasedNotices::default();
        let Some(leases) = self.find_leases(&request.namespace)? else { return Ok(leased) };
        leased.table = Arc::downgrade(&leases.table);
        leased.end_ms = (now + request.lease).as_nanos().div_ceil(1_000_000) as u64;
        let mut cursor = leases.cursor.lock();
        leases.refill(self, &mut cursor, request.max, now.as_millis() as u64);
        while leased.len() < request.max
            && let Some(notice) = leases.find_oldest_available(self)
        {
            let bytes = leased.bytes + notice.name_len() + notice.size();
            let may_exceed = request.may_exceed_bytes && leased.is_empty();
            if bytes > request.bytes_max && !may_exceed {
                break;
            }
            if leases.table.lock().lease(notice.id(), leased.end_ms) {
                leased.bytes = bytes;
                leased.notices.push(notice);
            }
        }
        Ok(leased)
    }

    /// True if a `Tick` at log time `now_ms` would free a value. Only entries make notices.
    #[must_use]
    pub fn has_expired_values(&self, now_ms: u64) -> bool {
        let next_ms = self.state.load().values.table.lock().next_expiry_ms();
        next_ms.is_some_and(|at_ms| at_ms <= now_ms)
    }

    /// A lower bound for the ids of the notices that the sweep has yet to make.
    fn find_next_swept_notice(&self) -> Option<NoticeId> {
        let (at_ms, version) = self.state.load().values.table.lock().next_expiry_and_version()?;
        Some(NoticeId::first_at(at_ms, version))
    }

    /// `None` for the deadlines of a shard whose format has none yet.
    fn find_leases(&self, namespace: &[u8]) -> Result<Option<Arc<NamespaceLeases>>, NoExpiryRule> {
        let mut all = self.notice_leases.0.lock();
        if !self.has_expiry_rule(namespace) {
            all.remove(namespace);
            if namespace == DEADLINE_NAMESPACE.as_bytes() {
                return Ok(None);
            }
            return Err(NoExpiryRule(Bytes::copy_from_slice(namespace)));
        }
        if let Some(leases) = all.get(namespace) {
            return Ok(Some(leases.clone()));
        }
        all.retain(|other, _| self.has_expiry_rule(other));
        let namespace = Bytes::copy_from_slice(namespace);
        let leases = Arc::new(NamespaceLeases {
            namespace: namespace.clone(),
            cursor: Mutex::default(),
            table: Arc::default(),
        });
        all.insert(namespace, leases.clone());
        Ok(Some(leases))
    }
}
