//! Marks the users of a watch whenever their sessions may have changed.
//!
//! A stream is never resumed. Each new one marks all users, so it can be at any node.

use std::sync::Arc;

use switchboard_api::v1::{WatchRequest, WatchResponse, watch_response::Change};
use switchboard_engine::{
    DirectoryError,
    directory::backend::{ChangedUsers, WatchGuard},
};
use switchboard_transport::open_stream;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use tonic::Streaming;

use super::connector::StoreConnector;
use crate::{
    Error,
    core::ClientCore,
    error,
    limits::{EXPIRY_RECHECK_DELAY, PRESENCE_RECHECK_INTERVAL},
};

pub(super) async fn start_watch(
    store: &Arc<StoreConnector>,
    changes: Arc<ChangedUsers>,
) -> Result<WatchGuard, DirectoryError> {
    let core = store.client.core().clone();
    let mut attempts = 0..;
    let events = store.repeat(|| open(&core, &changes, attempts.next().unwrap_or(0))).await?;
    let task = store.spawn(async move {
        let changes = MarksAllOnDrop(changes);
        core.stop.run_until_cancelled(keep_following(&core, &changes.0, events)).await;
    });
    Ok(Box::new(AbortOnDropHandle::new(task)))
}

/// When the client or its runtime ends, the watch makes look-ups, which fail.
struct MarksAllOnDrop(Arc<ChangedUsers>);

impl Drop for MarksAllOnDrop {
    fn drop(&mut self) {
        self.0.mark_all();
    }
}

async fn open(
    core: &ClientCore,
    changes: &ChangedUsers,
    attempt: usize,
) -> Result<Streaming<WatchResponse>, Error> {
    let users = changes.watched().iter().cloned().collect();
    let mut node = core.routes().any_member(attempt).sessions();
    let opening = node.watch(WatchRequest { users, ..WatchRequest::default() });
    open_stream(core.attempt_timeout(), opening).await.map_err(|it| error::from_status(&it))
}

async fn keep_following(
    core: &ClientCore,
    changes: &ChangedUsers,
    first: Streaming<WatchResponse>,
) {
    follow(changes, first).await;
    let mut backoff = core.backoff();
    for attempt in 0.. {
        // Without a stream, look-ups are all that the watch has. They also tell it of an outage.
        changes.mark_all();
        sleep(backoff.next()).await;
        if let Ok(events) = open(core, changes, attempt).await {
            backoff.reset();
            follow(changes, events).await;
        }
    }
}

/// Returns when the stream ends.
async fn follow(changes: &ChangedUsers, mut events: Streaming<WatchResponse>) {
    let mut recheck_at = Instant::now() + PRESENCE_RECHECK_INTERVAL;
    loop {
        let Ok(received) = timeout_at(recheck_at, events.message()).await else {
            changes.mark_all();
            recheck_at = Instant::now() + PRESENCE_RECHECK_INTERVAL;
            continue;
        };
        let Ok(Some(event)) = received else { return };
        if event.change() == Change::Expired {
            recheck_at = recheck_at.min(Instant::now() + EXPIRY_RECHECK_DELAY);
        }
        match event.session.and_then(|session| session.device) {
            Some(device) => changes.mark(&device.user),
            None => changes.mark_all(),
        }
    }
}
