//! The gateway's requests to the store. Claims, look-ups, releases and acknowledgements of all
//! connections are sent in batches. Each cell has its own batches and slots.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use switchboard_api::v1::{
    DeviceRef, FetchRequest, ItemStatus, Read, ack_request, ack_response, claim_request,
    claim_response, locate_response, release_request, release_response,
};
use switchboard_process::{event_loops, tasks::spawn_until};
use switchboard_sdk::{Client, ClientOptions, Error, Lane, PerLane};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::request_batcher::{BatchQueueFull, RequestBatcher};
use crate::{
    connection::{ConnectionHandle, ConversationInput, FetchedPage, PageRequest},
    limits::{
        BUSY_KEY_REQUESTS_MAX, CELL_MOVE_RETRY_PAUSE, CELL_MOVE_WAIT_MAX, FETCHES_IN_FLIGHT_MAX,
        KEY_REQUESTS_IN_FLIGHT_MAX, RELEASE_ATTEMPTS_MAX, RELEASE_RETRY_PAUSE,
    },
    metrics::GatewayMetrics,
};

/// A claim of a device's session for an incarnation of this gateway.
#[derive(Clone)]
pub(crate) struct SessionClaim {
    pub(crate) gateway_id: u32,
    pub(crate) incarnation: u64,
    pub(crate) item: claim_request::Item,
}

impl SessionClaim {
    /// Returns a copy of this claim without the push token.
    pub(crate) fn without_push_token(&self) -> Self {
        let item = claim_request::Item { push_token: String::new(), ..self.item.clone() };
        Self { item, ..*self }
    }
}

/// A client whose connections belong to the event loop that builds the batches. So a batch changes no
/// thread, and the renewal of the lease, which has another client, never waits behind that loop.
#[derive(Clone)]
pub(crate) struct BatchClient {
    client: Client,
    event_loop: Handle,
}

impl BatchClient {
    pub(crate) fn connect(addresses: &[String], options: ClientOptions) -> Result<Self, Error> {
        let event_loop = event_loops::pick();
        let _entered = event_loop.enter();
        Ok(Self { client: Client::connect(addresses, options)?, event_loop: event_loop.clone() })
    }
}

pub(crate) struct StoreRequests {
    client: Client,
    batches: BatchClient,
    lanes: PerLane<LaneRequests>,
    pub(crate) busy_key_requests: Semaphore,
}

struct LaneRequests {
    claims: RequestBatcher<SessionClaim, claim_response::Result>,
    look_ups: RequestBatcher<Bytes, Option<locate_response::Result>>,
    releases: RequestBatcher<release_request::Item, ItemStatus>,
    acks: RequestBatcher<ack_request::Item, ItemStatus>,
    /// Acks that the store may delay. They are batched separately, so that they do not delay urgent
    /// acks.
    waiting_acks: RequestBatcher<ack_request::Item, ItemStatus>,
    fetches: Semaphore,
    key_requests: Arc<Semaphore>,
}

impl LaneRequests {
    fn start(client: &Client, ack_wait_max: Duration, stop: &CancellationToken) -> Self {
        let (claiming, releasing) = (client.clone(), client.clone());
        let locating = client.clone();
        let start_acks = |wait_max| {
            let client = client.clone();
            let send = move |items| send_acks(client.clone(), items, wait_max);
            RequestBatcher::start(send, || ItemStatus::Unavailable, stop)
        };
        Self {
            claims: RequestBatcher::start(
                move |claims| send_claims(claiming.clone(), claims),
                || failed_claim(ItemStatus::Unavailable),
                stop,
            ),
            look_ups: RequestBatcher::start(
                move |users| send_look_ups(locating.clone(), users),
                || None,
                stop,
            ),
            releases: RequestBatcher::start(
                move |items| send_releases(releasing.clone(), items),
                || ItemStatus::Unavailable,
                stop,
            ),
            acks: start_acks(Duration::ZERO),
            waiting_acks: start_acks(ack_wait_max),
            fetches: Semaphore::new(FETCHES_IN_FLIGHT_MAX),
            key_requests: Arc::new(Semaphore::new(KEY_REQUESTS_IN_FLIGHT_MAX)),
        }
    }
}

impl StoreRequests {
    pub(crate) fn start(
        client: Client,
        batches: BatchClient,
        ack_wait_max: Duration,
        stop: &CancellationToken,
    ) -> Self {
        let (stop, BatchClient { client: batch_client, event_loop }) =
            (stop.clone(), batches.clone());
        let lanes = PerLane::new(move |_| {
            let _entered = event_loop.enter();
            LaneRequests::start(&batch_client, ack_wait_max, &stop)
        });
        Self { client, batches, lanes, busy_key_requests: Semaphore::new(BUSY_KEY_REQUESTS_MAX) }
    }

