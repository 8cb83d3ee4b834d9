//! Ends the streams of a service when the server shuts down.
//!
//! A graceful shutdown waits for all calls. A client that watches the health of a server, or keeps
//! a reflection stream open, would delay the shutdown until its timeout.

use std::convert::Infallible;

use futures::{StreamExt as _, stream};
use http_body::{Body as _, Frame};
use http_body_util::{BodyStream, StreamBody};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{
    Status,
    body::Body,
    codegen::{BoxFuture, Bytes, Context, Poll, Service, http},
    server::NamedService,
};

/// A gRPC service whose streams end when `ended` is cancelled.
#[derive(Clone, Debug)]
pub(super) struct CancellableStreams<S> {
    inner: S,
    ended: CancellationToken,
}

impl<S> CancellableStreams<S> {
    pub(super) fn new(inner: S, ended: &CancellationToken) -> Self {
        Self { inner, ended: ended.clone() }
    }
}

impl<S: NamedService> NamedService for CancellableStreams<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for CancellableStreams<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let ended = self.ended.clone();
        // A service may also wait for further requests, which would keep the connection open. So
        // the request stream is ended too, but only after the response has ended. If the requests
        // ended first, the service could end the response itself, with the status OK.
        let response_ended = CancellationToken::new();
        let request = request.map(|body| {
            let frames = BodyStream::new(body);
            Body::new(StreamBody::new(frames.take_until(response_ended.clone().cancelled_owned())))
        });
        let response = self.inner.call(request);
        Box::pin(async move {
            let end_requests = response_ended.drop_guard();
            let response = tokio::select! {
                biased;
                response = response => response?,
                () = ended.cancelled() => return Ok(shutting_down_status().into_http()),
            };
            // An error such as NOT_FOUND is in the headers, which must then end the stream.
            if response.body().is_end_stream() {
                return Ok(response);
            }
            Ok(response.map(|body| cancellable_response(body, ended, end_requests)))
        })
    }
}

/// Forwards the frames of `body` until `ended` is cancelled, and then ends the response with
/// UNAVAILABLE. Frames that are ready are sent first, because they may contain the health status
/// NOT_SERVING.
fn cancellable_response(body: Body, ended: CancellationToken, end_requests: DropGuard) -> Body {
    let state = (BodyStream::new(body), ended, end_requests);
    let frames = stream::unfold(Some(state), |state| async move {
        let (mut frames, ended, end_requests) = state?;
        tokio::select! {
            biased;
            frame = frames.next() => Some((frame?, Some((frames, ended, end_requests)))),
            () = ended.cancelled() => Some((shutting_down_trailers(), None)),
        }
    });
    Body::new(StreamBody::new(frames))
}

fn shutting_down_trailers() -> Result<Frame<Bytes>, Status> {
    let mut trailers = http::HeaderMap::new();
    shutting_down_status().add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}

fn shutting_down_status() -> Status {
    Status::unavailable("the server is shutting down")
}

#[cfg(test)]
mod tests {
    use http_body_util::Full;
    use tonic::Code;

    use super::*;

    /// Otherwise clients miss the trailers, and report another status. That of tonic does not.
    #[tokio::test]
    async fn the_check_of_an_unknown_service_ends_with_the_headers_of_not_found() {
        let (_, health) = tonic_health::server::health_reporter();
        let mut service = CancellableStreams::new(health, &CancellationToken::new());
        let check_of_x = Body::new(Full::new(Bytes::from_static(b"\0\0\0\0\x03\x0a\x01x")));
        let request = http::Request::post("/grpc.health.v1.Health/Check").body(check_of_x).unwrap();
        let response = service.call(request).await.unwrap();
        assert_eq!(Status::from_header_map(response.headers()).unwrap().code(), Code::NotFound);
        assert!(response.body().is_end_stream());
    }
}
