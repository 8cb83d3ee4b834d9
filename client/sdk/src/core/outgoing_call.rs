//! A request and its response with their types hidden, so that the retries and tonic's client are
//! compiled once for all rpcs.

use std::{any::Any, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use switchboard_api::rpc::{AnyMessage, Method, Single, WireMessage, client};
use tonic::{Request, Status, client::Grpc, transport::Channel};

use crate::{
    holding::{held_for, mark_as_repeat},
    nodes::NodeClient,
};

/// An rpc with one request and one response.
pub(crate) trait UnaryMethod: Method<RequestForm = Single, ResponseForm = Single> {}

impl<M: Method<RequestForm = Single, ResponseForm = Single>> UnaryMethod for M {}

/// The response to an [`OutgoingCall`], or the stream of its responses.
pub(crate) struct AnyResponse(Box<dyn Any + Send>);

impl AnyResponse {
    fn new(response: impl Any + Send) -> Self {
        Self(Box::new(response))
    }

    /// `T` must be the response of the rpc for which the call was made.
    pub(crate) fn into_typed<T: Any>(self) -> T {
        *self.0.downcast().expect("a call and its response belong to the same rpc")
    }
}

type PendingAttempt = BoxFuture<'static, Result<AnyResponse, Status>>;

/// A call that can be sent several times. Every attempt sends the same request.
pub(crate) struct OutgoingCall {
    request: AnyMessage,
    send: fn(&NodeClient, Request<AnyMessage>) -> PendingAttempt,
}

impl OutgoingCall {
    pub(crate) fn unary<M: UnaryMethod>(request: Arc<M::Request>) -> Self {
        Self {
            request: AnyMessage::shared(request),
            send: |node, request| {
                let decode = |encoded| M::Response::read_from(encoded).map(AnyResponse::new);
                send_unary(node.grpc(), M::PATH, request, decode)
            },
        }
    }

    pub(super) fn streaming<M: Method>(request: M::Request) -> Self {
        Self {
            request: AnyMessage::new(request),
            send: |node, request| {
                let mut grpc = node.grpc();
                Box::pin(async move {
                    let request = request.map(Into::into);
                    let opening =
                        client::open_stream::<_, M::Response>(&mut grpc, M::PATH, request);
                    Ok(AnyResponse::new(opening.await?.into_inner()))
                })
            },
        }
    }

    /// Like [`Self::streaming`], on a connection for watches.
    pub(super) fn watch<M: Method>(request: M::Request) -> Self {
        Self {
            request: AnyMessage::new(request),
            send: |node, request| {
                let opening = node.watches.take_slot().open::<M::Response>(M::PATH, request);
                Box::pin(async move { opening.await.map(AnyResponse::new) })
            },
        }
    }

    /// The node may hold the call for `hold_max`. `waited` is the time since the first attempt.
    pub(super) fn send_to(
        &self,
        node: &NodeClient,
        hold_max: Duration,
        waited: Option<Duration>,
    ) -> PendingAttempt {
        // Only gRPC tells the node that an attempt is a repeat.
        if waited.is_none()
            && let Some(response) = node.call_in_process(&self.request)
        {
            return Box::pin(async move { response.await.map(AnyResponse) });
        }
        let mut request = held_for(self.request.clone(), hold_max);
        if let Some(waited) = waited {
            mark_as_repeat(&mut request, waited);
        }
        (self.send)(node, request)
    }
}

fn send_unary(
    mut grpc: Grpc<Channel>,
    path: &'static str,
    request: Request<AnyMessage>,
    decode: fn(Bytes) -> Result<AnyResponse, Status>,
) -> PendingAttempt {
    Box::pin(async move {
        decode(client::call(&mut grpc, path, request.map(Into::into)).await?.into_inner())
    })
}