    /// Runs a task that calls the store often on the loop of the batches, with their client.
    pub(crate) fn spawn_on_loop<F: Future<Output = ()> + Send + 'static>(
        &self,
        stop: &CancellationToken,
        task: impl FnOnce(Client) -> F,
    ) {
        let _entered = self.batches.event_loop.enter();
        spawn_until(stop, task(self.batches.client.clone()));
    }

    fn lane_of(&self, device: Option<&DeviceRef>) -> Arc<LaneRequests> {
        self.lanes.get(device.map_or(Lane::HOME, |device| self.client.lane_of(&device.user)))
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// Acquires a permit for one key request. Returns `None` if `KEY_REQUESTS_IN_FLIGHT_MAX`
    /// requests are already in flight.
    pub(crate) fn acquire_key_request_permit(&self, lane: Lane) -> Option<OwnedSemaphorePermit> {
        self.lanes.get(lane).key_requests.clone().try_acquire_owned().ok()
    }

    pub(crate) fn is_busy_with_key_requests(&self, lane: Lane) -> bool {
        self.lanes.get(lane).key_requests.available_permits() < KEY_REQUESTS_IN_FLIGHT_MAX / 2
    }

    /// Claims a session. Returns `None` if the process shuts down meanwhile.
    pub(crate) async fn claim(&self, claim: SessionClaim) -> Option<claim_response::Result> {
        if !self.client.has_other_cells() {
            return self.claim_once(claim).await;
        }
        let give_up_at = Instant::now() + CELL_MOVE_WAIT_MAX;
        loop {
            let result = self.claim_once(claim.clone()).await?;
            if result.status() != ItemStatus::Unavailable || Instant::now() >= give_up_at {
                return Some(result);
            }
            sleep(CELL_MOVE_RETRY_PAUSE).await;
        }
    }

    async fn claim_once(&self, claim: SessionClaim) -> Option<claim_response::Result> {
        let lane = self.lane_of(claim.item.device.as_ref());
        let (sender, result) = oneshot::channel();
        let submitted = lane.claims.try_submit(claim, |result| {
            // The receiver is gone if the login has ended in the meantime.
            let _ = sender.send(result);
        });
        match submitted {
            Ok(()) => result.await.ok(),
            Err(BatchQueueFull) => Some(failed_claim(ItemStatus::Overloaded)),
        }
    }

    /// The sessions and devices of a user. `None` if the store has not answered.
    pub(crate) async fn locate(&self, user: Bytes) -> Option<locate_response::Result> {
        let lane = self.lanes.get(self.client.lane_of(&user));
        let (sender, result) = oneshot::channel();
        lane.look_ups.submit(user, |located| drop(sender.send(located))).await;
        result.await.ok()?.filter(|located| located.status() == ItemStatus::Ok)
    }

    /// Releases a session in the background, and then calls `done` with the status: FENCED if a
    /// newer session has replaced this one. Drops the release and `done` if the queue is full.
    pub(crate) fn try_release(
        &self,
        session: release_request::Item,
        done: impl FnOnce(ItemStatus) + Send + 'static,
    ) {
        // If the queue is full, the session ends with the device's next claim or the next push.
        if self.lane_of(session.device.as_ref()).releases.try_submit(session, done).is_err() {
            GatewayMetrics::count_dropped("release", 1);
        }
    }

    /// Like [`Self::try_release`], but waits while the queue is full.
    pub(crate) async fn release(
        &self,
        session: release_request::Item,
        done: impl FnOnce(ItemStatus) + Send + 'static,
    ) {
        self.lane_of(session.device.as_ref()).releases.submit(session, done).await;
    }

    /// Acknowledges messages at the store. The connection gets the result as `AckCompleted`.
    pub(crate) fn ack(
        &self,
        connection: &Arc<ConnectionHandle>,
        id: u64,
        item: ack_request::Item,
        may_wait: bool,
    ) {
        let receiver = connection.clone();
        let lane = self.lane_of(item.device.as_ref());
        let batcher = if may_wait { &lane.waiting_acks } else { &lane.acks };
        let submitted = batcher.try_submit(item, move |status| {
            receiver.send_input(ConversationInput::AckCompleted { id, status });
        });
        if let Err(BatchQueueFull) = submitted {
            let status = ItemStatus::Overloaded;
            connection.send_input(ConversationInput::AckCompleted { id, status });
        }
    }

    /// Fetches a page of the mailbox. The connection gets the page as `FetchCompleted`.
    pub(crate) fn fetch(&self, connection: Arc<ConnectionHandle>, request: PageRequest) {
        let client = self.client.clone();
        let lane = self.lanes.get(client.lane_of(connection.user()));
        tokio::spawn(async move {
            let PageRequest { id, after_seq, messages_max, bytes_max, min_position } = request;
            let device = Some(connection.device_ref());
            let request = FetchRequest { device, after_seq, messages_max, bytes_max, min_position };
            let permit = lane.fetches.acquire().await;
            let page = match client.fetch(request).await {
                Ok(response) => Some(FetchedPage {
                    messages: response.messages,
                    more: response.more,
                    tail: response.tail,
                }),
                Err(error) => {
                    debug!(%error, "fetch failed");
                    None
                }
            };
            drop(permit);
            connection.send_input(ConversationInput::FetchCompleted { id, page });
        });
    }
}

