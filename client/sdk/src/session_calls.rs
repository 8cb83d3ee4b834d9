//! The calls that a gateway makes for its connections: claims, releases, acknowledgements and fetches.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use switchboard_api::v1::{
    FetchRequest, FetchResponse, ItemStatus, SessionInfo, ack_request, ack_response, claim_request,
    claim_response, release_request,
};
use switchboard_engine::planted::PlantedBug;
use tokio::{
    sync::Semaphore,
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;

use crate::{
    Client, Error,
    batch::user_of,
    error::{self, check_answered},
    limits::QUEUE_ITEMS_MAX,
    nodes::QueuedClaim,
    queue::{BatchTicket, CallSize, ItemResults},
    retries::Retries,
};

/// The session of an unanswered claim is searched for at once, and again after this time.
const LATE_CLAIM_WAIT: Duration = Duration::from_secs(5);
/// Maximum number of unanswered claims whose sessions are searched for. A session beyond this limit
/// ends with the device's next login or message.
const CLAIM_SEARCHES_MAX: usize = 16_384;
/// Maximum number of fetches in flight, over all connections of a lane.
const FETCHES_IN_FLIGHT_MAX: usize = 256;

/// A gateway gives up the releases of its sessions.
const RELEASE_GIVEN_UP: PlantedBug = PlantedBug("release-given-up");

/// A claim of a device's session for an incarnation of a gateway.
#[derive(Clone, Debug)]
pub struct SessionClaim {
    pub gateway_id: u32,
    pub incarnation: u64,
    pub item: claim_request::Item,
}

impl SessionClaim {
    #[must_use]
    pub fn without_push_token(&self) -> Self {
        let item = claim_request::Item { push_token: String::new(), ..self.item.clone() };
        Self { item, ..*self }
    }
}

/// A gateway's id, its incarnation, and the id of one of its connections.
type GatewayConnection = (u32, u64, u64);

/// The calls of one [lane](crate::Lane).
#[derive(Debug)]
pub struct SessionCalls {
    client: Client,
    ack_wait_max: Duration,
    fetches: Semaphore,
    /// Bounds the unanswered claims whose sessions are looked for.
    claim_searches: Arc<Semaphore>,
    stop: CancellationToken,
}

impl SessionCalls {
    /// Maximum number of items of one kind that wait for a node.
    pub const QUEUED_MAX: usize = QUEUE_ITEMS_MAX;

    /// `stop` ends the calls that outlive their callers.
    #[must_use]
    pub fn start(client: &Client, ack_wait_max: Duration, stop: &CancellationToken) -> Self {
        Self {
            client: client.clone(),
            ack_wait_max,
            fetches: Semaphore::new(FETCHES_IN_FLIGHT_MAX),
            claim_searches: Arc::new(Semaphore::new(CLAIM_SEARCHES_MAX)),
            stop: stop.clone(),
        }
    }

    /// Queues an ack. `done` must not block. If the queue is full, `done` is called at once.
    pub fn ack_then(
        &self,
        item: ack_request::Item,
        may_wait: bool,
        done: impl FnOnce(ItemStatus) + Send + 'static,
    ) {
        let queues = self.client.core().queues_for(user_of(item.device.as_ref()));
        let queue = if may_wait { &queues.waiting_acks } else { &queues.acks };
        let wait_max = if may_wait { self.ack_wait_max } else { Duration::ZERO };
        let size = CallSize::new(1, item.encoded_len());
        let done =
            |ticket: BatchTicket<ItemResults<ack_response::Result>>| match ticket.take_result() {
                Ok(result) => done(result.status()),
                Err(error) => done(error.item_status()),
            };
        if let Err((error, done)) = queue.push_then(wait_max, size, |items| items.push(item), done)
        {
            done(BatchTicket::refused(error));
        }
    }

    /// Queues one attempt to release a session, and does not wait for it.
    pub fn try_release(&self, session: release_request::Item) -> Result<(), Error> {
        let queues = self.client.core().queues_for(user_of(session.device.as_ref()));
        queues.releases.push_item((), session).map(drop)
    }

    /// Releases a session, and retries for as long as an outage lasts. Returns OK, or FENCED if the session had
    /// ended already.
    ///
    /// # Errors
    /// If the store refuses the call, or if the calls have been stopped.
    pub async fn release(&self, session: release_request::Item) -> Result<ItemStatus, Error> {
        if RELEASE_GIVEN_UP.is_planted() {
            return Ok(ItemStatus::Unavailable);
        }
        let attempt = || async {
            let queues = self.client.core().queues_for(user_of(session.device.as_ref()));
            let ticket = queues.releases.push_item((), session.clone())?;
            check_answered(ticket.wait_for_result().await?.status())
        };
        self.repeat_until_answered(attempt).await
    }

    /// Releases the session of a connection whose epoch is unknown. Returns whether there was such a
    /// session.
    pub(crate) async fn release_unknown_session(
        &self,
        user: &Bytes,
        connection: GatewayConnection,
    ) -> bool {
        let attempt = || async {
            let ticket =
                self.client.core().queues_for(user).look_ups.push_item((), user.clone())?;
            let located = ticket.wait_for_result().await?.result;
            check_answered(located.status())?;
            Ok(located.sessions)
        };
        let Ok(sessions) = self.repeat_until_answered(attempt).await else { return false };
        let is_own =
            |it: &SessionInfo| (it.gateway_id, it.incarnation, it.connection_id) == connection;
        let Some(SessionInfo { device, epoch, .. }) = sessions.into_iter().find(is_own) else {
            return false;
        };
        // The store that has just answered refuses this only if the client has stopped.
        let _ = self.release(release_request::Item { device, epoch }).await;
        true
    }

    async fn repeat_until_answered<T, F: Future<Output = Result<T, Error>>>(
        &self,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, Error> {
        let core = self.client.core();
        let attempts = async {
            let error = match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let retries = Retries::without_deadline(&core.options);
            tokio::select! {
                () = Box::pin(core.stopped()) => Err(error::runtime_ended()),
                result = Box::pin(retries.repeat_after(error, attempt)) => result,
            }
        };
        let result = self.stop.run_until_cancelled(attempts).await;
        result.unwrap_or_else(|| Err(error::runtime_ended()))
    }

    /// Like [`Client::fetch`], but waits while the lane has too many fetches in flight.
    pub async fn fetch(
        &self,
        client: &Client,
        request: FetchRequest,
    ) -> Result<FetchResponse, Error> {
        let _permit = self.fetches.acquire().await;
        client.fetch(request).await
    }
}

/// Makes the attempts of one connection's claim. If it is dropped while an attempt may have got a
/// session that its caller does not know, it finds and releases that session.
pub struct PendingClaim {
    calls: Arc<SessionCalls>,
    called_at: Instant,
    /// The lock is held to begin or to end an attempt.
    progress: Mutex<ClaimProgress>,
}

#[derive(Default)]
struct ClaimProgress {
    has_attempted: bool,
    /// The last attempt whose outcome is unknown.
    unknown: Option<ClaimAttempt>,
}

struct ClaimAttempt {
    user: Bytes,
    connection: GatewayConnection,
    ticket: BatchTicket<ItemResults<claim_response::Result>>,
}

impl PendingClaim {
    #[must_use]
    pub fn new(calls: Arc<SessionCalls>) -> Self {
        Self { calls, called_at: Instant::now(), progress: Mutex::default() }
    }

    /// # Errors
    /// `Retryable` if too many claims wait for the node.
    pub async fn attempt(&self, claim: SessionClaim) -> Result<claim_response::Result, Error> {
        let SessionClaim { gateway_id, incarnation, item } = claim;
        let user = item.device.as_ref().map(|device| device.user.clone()).unwrap_or_default();
        let connection = (gateway_id, incarnation, item.connection_id);
        let queues = self.calls.client.core().queues_for(&user);
        let size = CallSize::new(1, item.encoded_len());
        let is_repeat = std::mem::replace(&mut self.progress.lock().has_attempted, true);
        let queued = QueuedClaim { item, called_at: self.called_at, is_repeat };
        let ticket =
            queues.claims.push((gateway_id, incarnation), size, |claims| claims.push(queued))?;
        let attempt = ClaimAttempt { user, connection, ticket: ticket.clone() };
        let earlier = self.progress.lock().unknown.replace(attempt);

        let result = ticket.wait_for_result().await?;
        match result.status() {
            ItemStatus::Unavailable => {}
            ItemStatus::Ok => self.progress.lock().unknown = None,
            // This attempt has had no effect, but an earlier one may have.
            _ => self.progress.lock().unknown = earlier,
        }
        Ok(result)
    }
}

impl Drop for PendingClaim {
    fn drop(&mut self) {
        let Some(attempt) = self.progress.get_mut().unknown.take() else { return };
        let Ok(permit) = self.calls.claim_searches.clone().try_acquire_owned() else { return };
        let calls = self.calls.clone();
        let undo = async move {
            let _permit = permit;
            let ClaimAttempt { user, connection, ticket } = attempt;
            let _ = ticket.wait().await;
            // The ticket keeps the results of its whole batch in memory.
            drop(ticket);
            if !calls.release_unknown_session(&user, connection).await {
                // An attempt that was given up may still be on its way to the leader.
                sleep(LATE_CLAIM_WAIT).await;
                calls.release_unknown_session(&user, connection).await;
            }
        };
        let core = self.calls.client.core();
        core.runtime.spawn(self.calls.stop.clone().run_until_cancelled_owned(undo));
    }
}
