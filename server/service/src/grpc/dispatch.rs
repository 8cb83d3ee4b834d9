//! Finds the rpc of each call, checks the caller's role, and runs the handler.

use std::{collections::HashMap, convert::Infallible, future::ready, sync::Arc};

use bytes::Bytes;
use futures::future::{BoxFuture, MapOk, TryFutureExt as _};
use switchboard_api::rpc::{AnyMessage, WireCodec, split_path};
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    codegen::{Context, Poll, Service, http},
    server::{Grpc, NamedService, StreamingService},
};

use super::{
    Caller, Patience,
    rpc::{Handler, OutgoingResponses, PendingCall, Permission, Rpc},
};
use crate::CertificateRole::{Application, Chat, Gateway, Node, Operator};

/// The rpcs that every server has: health checks and reflection.
pub const STANDARD_PERMISSIONS: &[Permission] = &[
    permit_all("/grpc.health.v1.Health/Check"),
    permit_all("/grpc.health.v1.Health/Watch"),
    permit_all("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"),
    permit_all("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo"),
];

const fn permit_all(path: &'static str) -> Permission {
    Permission { path, roles: &[Node, Gateway, Chat, Application, Operator] }
}

type PendingResponse = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

type ServeRequest = Arc<dyn Fn(http::Request<Body>) -> PendingResponse + Send + Sync>;

/// A server that tonic has generated. Such a server is always ready for a call.
pub trait StandardService:
    Service<
        http::Request<Body>,
        Response = http::Response<Body>,
        Error = Infallible,
        Future = PendingResponse,
    > + NamedService
    + Clone
    + Send
    + Sync
    + 'static
{
}

impl<S> StandardService for S where
    S: Service<
            http::Request<Body>,
            Response = http::Response<Body>,
            Error = Infallible,
            Future = PendingResponse,
        > + NamedService
        + Clone
        + Send
        + Sync
        + 'static
{
}

/// The HTTP service of a gRPC server.
#[derive(Clone)]
pub(super) struct Dispatcher {
    /// By path.
    rpcs: Arc<HashMap<&'static str, Arc<Rpc>>>,
    /// By the name of the service. They serve the rpcs of [`STANDARD_PERMISSIONS`].
    standard_services: Arc<HashMap<&'static str, ServeRequest>>,
}

fn unknown_method() -> Status {
    Status::unimplemented("this server has no such method")
}

impl Dispatcher {
    pub(super) fn new(rpcs: Vec<Rpc>) -> Self {
        let rpcs = rpcs.into_iter().map(|rpc| (rpc.permission.path, Arc::new(rpc))).collect();
        Self { rpcs: Arc::new(rpcs), standard_services: Arc::default() }
    }

    pub(super) fn add_service<S: StandardService>(&mut self, service: S) {
        let serve = move |request| service.clone().call(request);
        Arc::make_mut(&mut self.standard_services).insert(S::NAME, Arc::new(serve));
    }

    fn dispatch(&self, request: http::Request<Body>) -> Result<PendingResponse, Status> {
        let path = request.uri().path();
        let rpc = self.rpcs.get(path);
        let permission = rpc
            .map(|rpc| &rpc.permission)
            .or_else(|| STANDARD_PERMISSIONS.iter().find(|it| it.path == path))
            .ok_or_else(unknown_method)?;
        let caller = request.extensions().get::<Caller>();
        let caller = caller.ok_or_else(|| Status::internal("the caller is unknown"))?;
        caller.check_roles(permission.roles, path.trim_start_matches('/'))?;
        let Some(rpc) = rpc else {
            let (service, _) = split_path(permission.path);
            let serve = self.standard_services.get(service).ok_or_else(unknown_method)?;
            return Ok(serve(request));
        };
        caller.check_admission(permission.roles, rpc.needs_service)?;
        let mut grpc =
            Grpc::new(WireCodec::default()).max_decoding_message_size(rpc.request_bytes_max);
        let mut caller = caller.clone();
        caller.patience = Patience::from_headers(request.headers())?;
        let call = PermittedCall { rpc: rpc.clone(), caller };
        // On the wire, a single message is a stream of one message.
        Ok(Box::pin(async move { Ok(grpc.streaming(call, request).await) }))
    }
}

impl Service<http::Request<Body>> for Dispatcher {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = PendingResponse;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> PendingResponse {
        self.dispatch(request).unwrap_or_else(|status| Box::pin(ready(Ok(status.into_http()))))
    }
}

/// A call that has passed the check of the caller's role.
struct PermittedCall {
    rpc: Arc<Rpc>,
    caller: Caller,
}

impl StreamingService<Bytes> for PermittedCall {
    type Response = AnyMessage;
    type ResponseStream = OutgoingResponses;
    type Future = MapOk<PendingCall, fn(OutgoingResponses) -> Response<OutgoingResponses>>;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Self::Future {
        let handled = run_handler(self.rpc.clone(), self.caller.clone(), request.into_inner());
        let client = self.caller.connection.clone().filter(|_| self.rpc.needs_service);
        let mut call: PendingCall = match client {
            Some(client) => Box::pin(async move {
                let responses = client.while_in_service(handled).await?;
                Ok(client.end_at_outage(responses))
            }),
            None => Box::pin(handled),
        };
        if let Some(interceptor) = &self.rpc.interceptor {
            call = interceptor(split_path(self.rpc.permission.path).1, call);
        }
        call.map_ok(Response::new)
    }
}

async fn run_handler(
    rpc: Arc<Rpc>,
    caller: Caller,
    mut requests: Streaming<Bytes>,
) -> Result<OutgoingResponses, Status> {
    let call = match &rpc.handler {
        Handler::Streamed(handler) => handler(caller, Box::new(requests)),
        Handler::Single(handler) => {
            let request = requests.message().await?;
            let request = request.ok_or_else(|| Status::internal("Missing request message."))?;
            requests.trailers().await?;
            drop(requests);
            handler(caller, request)
        }
    };
    call.await
}
