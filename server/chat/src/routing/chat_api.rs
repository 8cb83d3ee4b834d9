//! The gRPC service `ChatService`. Each Route stream gets a task.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use futures::StreamExt as _;
use switchboard_api::v1::{RouteRequest, RouteResponse, chat_service_server::ChatService};
use switchboard_process::Shutdown;
use switchboard_transport::{InboundStreams, IncomingMessages, LocalStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::{route_stream, router::Router};
use crate::limits::{STREAM_RESPONSES_MAX, STREAMS_MAX};

/// Implements `ChatService`.
pub(crate) struct ChatApi {
    router: Arc<Router>,
    shutdown: Shutdown,
    open_streams: Arc<AtomicUsize>,
    /// Shows whether gateways reach this process.
    inbound: Arc<InboundStreams>,
}

impl ChatApi {
    pub(crate) fn new(
        router: Arc<Router>,
        shutdown: Shutdown,
        inbound: Arc<InboundStreams>,
    ) -> Self {
        Self { router, shutdown, open_streams: Arc::default(), inbound }
    }

    /// Serves the streams that a gateway in this process opens.
    pub(crate) async fn serve_local(
        self: Arc<Self>,
        mut streams: mpsc::Receiver<LocalStream<RouteRequest, RouteResponse>>,
    ) {
        while let Some(LocalStream { requests, responses }) = streams.recv().await {
            if let Err(status) = self.spawn_stream(requests, responses.clone()) {
                // Fails if the gateway has given up the stream.
                let _ = responses.try_send(Err(status));
            }
        }
    }

    fn spawn_stream(
        &self,
        requests: IncomingMessages<RouteRequest>,
        responses: mpsc::Sender<Result<RouteResponse, Status>>,
    ) -> Result<(), Status> {
        if self.shutdown.is_triggered() {
            return Err(Status::unavailable("shutting down"));
        }
        let open_stream = OpenStream::new(self)
            .ok_or_else(|| Status::resource_exhausted("too many Route streams"))?;
        let (router, inbound) = (self.router.clone(), self.inbound.opened());
        self.shutdown.spawn(async move {
            route_stream::run(router, requests, responses).await;
            drop((open_stream, inbound));
        });
        Ok(())
    }
}

/// A guard that counts one stream as open until it is dropped.
struct OpenStream {
    open_streams: Arc<AtomicUsize>,
    router: Arc<Router>,
}

impl OpenStream {
    /// Counts a new stream. Returns `None` if `STREAMS_MAX` streams are already open.
    fn new(api: &ChatApi) -> Option<Self> {
        let (open_streams, router) = (api.open_streams.clone(), api.router.clone());
        router.metrics.streams.increment(1);
        let others = open_streams.fetch_add(1, Ordering::Relaxed);
        let stream = Self { open_streams, router };
        (others < STREAMS_MAX).then_some(stream)
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.open_streams.fetch_sub(1, Ordering::Relaxed);
        self.router.metrics.streams.decrement(1);
    }
}

#[tonic::async_trait]
impl ChatService for ChatApi {
    type RouteStream = ReceiverStream<Result<RouteResponse, Status>>;

    async fn route(
        &self,
        request: Request<Streaming<RouteRequest>>,
    ) -> Result<Response<Self::RouteStream>, Status> {
        let (sender, responses) = mpsc::channel(STREAM_RESPONSES_MAX);
        self.spawn_stream(request.into_inner().boxed(), sender)?;
        Ok(Response::new(ReceiverStream::new(responses)))
    }
}
