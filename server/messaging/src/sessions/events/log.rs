//! The latest session events of all shards, in memory, each with a version.
//!
//! A watcher whose version is older than the oldest event gets COMPACTED and continues at the
//! latest version. Versions begin at the node's start time, so versions of an earlier run are
//! always older.

use std::collections::VecDeque;

use parking_lot::Mutex;
use switchboard_api::v1::{SessionInfo, WatchResponse, watch_response::Change};
use tokio::sync::watch;

use crate::limits;

/// Versions start at the process's start time in ms, shifted left by this many bits. So they keep
/// increasing across restarts, unless there are more than 2^20 events per millisecond.
const VERSION_SHIFT: u32 = 20;

/// Makes an event. Its version is assigned when it is added to a log.
pub(crate) fn session_event(change: Change, session: SessionInfo) -> WatchResponse {
    WatchResponse { version: 0, change: change.into(), session: Some(session) }
}

/// Builds the event that ends a gateway's incarnations up to and including `incarnation`. The event
/// names no device, because it applies to all sessions of these incarnations.
pub(crate) fn incarnation_end(gateway_id: u32, incarnation: u64) -> WatchResponse {
    let session = SessionInfo { gateway_id, incarnation, ..Default::default() };
    session_event(Change::Expired, session)
}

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
        self.latest_version - self.events.len() as u64
    }

    /// Up to `max` events after `version`; `None` if some of them have been removed.
    fn after(&self, version: u64, max: usize) -> Option<Vec<WatchResponse>> {
        let skipped = usize::try_from(version.checked_sub(self.floor())?).ok()?;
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
    pub(crate) fn new(started_at_ms: u64) -> Self {
        let latest_version = started_at_ms << VERSION_SHIFT;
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
            ring.latest_version += 1;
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
        ring.latest_version += 1;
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
    use super::*;

    #[test]
    fn a_watcher_gets_every_event_or_learns_that_some_are_gone() {
        let events = SessionEventLog::new(1_000);
        let start = 1_000 << VERSION_SHIFT;
        events.push((0..3).map(|gateway_id| incarnation_end(gateway_id, 1)));
        let all = events.after(start, 10).expect("still in the log");
        assert_eq!(all.iter().map(|event| event.version - start).collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(events.after(start + 2, 10).expect("still in the log").len(), 1);
        assert!(events.after(start + 3, 10).expect("the latest version").is_empty());
        assert!(events.after(start - 1, 10).is_none(), "a version of an earlier run");
    }

    #[test]
    fn the_log_is_bounded() {
        let events = SessionEventLog::new(1);
        let extra = 5_u32;
        let count = u32::try_from(limits::SESSION_EVENTS_MAX).expect("fits") + extra;
        events.push((0..count).map(|gateway_id| incarnation_end(gateway_id, 1)));
        let ring = events.ring.lock();
        assert_eq!(ring.events.len(), limits::SESSION_EVENTS_MAX);
        assert_eq!(ring.floor(), (1 << VERSION_SHIFT) + u64::from(extra));
    }
}
