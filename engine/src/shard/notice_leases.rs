//! Hands each notice to one worker at a time. Leases are only in this process's memory, so they need no
//! log entry, and a new leader hands the notices out again.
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
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use super::{FetchError, Shard, lease_table::LeaseTable};
use crate::{
    limits::{EXPIRED_VALUES_PER_ENTRY, TAKE_COUNT_MAX, VALUE_PAGE_MAX},
    state::ValueSubscription,
    value::{
        DEADLINE_NAMESPACE, ExpiredValue, ExpiryReceipt, NoticeId, NoticeInfo, ValueChange,
        expired_value,
    },
};

/// One search lists at most this many pages. The next one goes on from there.
const LISTED_PAGES_MAX: usize = 16;
/// A search gives up after this many available notices in a row that the shard no longer has.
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
    /// Held during a whole search.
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
    fn start(shard: &Shard, leases: &NamespaceLeases) -> Self {
        let table = leases.table.clone();
        let alive = Arc::new(());
        let subscriber = Arc::downgrade(&alive);
        let subscription = shard.watch_notices(&leases.namespace, move |change, id| {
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

/// The search of one call for notices without a lease.
struct NoticeSearch<'a> {
    shard: &'a Shard,
    leases: &'a NamespaceLeases,
    cursor: MappedMutexGuard<'a, NoticeCursor>,
    /// See [`Shard::find_next_swept_notice`].
    next_swept: Option<NoticeId>,
    pages_left: usize,
    /// What this search has listed, in order. It saves a look-up for each notice.
    listed: Vec<NoticeInfo>,
}

impl<'a> NoticeSearch<'a> {
    fn begin(shard: &'a Shard, leases: &'a NamespaceLeases, wanted: usize, now: Duration) -> Self {
        let mut cursor = MutexGuard::map(leases.cursor.lock(), |cursor| {
            cursor.take_if(|cursor| cursor.subscriber.strong_count() == 0);
            cursor.get_or_insert_with(|| NoticeCursor::start(shard, leases))
        });
        let next_swept = shard.find_next_swept_notice();
        let mut table = leases.table.lock();
        table.end_due_leases(now.as_millis() as u64, TAKE_COUNT_MAX);
        if let Some(id) = table.take_oldest_new() {
            cursor.move_back_to(id);
        }
        drop(table);
        let pages_left = LISTED_PAGES_MAX;
        let mut search = Self { shard, leases, cursor, next_swept, pages_left, listed: Vec::new() };
        search.refill(wanted);
        search
    }

    /// Makes `wanted` notices available, if the shard has so many.
    fn refill(&mut self, wanted: usize) {
        while self.pages_left > 0 {
            let missing = self.leases.table.lock().count_missing(wanted);
            if missing == 0 {
                return;
            }
            // One page is enough, except among notices that are leased or hidden.
            let page_max =
                if self.pages_left == LISTED_PAGES_MAX { missing } else { VALUE_PAGE_MAX };
            let has_more = self.list_page(page_max);
            self.pages_left = if has_more { self.pages_left - 1 } else { 0 };
        }
    }

    /// Returns false if the cursor cannot go further.
    fn list_page(&mut self, max: usize) -> bool {
        let Some(page) = self.shard.list_notices(&self.leases.namespace, self.cursor.from, max)
        else {
            return false;
        };
        for notice in page.notices {
            if self.next_swept.is_some_and(|next| notice.id() >= next) {
                return false;
            }
            self.leases.table.lock().offer(notice.id());
            self.cursor.from = Bound::Excluded(notice.id());
            self.listed.push(notice);
        }
        let Some(last) = page.next_after else { return false };
        self.cursor.from = Bound::Excluded(last);
        true
    }

    fn find_oldest(&mut self) -> Option<NoticeInfo> {
        for _ in 0..SKIPPED_NOTICES_MAX {
            self.refill(1);
            let id = self.leases.table.lock().oldest_available()?;
            let found = match self.listed.binary_search_by_key(&id, NoticeInfo::id) {
                Ok(place) => Some(self.listed[place].clone()),
                Err(_) => self.shard.find_notice(&self.leases.namespace, id),
            };
            if found.is_some() {
                return found;
            }
            self.leases.table.lock().forget(id);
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
        Ok(NoticeSearch::begin(self, &leases, 1, now).find_oldest().is_some())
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
        let mut search = NoticeSearch::begin(self, &leases, request.max, now);
        while leased.len() < request.max
            && let Some(notice) = search.find_oldest()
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

    /// True if a take needs a `Tick` at log time `now_ms`, because only entries make notices. The values of
    /// other namespaces count only as a backlog, which the notices have to wait for.
    #[must_use]
    pub fn has_expired_values(&self, namespace: &[u8], now_ms: u64) -> bool {
        let state = self.state.load();
        let log_time_ms = state.log_time_ms();
        let table = state.values.table.lock();
        match table.next_expiry_ms() {
            Some(at_ms) if at_ms <= log_time_ms => true,
            Some(at_ms) if at_ms <= now_ms => {
                table.may_have_expired_in(namespace, EXPIRED_VALUES_PER_ENTRY, now_ms)
            }
            _ => false,
        }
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
