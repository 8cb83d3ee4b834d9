//! What the watches of a client share: one stream, and one look-up for each change of a user.
//!
//! ```text
//!  watches ── subscribe ──▶ PresenceTable ── added and removed users ══▶ node
//!     ▲                       │   ▲   ▲                                   │
//!     └──────── marks ────────┘   │   └─────────── changed users ◀════════┘
//!                                 └── sessions ── look-ups ══▶ the leader of each user
//! ```
//!
//! A stream is never resumed. Each new one names all users once, so it can be at any node.

mod look_up_queue;
mod table;

use std::{
    hash::{BuildHasher as _, RandomState},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{
    StreamExt as _, TryStreamExt as _,
    stream::{BoxStream, FuturesUnordered},
};
use switchboard_api::{
    limits::PRESENCE_HEARTBEAT_MS,
    v1::{WatchPresenceResponse, presence_service_client::PresenceServiceClient},
};
use switchboard_engine::{
    DirectoryError,
    directory::DeviceSession,
    internal::directory_backend::{ChangedUsers, PresenceBackend},
};
use switchboard_transport::{RequestSource, open_stream};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::DropGuard;
use tonic::Status;

use self::{look_up_queue::LookUpJob, table::PresenceTable};
use super::{connector::StoreConnector, look_ups::NamedSession};
use crate::{
    error::{self, Error},
    nodes::NodeClient,
};

/// The pause before a failed look-up of a watched user is repeated.
const WATCH_LOOK_UP_PAUSE: Duration = Duration::from_millis(250);

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(PRESENCE_HEARTBEAT_MS);

type PresenceResponses = BoxStream<'static, Result<WatchPresenceResponse, Status>>;

/// The task ends when this is dropped.
pub(super) struct RemotePresence {
    shared: Arc<SharedPresence>,
    _stops_task_on_drop: DropGuard,
}

impl RemotePresence {
    pub(super) fn start(store: &Arc<StoreConnector>) -> Self {
        let shared = Arc::new(SharedPresence {
            store: store.clone(),
            table: RequestSource::new(PresenceTable::new(store.client.clone())),
            has_users: Notify::new(),
            has_look_ups: Notify::new(),
        });
        // Made here, so that it also closes a table whose task is never polled.
        let closer = TableCloser(shared.clone());
        let core = store.client.core();
        let stop = core.stop.child_token();
        let _entered = core.runtime.enter();
        core.options.tasks.until(&stop).start_recovering(
            "presence",
            closer,
            |TableCloser(shared)| {
                Box::pin(async move {
                    tokio::join!(shared.keep_following(), shared.keep_locating());
                })
            },
            |TableCloser(shared)| shared.recover(),
        );
        Self { shared, _stops_task_on_drop: stop.drop_guard() }
    }
}

impl PresenceBackend for RemotePresence {
    fn subscribe(
        &self,
        users: &[Bytes],
        changes: &Arc<ChangedUsers>,
    ) -> Result<u64, DirectoryError> {
        let subscription = self.shared.change_table(|table| table.subscribe(users, changes))?;
        self.shared.has_users.notify_one();
        Ok(subscription)
    }

    fn unsubscribe(&self, users: &[(Bytes, u64)]) {
        self.shared.table.with_queue(|table| table.unsubscribe(users));
    }

    fn read_sessions(&self, user: &Bytes) -> Result<Vec<DeviceSession>, DirectoryError> {
        Ok(self.shared.table.with_queue(|table| table.read_sessions(user)))
    }

    fn check_open(&self) -> Result<(), DirectoryError> {
        self.shared.table.with_queue(|table| table.check_open())
    }
}

/// Fails the watches when the client or its runtime ends.
struct TableCloser(Arc<SharedPresence>);

impl Drop for TableCloser {
    fn drop(&mut self) {
        self.0.table.end_stream(PresenceTable::end_stream);
        self.0.change_table(PresenceTable::close);
    }
}

struct SharedPresence {
    store: Arc<StoreConnector>,
    table: Arc<RequestSource<PresenceTable>>,
    has_users: Notify,
    has_look_ups: Notify,
}

impl SharedPresence {
    /// Changes the table. Then wakes the affected watches and the look-ups, without holding the lock.
    fn change_table<T>(&self, change: impl FnOnce(&mut PresenceTable) -> T) -> T {
        let (result, marked, has_look_ups) = self.table.with_queue(|table| {
            let result = change(table);
            (result, table.take_marked_watches(), table.look_ups.has_job())
        });
        ChangedUsers::wake_all(marked);
        if has_look_ups {
            self.has_look_ups.notify_one();
        }
        result
    }

    fn has_no_user(&self) -> bool {
        self.table.with_queue(|table| table.is_empty())
    }

    /// Forgets the stream and the look-ups that a panic has dropped.
    fn recover(&self) {
        self.table.end_stream(PresenceTable::end_stream);
        self.change_table(|table| {
            table.look_ups.repeat_all(|user| self.store.client.lane_of(user))
        });
    }

    /// Keeps a stream open while a user is watched. Does not return.
    async fn keep_following(&self) {
        loop {
            while self.has_no_user() {
                self.has_users.notified().await;
            }
            self.follow_while_watched().await;
        }
    }

    /// Tries one node after the other. The watches fail once for each deadline without a stream.
    async fn follow_while_watched(&self) {
        let core = self.store.client.core();
        let mut backoff = core.backoff();
        let mut outage_start = Instant::now();
        // A random node, so that the nodes share the watches of all clients.
        let mut attempt = usize::from(RandomState::new().hash_one(()) as u16);
        while !self.has_no_user() {
            let node = core.routes().any_member(attempt).clone();
            let mut has_responded = false;
            let result = self.follow_at(&node, &mut has_responded).await;
            self.table.end_stream(PresenceTable::end_stream);
            let Err(status) = result else { return };
            node.health.note_failure(&status);
            tracing::debug!(node = node.health.address(), %status, "presence stream ended");
            if has_responded {
                backoff.reset();
                outage_start = Instant::now();
            }
            let error = error::from_status(&status);
            if error.is_rejected() || outage_start.elapsed() >= core.options.deadline {
                outage_start = Instant::now();
                let error = self.store.convert_error(error);
                self.change_table(|table| table.fail_all(error));
            }
            attempt += 1;
            sleep(backoff.next()).await;
        }
    }

    /// Returns `Ok` once no user is watched.
    async fn follow_at(
        &self,
        node: &Arc<NodeClient>,
        has_responded: &mut bool,
    ) -> Result<(), Status> {
        let mut responses = self.open_at(node).await?;
        self.table.with_queue(PresenceTable::begin_stream);
        let silence_max = HEARTBEAT_INTERVAL + self.store.client.core().options.stall_timeout;
        loop {
            let Ok(received) = timeout(silence_max, responses.try_next()).await else {
                let message = format!("the stream of watches was silent for {silence_max:?}");
                return Err(Status::deadline_exceeded(message));
            };
            let response = received?.ok_or_else(|| Status::unavailable("stream closed"))?;
            *has_responded = true;
            let is_heartbeat = response == WatchPresenceResponse::default();
            self.change_table(|table| table.note_response(response, Instant::now()));
            // Not at once, so that brief watches in a row share a stream too.
            if is_heartbeat && self.has_no_user() {
                return Ok(());
            }
            // A connection sends no ping while responses arrive. So only other connections notice a
            // link that loses the requests.
            if self.store.client.core().routes().has_substitute_for(node) {
                return Err(Status::unavailable("other connections to the node have failed"));
            }
        }
    }

    async fn open_at(&self, node: &Arc<NodeClient>) -> Result<PresenceResponses, Status> {
        let wait_max = self.store.client.core().attempt_timeout();
        let slot = node.watches.take_slot();
        let mut service = PresenceServiceClient::new(slot.channel());
        let responses = open_stream(wait_max, service.watch(self.table.begin_stream())).await?;
        Ok(slot.hold_for(responses).boxed())
    }

    /// Locates the users that may have changed. Does not return.
    async fn keep_locating(&self) {
        let mut in_flight = FuturesUnordered::new();
        let mut resume_at = None;
        loop {
            let (jobs, has_paused) = self
                .table
                .with_queue(|table| (table.start_look_ups(), table.look_ups.has_paused()));
            in_flight.extend(jobs.into_iter().map(|job| self.locate(job)));
            if has_paused && resume_at.is_none() {
                resume_at = Some(Instant::now() + WATCH_LOOK_UP_PAUSE);
            }
            tokio::select! {
                Some((job, located)) = in_flight.next() => self.finish_look_up(&job, located),
                () = self.has_look_ups.notified() => {}
                () = sleep_until(resume_at.unwrap_or_else(Instant::now)), if resume_at.is_some() => {
                    resume_at = None;
                    self.table.with_queue(|table| table.look_ups.resume_paused());
                }
            }
        }
    }

    async fn locate(&self, job: LookUpJob) -> (LookUpJob, Result<Vec<NamedSession>, Error>) {
        let deadline = self.store.client.core().options.deadline;
        let located = timeout(deadline, self.store.try_locate_with_names(&job.user)).await;
        (job, located.unwrap_or_else(|_| Err(error::no_answer())))
    }

    fn finish_look_up(&self, job: &LookUpJob, located: Result<Vec<NamedSession>, Error>) {
        let deadline = self.store.client.core().options.deadline;
        match located {
            Ok(sessions) => self.change_table(|table| table.note_sessions(job, sessions)),
            Err(error) if error.is_rejected() || job.started_at.elapsed() >= deadline => {
                let error = self.store.convert_error(error);
                self.change_table(|table| table.fail_look_up(job, error));
            }
            Err(_) => self.change_table(|table| table.look_ups.pause(job, Some(job.started_at))),
        }
    }
}
