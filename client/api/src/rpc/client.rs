//! The calls of all generated clients. A generated method only names its path and its messages.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use tonic::{
    GrpcMethod, Request, Response, Status, Streaming,
    body::Body,
    client::{Grpc, GrpcService},
    codegen::{
        Body as HttpBody, StdError,
        http::uri::PathAndQuery,
        tokio_stream::{self, Stream, StreamExt as _},
    },
};

use super::{AnyMessage, WireCodec, WireMessage, split_path};

/// The messages that a client sends in one call.
pub struct OutgoingRequests(Pin<Box<dyn Stream<Item = AnyMessage> + Send>>);

impl OutgoingRequests {
    pub(crate) fn single(message: impl WireMessage) -> Self {
        AnyMessage::new(message).into()
    }

    /// Hides the type of a stream of messages.
    pub fn streamed(messages: impl Stream<Item: WireMessage> + Send + 'static) -> Self {
        Self(Box::pin(messages.map(AnyMessage::new)))
    }
}

impl From<AnyMessage> for OutgoingRequests {
    fn from(message: AnyMessage) -> Self {
        Self(Box::pin(tokio_stream::once(message)))
    }
}

impl Stream for OutgoingRequests {
    type Item = AnyMessage;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<AnyMessage>> {
        self.0.as_mut().poll_next(context)
    }
}

/// Makes a call that has one response, and returns that response encoded.
pub async fn call<T>(
    grpc: &mut Grpc<T>,
    path: &'static str,
    mut request: Request<OutgoingRequests>,
) -> Result<Response<Bytes>, Status>
where
    T: GrpcService<Body, ResponseBody: HttpBody<Error: Into<StdError>> + Send + 'static>,
{
    grpc.ready().await.map_err(|error| not_ready_status(&error.into()))?;
    let path = name_method(&mut request, path);
    grpc.client_streaming(request, path, WireCodec::default()).await
}

/// Decodes the result of [`call`].
pub(crate) fn decode<M: WireMessage>(
    response: Result<Response<Bytes>, Status>,
) -> Result<Response<M>, Status> {
    let (metadata, encoded, extensions) = response?.into_parts();
    Ok(Response::from_parts(metadata, M::read_from(encoded)?, extensions))
}

/// Makes a call that has a stream of responses.
pub async fn open_stream<T, M: WireMessage>(
    grpc: &mut Grpc<T>,
    path: &'static str,
    mut request: Request<OutgoingRequests>,
) -> Result<Response<Streaming<M>>, Status>
where
    T: GrpcService<Body, ResponseBody: HttpBody<Error: Into<StdError>> + Send + 'static>,
{
    grpc.ready().await.map_err(|error| not_ready_status(&error.into()))?;
    let path = name_method(&mut request, path);
    grpc.streaming(request, path, WireCodec::default()).await
}

/// Adds the extension from which interceptors read the rpc, and returns the parsed path.
fn name_method(request: &mut Request<OutgoingRequests>, path: &'static str) -> PathAndQuery {
    let (service, method) = split_path(path);
    request.extensions_mut().insert(GrpcMethod::new(service, method));
    PathAndQuery::from_static(path)
}

fn not_ready_status(error: &StdError) -> Status {
    Status::unknown(format!("Service was not ready: {error}"))
}
