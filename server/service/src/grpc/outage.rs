//! Lets go of clients while the server is out of service, so that a load balancer sends them to
//! another one.
//!
//! A connection is a client's once it has made a call that needs the service. Its calls and streams
//! then end with an error, and it gets HTTP/2's GOAWAY. Other connections stay, such as those of
//! peers, operators and health checks.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::{
    FutureExt as _, StreamExt as _,
    stream::{self, BoxStream},
};
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status, codegen::Poll};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::{Readiness, limits::OUT_OF_SERVICE_RETRY_AFTER};

/// A connection from another process.
#[derive(Debug)]
pub(super) struct ClientConnection {
    readiness: Readiness,
    /// Cancelled by the first call that needs the service.
    is_client: CancellationToken,
}

impl ClientConnection {
    pub(super) fn new(readiness: &Readiness) -> Arc<Self> {
        Arc::new(Self { readiness: readiness.clone(), is_client: CancellationToken::new() })
    }

    pub(super) fn mark_as_client(&self) {
        self.is_client.cancel();
    }

    /// Resolves when the server has to let go of this connection.
    pub(super) async fn wait_until_unwanted(&self) {
        self.is_client.cancelled().await;
        self.readiness.wait_for_outage().await;
    }

    pub(super) async fn while_in_service<T>(
        &self,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        self.mark_as_client();
        if let Some(reason) = self.readiness.explain_outage() {
            return Err(out_of_service(&reason, Some(OUT_OF_SERVICE_RETRY_AFTER)));
        }
        tokio::select! {
            biased;
            result = call => result,
            reason = self.readiness.wait_for_outage() => Err(out_of_service(&reason, None)),
        }
    }

    /// Passes on the responses that are ready, and ends with an error instead of waiting for more.
    pub(super) fn end_at_outage<T: Send + 'static>(
        &self,
        responses: BoxStream<'static, Result<T, Status>>,
    ) -> BoxStream<'static, Result<T, Status>> {
        let readiness = self.readiness.clone();
        let mut outage = Box::pin(async move { readiness.wait_for_outage().await });
        let mut open_responses = Some(responses);
        Box::pin(stream::poll_fn(move |context| {
            let Some(responses) = &mut open_responses else { return Poll::Ready(None) };
            if let Poll::Ready(response) = responses.poll_next_unpin(context) {
                return Poll::Ready(response);
            }
            outage.poll_unpin(context).map(|reason| {
                open_responses = None;
                Some(Err(out_of_service(&reason, None)))
            })
        }))
    }
}

/// `retry_after` promises that the call has had no effect.
#[must_use]
pub fn out_of_service(reason: &str, retry_after: Option<Duration>) -> Status {
    let mut details =
        ErrorDetails::with_error_info("OUT_OF_SERVICE", "switchboard", HashMap::new());
    let mut message = format!("this node is out of service, because {reason}: ask another node");
    if retry_after.is_some() {
        details.set_retry_info(retry_after);
    } else {
        message.push_str(". A write may have taken effect");
    }
    Status::with_error_details(Code::Unavailable, message, details)
}
