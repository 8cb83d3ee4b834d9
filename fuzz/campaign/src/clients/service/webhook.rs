//! A back end that receives the events `connected` and `disconnected` of all devices.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::Result;
use axum::Router;
use axum::http::StatusCode;
use axum::routing::post;
use bytes::Bytes;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::runtime::Handle;

use crate::testbed::TestHost;

/// The HTTP server. It runs for as long as its runtime.
pub(crate) struct EventWebhook {
    pub(super) events: Arc<Mutex<ConnectionEvents>>,
    pub(super) runtime: Handle,
}

#[derive(Deserialize)]
struct PostedBody {
    events: Vec<PostedEvent>,
}

#[derive(Deserialize)]
struct PostedEvent {
    #[serde(rename = "type")]
    kind: String,
    user: Option<String>,
    device: u32,
    epoch: Option<String>,
    at_ms: u64,
}

/// Sorts by epoch, with `disconnected` last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct SessionEvent {
    epoch: u64,
    is_end: bool,
    at_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SessionKey {
    pub(super) user: String,
    pub(super) device: u32,
    pub(super) epoch: u64,
}

/// The events that have arrived.
#[derive(Default)]
pub(super) struct ConnectionEvents {
    /// By user and device.
    events: BTreeMap<(String, u32), BTreeSet<SessionEvent>>,
    /// The sessions whose `connected`, and those whose `disconnected`, was allowed to get lost.
    pub(super) lost_starts: BTreeSet<SessionKey>,
    pub(super) lost_ends: BTreeSet<SessionKey>,
}

impl EventWebhook {
    pub(crate) fn start(runtime: &Handle) -> Result<Self> {
        let events = Arc::new(Mutex::new(ConnectionEvents::default()));
        let received = events.clone();
        let receive = move |body: Bytes| {
            let is_valid = received.lock().add(&body).is_ok();
            std::future::ready(if is_valid { StatusCode::OK } else { StatusCode::BAD_REQUEST })
        };
        let listener = runtime.block_on(TcpListener::bind(TestHost::webhook_address()))?;
        let router = Router::new().route("/", post(receive));
        runtime.spawn(axum::serve(listener, router).into_future());
        Ok(Self { events, runtime: runtime.clone() })
    }
}

impl ConnectionEvents {
    fn add(&mut self, body: &[u8]) -> Result<()> {
        for event in serde_json::from_slice::<PostedBody>(body)?.events {
            let is_end = match event.kind.as_str() {
                "connected" => false,
                "disconnected" => true,
                _ => continue,
            };
            // An event without a user and an epoch names no session.
            let Some((user, epoch)) = event.user.zip(event.epoch) else { continue };
            let events = self.events.entry((user, event.device)).or_default();
            events.insert(SessionEvent { epoch: epoch.parse()?, is_end, at_ms: event.at_ms });
        }
        Ok(())
    }

    /// Forgets all events.
    pub(super) fn clear(&mut self) {
        self.events.clear();
    }

    /// The sessions that have a `connected`, and still owe their `disconnected`.
    pub(super) fn list_open(&self) -> BTreeSet<SessionKey> {
        let mut open = BTreeSet::new();
        for ((user, device), events) in &self.events {
            for event in events {
                let key = SessionKey { user: user.clone(), device: *device, epoch: event.epoch };
                if event.is_end || self.lost_ends.contains(&key) {
                    open.remove(&key);
                } else {
                    open.insert(key);
                }
            }
        }
        open
    }

    /// True if the last event of the device is the `connected` of this session.
    pub(super) fn is_online(&self, session: &SessionKey) -> bool {
        let events = self.events.get(&(session.user.clone(), session.device));
        match events.and_then(BTreeSet::last) {
            Some(last) if last.epoch >= session.epoch => {
                last.epoch == session.epoch && !last.is_end
            }
            _ => self.lost_starts.contains(session),
        }
    }

    /// Describes a device whose last event by time says something else than its last one by epoch.
    pub(super) fn find_wrong_time(&self) -> Option<String> {
        self.events.iter().find_map(|((user, _), events)| {
            let by_epoch = events.last()?;
            let by_time = events.iter().max_by_key(|event| (event.at_ms, !event.is_end))?;
            (by_epoch.is_end != by_time.is_end).then(|| {
                format!("the last event of {user} is {by_epoch:?}, but by its time {by_time:?}")
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn receive(posted: &[(&str, u64, u64)]) -> ConnectionEvents {
        let mut events = ConnectionEvents::default();
        for (kind, epoch, at_ms) in posted {
            let epoch = epoch.to_string();
            let event =
                json!({"type": kind, "user": "a", "device": 1, "epoch": epoch, "at_ms": at_ms});
            events.add(json!({"events": [event]}).to_string().as_bytes()).unwrap();
        }
        events
    }

    fn session(epoch: u64) -> SessionKey {
        SessionKey { user: "a".to_owned(), device: 1, epoch }
    }

    #[test]
    fn events_may_arrive_twice_and_in_any_order() {
        let start = ("connected", 9, 100);
        let events = receive(&[("connected", 10, 200), ("disconnected", 9, 200), start, start]);
        assert_eq!(events.list_open(), [session(10)].into());
        assert!(events.is_online(&session(10)));
        assert!(!events.is_online(&session(9)));
        assert_eq!(events.find_wrong_time(), None);
    }

    #[test]
    fn a_replaced_session_still_owes_its_end() {
        let events = receive(&[("connected", 9, 100), ("connected", 10, 200)]);
        assert_eq!(events.list_open(), [session(9), session(10)].into());
    }

    #[test]
    fn an_end_must_be_later_than_its_start() {
        let events = receive(&[("connected", 9, 100), ("disconnected", 9, 100)]);
        assert!(events.find_wrong_time().is_some());
    }
}
