//! The rows of a server's table of rpcs.
//!
//! Only the code in this file is compiled for each rpc: it decodes the request, runs the handler,
//! and hides the type of the response.
//!
//! The table lists every rpc with its roles, because a check in each service could be forgotten.

use std::{fmt, future::ready, sync::Arc};

use bytes::Bytes;
use futures::{
    StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use switchboard_api::rpc::{AnyMessage, Method, Single, Streamed, WireMessage};
use switchboard_transport::IncomingMessages;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{Caller, Patience};
use crate::{CertificateRole, limits::GRPC_REQUEST_BYTES_DEFAULT};

/// Declares the rpcs of a server, each with the roles that may call it and with its handler.
///
/// The first line names the arguments of all handlers. A handler may use `.await` and `?`. The macro
/// defines the constant `PERMISSIONS` and the function `rpcs`, which returns an [`Rpc`] for each
/// row. With `as Undecoded` behind the rpc, its handler gets and returns bytes.
///
/// ```
/// # use switchboard_api::v1::ListResponse;
/// struct Registry;
///
/// switchboard_process_service::rpcs! {
///     |registry: Registry, caller, request|
///     GatewayService::List for [Chat, Operator] => Ok(ListResponse::default()),
/// }
///
/// assert_eq!(rpcs(&Registry.into())[0].permission.path, "/switchboard.v1.GatewayService/List");
/// ```
#[macro_export]
macro_rules! rpcs {
    (
        |$state:ident: $state_type:ty, $caller:ident, $request:ident|
        $($service:ident::$method:ident $(as $form:ident)?
            for [$($role:ident),+] => $handler:expr,)+
    ) => {
        /// The roles that may call each rpc of this table.
        #[allow(dead_code, reason = "only tests read it")]
        pub const PERMISSIONS: &[$crate::grpc::Permission] = &[$(
            $crate::grpc::Permission::new::<switchboard_api::v1::methods::$service::$method>(
                &[$($crate::CertificateRole::$role),+],
            ),
        )+];

        /// The rpcs of this table.
        #[allow(unused_variables, reason = "not every handler needs every argument")]
        pub(crate) fn rpcs(state: &std::sync::Arc<$state_type>) -> Vec<$crate::grpc::Rpc> {
            vec![$($crate::grpc::Rpc::new::<$crate::rpcs!(@method $service $method $($form)?), _, _>(
                &[$($crate::CertificateRole::$role),+],
                state,
                |$state, $caller, $request| async move { $handler },
            ),)+]
        }
    };
    (@method $service:ident $method:ident) => { switchboard_api::v1::methods::$service::$method };
    (@method $service:ident $method:ident Undecoded) => {
        switchboard_api::rpc::Undecoded<switchboard_api::v1::methods::$service::$method>
    };
}

/// The roles that may call an rpc.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permission {
    /// The path of the rpc: `/package.Service/Method`.
    pub path: &'static str,
    /// A caller needs one of these roles.
    pub roles: &'static [CertificateRole],
}

impl Permission {
    /// Lets `roles` call the rpc `M`.
    #[must_use]
    pub const fn new<M: Method>(roles: &'static [CertificateRole]) -> Self {
        Self { path: M::PATH, roles }
    }
}

/// An rpc that a server answers.
pub struct Rpc {
    /// The path of the rpc, and who may call it.
    pub permission: Permission,
    /// A larger request message is refused with OUT_OF_RANGE.
    pub request_bytes_max: usize,
    /// Wraps each permitted call, from before its request is read until its response begins.
    pub interceptor: Option<Interceptor>,
    /// True if the rpc is refused, and its streams end, while the server is out of service.
    pub needs_service: bool,
    pub budget_rule: BudgetRule,
    pub(super) has_single_response: bool,
    pub(super) handler: Handler,
}

/// How the calls of an rpc count against the budget of all clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BudgetRule {
    /// The calls never wait for the budget, and it never refuses them.
    Exempt,
    /// A request needs room. Its reply is only counted, because the call may have taken effect.
    Write,
    /// The reply needs room too. The rpc has one request, one response and no effect.
    Read,
}

