//! The latest session events of all shards, in memory, each with a version.
//!
//! A reader subscribes to users or to a gateway, and only their events wake it. A reader whose
//! version is older than the oldest event, or is from another node, finds a gap and continues at the
//! latest version.
//!
//! ```text
//!  version = (start of the node in ms << 14) + number of the event │ 8 bits of the node's id
//! ```
//! So the versions of an earlier run are older, unless it had 2^14 events per millisecond.
//!
//! A watch can be resumed only at the same node, because each node has its own order of events. A
//! position for each shard could be resumed anywhere, but would not fit the released field.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::RangeInclusive,
    sync::Arc,
};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_api::v1::WatchResponse;
use switchboard_engine::internal::directory_backend::WatchIndex;
use tokio::sync::Notify;

use crate::limits;

/// Maximum number of separate places in the event log that a watcher has yet to read. Beyond them, it
/// also reads the events in between.
const UNREAD_RANGES_MAX: usize = 256;

const START_SHIFT: u32 = 14;
/// The difference between the versions of two events in a row.
const VERSION_STEP: u64 = 1 << 8;

fn is_incarnation_end(event: &WatchResponse) -> bool {
    event.session.as_ref().is_some_and(|session| session.device.is_none())
}

struct EventRing {
    events: VecDeque<WatchResponse>,
    latest_version: u64,
}

impl EventRing {
    /// The version before the oldest event.
    fn floor(&self) -> u64 {
        self.latest_version - self.events.len() as u64 * VERSION_STEP
    }

    /// The events after `version`; `None` if some of them have been removed.
    fn after(&self, version: u64) -> Option<impl Iterator<Item = &WatchResponse>> {
        let distance = version.checked_sub(self.floor())?;
        if version > self.latest_version || !distance.is_multiple_of(VERSION_STEP) {
            return None;
        }
        Some(self.events.range(usize::try_from(distance / VERSION_STEP).ok()?..))
    }
}

/// The readers of a log, each with the number of its subscription.
#[derive(Default)]
struct LogReaders {
    all: BTreeMap<u64, Arc<UnreadVersions>>,
    by_user: WatchIndex<Arc<UnreadVersions>>,
    by_gateway: BTreeMap<(u32, u64), Arc<UnreadVersions>>,
}

impl LogReaders {
    fn notify(&self, event: &WatchResponse) {
        let Some(session) = &event.session else { return };
        // The end of an incarnation names no user.
        let Some(device) = &session.device else { return self.notify_all(event.version) };
        let of_user = self.by_user.get(&device.user).into_iter().flat_map(|(_, it)| it.watches());
        let of_gateway =
            self.by_gateway.range((session.gateway_id, 0)..=(session.gateway_id, u64::MAX));
        for reader in of_user.chain(of_gateway.map(|(_, reader)| reader)) {
            reader.add(event.version..=event.version);
        }
    }

    fn notify_all(&self, version: u64) {
        for reader in self.all.values() {
            reader.add(version..=version);
        }
    }
}

struct LogContent {
    ring: EventRing,
    readers: LogReaders,
}

/// The latest session events that this node knows.
pub(super) struct SessionEventLog {
    /// The lock is held to add or copy a bounded number of events, or to change that of users.
    content: Mutex<LogContent>,
}

impl SessionEventLog {
    /// Creates an empty log for a node that started at Unix time `started_at_ms`.
    pub(super) fn new(node_id: u64, started_at_ms: u64) -> Arc<Self> {
        let first_number = started_at_ms << START_SHIFT;
        let latest_version = first_number.wrapping_mul(VERSION_STEP) + node_id % VERSION_STEP;
        let ring = EventRing { events: VecDeque::new(), latest_version };
        Arc::new(Self { content: Mutex::new(LogContent { ring, readers: LogReaders::default() }) })
    }

    pub(super) fn push(&self, events: impl IntoIterator<Item = WatchResponse>) {
        let LogContent { ring, readers } = &mut *self.content.lock();
        for mut event in events {
            if ring.events.len() == limits::SESSION_EVENTS_MAX {
                ring.events.pop_front();
            }
            ring.latest_version += VERSION_STEP;
            event.version = ring.latest_version;
            readers.notify(&event);
            ring.events.push_back(event);
        }
    }

    /// Removes all events, because some were missed: every reader finds a gap.
    pub(super) fn compact(&self) {
        let LogContent { ring, readers } = &mut *self.content.lock();
        ring.events.clear();
        ring.latest_version += VERSION_STEP;
        readers.notify_all(ring.latest_version);
    }

    /// False if some of the events after `version` have been removed.
    pub(super) fn has_events_after(&self, version: u64) -> bool {
        self.content.lock().ring.after(version).is_some()
    }

