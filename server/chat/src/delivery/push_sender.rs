//! Sends pushes to one gateway over a long-lived `Deliver` stream, or hands them to a gateway in this
//! process.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::StreamExt as _;
use metrics::{Counter, counter, describe_counter};
use switchboard_api::{
    limits::GRPC_MESSAGE_BYTES_MAX,
    v1::{
        DeliverRequest, DeliverResponse, ItemStatus, RelayedItem, deliver_request::Push,
        delivery_service_client::DeliveryServiceClient,
    },
};
use switchboard_transport::{
    Backoff, Credentials, InProcessNetwork, IncomingMessages, KeepAlive, LocalFunction,
    RequestSource, endpoint, for_each_response, open_stream,
};
use tokio::time::sleep;
use tonic::{Status, transport::Channel};
use tracing::{debug, warn};

use super::{push::begin_span, push_queue::PushQueue};
use crate::limits::DELIVER_REQUESTS_IN_FLIGHT_MAX;

/// The timeout for connecting to a gateway.
const GATEWAY_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval of pings on an idle connection to a gateway, and the timeout of a ping.
const GATEWAY_KEEP_ALIVE: Duration = Duration::from_secs(5);

/// The first pause before a failed stream to a gateway is opened again.
const BACKOFF_BASE: Duration = Duration::from_millis(20);

/// The longest pause before a failed stream to a gateway is opened again.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The pushes for one gateway incarnation, and the stream that they are sent over.
pub(super) struct PushSender {
    source: Arc<RequestSource<PushQueue>>,
    metrics: Arc<PushMetrics>,
    is_open: AtomicBool,
    /// Set if the gateway runs in this process.
    local_gateway: OnceLock<LocalFunction<DeliverRequest, DeliverResponse>>,
}

impl PushSender {
    pub(super) fn new(metrics: Arc<PushMetrics>) -> Self {
        let source = RequestSource::new(PushQueue::default());
        Self { source, metrics, is_open: AtomicBool::new(false), local_gateway: OnceLock::new() }
    }

    /// Whether the stream to the gateway is open.
    pub(super) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Relaxed)
    }

    /// Queues pushes. Drops and counts those that do not fit. Never blocks.
    pub(super) fn push_all(&self, pushes: Vec<Push>) {
        let count = pushes.len();
        let traced = pushes.iter().enumerate();
        let spans = Vec::from_iter(traced.filter_map(|(at, push)| Some((at, begin_span(push)?))));
        let dropped = match self.local_gateway.get() {
            Some(deliver) => {
                self.push_in_process(deliver, pushes);
                0
            }
            None => self.source.with_queue(|queue| queue.push_all(pushes)),
        };
        for (position, span) in spans {
            span.end(if position < count - dropped { "OK" } else { "DROPPED" });
        }
        if dropped > 0 {
            self.metrics.dropped.increment(dropped as u64);
        }
    }

    fn push_in_process(
        &self,
        deliver: &LocalFunction<DeliverRequest, DeliverResponse>,
        pushes: Vec<Push>,
    ) {
        self.metrics.sent.increment(pushes.len() as u64);
        let response = deliver(DeliverRequest { pushes, ..DeliverRequest::default() });
        self.count_fenced(&response);
    }

    /// Queues direct receipts and their answers. Drops those that do not fit. Never blocks.
    pub(super) fn relay_all(&self, relayed: Vec<RelayedItem>) {
        match self.local_gateway.get() {
            Some(deliver) => drop(deliver(DeliverRequest { relayed, ..DeliverRequest::default() })),
            None => self.source.with_queue(|queue| queue.relay_all(relayed)),
        }
    }

    fn count_fenced(&self, response: &DeliverResponse) {
        let fenced = response.statuses().filter(|status| *status == ItemStatus::Fenced).count();
        self.metrics.fenced.increment(fenced as u64);
    }

    /// Closes the queue. Queued pushes and all later pushes are dropped.
    pub(super) fn close(&self) {
        let dropped = self.source.end_stream(PushQueue::close);
        self.metrics.dropped.increment(dropped as u64);
    }

    /// Keeps a stream to `address` open. Does not return.
    ///
    /// The stream is opened before the first push, so that the gateway notices at once when this
    /// process ends.
    pub(super) async fn maintain_stream(
        &self,
        address: &str,
        credentials: &Credentials,
        local: &InProcessNetwork,
    ) {
        if let Some(deliver) = local.find(address) {
            self.local_gateway.get_or_init(|| deliver);
        }
        let keep_alive = KeepAlive { interval: GATEWAY_KEEP_ALIVE, timeout: GATEWAY_KEEP_ALIVE };
        let endpoint = match endpoint(address, GATEWAY_CONNECT_TIMEOUT, keep_alive, credentials) {
            Ok(endpoint) => endpoint,
            Err(error) => {
                warn!(address, %error, "invalid gateway address: pushes to it are dropped");
                return std::future::pending().await;
            }
        };
        let channel = endpoint.connect_lazy();
        let mut backoff = Backoff::new(BACKOFF_BASE, BACKOFF_MAX);
        loop {
            match self.open(address, channel.clone(), local).await {
                Ok(responses) => {
                    backoff.reset();
                    self.is_open.store(true, Ordering::Relaxed);
                    let end =
                        for_each_response(responses, |response| self.receive(&response)).await;
                    debug!(address, %end, "stream to gateway ended");
                }
                Err(status) => debug!(address, %status, "stream to gateway not opened"),
            }
            self.end_stream();
            sleep(backoff.next()).await;
        }
    }

    /// Gives up the pushes in flight.
    pub(super) fn end_stream(&self) {
        self.is_open.store(false, Ordering::Relaxed);
        self.source.end_stream(PushQueue::forget_in_flight);
    }

    async fn open(
        &self,
        address: &str,
        channel: Channel,
        local: &InProcessNetwork,
    ) -> Result<IncomingMessages<DeliverResponse>, Status> {
        let metrics = self.metrics.clone();
        let requests = self
            .source
            .begin_stream()
            .inspect(move |request| metrics.sent.increment(request.pushes.len() as u64));
        if local.has_listener(address) {
            return local.open(address, requests, DELIVER_REQUESTS_IN_FLIGHT_MAX);
        }
        let mut client =
            DeliveryServiceClient::new(channel).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        Ok(open_stream(2 * GATEWAY_CONNECT_TIMEOUT, client.deliver(requests)).await?.boxed())
    }

    fn receive(&self, response: &DeliverResponse) {
        self.count_fenced(response);
        self.source.with_queue(|queue| queue.complete(response.id));
    }
}

/// Counters of pushes, by outcome.
pub(super) struct PushMetrics {
    /// Passed to the transport.
    pub(super) sent: Counter,
    /// Dropped because the queue was full or the gateway had ended.
    pub(super) dropped: Counter,
    /// Refused by the gateway because the connection does not exist.
    pub(super) fenced: Counter,
}

impl PushMetrics {
    pub(super) fn new() -> Self {
        describe_counter!("switchboard_chat_pushes_total", "Pushes to gateways, by outcome.");
        let counter =
            |outcome: &'static str| counter!("switchboard_chat_pushes_total", "outcome" => outcome);
        Self { sent: counter("sent"), dropped: counter("dropped"), fenced: counter("fenced") }
    }
}