/// Gets the name of an rpc's method and a call that has not started. Returns the wrapped call.
pub type Interceptor =
    Arc<dyn Fn(&'static str, Patience, PendingCall) -> PendingCall + Send + Sync>;

/// A call whose response has not begun.
pub type PendingCall = BoxFuture<'static, Result<OutgoingResponses, Status>>;

/// The responses of a call. An error ends the call.
pub type OutgoingResponses = BoxStream<'static, Result<AnyMessage, Status>>;

type HandlerFn<Encoded> = Box<dyn Fn(Caller, Encoded) -> PendingCall + Send + Sync>;

/// Answers calls whose requests are still encoded.
pub enum Handler {
    Single(HandlerFn<Bytes>),
    Streamed(HandlerFn<IncomingMessages<Bytes>>),
}

/// What the handler of `M` gets: a message, or [`IncomingMessages`].
type Requests<M> = <<M as Method>::RequestForm as RequestForm<<M as Method>::Request>>::Decoded;

/// What the handler of `M` returns: a message, or a [`ReceiverStream`].
type Responses<M> = <<M as Method>::ResponseForm as ResponseForm<<M as Method>::Response>>::Typed;

impl Rpc {
    /// Answers the rpc `M` with `handler`, for callers that have one of `roles`.
    pub fn new<M, S, F>(
        roles: &'static [CertificateRole],
        state: &Arc<S>,
        handler: impl Fn(Arc<S>, Caller, Requests<M>) -> F + Copy + Send + Sync + 'static,
    ) -> Self
    where
        M: Method<
                RequestForm: RequestForm<<M as Method>::Request>,
                ResponseForm: ResponseForm<<M as Method>::Response>,
            >,
        S: Send + Sync + 'static,
        F: Future<Output = Result<Responses<M>, Status>> + Send + 'static,
    {
        let state = state.clone();
        let handler = M::RequestForm::into_handler(Box::new(move |caller, encoded| {
            let state = state.clone();
            Box::pin(async move {
                let responses = handler(state, caller, M::RequestForm::decode(encoded)?);
                responses.await.map(M::ResponseForm::hide_type)
            })
        }));
        Self::with_defaults(Permission::new::<M>(roles), handler, M::ResponseForm::IS_SINGLE)
    }

    fn with_defaults(permission: Permission, handler: Handler, has_single_response: bool) -> Self {
        Self {
            permission,
            request_bytes_max: GRPC_REQUEST_BYTES_DEFAULT,
            interceptor: None,
            needs_service: false,
            budget_rule: BudgetRule::Exempt,
            has_single_response,
            handler,
        }
    }
}

impl fmt::Debug for Rpc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.permission.path)
    }
}

/// How requests of the type `M` reach a handler.
pub trait RequestForm<M> {
    type Encoded: Send + 'static;
    type Decoded: Send;

    fn decode(encoded: Self::Encoded) -> Result<Self::Decoded, Status>;
    fn into_handler(handler: HandlerFn<Self::Encoded>) -> Handler;
}

impl<M: WireMessage> RequestForm<M> for Single {
    type Encoded = Bytes;
    type Decoded = M;

    fn decode(encoded: Bytes) -> Result<M, Status> {
        M::read_from(encoded)
    }

    fn into_handler(handler: HandlerFn<Bytes>) -> Handler {
        Handler::Single(handler)
    }
}

impl<M: WireMessage> RequestForm<M> for Streamed {
    type Encoded = IncomingMessages<Bytes>;
    type Decoded = IncomingMessages<M>;

    fn decode(encoded: Self::Encoded) -> Result<Self::Decoded, Status> {
        Ok(encoded.map(|message| M::read_from(message?)).boxed())
    }

    fn into_handler(handler: HandlerFn<Self::Encoded>) -> Handler {
        Handler::Streamed(handler)
    }
}

/// How a handler returns responses of the type `M`.
pub trait ResponseForm<M> {
    const IS_SINGLE: bool;
    type Typed;

    fn hide_type(responses: Self::Typed) -> OutgoingResponses;
}

impl<M: WireMessage> ResponseForm<M> for Single {
    const IS_SINGLE: bool = true;
    type Typed = M;

    fn hide_type(response: M) -> OutgoingResponses {
        respond_once(AnyMessage::new(response))
    }
}

impl<M: WireMessage> ResponseForm<M> for Streamed {
    const IS_SINGLE: bool = false;
    type Typed = ReceiverStream<Result<M, Status>>;

    fn hide_type(responses: Self::Typed) -> OutgoingResponses {
        responses.map(|response| response.map(AnyMessage::new)).boxed()
    }
}

pub(super) fn respond_once(response: AnyMessage) -> OutgoingResponses {
    stream::once(ready(Ok(response))).boxed()
}
