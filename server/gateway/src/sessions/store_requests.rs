//! The gateway's requests to the store. Claims, look-ups, releases and acknowledgements of all
//! connections are sent in batches. Each cell has its own batches and slots.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use switchboard_api::v1::{
    DeviceRef, FetchRequest, ItemStatus, Read, ack_request, claim_response, locate_response,
    release_request,
};
use switchboard_process::event_loops;
use switchboard_sdk::{
    Client, Error, Lane, PerLane,
    internal::{ClientInternals as _, PendingClaim, SessionCalls, SessionClaim, item_status_after},
};
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep},
};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::{
    connection::{ConnectionHandle, ConversationInput, FetchedPage, PageRequest},
    limits::{CLAIM_RETRY_PAUSE, CLAIM_WAIT_MAX},
    metrics::GatewayMetrics,
};

/// Maximum number of public-key requests in flight, over all connections. Further requests are
/// refused.
const KEY_REQUESTS_IN_FLIGHT_MAX: usize = 1_024;

/// Maximum number of key requests from busy connections that are at the store of this cell at a
/// time. The others wait.
const BUSY_KEY_REQUESTS_MAX: usize = 16;

/// A client whose connections belong to the event loop that builds the batches. So a batch changes no
/// thread, and the renewal of the lease, which has another client, never waits behind that loop.
#[derive(Clone)]
pub(crate) struct BatchClient {
    client: Client,
    event_loop: Handle,
}

impl BatchClient {
    pub(crate) fn connect(first: &Client) -> Result<Self, Error> {
        let event_loop = event_loops::pick();
        let _entered = event_loop.enter();
        Ok(Self { client: first.connect_sibling()?, event_loop: event_loop.clone() })
    }
}

pub(crate) struct StoreRequests {
    client: Client,
    batches: BatchClient,
    lanes: PerLane<LaneRequests>,
    pub(crate) busy_key_requests: Semaphore,
}

struct LaneRequests {
    calls: Arc<SessionCalls>,
    key_requests: Arc<Semaphore>,
}

impl StoreRequests {
    pub(crate) fn start(
        client: Client,
        batches: BatchClient,
        ack_wait_max: Duration,
        stop: &CancellationToken,
    ) -> Self {
        let stop = stop.clone();
        let batch_client = batches.client.clone();
        let lanes = PerLane::new(move |_| LaneRequests {
            calls: Arc::new(SessionCalls::start(&batch_client, ack_wait_max, &stop)),
            key_requests: Arc::new(Semaphore::new(KEY_REQUESTS_IN_FLIGHT_MAX)),
        });
        Self { client, batches, lanes, busy_key_requests: Semaphore::new(BUSY_KEY_REQUESTS_MAX) }
    }

    /// The tasks that `start` starts run on the loop of the batches. It gets their client, for tasks
    /// that call the store often.
    pub(crate) fn start_on_loop(&self, start: impl FnOnce(Client)) {
        let _entered = self.batches.event_loop.enter();
        start(self.batches.client.clone());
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

    /// Claims a session. If the result is UNAVAILABLE, or the future is dropped, a session that the
    /// claim may have got is released.
    pub(crate) async fn claim(&self, claim: SessionClaim) -> claim_response::Result {
        let pending = PendingClaim::new(self.lane_of(claim.item.device.as_ref()).calls.clone());
        let give_up_at = Instant::now() + CLAIM_WAIT_MAX;
        loop {
            let attempt = pending.attempt(claim.clone()).await;
            let result = attempt.unwrap_or_else(|error| claim_response::Result {
                is_memory_full: error.is_memory_full(),
                ..failed_claim(item_status_after(&error))
            });
            // With several shards, the store holds no batch that many connections share.
            let may_succeed = result.status() == ItemStatus::Unavailable && !result.is_overtaken;
            if !may_succeed || Instant::now() >= give_up_at {
                return result;
            }
            sleep(CLAIM_RETRY_PAUSE).await;
        }
    }

    /// The sessions and devices of a user. `None` if the store has not answered.
    pub(crate) async fn locate(&self, user: Bytes) -> Option<locate_response::Result> {
        let located =
            self.batches.client.locate(vec![user], Read::Lease).await.ok()?.results.pop()?;
        (located.status() == ItemStatus::Ok).then_some(located)
    }

    /// Makes one attempt to release a session that no connection has. A failed one is made again
    /// for the next push to that session.
    pub(crate) fn try_release(&self, session: release_request::Item) {
        let lane = self.lane_of(session.device.as_ref());
        if lane.calls.try_release(session).is_err() {
            GatewayMetrics::count_dropped("release", 1);
        }
    }

    /// Releases a session, however long the store takes to answer.
    pub(crate) fn release(
        &self,
        session: release_request::Item,
    ) -> impl Future<Output = ()> + Send + use<> {
        let calls = self.lane_of(session.device.as_ref()).calls.clone();
        async move {
            if let Err(error) = calls.release(session).await {
                debug!(%error, "release failed");
            }
        }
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
        lane.calls.ack_then(item, may_wait, move |status| {
            receiver.send_input(ConversationInput::AckCompleted { id, status });
        });
    }

    /// Fetches a page of the mailbox. The connection gets the page as `FetchCompleted`.
    pub(crate) fn fetch(&self, connection: Arc<ConnectionHandle>, request: PageRequest) {
        let client = self.client.clone();
        let lane = self.lanes.get(client.lane_of(connection.user()));
        tokio::spawn(async move {
            let PageRequest { id, after_seq, messages_max, bytes_max, min_position } = request;
            let device = Some(connection.device_ref());
            let request = FetchRequest { device, after_seq, messages_max, bytes_max, min_position };
            let page = match lane.calls.fetch(&client, request).await {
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
            connection.send_input(ConversationInput::FetchCompleted { id, page });
        });
    }
}

fn failed_claim(status: ItemStatus) -> claim_response::Result {
    claim_response::Result { status: status.into(), ..Default::default() }
}
