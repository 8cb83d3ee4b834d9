//! Changes of sessions, for clients that watch them.
//!
//! ```text
//!  sources.rs       every shard, here or on another node
//!       ▼
//!  log.rs           the latest events, each with a version
//!       ▼
//!  SessionWatcher   one client's view: the users or the gateway that it watches
//! ```

mod log;
mod sources;

use std::{
    collections::{BTreeMap, HashSet},
    sync::{Arc, Once},
};

use bytes::Bytes;
use switchboard_api::v1::{
    DeviceRef, LocateRequest, Read, SessionInfo, WatchRequest, WatchResponse,
    watch_response::Change,
};
use switchboard_node::{Leaders, PeerNodes, Replicas, StreamSender, end_with_shutdown_error};
use switchboard_service::Shutdown;

use self::log::SessionEventLog;
use super::locate::Locator;
use crate::limits;

/// Collects the session events of all shards, and streams them to watchers.
pub(crate) struct SessionEvents {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    leaders: Arc<Leaders>,
    locator: Arc<Locator>,
    shutdown: Shutdown,
    log: SessionEventLog,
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
            log: SessionEventLog::new(replicas.clock().unix_ms()),
            start_sources: Once::new(),
        })
    }

    /// Serves a watcher until the client or the node ends the stream.
    pub(crate) async fn serve_session_watch(
        self: Arc<Self>,
        request: WatchRequest,
        responses: StreamSender<WatchResponse>,
    ) {
        self.start_sources.call_once(|| self.follow_all());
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
        // If a gateway incarnation ended while the client was disconnected, its sessions may have
        // been removed already. This node then cannot tell which devices were affected, so the
        // client has to locate its users again.
        let mut must_restart = self.log.has_incarnation_end_after(version);
        let mut watcher = SessionWatcher::new(request);
        watcher.load_sessions(&self.locator).await;
        let token = self.shutdown.token();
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
            if events.is_empty() {
                tokio::select! {
                    () = token.cancelled() => return end_with_shutdown_error(&responses).await,
                    () = responses.closed() => return,
                    changed = latest_version.changed() => if changed.is_err() { return },
                }
            }
            for event in events {
                version = event.version;
                for event in watcher.events_for_client(event) {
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
}

fn device_key(session: &SessionInfo) -> (Bytes, u32) {
    let DeviceRef { user, device } = session.device.clone().unwrap_or_default();
    (user, device)
}

impl SessionWatcher {
    fn new(request: WatchRequest) -> Self {
        let users = request.users.into_iter().collect();
        Self { users, gateway_id: request.gateway_id, sessions: BTreeMap::new() }
    }

    /// Looks up the current sessions of the watched users.
    async fn load_sessions(&mut self, locator: &Locator) {
        let users = self.users.iter().cloned().collect();
        let request = LocateRequest { users, read: Read::Local.into() };
        let response = locator.locate_users(request).await.into_response();
        let sessions = response.results.into_iter().flat_map(|result| result.sessions);
        self.sessions = sessions.map(|session| (device_key(&session), session)).collect();
    }

    /// Converts an event of the log to the events that the client gets.
    fn events_for_client(&mut self, event: WatchResponse) -> Vec<WatchResponse> {
        let Some(session) = &event.session else { return Vec::new() };
        if self.users.is_empty() {
            let is_watched = session.gateway_id == self.gateway_id;
            return is_watched.then_some(event).into_iter().collect();
        }
        if event.change() == Change::Expired {
            let has_ended = |_: &(Bytes, u32), known: &mut SessionInfo| {
                known.gateway_id == session.gateway_id && known.incarnation <= session.incarnation
            };
            let ended = self.sessions.extract_if(.., has_ended);
            let (version, change) = (event.version, event.change);
            let expired = |(_, session)| WatchResponse { version, change, session: Some(session) };
            return ended.map(expired).collect();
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
