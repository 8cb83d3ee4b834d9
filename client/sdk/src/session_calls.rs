//! The calls that a gateway makes for its connections: claims, look-ups, releases, acknowledgements and
//! fetches. Those of all connections are sent in batches.

use std::time::Duration;

use bytes::Bytes;
use switchboard_api::v1::{
    FetchRequest, FetchResponse, ItemStatus, Read, ack_request, ack_response, claim_request,
    claim_response, locate_response, release_request, release_response,
};
use tokio::{sync::Semaphore, time::sleep};
use tokio_util::sync::CancellationToken;

pub use crate::request_batcher::{BatchQueueFull, RequestBatcher};
use crate::{
    Client, Error,
    limits::{BATCH_QUEUE_MAX, FETCHES_IN_FLIGHT_MAX, RELEASE_ATTEMPTS_MAX, RELEASE_RETRY_PAUSE},
};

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
        }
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
    let mut statuses = vec![ItemStatus::Unavailable; items.len()];
    let mut remaining: Vec<_> = (0..).zip(items).collect();
    for attempt in 1..=RELEASE_ATTEMPTS_MAX {
        let items = remaining.iter().map(|(_, item)| item.clone()).collect();
        let results = match client.release(items).await {
            Ok(results) => results,
            Err(error) if attempt == 1 => return Err(error),
            Err(_) => break,
        };
        remaining = items_to_retry(remaining, &results, &mut statuses);
        if remaining.is_empty() || attempt == RELEASE_ATTEMPTS_MAX {
            break;
        }
        sleep(RELEASE_RETRY_PAUSE).await;
    }
    Ok(statuses)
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
    items.retain(|(position, _)| is_unanswered(statuses[*position]));
    items
}

async fn send_acks(
    client: Client,
    items: Vec<ack_request::Item>,
    wait_max: Duration,
) -> Result<Vec<ItemStatus>, Error> {
    let results = client.ack_within(items, wait_max).await?;
    Ok(results.iter().map(ack_response::Result::status).collect())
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
