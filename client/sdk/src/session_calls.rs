//! The calls that a gateway makes for its connections: claims, look-ups, releases, acknowledgements and
//! fetches. Those of all connections are sent in batches.

mod pending_claim;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use switchboard_api::v1::{
    FetchRequest, FetchResponse, ItemStatus, Read, SessionInfo, ack_request, ack_response,
    claim_request, claim_response, locate_response, release_request, release_response,
};
use switchboard_engine::planted::PlantedBug;
use tokio::{sync::Semaphore, time::sleep};
use tokio_util::sync::CancellationToken;

pub use self::pending_claim::PendingClaim;
pub use crate::request_batcher::{BatchQueueFull, RequestBatcher};
use crate::{
    Client, Error,
    limits::{BATCH_QUEUE_MAX, CLAIM_SEARCHES_MAX, FETCHES_IN_FLIGHT_MAX},
};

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

/// The batches and the fetches of one [lane](crate::Lane).
#[derive(Debug)]
pub struct SessionCalls {
    pub claims: RequestBatcher<SessionClaim, claim_response::Result>,
    pub look_ups: RequestBatcher<Bytes, locate_response::Result>,
    pub releases: RequestBatcher<release_request::Item, ItemStatus>,
    pub acks: RequestBatcher<ack_request::Item, ItemStatus>,
    /// Acks that the store may delay. They are batched separately, so that they do not delay urgent
    /// acks.
    pub waiting_acks: RequestBatcher<ack_request::Item, ItemStatus>,
    fetches: Semaphore,
    /// Bounds the unanswered claims whose sessions are looked for.
    claim_searches: Arc<Semaphore>,
    client: Client,
    stop: CancellationToken,
}

impl SessionCalls {
    /// Maximum number of items of one kind that wait for a batch.
    pub const QUEUED_MAX: usize = BATCH_QUEUE_MAX;

    /// Starts the tasks of the batches on the current runtime. They end with `stop`, or when the result
    /// is dropped.
    #[must_use]
    pub fn start(client: &Client, ack_wait_max: Duration, stop: &CancellationToken) -> Self {
        let start_acks = |wait_max| {
            let send = move |client, items| send_acks(client, items, wait_max);
            RequestBatcher::start(client.clone(), send, stop)
        };
        Self {
            claims: RequestBatcher::start(client.clone(), send_claims, stop),
            look_ups: RequestBatcher::start(client.clone(), send_look_ups, stop),
            releases: RequestBatcher::start(client.clone(), send_releases, stop),
            acks: start_acks(Duration::ZERO),
            waiting_acks: start_acks(ack_wait_max),
            fetches: Semaphore::new(FETCHES_IN_FLIGHT_MAX),
            claim_searches: Arc::new(Semaphore::new(CLAIM_SEARCHES_MAX)),
            client: client.clone(),
            stop: stop.clone(),
        }
    }

    /// Releases a session, and goes on through any outage. Returns OK, or FENCED if the session had
    /// ended already.
    ///
    /// # Errors
    /// `Rejected` if the store refuses the call, or if the batches have been stopped.
    pub async fn release(&self, session: release_request::Item) -> Result<ItemStatus, Error> {
        if RELEASE_GIVEN_UP.is_planted() {
            return Ok(ItemStatus::Unavailable);
        }
        let mut backoff = self.client.core().backoff();
        loop {
            match self.releases.call(session.clone()).await {
                Ok(status) if !is_unanswered(status) => return Ok(status),
                Err(error) if error.is_rejected() => return Err(error),
                _ => sleep(backoff.next()).await,
            }
        }
    }

    /// Releases the session of a connection whose epoch is unknown. `connection` is the gateway's id,
    /// its incarnation and the connection's id. Returns whether there was such a session.
    pub(crate) async fn release_unknown_session(
        &self,
        user: &Bytes,
        connection: (u32, u64, u64),
    ) -> bool {
        let mut backoff = self.client.core().backoff();
        let sessions = loop {
            match self.look_ups.call(user.clone()).await {
                Ok(located) if !is_unanswered(located.status()) => break located.sessions,
                Err(error) if error.is_rejected() => return false,
                _ => sleep(backoff.next()).await,
            }
        };
        let is_own =
            |it: &SessionInfo| (it.gateway_id, it.incarnation, it.connection_id) == connection;
        let Some(SessionInfo { device, epoch, .. }) = sessions.into_iter().find(is_own) else {
            return false;
        };
        // The store that has just answered refuses this only if the client has stopped.
        let _ = self.release(release_request::Item { device, epoch }).await;
        true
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

/// True if the store has not processed an item, or if that is unknown.
#[must_use]
pub fn is_unanswered(status: ItemStatus) -> bool {
    matches!(status, ItemStatus::Unavailable | ItemStatus::Overloaded)
}

async fn send_claims(
    client: Client,
    claims: Vec<SessionClaim>,
) -> Result<Vec<claim_response::Result>, Error> {
    let unavailable =
        claim_response::Result { status: ItemStatus::Unavailable.into(), ..Default::default() };
    let mut results = vec![unavailable; claims.len()];
    let mut remaining: Vec<(usize, SessionClaim)> = claims.into_iter().enumerate().collect();
    let mut rejection = None;
    // The claims of a batch all have the same incarnation, unless the gateway has just registered
    // again, or the client has several gateways.
    while let Some((_, first)) = remaining.first() {
        let (gateway_id, incarnation) = (first.gateway_id, first.incarnation);
        let (batch, others): (Vec<_>, Vec<_>) = remaining
            .into_iter()
            .partition(|(_, it)| (it.gateway_id, it.incarnation) == (gateway_id, incarnation));
        remaining = others;
        let (indexes, items): (Vec<usize>, Vec<_>) =
            batch.into_iter().map(|(index, claim)| (index, claim.item)).unzip();
        match client.claim(gateway_id, incarnation, items).await {
            Ok(responses) => {
                for (index, response) in indexes.into_iter().zip(responses) {
                    results[index] = response;
                }
            }
            Err(error) => {
                tracing::warn!(%error, "batch of claims failed");
                rejection = Some(error);
            }
        }
    }
    let has_no_answer = results.iter().all(|result| is_unanswered(result.status()));
    rejection.filter(|_| has_no_answer).map_or(Ok(results), Err)
}

async fn send_look_ups(
    client: Client,
    users: Vec<Bytes>,
) -> Result<Vec<locate_response::Result>, Error> {
    Ok(client.locate(users, Read::Lease).await?.results)
}

async fn send_releases(
    client: Client,
    items: Vec<release_request::Item>,
) -> Result<Vec<ItemStatus>, Error> {
    Ok(client.release(items).await?.iter().map(release_response::Result::status).collect())
}

async fn send_acks(
    client: Client,
    items: Vec<ack_request::Item>,
    wait_max: Duration,
) -> Result<Vec<ItemStatus>, Error> {
    let results = client.ack_within(items, wait_max).await?;
    Ok(results.iter().map(ack_response::Result::status).collect())
}
