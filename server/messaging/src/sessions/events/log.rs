//! The latest session events of all shards, in memory, each with a version.
//!
//! A watcher whose version is older than the oldest event, or is from another node, gets COMPACTED
//! and continues at the latest version.
//!
//! ```text
//!  version = (start of the node in ms << 14) + number of the event │ 8 bits of the node's id
//! ```
//! So the versions of an earlier run are older, unless it had 2^14 events per millisecond.

use std::collections::VecDeque;

use parking_lot::Mutex;
use switchboard_api::v1::WatchResponse;
use tokio::sync::watch;

use crate::limits;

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

    /// Up to `max` events after `version`; `None` if some of them have been removed.
    fn after(&self, version: u64, max: usize) -> Option<Vec<WatchResponse>> {
        let distance = version.checked_sub(self.floor())?;
        if version > self.latest_version || !distance.is_multiple_of(VERSION_STEP) {
            return None;
        }
        let skipped = usize::try_from(distance / VERSION_STEP).ok()?;
        Some(self.events.iter().skip(skipped).take(max).cloned().collect())
    }
}

/// The latest session events that this node knows.
pub(crate) struct SessionEventLog {
    /// The lock is held to add or copy a bounded number of events.
    ring: Mutex<EventRing>,
    latest_version: watch::Sender<u64>,
}

impl SessionEventLog {
    /// Creates an empty log for a node that started at Unix time `started_at_ms`.
    pub(crate) fn new(node_id: u64, started_at_ms: u64) -> Self {
        let first_number = started_at_ms << START_SHIFT;
        let latest_version = first_number.wrapping_mul(VERSION_STEP) + node_id % VERSION_STEP;
        Self {
            ring: Mutex::new(EventRing { events: VecDeque::new(), latest_version }),
            latest_version: watch::Sender::new(latest_version),
        }
    }

    pub(crate) fn push(&self, events: impl IntoIterator<Item = WatchResponse>) {
        let mut ring = self.ring.lock();
        for event in events {
            if ring.events.len() == limits::SESSION_EVENTS_MAX {
                ring.events.pop_front();
            }
            ring.latest_version += VERSION_STEP;
            let version = ring.latest_version;
            ring.events.push_back(WatchResponse { version, ..event });
        }
        let latest = ring.latest_version;
        drop(ring);
        self.latest_version.send_replace(latest);
    }

    /// Removes all events, because some were missed: every watcher gets COMPACTED.
    pub(crate) fn compact(&self) {
        let mut ring = self.ring.lock();
        ring.events.clear();
        ring.latest_version += VERSION_STEP;
        let latest = ring.latest_version;
        drop(ring);
        self.latest_version.send_replace(latest);
    }

    /// Up to `max` events after `version`; `None` if some of them have been removed.
    pub(crate) fn after(&self, version: u64, max: usize) -> Option<Vec<WatchResponse>> {
        self.ring.lock().after(version, max)
    }

    /// Whether any event after `version` ends an incarnation.
    pub(crate) fn has_incarnation_end_after(&self, version: u64) -> bool {
        let ring = self.ring.lock();
        ring.after(version, usize::MAX).is_some_and(|events| events.iter().any(is_incarnation_end))
    }

    /// Subscribes to the version of the latest event.
    pub(crate) fn watch_version(&self) -> watch::Receiver<u64> {
        self.latest_version.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::{super::changes::incarnation_end, *};

    fn log_with_events(node_id: u64, started_at_ms: u64, count: u32) -> (SessionEventLog, u64) {
        let events = SessionEventLog::new(node_id, started_at_ms);
        let start = *events.watch_version().borrow();
        events.push((0..count).map(|gateway_id| incarnation_end(gateway_id, 1)));
        (events, start)
    }

    #[test]
    fn a_watcher_gets_every_event_after_its_version() {
        let (events, start) = log_with_events(1, 1_000, 3);
        let all = events.after(start, 10).expect("still in the log");
        assert_eq!(all.len(), 3);
        assert_eq!(events.after(all[1].version, 10).expect("still in the log"), all[2..]);
        assert!(events.after(all[2].version, 10).expect("the latest version").is_empty());
    }

    #[test]
    fn a_version_of_another_node_or_run_is_never_taken_for_an_own_one() {
        let (events, _) = log_with_events(1, 1_000, 3);
        for (node_id, started_at_ms) in [(1, 999), (1, 1_001), (2, 999), (2, 1_000), (2, 1_001)] {
            let (_, version) = log_with_events(node_id, started_at_ms, 0);
            assert!(events.after(version, 10).is_none(), "node {node_id} at {started_at_ms}");
        }
    }

    #[test]
    fn the_log_is_bounded() {
        let count = u32::try_from(limits::SESSION_EVENTS_MAX).expect("fits") + 5;
        let (events, start) = log_with_events(1, 1, count);
        let ring = events.ring.lock();
        assert_eq!(ring.events.len(), limits::SESSION_EVENTS_MAX);
        assert_eq!(ring.floor(), start + 5 * VERSION_STEP);
    }
}
