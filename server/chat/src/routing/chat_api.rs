//! The gRPC services `ChatService`, `ConnectionEventService` and `WakeUpService`. A stream from
//! another process gets a task.

use std::sync::{Arc, Weak, atomic::Ordering};

use parking_lot::Mutex;
use switchboard_api::{
    limits::{CONNECTION_EVENTS_PER_REPORT_MAX, WAKE_UPS_PER_REPORT_MAX},
    v1::{
        ReportConnectionsRequest, ReportConnectionsResponse, RouteRequest, RouteResponse,
        WakeUpRequest, WakeUpResponse,
    },
    validate::{self, ValidationError},
};
use switchboard_process::Shutdown;
use switchboard_transport::{
    InProcessNetwork, InboundStream, InboundStreams, IncomingMessages, Responder, StreamService,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{route_stream, router::Router};

/// Maximum number of responses queued for sending on one Route stream.
const STREAM_RESPONSES_MAX: usize = 64;

/// Maximum number of open Route streams. A gateway has about one for each cell.
const STREAMS_MAX: usize = 4_096;

/// Implements `ChatService`.
pub(crate) struct ChatApi {
    router: Arc<Router>,
    shutdown: Shutdown,
    /// Shows whether gateways reach this process.
    inbound: Arc<InboundStreams>,
}

impl ChatApi {
    pub(crate) fn new(
        router: Arc<Router>,
        shutdown: Shutdown,
        inbound: Arc<InboundStreams>,
    ) -> Self {
        Self { router, shutdown, inbound }
    }

    /// Lets a gateway in this process serve its streams on its own event loops.
    pub(crate) fn serve_in(self: &Arc<Self>, local: &InProcessNetwork, address: &str) {
        let api = Arc::downgrade(self);
        // The reachability check counts these streams as one, because only one stream leads back to
        // the gateway.
        let shared_inbound = Mutex::new(Weak::new());
        local.offer_streams(address, move |requests, responses| {
            let api = api.upgrade().ok_or_else(|| Status::unavailable("shutting down"))?;
            let mut shared = shared_inbound.lock();
            let inbound = shared.upgrade().unwrap_or_else(|| Arc::new(api.inbound.opened()));
            *shared = Arc::downgrade(&inbound);
            api.open_stream(requests, responses, inbound)
        });
    }

    fn route(
        &self,
        requests: IncomingMessages<RouteRequest>,
    ) -> Result<ReceiverStream<Result<RouteResponse, Status>>, Status> {
        let (sender, responses) = mpsc::channel(STREAM_RESPONSES_MAX);
        let inbound = Arc::new(self.inbound.opened());
        let stream = self.open_stream(requests, Responder::Remote(sender.clone()), inbound)?;
        self.shutdown.spawn(async move {
            if let Err(status) = stream.await {
                // Fails if the gateway has gone.
                let _ = sender.send(Err(status)).await;
            }
        });
        Ok(ReceiverStream::new(responses))
    }

    async fn report_connections(
        &self,
        request: ReportConnectionsRequest,
    ) -> Result<ReportConnectionsResponse, Status> {
        validate::at_most("changes", request.changes.len(), CONNECTION_EVENTS_PER_REPORT_MAX)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let Some(events) = &self.router.events else {
            return Ok(ReportConnectionsResponse { has_webhook: false });
        };
        // The webhook's retries must not delay a shutdown. The store then asks another process.
        let token = self.shutdown.token();
        if token.run_until_cancelled(events.send_connections(request.changes)).await == Some(true) {
            return Ok(ReportConnectionsResponse { has_webhook: true });
        }
        Err(Status::unavailable("the webhook has not taken the events"))
    }

    async fn wake_up(&self, request: WakeUpRequest) -> Result<WakeUpResponse, Status> {
        let invalid = |error: ValidationError| Status::invalid_argument(error.to_string());
        validate::at_most("devices", request.devices.len(), WAKE_UPS_PER_REPORT_MAX)
            .map_err(invalid)?;
        for device in &request.devices {
            validate::device("devices", Some(device)).map_err(invalid)?;
        }
        let Some(notifier) = &self.router.notifier else {
            return Ok(WakeUpResponse { sends_wake_ups: false });
        };
        let token = self.shutdown.token();
        let woken = token.run_until_cancelled(notifier.wake_up_reported(request.devices)).await;
        woken.ok_or_else(|| Status::unavailable("shutting down"))?;
        Ok(WakeUpResponse { sends_wake_ups: true })
    }

    fn open_stream(
        &self,
        requests: IncomingMessages<RouteRequest>,
        responses: Responder<RouteResponse>,
        inbound: Arc<InboundStream>,
    ) -> Result<StreamService, Status> {
        if self.shutdown.is_triggered() {
            return Err(Status::unavailable("shutting down"));
        }
        let open_stream = OpenStream::new(self)
            .ok_or_else(|| Status::resource_exhausted("too many Route streams"))?;
        let router = self.router.clone();
        let hold = self.shutdown.hold();
        Ok(Box::pin(async move {
            let _guards = (open_stream, inbound, hold);
            route_stream::run(router, requests, responses).await
        }))
    }
}

/// A guard that counts one stream as open until it is dropped.
struct OpenStream {
    router: Arc<Router>,
}

impl OpenStream {
    /// Counts a new stream. Returns `None` if `STREAMS_MAX` streams are already open.
    fn new(api: &ChatApi) -> Option<Self> {
        let router = api.router.clone();
        router.metrics.streams.increment(1);
        let others = router.open_streams.fetch_add(1, Ordering::Relaxed);
        let stream = Self { router };
        (others < STREAMS_MAX).then_some(stream)
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.router.open_streams.fetch_sub(1, Ordering::Relaxed);
        self.router.metrics.streams.decrement(1);
    }
}

switchboard_process::rpcs! {
    |api: ChatApi, caller, requests|
    ChatService::Route for [Node, Gateway] => api.route(requests),
    ConnectionEventService::Report for [Node] => api.report_connections(requests).await,
    WakeUpService::WakeUp for [Node] => api.wake_up(requests).await,
}
