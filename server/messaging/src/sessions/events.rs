//! Changes of sessions, for clients that watch them.
//!
//! ```text
//!  sources.rs       every shard, here or on another node
//!       ▼
//!  log.rs           the latest events, each with a version
//!       ▼
//!  SessionWatcher   one client's view: the users or the gateway that it watches
//! ```

pub(super) mod changes;
mod log;
mod sources;

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::{Arc, Once},
};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_api::v1::{
    DeviceRef, LocateRequest, Read, SessionInfo, WatchRequest, WatchResponse,
    watch_response::Change,
};
use switchboard_engine::{GroupId, planted::PlantedBug};
use switchboard_node::{Leaders, PeerNodes, Replicas, StreamSender, end_with_error};
use switchboard_raft::AppliedEntry;
use switchboard_service::{Shutdown, grpc::Patience};
use tokio::sync::broadcast::Receiver;

use self::log::SessionEventLog;
use super::locate::Locator;
use crate::{errors, limits};

/// A watch that cannot be resumed says STARTED, and then stays silent.
const SILENT_WATCH: PlantedBug = PlantedBug("silent-watch");

/// Collects the session events of all shards, and streams them to watchers.
pub(crate) struct SessionEvents {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    leaders: Arc<Leaders>,
    locator: Arc<Locator>,
    shutdown: Shutdown,
    log: SessionEventLog,
    /// The groups whose events another node is sending. The lock is held for one access.
    remote_sources: Mutex<BTreeSet<GroupId>>,
    /// The entries of the meta group whose events are not in the log yet. Locked before the log.
    unlogged_meta_entries: Mutex<Option<Receiver<Arc<AppliedEntry>>>>,
    /// The first watcher starts the tasks that add events to the log.
    start_sources: Once,
}

impl SessionEvents {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        leaders: &Arc<Leaders>,
        locator: &Arc<Locator>,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            leaders: leaders.clone(),
            locator: locator.clone(),
            shutdown: shutdown.clone(),
            log: SessionEventLog::new(replicas.node_id(), replicas.clock().unix_ms()),
            remote_sources: Mutex::default(),
            unlogged_meta_entries: Mutex::default(),
            start_sources: Once::new(),
        })
    }

    /// Serves a watcher until the client ends the stream, or this node may miss one of its events.
    pub(crate) async fn serve_session_watch(
        self: Arc<Self>,
        request: WatchRequest,
        responses: StreamSender<WatchResponse>,
    ) {
        self.start_sources.call_once(|| self.follow_all());
        let users = request.users.clone();
        let error = tokio::select! {
            () = self.send_events(request, &responses) => return,
            () = responses.closed() => return,
            () = self.shutdown.triggered() => errors::shutting_down(),
            () = self.wait_until_behind(&users) => errors::watch_interrupted(),
        };
        // A client that has stopped reading must not delay the shutdown.
        let _ =
            tokio::time::timeout(limits::WATCH_CHECK_INTERVAL, end_with_error(&responses, error))
                .await;
    }

    async fn send_events(&self, request: WatchRequest, responses: &StreamSender<WatchResponse>) {
        let mut latest_version = self.log.watch_version();
        let mut version = match request.resume_version {
            0 => *latest_version.borrow_and_update(),
            resumed => resumed,
        };
        let send_marker = async |change: Change, version: u64| {
            let marker = WatchResponse { version, change: change.into(), session: None };
            responses.send(Ok(marker)).await
        };
        if send_marker(Change::Started, version).await.is_err() {
            return;
        }
        if SILENT_WATCH.is_planted() && self.log.after(version, 0).is_none() {
            return std::future::pending().await;
        }
        // If a gateway incarnation ended while the client was disconnected, its sessions may have
        // been removed already. This node then cannot tell which devices were affected, so the
        // client has to locate its users again.
        let mut must_restart = self.log.has_incarnation_end_after(version);
        let mut watcher = SessionWatcher::new(request);
        watcher.load_sessions(&self.locator).await;
        loop {
            let events = self.log.after(version, limits::WATCH_BATCH_MAX);
            let Some(events) = events.filter(|_| !must_restart) else {
                must_restart = false;
                version = *latest_version.borrow_and_update();
                watcher.load_sessions(&self.locator).await;
                if send_marker(Change::Compacted, version).await.is_err() {
                    return;
                }
                continue;
            };
            if events.is_empty() && latest_version.changed().await.is_err() {
                return;
            }
            for event in events {
                let version_before = std::mem::replace(&mut version, event.version);
                let mut events = watcher.events_for_client(event);
                // A client that resumes between the events of one version must not skip the rest.
                events.iter_mut().rev().skip(1).for_each(|event| event.version = version_before);
                for event in events {
                    if responses.send(Ok(event)).await.is_err() {
                        return;
                    }
                }
            }
        }
    }
}

