//! Watches of session changes.

use std::sync::Arc;

use switchboard_api::v1::{WatchRequest, WatchResponse};
use switchboard_transport::open_stream;
use tokio::{sync::mpsc, time::sleep};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Status;
use tracing::debug;

use crate::{Error, core::ClientCore, error, limits::WATCH_EVENTS_MAX, nodes::NodeClient};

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
        tokio::spawn(keep_watching(core, request, sender, stop.clone()));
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

async fn keep_watching(
    core: Arc<ClientCore>,
    request: WatchRequest,
    sender: mpsc::Sender<Result<WatchResponse, Error>>,
    stop: CancellationToken,
) {
    let watching = async {
        let mut request = request;
        let mut backoff = core.backoff();
        loop {
            // A resume version is valid at one node only, so stay with the same node while it is
            // reachable.
            let routes = core.routes();
            let node = match request.users.first() {
                Some(user) => routes.for_user(user, 0).clone(),
                None => routes.any(0).clone(),
            };
            let version_before = request.resume_version;
            match watch_node(&core, &node, &mut request, &sender).await {
                Ok(()) => {}
                Err(status) => {
                    let error = error::from_status(&status);
                    if error.is_rejected() {
                        let _ = sender.send(Err(error)).await;
                        return;
                    }
                    debug!(node = node.health.address(), %status, "session watch ended");
                }
            }
            if request.resume_version > version_before {
                backoff.reset();
            }
            sleep(backoff.next()).await;
        }
    };
    tokio::select! {
        () = watching => {}
        () = stop.cancelled() => {}
    }
}

async fn watch_node(
    core: &ClientCore,
    node: &NodeClient,
    request: &mut WatchRequest,
    sender: &mpsc::Sender<Result<WatchResponse, Error>>,
) -> Result<(), Status> {
    let mut client = node.sessions();
    let opening = client.watch(request.clone());
    let mut stream = open_stream(core.options.stall_timeout, opening).await?;
    while let Some(event) = stream.message().await? {
        request.resume_version = event.version;
        if sender.send(Ok(event)).await.is_err() {
            return Ok(());
        }
    }
    Ok(())
}