    /// Starts a reader of some users, or of one gateway, and returns the version at which it starts.
    /// That is `resume_version`, or the latest one for 0.
    pub(super) fn subscribe(
        self: &Arc<Self>,
        users: &[Bytes],
        gateway_id: Option<u32>,
        resume_version: u64,
    ) -> (LogReader, u64) {
        let unread = Arc::new(UnreadVersions::default());
        let LogContent { ring, readers } = &mut *self.content.lock();
        let number = readers.by_user.begin_subscription();
        readers.all.insert(number, unread.clone());
        readers.by_gateway.extend(gateway_id.map(|id| ((id, number), unread.clone())));
        let version = if resume_version == 0 { ring.latest_version } else { resume_version };
        // The sessions of an incarnation that has ended meanwhile may have been removed already. Then
        // the reader could not tell which devices were affected.
        let can_resume = ring.after(version).is_some_and(|mut it| !it.any(is_incarnation_end));
        if !can_resume {
            let removed = ring.floor();
            unread.add(removed..=removed);
        } else if version < ring.latest_version {
            unread.add(version + VERSION_STEP..=ring.latest_version);
        }
        let mut reader =
            LogReader { log: self.clone(), number, unread, users: BTreeSet::new(), gateway_id };
        reader.add_users_to(readers, users);
        (reader, version)
    }
}

/// What a reader finds in the log.
#[derive(Debug, PartialEq)]
pub(super) enum LogPage {
    /// In the order of the log. There may be none, and some may be of other users.
    Events(Vec<WatchResponse>),
    /// Events are missing. The reader continues after this version.
    Gap { version: u64 },
}

/// A subscription to the log, which ends when it is dropped.
pub(super) struct LogReader {
    log: Arc<SessionEventLog>,
    number: u64,
    unread: Arc<UnreadVersions>,
    users: BTreeSet<Bytes>,
    gateway_id: Option<u32>,
}

impl LogReader {
    pub(super) fn users(&self) -> &BTreeSet<Bytes> {
        &self.users
    }

    pub(super) fn add_users(&mut self, users: &[Bytes]) {
        let log = self.log.clone();
        self.add_users_to(&mut log.content.lock().readers, users);
    }

    fn add_users_to(&mut self, readers: &mut LogReaders, users: &[Bytes]) {
        for user in users {
            // A name in a request would keep the request's whole buffer in memory.
            let known = readers.by_user.get(user).map(|(name, _)| name.clone());
            let user = known.unwrap_or_else(|| Bytes::copy_from_slice(user));
            readers.by_user.add(user.clone(), self.number, self.unread.clone());
            self.users.insert(user);
        }
    }

    pub(super) fn remove_users(&mut self, users: &[Bytes]) {
        let readers = &mut self.log.content.lock().readers;
        for user in users {
            self.users.remove(user);
            readers.by_user.remove(user, self.number);
        }
    }

    /// Waits for events. None is lost if the future is dropped.
    pub(super) async fn read(&self) -> LogPage {
        self.unread.wait().await;
        let ring = &self.log.content.lock().ring;
        let mut events = Vec::new();
        while let Some(versions) = self.unread.pop() {
            let Some(following) = ring.after(versions.start().wrapping_sub(VERSION_STEP)) else {
                self.unread.clear();
                return LogPage::Gap { version: ring.latest_version };
            };
            for event in following.take_while(|event| versions.contains(&event.version)) {
                if events.len() == limits::WATCH_BATCH_MAX {
                    self.unread.put_back(event.version..=*versions.end());
                    return LogPage::Events(events);
                }
                events.push(event.clone());
            }
        }
        LogPage::Events(events)
    }
}

impl Drop for LogReader {
    fn drop(&mut self) {
        let readers = &mut self.log.content.lock().readers;
        readers.all.remove(&self.number);
        if let Some(gateway_id) = self.gateway_id {
            readers.by_gateway.remove(&(gateway_id, self.number));
        }
        for user in &self.users {
            readers.by_user.remove(user, self.number);
        }
    }
}

/// The versions that one reader has yet to read.
///
/// The events stay in the log, so a slow reader costs no
/// memory, and delays no other.
#[derive(Default)]
struct UnreadVersions {
    /// Ascending. A range may include events of others. Locked after the log.
    ranges: Mutex<VecDeque<RangeInclusive<u64>>>,
    added: Notify,
}

impl UnreadVersions {
    /// `versions` must not be older than any that were added before.
    fn add(&self, versions: RangeInclusive<u64>) {
        let mut ranges = self.ranges.lock();
        let is_full = ranges.len() >= UNREAD_RANGES_MAX;
        match ranges.back_mut() {
            Some(last) if is_full => *last = *last.start()..=*versions.end(),
            _ => ranges.push_back(versions),
        }
        drop(ranges);
        self.added.notify_one();
    }

    fn pop(&self) -> Option<RangeInclusive<u64>> {
        self.ranges.lock().pop_front()
    }

    /// Puts back the rest of the range that was popped last.
    fn put_back(&self, versions: RangeInclusive<u64>) {
        self.ranges.lock().push_front(versions);
    }

