//! Calls with one request. Their types are hidden here, so that the retries and tonic's client are
//! compiled once for all rpcs.

use std::{any::Any, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use switchboard_api::rpc::{AnyMessage, Method, Single, WireMessage, client};
use tonic::{Request, Status, client::Grpc, transport::Channel};

use super::ClientCore;
use crate::{
    holding::{held_for, mark_as_repeat},
    limits::HOLD_MAX,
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

/// A call that can be sent several times.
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
        if let Some(response) = node.call_in_process(&self.request) {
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

/// The nodes to which the attempts of a call go.
pub(crate) enum CallTarget<'a> {
    /// Any node. Each retry goes to the next node.
    AnyNode,
    /// A node whose address the client was given. Each retry goes to the next of these.
    Seed,
    /// The leader of this user's shard. Each retry goes to the next node.
    ShardLeader(&'a [u8]),
    /// First `node`, and then the current leader of the user's shard.
    Batch { node: Arc<NodeClient>, user: Vec<u8> },
}

impl CallTarget<'_> {
    /// How long a node may hold an attempt. It answers before the client would ask another node.
    ///
    /// A batch may have the items of many callers. With several shards it is not held, because the
    /// answer for all of them would wait.
    pub(super) fn hold_max(&self, core: &ClientCore) -> Duration {
        if matches!(self, Self::Batch { .. }) && core.routes().has_several_shards() {
            return Duration::ZERO;
        }
        (core.options.deadline / 4).min(HOLD_MAX)
    }

    pub(super) fn choose_node(&self, core: &ClientCore, attempt: usize) -> Arc<NodeClient> {
        match self {
            Self::AnyNode => core.routes().any_member(attempt).clone(),
            Self::Seed => core.seeds[attempt % core.seeds.len()].clone(),
            Self::ShardLeader(user) => core.routes().for_user(user, attempt).clone(),
            Self::Batch { node, .. } if attempt == 0 => node.clone(),
            Self::Batch { user, .. } => core.routes().for_user(user, 0).clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{CallTarget, ClientCore};
    use crate::ClientOptions;

    #[tokio::test]
    async fn a_call_for_a_seed_is_not_retried_at_a_node_of_the_shard_map() {
        let listeners = [(); 2].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let addresses = listeners.each_ref().map(|it| it.local_addr().unwrap().to_string());
        let core = ClientCore::start(&addresses[..1], ClientOptions::default()).unwrap();
        let informed = ClientCore::start(&addresses, ClientOptions::default()).unwrap();
        core.routes.store(informed.routes());
        for attempt in 0..2 {
            assert_eq!(CallTarget::Seed.choose_node(&core, attempt).health.address(), addresses[0]);
        }
    }
}
