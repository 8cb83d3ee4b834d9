//! The store nodes: the connections to each, and which of them leads which shard.

mod probes;
mod routes;
mod watch_connections;

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_api::{
    limits::GRPC_MESSAGE_BYTES_MAX,
    rpc::{AnyMessage, LocalResponse},
    v1::{
        GatewayName, ack_request, ack_response, cancel_claim_request, cancel_claim_response,
        claim_request, claim_response, cluster_service_client::ClusterServiceClient,
        enqueue_request, enqueue_response, gateway_event_service_client::GatewayEventServiceClient,
        gateway_service_client::GatewayServiceClient, locate_response, release_request,
        release_response,
    },
};
use switchboard_transport::{Backoff, Endpoint, InProcessNetwork, SharedConnection};
use tokio::{
    runtime::{self, Handle},
    time::Instant,
};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{client::Grpc, transport::Channel};

#[cfg(test)]
pub(crate) use self::routes::test_routes;
use self::{
    probes::{probe_while_avoided, send_probe},
    watch_connections::WatchConnections,
};
pub(crate) use self::{
    routes::{OtherCell, ShardRoutes},
    watch_connections::WatchStream,
};
use crate::{
    cluster_guard::ClusterGuard,
    endpoint::build_endpoint,
    error::Error,
    lane::Lane,
    observed_health::ObservedHealth,
    options::ClientOptions,
    queue::{DriverOptions, EnqueueCall, ItemQueue, LocateCall, StreamQueue, StreamedCall as _},
};

/// A claim that has waited longer before it is sent tells the store its age, so that it replaces no
/// later login.
const CLAIM_DELAY_USUAL_MAX: Duration = Duration::from_millis(500);

/// A store node, as one lane uses it.
///
/// It has two connections, one for the streams and one for all other calls, so that
/// a large page of messages does not delay the streams. Watches and the events of gateways have
/// further ones. Each connection is opened at its first use, and again after it breaks.
pub(crate) struct NodeClient {
    pub(crate) lane: Lane,
    pub(crate) health: Arc<ObservedHealth>,
    enqueue: StreamQueue<EnqueueCall>,
    /// `Some` with [`ClientOptions::with_stream_per_runtime`].
    enqueue_by_runtime: Option<RuntimeQueues>,
    pub(crate) locate: StreamQueue<LocateCall>,
    unary_calls: Arc<SharedConnection>,
    /// A connection sends no ping while it receives data. So beside a stream of events, calls would not
    /// notice a link that loses only the requests.
    event_streams: SharedConnection,
    pub(crate) watches: WatchConnections,
    local: InProcessNetwork,
    /// Started by the first call.
    pub(crate) unary_queues: OnceLock<Arc<UnaryQueues>>,
    /// Ends the queues.
    pub(crate) stop: CancellationToken,
    _stop_on_drop: DropGuard,
}

/// The queues of a node whose batches are sent as unary calls.
pub(crate) struct UnaryQueues {
    /// The parameters are the gateway's id and incarnation.
    pub(crate) claims: ItemQueue<(u32, u64), QueuedClaim, claim_response::Result>,
    pub(crate) cancellations:
        ItemQueue<(u32, u64), cancel_claim_request::Item, cancel_claim_response::Result>,
    pub(crate) releases: ItemQueue<(), release_request::Item, release_response::Result>,
    /// The parameter says for how long the store may delay an ack.
    pub(crate) acks: ItemQueue<Duration, ack_request::Item, ack_response::Result>,
    /// Delayed acks have a queue of their own, so that they hold up no urgent ones.
    pub(crate) waiting_acks: ItemQueue<Duration, ack_request::Item, ack_response::Result>,
    pub(crate) messages: ItemQueue<(), enqueue_request::Item, enqueue_response::Result>,
    /// For look-ups after a failure. Only a unary call tells why it is refused.
    pub(crate) look_ups: ItemQueue<(), Bytes, PlainLocation>,
    /// An item is the id of a gateway.
    pub(crate) gateway_names: ItemQueue<(), u32, Option<Arc<str>>>,
}

pub(crate) struct QueuedClaim {
    pub(crate) item: claim_request::Item,
    pub(crate) called_at: Instant,
    pub(crate) is_repeat: bool,
}

impl QueuedClaim {
    /// Call this when the claim is sent. A later login may have passed it in the queue of another node.
    pub(crate) fn into_item(mut self, now: Instant) -> claim_request::Item {
        let age = now.saturating_duration_since(self.called_at);
        if self.is_repeat || age > CLAIM_DELAY_USUAL_MAX {
            // The store takes 0 for a first attempt.
            self.item.waited_ms = age.as_millis().try_into().unwrap_or(u32::MAX).max(1);
        }
        self.item
    }
}

/// The result of a unary look-up, with the names of the response that it came in.
#[derive(Default)]
pub(crate) struct PlainLocation {
    pub(crate) result: locate_response::Result,
    pub(crate) gateways: Arc<[GatewayName]>,
}