    fn clear(&self) {
        self.ranges.lock().clear();
    }

    async fn wait(&self) {
        while self.ranges.lock().is_empty() {
            self.added.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use switchboard_api::v1::{DeviceRef, SessionInfo, watch_response::Change};

    use super::{
        super::changes::{incarnation_end, session_event},
        *,
    };

    fn login(user: &'static str, gateway_id: u32, connection_id: u64) -> WatchResponse {
        let device = Some(DeviceRef { user: user.into(), device: 1 });
        let session = SessionInfo { device, gateway_id, connection_id, ..Default::default() };
        session_event(Change::Claimed, session)
    }

    fn watch(log: &Arc<SessionEventLog>, user: &'static str, version: u64) -> (LogReader, u64) {
        log.subscribe(&[user.into()], None, version)
    }

    /// The connections of all events that wait.
    fn read_connections(reader: &LogReader) -> Vec<u64> {
        let mut connections = Vec::new();
        while let Some(page) = reader.read().now_or_never() {
            let LogPage::Events(events) = page else { panic!("{page:?}") };
            assert!(events.len() <= limits::WATCH_BATCH_MAX);
            connections.extend(events.iter().flat_map(|it| &it.session).map(|it| it.connection_id));
        }
        connections
    }

    fn finds_gap(reader: &LogReader) -> bool {
        matches!(reader.read().now_or_never(), Some(LogPage::Gap { .. }))
    }

    #[test]
    fn a_login_wakes_only_the_readers_of_its_user_and_of_its_gateway() {
        let log = SessionEventLog::new(1, 1_000);
        let others = Vec::from_iter((0..3_000).map(|_| watch(&log, "ann", 0).0));
        let (of_bob, _) = watch(&log, "bob", 0);
        let (of_gateway, _) = log.subscribe(&[], Some(7), 0);
        log.push([login("carol", 6, 1), login("bob", 6, 2), login("carol", 7, 3)]);
        assert!(others.iter().all(|reader| reader.read().now_or_never().is_none()));
        assert_eq!(read_connections(&of_bob), [2]);
        assert_eq!(read_connections(&of_gateway), [3]);

        // The events of others push nothing out that these readers need.
        log.push((0..=limits::SESSION_EVENTS_MAX as u64).map(|id| login("carol", 6, id)));
        log.push([login("ann", 6, 4)]);
        assert!(others.iter().all(|reader| read_connections(reader) == [4]));

        drop((others, of_bob, of_gateway));
        let readers = &log.content.lock().readers;
        assert!(readers.all.is_empty() && readers.by_user.is_empty());
        assert!(readers.by_gateway.is_empty());
    }

    #[test]
    fn a_slow_reader_gets_every_event_once_and_in_order() {
        let log = SessionEventLog::new(1, 1_000);
        let (reader, _) = watch(&log, "bob", 0);
        log.push((0..2_000).map(|id| login("bob", 1, id)));
        assert_eq!(read_connections(&reader), Vec::from_iter(0..2_000));
    }

    #[test]
    fn a_reader_gets_every_event_after_its_version() {
        let log = SessionEventLog::new(1, 1_000);
        let (_, start) = watch(&log, "bob", 0);
        log.push((0..3).map(|id| login("bob", 1, id)));
        for (skipped, expected) in [(0, &[0, 1, 2][..]), (2, &[2]), (3, &[])] {
            let (reader, _) = watch(&log, "bob", start + skipped * VERSION_STEP);
            assert_eq!(read_connections(&reader), expected);
        }
        log.push([incarnation_end(1, 1)]);
        assert!(finds_gap(&watch(&log, "bob", start).0));
    }

    #[test]
    fn a_version_of_another_node_or_run_is_never_taken_for_an_own_one() {
        let log = SessionEventLog::new(1, 1_000);
        log.push((0..3).map(|id| login("bob", 1, id)));
        for (node_id, started_at_ms) in [(1, 999), (1, 1_001), (2, 999), (2, 1_000), (2, 1_001)] {
            let (_, version) = watch(&SessionEventLog::new(node_id, started_at_ms), "bob", 0);
            assert!(finds_gap(&watch(&log, "bob", version).0), "node {node_id}, {started_at_ms}");
        }
    }

    #[test]
    fn the_log_is_bounded_and_a_reader_continues_after_a_gap() {
        let log = SessionEventLog::new(1, 1);
        let (reader, _) = watch(&log, "bob", 0);
        log.push((0..limits::SESSION_EVENTS_MAX as u64 + 5).map(|id| login("bob", 1, id)));
        assert_eq!(log.content.lock().ring.events.len(), limits::SESSION_EVENTS_MAX);
        assert!(finds_gap(&reader));
        log.compact();
        assert!(finds_gap(&reader));
        log.push([login("bob", 1, 9)]);
        assert_eq!(read_connections(&reader), [9]);
    }
}
