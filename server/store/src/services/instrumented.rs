//! Wraps each gRPC service: counts and times its calls, makes a shutdown wait for them, and
//! replaces tonic's error for requests that are too large.
//!
//! tonic's decoder refuses a message above its size limit with OUT_OF_RANGE. The API promises
//! INVALID_ARGUMENT with a reason. No service of the store returns OUT_OF_RANGE itself.

use std::{convert::Infallible, time::Instant};

use switchboard_process::Shutdown;
use tonic::{
    Code,
    body::Body,
    codegen::{BoxFuture, Context, Poll, Service, http},
    server::NamedService,
};

use crate::errors;

/// A gRPC service whose calls are measured.
#[derive(Clone, Debug)]
pub(crate) struct InstrumentedService<S> {
    pub(crate) inner: S,
    pub(crate) shutdown: Shutdown,
}

impl<S: NamedService> NamedService for InstrumentedService<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for InstrumentedService<S>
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
        let started = Instant::now();
        let path = request.uri().path().to_owned();
        let response = self.inner.call(request);
        // The shutdown waits for the call until its response begins. A streaming response runs in a
        // separate task, and the shutdown waits for that task too.
        let call = self.shutdown.hold();
        Box::pin(async move {
            let response = response.await?;
            drop(call);
            let status = response.headers().get("grpc-status");
            // The headers contain the status only if the response has no body. A response with a
            // body counts as successful.
            let code = status.map_or(Code::Ok, |status| Code::from_bytes(status.as_bytes()));
            if code == Code::Unimplemented {
                // The path is arbitrary client input, which must not become a label of a metric.
                return Ok(response);
            }
            let rpc = path.rsplit('/').next().unwrap_or_default().to_owned();
            if code != Code::Ok {
                let code = format!("{code:?}");
                metrics::counter!("switchboard_store_rpc_errors_total", "rpc" => rpc.clone(), "code" => code)
                    .increment(1);
            }
            metrics::histogram!("switchboard_store_rpc_seconds", "rpc" => rpc)
                .record(started.elapsed());
            if code == Code::OutOfRange {
                return Ok(errors::request_too_large().into_http());
            }
            Ok(response)
        })
    }
}
