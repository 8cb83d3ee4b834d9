//! The calls that a gateway makes for its connections: claims, releases, acknowledgements and fetches.

mod pending_claim;

use std::{sync::Arc, time::Duration};

use prost::Message as _;
use switchboard_api::v1::{
    DeviceRef, FetchRequest, FetchResponse, ItemStatus, ack_request, ack_response,
    cancel_claim_request, claim_request, release_request,
};
use switchboard_engine::internal::planted::PlantedBug;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

pub use self::pending_claim::PendingClaim;
use crate::{
    batch::user_of,
    client::Client,
    error::{self, Error, check_answered, item_status_after},
    limits::QUEUE_ITEMS_MAX,
    queue::{BatchTicket, CallSize, ItemResults},
    retries::Retries,
};

/// Maximum number of claims that are being cancelled. A session beyond this limit ends with the device's
/// next login or message.
const CANCELLATIONS_MAX: usize = 65_536;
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

/// What all attempts of one claim have in common.
struct ClaimId {
    device: DeviceRef,
    gateway_id: u32,
    incarnation: u64,
    connection_id: u64,
}

/// The calls of one [lane](crate::Lane).
#[derive(Debug)]
pub struct SessionCalls {
    client: Client,
    ack_wait_max: Duration,
    fetches: Semaphore,
    cancellations: Arc<Semaphore>,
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
            cancellations: Arc::new(Semaphore::new(CANCELLATIONS_MAX)),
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
                Err(error) => done(item_status_after(&error)),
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

    /// Takes back a claim, and retries for as long as an outage lasts.
    ///
    /// # Errors
    /// If the store refuses the call, or if the calls have been stopped.
    async fn cancel_claim(&self, claim: &ClaimId) -> Result<ItemStatus, Error> {
        let device = Some(claim.device.clone());
        let item = cancel_claim_request::Item { device, connection_id: claim.connection_id };
        let attempt = || async {
            let queues = self.client.core().queues_for(&claim.device.user);
            let gateway = (claim.gateway_id, claim.incarnation);
            let ticket = queues.cancellations.push_item(gateway, item.clone())?;
            check_answered(ticket.wait_for_result().await?.status())
        };
        self.repeat_until_answered(attempt).await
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
