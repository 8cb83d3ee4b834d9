//! Changes of sessions, for clients that watch them.
//!
//! ```text
//!  sources.rs       every shard, here or on another node
//!       ▼
//!  log.rs           the latest events, each with a version, and who reads which
//!       ▼
//!  SessionWatcher   `SessionService.Watch`: the events of some users, or of a gateway
//!  presence.rs      `PresenceService.Watch`: only the names of changed users
//! ```

pub(super) mod changes;
mod log;
mod presence;
mod sources;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Once},
};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_api::v1::{
    DeviceRef, Read, SessionInfo, WatchRequest, WatchResponse, watch_response::Change,
};
use switchboard_engine::{GroupId, internal::planted::PlantedBug};
use switchboard_node::{Leaders, PeerNodes, Replicas, StreamPermit, StreamSender, end_with_error};
use switchboard_raft::AppliedEntry;
use switchboard_service::{Shutdown, grpc::Patience};
use tokio::sync::{Notify, broadcast::Receiver};
use tonic::Status;

use self::log::{LogPage, LogReader, SessionEventLog};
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
    log: Arc<SessionEventLog>,
    /// Notified at intervals while events may not reach this node. So an idle watch needs no timer.
    source_is_behind: Notify,
    /// The groups whose events another node is sending. The lock is held for one access.
    remote_sources: Mutex<BTreeSet<GroupId>>,
    /// The entries of the meta group whose events are not in the log yet. Locked before the log.
    unlogged_meta_entries: Mutex<Option<Receiver<Arc<AppliedEntry>>>>,
    /// The first watcher starts the tasks that add events to the log.
    sources_started: Once,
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
            source_is_behind: Notify::new(),
            remote_sources: Mutex::default(),
            unlogged_meta_entries: Mutex::default(),
            sources_started: Once::new(),
        })
    }

    /// Serves a watcher until the client ends the stream, or this node may miss one of its events.
    pub(crate) async fn serve_session_watch(
        self: Arc<Self>,
        request: WatchRequest,
        responses: StreamSender<WatchResponse>,
        _permit: StreamPermit,
    ) {
        self.start_sources();
        let (mut watcher, version) = SessionWatcher::subscribe(&self.log, request);
        let users = Vec::from_iter(watcher.reader.users().iter().cloned());
        let serve = async {
            tokio::select! {
                () = self.send_events(&mut watcher, version, &responses) => Ok(()),
                () = self.wait_until_behind(&users) => Err(errors::watch_interrupted()),
            }
        };
        self.serve_until_shutdown(&responses, serve).await;
    }

    /// Runs `serve` until it ends or the client cancels, and tells the client of an error.
    async fn serve_until_shutdown<T>(
        &self,
        responses: &StreamSender<T>,
        serve: impl Future<Output = Result<(), Status>>,
    ) {
        let result = tokio::select! {
            result = serve => result,
            () = responses.closed() => Ok(()),
            () = self.shutdown.triggered() => Err(errors::shutting_down()),
        };
        if let Err(error) = result {
            // A client that has stopped reading must not delay the shutdown.
            let end = end_with_error(responses, error);
            let _ = tokio::time::timeout(limits::WATCH_CHECK_INTERVAL, end).await;
        }
    }

    async fn send_events(
        &self,
        watcher: &mut SessionWatcher,
        mut version: u64,
        responses: &StreamSender<WatchResponse>,
    ) {
        let send_marker = async |change: Change, version: u64| {
            let marker = WatchResponse { version, change: change.into(), session: None };
            responses.send(Ok(marker)).await
        };
        if send_marker(Change::Started, version).await.is_err() {
            return;
        }
        if SILENT_WATCH.is_planted() && !self.log.has_events_after(version) {
            return std::future::pending().await;
        }
        watcher.load_sessions(&self.locator).await;
        loop {
            let events = match watcher.reader.read().await {
                LogPage::Events(events) => events,
                LogPage::Gap { version: latest } => {
                    version = latest;
                    watcher.load_sessions(&self.locator).await;
                    if send_marker(Change::Compacted, version).await.is_err() {
                        return;
                    }
                    continue;
                }
            };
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
    reader: LogReader,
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
    /// Also returns the version at which the watch starts.
    fn subscribe(log: &Arc<SessionEventLog>, request: WatchRequest) -> (Self, u64) {
        let WatchRequest { users, gateway_id, resume_version } = request;
        let watched_gateway = users.is_empty().then_some(gateway_id);
        let (reader, version) = log.subscribe(&users, watched_gateway, resume_version);
        (Self { reader, gateway_id, sessions: BTreeMap::new(), expired: BTreeMap::new() }, version)
    }

    /// Looks up the current sessions of the watched users.
    async fn load_sessions(&mut self, locator: &Locator) {
        let users = Vec::from_iter(self.reader.users().iter().cloned());
        let results = locator.locate_users(&users, Read::Local, Patience::NONE).await;
        let sessions = results.into_iter().flat_map(|result| result.sessions);
        self.sessions = sessions.map(|session| (device_key(&session), session)).collect();
    }

    /// Converts an event of the log to the events that the client gets.
    fn events_for_client(&mut self, event: WatchResponse) -> Vec<WatchResponse> {
        let Some(session) = &event.session else { return Vec::new() };
        if self.expired.get(&session.gateway_id) >= Some(&session.incarnation) {
            return Vec::new();
        }
        if self.reader.users().is_empty() {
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
            let version = event.version;
            let change = event.change;
            let expired = |(_, session)| WatchResponse { version, change, session: Some(session) };
            let events: Vec<_> = ended.map(expired).collect();
            if !events.is_empty() {
                self.expired.insert(session.gateway_id, session.incarnation);
            }
            return events;
        }
        let device = device_key(session);
        if !self.reader.users().contains(&device.0) {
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
