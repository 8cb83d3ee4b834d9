//! Watches that reconnect by themselves: of sessions, of gateway and chat processes, and of values.

use std::{collections::BTreeMap, sync::Arc};

use futures::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use switchboard_api::v1::{
    GatewayInfo, ValueRef, WatchGatewaysRequest, WatchRequest, WatchResponse, WatchValuesRequest,
    WatchValuesResponse, methods::ValueService, register_request::Kind,
    session_service_client::SessionServiceClient,
};
use switchboard_transport::open_stream;
use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};
use tokio_util::sync::DropGuard;
use tonic::Status;
use tracing::debug;

use crate::{
    core::ClientCore,
    error::{self, Error},
    nodes::{NodeClient, WatchStream},
};

/// Maximum number of events that a session watch buffers for the caller. At this limit, the stream
/// is not read.
const WATCH_EVENTS_MAX: usize = 64;

/// A stream of session changes. Dropping it ends the watch.
///
/// After a failure it resumes where it stopped. If the store cannot resume, because the watch fell
/// too far behind or another node answers, the next event is `COMPACTED`: changes are missing, so
/// locate the users again.
#[derive(Debug)]
pub struct SessionWatch {
    events: mpsc::Receiver<Result<WatchResponse, Error>>,
    _stop: DropGuard,
}

impl SessionWatch {
    pub(crate) fn start(core: Arc<ClientCore>, request: WatchRequest) -> Self {
        let (sender, events) = mpsc::channel(WATCH_EVENTS_MAX);
        let stop = core.stop.child_token();
        let tasks = core.options.tasks.until(&stop);
        tasks.start_once("session_watch", keep_watching_sessions(core, request, sender));
        Self { events, _stop: stop.drop_guard() }
    }

    /// Waits for the next event. Returns `None` after an error or when the client was dropped.
    ///
    /// # Errors
    /// `Rejected` if the store refuses the watch.
    pub async fn next(&mut self) -> Option<Result<WatchResponse, Error>> {
        self.events.recv().await
    }
}

async fn keep_watching_sessions(
    core: Arc<ClientCore>,
    mut request: WatchRequest,
    sender: mpsc::Sender<Result<WatchResponse, Error>>,
) {
    let mut backoff = core.backoff();
    // A resume version is valid at one node only, so the watch stays with its node until that
    // ends a stream with an error.
    let mut failures = 0;
    loop {
        let routes = core.routes();
        let node = match request.users.first() {
            Some(user) => routes.for_user(user, failures).clone(),
            None => routes.any(failures).clone(),
        };
        let version_before = request.resume_version;
        match watch_sessions_at(&core, &node, &mut request, &sender).await {
            Ok(()) => {}
            Err(status) => {
                let error = error::from_status(&status);
                if error.is_rejected() {
                    let _ = sender.send(Err(error)).await;
                    return;
                }
                failures += 1;
                node.health.note_failure(&status);
                debug!(node = node.health.address(), %status, "session watch ended");
            }
        }
        if request.resume_version != version_before {
            backoff.reset();
        }
        sleep(backoff.next()).await;
    }
}

async fn watch_sessions_at(
    core: &ClientCore,
    node: &NodeClient,
    request: &mut WatchRequest,
    sender: &mpsc::Sender<Result<WatchResponse, Error>>,
) -> Result<(), Status> {
    let slot = node.watches.take_slot();
    let mut service = SessionServiceClient::new(slot.channel());
    let opened = open_stream(core.options.stall_timeout, service.watch(request.clone())).await?;
    let mut stream = slot.hold_for(opened);
    while let Some(event) = stream.try_next().await? {
        request.resume_version = event.version;
        if sender.send(Ok(event)).await.is_err() {
            return Ok(());
        }
    }
    Ok(())
}

type GatewayList = Arc<Vec<GatewayInfo>>;

/// One stream for each kind of process, opened at the first watch and shared by all receivers.
pub(crate) struct GatewayWatches {
    core: Arc<ClientCore>,
    /// Locked while the first watch of a kind starts, so that only one stream is opened.
    watches: Mutex<Vec<(Kind, watch::Receiver<GatewayList>)>>,
}

impl GatewayWatches {
    pub(crate) fn new(core: Arc<ClientCore>) -> Self {
        Self { core, watches: Mutex::new(Vec::new()) }
    }

    pub(crate) fn watch(&self, kind: Kind) -> watch::Receiver<GatewayList> {
        let mut watches = self.watches.lock();
        if let Some((_, receiver)) = watches.iter().find(|(known, _)| *known == kind) {
            return receiver.clone();
        }
        let (sender, receiver) = watch::channel(GatewayList::default());
        let tasks = self.core.options.tasks.until(&self.core.stop);
        tasks.start_borrowing(
            "process_watch",
            (self.core.clone(), sender),
            move |(core, sender)| Box::pin(keep_watching_processes(core, kind, sender)),
        );
        watches.push((kind, receiver.clone()));
        receiver
    }
}

async fn keep_watching_processes(
    core: &ClientCore,
    kind: Kind,
    sender: &watch::Sender<GatewayList>,
) {
    let mut backoff = core.backoff();
    for attempt in 0..=usize::MAX {
        let node = core.routes().any(attempt).clone();
        match watch_processes_at(core, &node, kind, sender).await {
            Ok(received) if received => backoff.reset(),
            Ok(_) => {}
            Err(status) => {
                node.health.note_failure(&status);
                debug!(node = node.health.address(), ?kind, %status, "gateway watch ended");
            }
        }
        sleep(backoff.next()).await;
    }
}

/// Watches until the stream ends. Returns whether a list was received. Between streams the last
/// list stays valid.
async fn watch_processes_at(
    core: &ClientCore,
    node: &NodeClient,
    kind: Kind,
    sender: &watch::Sender<GatewayList>,
) -> Result<bool, Status> {
    let mut client = node.gateways();
    let opening = client.watch(WatchGatewaysRequest { kind: kind.into(), accepts_changes: true });
    let mut stream = open_stream(core.options.stall_timeout, opening).await?;
    let mut received = false;
    let mut live = BTreeMap::new();
    while let Some(response) = stream.message().await? {
        received = true;
        live.retain(|id, _| response.is_change && !response.ended_ids.contains(id));
        live.extend(response.gateways.into_iter().map(|it| (it.gateway_id, it)));
        sender.send_replace(Arc::new(live.values().cloned().collect()));
    }
    Ok(received)
}

/// A stream of changes. It begins with `STARTED`, and has that again wherever changes are missing.
pub struct ValueWatch {
    core: Arc<ClientCore>,
    request: WatchValuesRequest,
    stream: Option<WatchStream<WatchValuesResponse>>,
}

impl std::fmt::Debug for ValueWatch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ValueWatch").finish_non_exhaustive()
    }
}

impl ValueWatch {
    pub(crate) fn new(core: Arc<ClientCore>, prefix: ValueRef) -> Self {
        let request = WatchValuesRequest { prefix: Some(prefix), ..Default::default() };
        Self { core, request, stream: None }
    }

    /// Waits for the next change.
    ///
    /// # Errors
    /// If no node accepts the watch within the client's deadline. The next call tries again.
    pub async fn next(&mut self) -> Result<WatchValuesResponse, Error> {
        loop {
            if let Some(stream) = &mut self.stream
                && let Some(Ok(change)) = stream.next().await
            {
                return Ok(change);
            }
            self.stream = None;
            let request = self.request.clone();
            let opening = self.core.watch_at_any_node(ValueService::Watch, request);
            self.stream = Some(opening.await?);
        }
    }
}