/// What a client watches: some users, or all sessions of a gateway.
struct SessionWatcher {
    users: HashSet<Bytes>,
    gateway_id: u32,
    /// The live sessions of the watched users by user and device. The log has only one event for
    /// the end of an incarnation, so the affected sessions are looked up in this map. The size is
    /// bounded by the limits on users per request and devices per user.
    sessions: BTreeMap<(Bytes, u32), SessionInfo>,
    /// The incarnations whose end the client was told, by gateway. Their sessions are released later.
    expired: BTreeMap<u32, u64>,
}

fn device_key(session: &SessionInfo) -> (Bytes, u32) {
    let DeviceRef { user, device } = session.device.clone().unwrap_or_default();
    (user, device)
}

impl SessionWatcher {
    fn new(request: WatchRequest) -> Self {
        let users = request.users.into_iter().collect();
        let (sessions, expired) = Default::default();
        Self { users, gateway_id: request.gateway_id, sessions, expired }
    }

    /// Looks up the current sessions of the watched users.
    async fn load_sessions(&mut self, locator: &Locator) {
        let users = self.users.iter().cloned().collect();
        let request = LocateRequest { users, read: Read::Local.into() };
        let response = locator.locate_users(request, Patience::NONE).await.into_response();
        let sessions = response.results.into_iter().flat_map(|result| result.sessions);
        self.sessions = sessions.map(|session| (device_key(&session), session)).collect();
    }

    /// Converts an event of the log to the events that the client gets.
    fn events_for_client(&mut self, event: WatchResponse) -> Vec<WatchResponse> {
        let Some(session) = &event.session else { return Vec::new() };
        if self.expired.get(&session.gateway_id) >= Some(&session.incarnation) {
            return Vec::new();
        }
        if self.users.is_empty() {
            let is_watched = session.gateway_id == self.gateway_id;
            if is_watched && event.change() == Change::Expired {
                self.expired.insert(session.gateway_id, session.incarnation);
            }
            return is_watched.then_some(event).into_iter().collect();
        }
        if event.change() == Change::Expired {
            let has_ended = |_: &(Bytes, u32), known: &mut SessionInfo| {
                known.gateway_id == session.gateway_id && known.incarnation <= session.incarnation
            };
            let ended = self.sessions.extract_if(.., has_ended);
            let (version, change) = (event.version, event.change);
            let expired = |(_, session)| WatchResponse { version, change, session: Some(session) };
            let events: Vec<_> = ended.map(expired).collect();
            if !events.is_empty() {
                self.expired.insert(session.gateway_id, session.incarnation);
            }
            return events;
        }
        let device = device_key(session);
        if !self.users.contains(&device.0) {
            return Vec::new();
        }
        match self.sessions.get(&device) {
            // `load_sessions` has already found a newer session than the one in the event.
            Some(known) if known.epoch > session.epoch => return Vec::new(),
            _ if event.change() == Change::Claimed => {
                self.sessions.insert(device, session.clone());
            }
            _ => drop(self.sessions.remove(&device)),
        }
        vec![event]
    }
}
