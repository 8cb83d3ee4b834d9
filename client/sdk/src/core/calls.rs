//! Calls with one request. Their types are hidden here, so that the retries and tonic's client are
//! compiled once for all rpcs.

use std::{any::Any, sync::Arc};

use bytes::Bytes;
use futures::future::BoxFuture;
use switchboard_api::rpc::{AnyMessage, Method, Single, WireMessage, client};
use tonic::{Request, Status, client::Grpc, transport::Channel};

use super::ClientCore;
use crate::nodes::NodeClient;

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

/// A call that can be sent several times.
pub(crate) struct OutgoingCall {
    request: AnyMessage,
    send: fn(Grpc<Channel>, AnyMessage) -> PendingAttempt,
}

impl OutgoingCall {
    pub(crate) fn unary<M: UnaryMethod>(request: Arc<M::Request>) -> Self {
        Self {
            request: AnyMessage::shared(request),
            send: |grpc, request| {
                let decode = |encoded| M::Response::read_from(encoded).map(AnyResponse::new);
                send_unary(grpc, M::PATH, request, decode)
            },
        }
    }

    pub(super) fn streaming<M: Method>(request: M::Request) -> Self {
        Self {
            request: AnyMessage::new(request),
            send: |mut grpc, request| {
                Box::pin(async move {
                    let request = Request::new(request.into());
                    let opening =
                        client::open_stream::<_, M::Response>(&mut grpc, M::PATH, request);
                    Ok(AnyResponse::new(opening.await?.into_inner()))
                })
            },
        }
    }

    pub(super) fn send_to(&self, node: &NodeClient) -> PendingAttempt {
        if let Some(response) = node.call_in_process(&self.request) {
            return Box::pin(async move { response.await.map(AnyResponse) });
        }
        (self.send)(node.grpc(), self.request.clone())
    }
}

fn send_unary(
    mut grpc: Grpc<Channel>,
    path: &'static str,
    request: AnyMessage,
    decode: fn(Bytes) -> Result<AnyResponse, Status>,
) -> PendingAttempt {
    Box::pin(async move {
        decode(client::call(&mut grpc, path, Request::new(request.into())).await?.into_inner())
    })
}

/// The nodes to which the attempts of a call go.
pub(crate) enum CallTarget<'a> {
    /// Any node. Each retry goes to the next node.
    AnyNode,
    /// The leader of this user's shard. Each retry goes to the next node.
    ShardLeader(&'a [u8]),
    /// First `node`, and then the current leader of the user's shard.
    Batch { node: Arc<NodeClient>, user: Vec<u8> },
}

impl CallTarget<'_> {
    pub(super) fn choose_node(&self, core: &ClientCore, attempt: usize) -> Arc<NodeClient> {
        match self {
            Self::AnyNode => core.routes().any_member(attempt).clone(),
            Self::ShardLeader(user) => core.routes().for_user(user, attempt).clone(),
            Self::Batch { node, .. } if attempt == 0 => node.clone(),
            Self::Batch { user, .. } => core.routes().for_user(user, 0).clone(),
        }
    }
}