/// Whether the store lacks the call, because it runs an older release or writes an older format.
pub(crate) fn needs_upgrade(error: &Error) -> bool {
    let Error::Rejected { reason, .. } = error else { return false };
    matches!(&reason[..], "FORMAT_TOO_OLD" | "UNIMPLEMENTED")
}

fn failed_claim(status: ItemStatus) -> claim_response::Result {
    claim_response::Result { status: status.into(), ..Default::default() }
}

async fn send_claims(client: Client, claims: Vec<SessionClaim>) -> Vec<claim_response::Result> {
    let mut results = vec![None; claims.len()];
    let mut remaining: Vec<(usize, SessionClaim)> = claims.into_iter().enumerate().collect();
    // The claims of a batch all have the same incarnation, unless the gateway has just registered
    // again.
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
                    results[index] = Some(response);
                }
            }
            Err(error) => warn!(%error, "batch of claims failed"),
        }
    }
    let unavailable = || failed_claim(ItemStatus::Unavailable);
    results.into_iter().map(|result| result.unwrap_or_else(unavailable)).collect()
}

async fn send_look_ups(client: Client, users: Vec<Bytes>) -> Vec<Option<locate_response::Result>> {
    match client.locate(users, Read::Lease).await {
        Ok(located) => located.results.into_iter().map(Some).collect(),
        Err(error) => {
            debug!(%error, "batch of look-ups failed");
            Vec::new()
        }
    }
}

async fn send_releases(client: Client, items: Vec<release_request::Item>) -> Vec<ItemStatus> {
    let mut statuses = vec![ItemStatus::Unavailable; items.len()];
    let mut remaining: Vec<_> = (0..).zip(items).collect();
    for attempt in 1..=RELEASE_ATTEMPTS_MAX {
        let items = remaining.iter().map(|(_, item)| item.clone()).collect();
        match client.release(items).await {
            Ok(results) => remaining = items_to_retry(remaining, &results, &mut statuses),
            Err(error) => {
                debug!(%error, "batch of releases failed");
                break;
            }
        }
        if remaining.is_empty() || attempt == RELEASE_ATTEMPTS_MAX {
            break;
        }
        sleep(RELEASE_RETRY_PAUSE).await;
    }
    if !remaining.is_empty() {
        GatewayMetrics::count_dropped("release", remaining.len());
    }
    statuses
}

/// A release with its position in the batch.
type NumberedRelease = (usize, release_request::Item);

/// Records the statuses of releases, and returns the releases that the store could not process.
/// FENCED is final: a newer session exists.
fn items_to_retry(
    mut items: Vec<NumberedRelease>,
    results: &[release_response::Result],
    statuses: &mut [ItemStatus],
) -> Vec<NumberedRelease> {
    for ((position, _), result) in items.iter().zip(results) {
        statuses[*position] = result.status();
    }
    items.retain(|(position, _)| {
        matches!(statuses[*position], ItemStatus::Unavailable | ItemStatus::Overloaded)
    });
    items
}

async fn send_acks(
    client: Client,
    items: Vec<ack_request::Item>,
    wait_max: Duration,
) -> Vec<ItemStatus> {
    let count = items.len();
    match client.ack_within(items, wait_max).await {
        Ok(results) => results.iter().map(ack_response::Result::status).collect(),
        Err(error) => {
            debug!(%error, "batch of acks failed");
            vec![ItemStatus::Unavailable; count]
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_that_was_refused_or_not_answered_is_repeated() {
        let item = |epoch| release_request::Item { device: None, epoch };
        let answers =
            [ItemStatus::Ok, ItemStatus::Unavailable, ItemStatus::Fenced, ItemStatus::Overloaded];
        let result = |status: ItemStatus| release_response::Result { status: status.into() };
        let mut statuses = [ItemStatus::Unavailable; 5];
        let items = (0..5).map(|n| (n, item(n as u64))).collect();
        let remaining = items_to_retry(items, &answers.map(result), &mut statuses);
        assert_eq!(remaining, [(1, item(1)), (3, item(3)), (4, item(4))]);
        assert!(items_to_retry(remaining, &[result(ItemStatus::Ok); 3], &mut statuses).is_empty());
        assert_eq!((statuses[1], statuses[2]), (ItemStatus::Ok, ItemStatus::Fenced));
    }
}