/// Queues with a connection each, started by the first call on their runtime.
struct RuntimeQueues {
    endpoint: Endpoint,
    driver: DriverOptions,
    /// The lock is held to find or add one.
    started: Mutex<HashMap<runtime::Id, StreamQueue<EnqueueCall>>>,
}

impl NodeClient {
    /// Fails if the address in `health` is not `host:port`.
    pub(crate) fn new(
        health: ObservedHealth,
        lane: Lane,
        options: &ClientOptions,
        guard: &Arc<ClusterGuard>,
        stop: &CancellationToken,
    ) -> Result<Self, Error> {
        let check = guard.guard_connections(health.address());
        let endpoint = build_endpoint(health.address(), options)?.checked_by(check);
        let stop = stop.child_token();
        let health = Arc::new(health);
        let streams = Arc::new(SharedConnection::new(endpoint.clone()));
        let unary_calls = Arc::new(SharedConnection::new(endpoint.clone()));
        start_probes(health.clone(), unary_calls.clone(), options, &stop);
        let driver = DriverOptions {
            deadline: options.deadline,
            stall_timeout: options.stall_timeout,
            backoff: Backoff::new(options.backoff_base, options.backoff_max),
            health: health.clone(),
            local: options.local.clone(),
            tasks: options.tasks.until(&stop),
        };
        Ok(Self {
            lane,
            health,
            enqueue: EnqueueCall::start_queue(streams.clone(), driver.clone()),
            enqueue_by_runtime: options.has_stream_per_runtime.then(|| RuntimeQueues {
                endpoint: endpoint.clone(),
                driver: driver.clone(),
                started: Mutex::default(),
            }),
            locate: LocateCall::start_queue(
                streams,
                DriverOptions { local: InProcessNetwork::default(), ..driver },
            ),
            unary_calls,
            event_streams: SharedConnection::new(endpoint.clone()),
            watches: WatchConnections::new(endpoint),
            local: options.local.clone(),
            unary_queues: OnceLock::new(),
            stop: stop.clone(),
            _stop_on_drop: stop.drop_guard(),
        })
    }

    pub(crate) fn enqueue_queue(&self) -> StreamQueue<EnqueueCall> {
        if let Some(RuntimeQueues { endpoint, driver, started }) = &self.enqueue_by_runtime
            && let Ok(runtime) = Handle::try_current()
        {
            let start = || {
                let connection = Arc::new(SharedConnection::new(endpoint.clone()));
                EnqueueCall::start_queue(connection, driver.clone())
            };
            return started.lock().entry(runtime.id()).or_insert_with(start).clone();
        }
        self.enqueue.clone()
    }

    /// `None` unless the node runs in this process, and takes such a request without gRPC.
    pub(crate) fn call_in_process(&self, request: &AnyMessage) -> Option<LocalResponse> {
        let call = self.local.find::<AnyMessage, Option<LocalResponse>>(self.health.address())?;
        call(request.clone())
    }

    /// A client for any rpc.
    pub(crate) fn grpc(&self) -> Grpc<Channel> {
        Grpc::new(self.unary_calls.channel()).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
    }

    pub(crate) fn gateways(&self) -> GatewayServiceClient<Channel> {
        GatewayServiceClient::new(self.unary_calls.channel())
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
    }

    pub(crate) fn gateway_events(&self) -> GatewayEventServiceClient<Channel> {
        GatewayEventServiceClient::new(self.unary_calls.channel())
    }

    pub(crate) fn gateway_event_streams(&self) -> GatewayEventServiceClient<Channel> {
        GatewayEventServiceClient::new(self.event_streams.channel())
    }

    pub(crate) fn cluster(&self) -> ClusterServiceClient<Channel> {
        ClusterServiceClient::new(self.unary_calls.channel())
            .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX)
    }
}

fn start_probes(
    health: Arc<ObservedHealth>,
    connection: Arc<SharedConnection>,
    options: &ClientOptions,
    stop: &CancellationToken,
) {
    let wait_max = options.connect_timeout.saturating_add(options.keep_alive_timeout);
    let probe = move |(health, connection): (Arc<ObservedHealth>, Arc<SharedConnection>)| async move {
        probe_while_avoided(&health, || send_probe(&connection, wait_max)).await;
    };
    options.tasks.until(stop).start("node_probes", (health, connection), probe);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_tells_its_age_if_it_is_a_repeat_or_has_waited_long_in_its_queue() {
        let called_at = Instant::now();
        let waited_ms = |is_repeat, age_ms| {
            let claim = QueuedClaim { item: Default::default(), called_at, is_repeat };
            claim.into_item(called_at + Duration::from_millis(age_ms)).waited_ms
        };
        assert_eq!(waited_ms(false, 5), 0);
        assert_eq!(waited_ms(true, 5), 5);
        assert_eq!(waited_ms(false, 2_000), 2_000);
    }
}
