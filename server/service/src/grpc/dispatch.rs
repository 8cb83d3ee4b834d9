//! Finds the rpc of each call, checks the caller's role, and runs the handler.

use std::{
    collections::{BTreeSet, HashMap},
    convert::Infallible,
    future::ready,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::{
    StreamExt as _,
    future::{BoxFuture, MapOk, TryFutureExt as _},
};
use http_body::Body as _;
use switchboard_api::rpc::{AnyMessage, WireCodec, split_path};
use tonic::{
    Request, Response, Status, Streaming,
    body::Body,
    codegen::{Service, http},
    server::{Grpc, NamedService, StreamingService},
};

use super::{
    Caller, Patience,
    charged_call::ChargedCall,
    decoded_size::check_items,
    rpc::{BudgetRule, Handler, OutgoingResponses, PendingCall, Permission, Rpc, respond_once},
};
use crate::{
    CertificateRole::{Application, Chat, Gateway, Node, Operator},
    budget::{BudgetShare, build_reply},
};

/// How long a read by gRPC waits for room, unless its deadline is earlier.
const GRPC_REPLY_WAIT_MAX: Duration = Duration::from_secs(30);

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

pub(super) type PendingResponse = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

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

    /// The services of all rpcs, including the standard ones.
    pub(super) fn service_names(&self) -> BTreeSet<&'static str> {
        let standard = STANDARD_PERMISSIONS.iter().map(|permission| permission.path);
        self.rpcs.keys().copied().chain(standard).map(|path| split_path(path).0).collect()
    }

    pub(super) fn add_service<S: StandardService>(&mut self, service: S) {
        let serve = move |request| service.clone().call(request);
        Arc::make_mut(&mut self.standard_services).insert(S::NAME, Arc::new(serve));
    }

    pub(super) fn start(&self, request: http::Request<Body>, caller: &Caller) -> PendingResponse {
        let started = self.dispatch(request, caller);
        started.unwrap_or_else(|status| Box::pin(ready(Ok(status.into_http()))))
    }

    fn dispatch(
        &self,
        request: http::Request<Body>,
        caller: &Caller,
    ) -> Result<PendingResponse, Status> {
        let path = request.uri().path();
        let rpc = self.rpcs.get(path);
        let permission = rpc
            .map(|rpc| &rpc.permission)
            .or_else(|| STANDARD_PERMISSIONS.iter().find(|it| it.path == path))
            .ok_or_else(unknown_method)?;
        caller.check_roles(permission.roles, path.trim_start_matches('/'))?;
        let Some(rpc) = rpc else {
            let (service, _) = split_path(permission.path);
            let serve = self.standard_services.get(service).ok_or_else(unknown_method)?;
            return Ok(serve(request));
        };
        caller.check_admission(permission.roles, rpc.needs_service)?;
        let mut caller = caller.clone();
        caller.patience = Patience::from_headers(request.headers())?;
        let charged = match rpc.budget_rule {
            BudgetRule::Exempt => None,
            rule => caller.account.as_ref().map(|account| ChargedCall::new(account, rule)),
        };
        Ok(Box::pin(PermittedCall { rpc: rpc.clone(), caller, charged }.serve(request)))
    }
}

/// A call that has passed the check of the caller's role.
#[derive(Clone)]
struct PermittedCall {
    rpc: Arc<Rpc>,
    caller: Caller,
    charged: Option<Arc<ChargedCall>>,
}

impl PermittedCall {
    async fn serve(self, request: http::Request<Body>) -> Result<http::Response<Body>, Infallible> {
        let memory_bytes_max = match &self.charged {
            Some(charged) => charged.account.budget().request_bytes_max(),
            None => usize::MAX,
        };
        let bytes_max = self.rpc.request_bytes_max.min(memory_bytes_max);
        // On the wire, a single message is a stream of one message.
        let mut grpc = Grpc::new(WireCodec::default()).max_decoding_message_size(bytes_max);
        let Some(charged) = self.charged.clone() else {
            return Ok(grpc.streaming(self, request).await);
        };
        let request = request.map(|body| match self.rpc.handler {
            Handler::Single(_) => charged.charge_request(body, bytes_max),
            Handler::Streamed(_) => charged.count_requests(body, bytes_max),
        });
        let has_single_response = self.rpc.has_single_response;
        let response = grpc.streaming(self, request).await;
        if !has_single_response {
            // The stream may stay open for days.
            drop(charged.take_charge());
        }
        // An error has no body. It must stay without one, because its headers end the stream.
        if response.body().is_end_stream() {
            return Ok(response);
        }
        Ok(response.map(|body| charged.charge_responses(body)))
    }

    async fn run_handler(
        self,
        mut requests: Streaming<Bytes>,
    ) -> Result<OutgoingResponses, Status> {
        let Permission { path, roles } = self.rpc.permission;
        let handler = match &self.rpc.handler {
            Handler::Single(handler) => handler,
            // A message between nodes carries the requests of many clients.
            Handler::Streamed(handler) if roles == [Node] => {
                return handler(self.caller, requests.boxed()).await;
            }
            Handler::Streamed(handler) => {
                let checked = requests.map(move |request| {
                    let request = request?;
                    check_items(path, &request)?;
                    Ok(request)
                });
                return handler(self.caller, checked.boxed()).await;
            }
        };
        let request = requests.message().await?;
        let request = request.ok_or_else(|| Status::internal("Missing request message."))?;
        requests.trailers().await?;
        drop(requests);
        let item_bytes = check_items(path, &request)?;
        let Some(charged) = &self.charged else { return handler(self.caller, request).await };
        if item_bytes > 0 {
            charged.add_request_bytes(item_bytes)?;
        }
        if self.rpc.budget_rule == BudgetRule::Read {
            return answer_read(charged, || handler(self.caller.clone(), request.clone())).await;
        }
        handler(self.caller, request).await
    }
}

impl StreamingService<Bytes> for PermittedCall {
    type Response = AnyMessage;
    type ResponseStream = OutgoingResponses;
    type Future = MapOk<PendingCall, fn(OutgoingResponses) -> Response<OutgoingResponses>>;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Self::Future {
        let handled = self.clone().run_handler(request.into_inner());
        let client = if self.rpc.needs_service { self.caller.connection.clone() } else { None };
        let mut call: PendingCall = match client {
            Some(client) => Box::pin(async move {
                let responses = client.while_in_service(handled).await?;
                Ok(client.end_at_outage(responses))
            }),
            None => Box::pin(handled),
        };
        if let Some(interceptor) = &self.rpc.interceptor {
            let (_, method) = split_path(self.rpc.permission.path);
            call = interceptor(method, self.caller.patience, call);
        }
        call.map_ok(Response::new)
    }
}

/// Runs a read once its reply has room.
async fn answer_read(
    charged: &ChargedCall,
    start: impl Fn() -> PendingCall,
) -> Result<OutgoingResponses, Status> {
    let read = || take_only_response(start());
    let measure =
        |reply: &Result<AnyMessage, Status>| reply.as_ref().map_or(0, AnyMessage::wire_len);
    let share = BudgetShare::Replies;
    let (reply, charge) =
        build_reply(&charged.account, share, GRPC_REPLY_WAIT_MAX, read, measure).await?;
    charged.add_reply(charge);
    Ok(respond_once(reply?))
}

async fn take_only_response(call: PendingCall) -> Result<AnyMessage, Status> {
    let response = call.await?.next().await;
    response.unwrap_or_else(|| Err(Status::internal("Missing response message.")))
}
