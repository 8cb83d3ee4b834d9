//! Lets go of clients while the server is out of service or its port is full, so that a load balancer
//! sends them to another one.
//!
//! A connection is a client's once it has made a call that needs the service. Its calls and streams
//! then end with an error, and it gets HTTP/2's GOAWAY. Other connections stay, such as those of
//! peers, operators and health checks.

use std::{collections::HashMap, future::pending, sync::Arc, time::Duration};

use futures::{
    FutureExt as _, StreamExt as _,
    stream::{self, BoxStream},
};
use switchboard_api::reasons;
use tokio_util::sync::CancellationToken;
use tonic::{Code, Status, codegen::Poll};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::{
    CertificateRole, Readiness, connections::SpareSlot, limits::OUT_OF_SERVICE_RETRY_AFTER,
};

/// A connection from another process.
#[derive(Debug)]
pub(super) struct ClientConnection {
    readiness: Readiness,
    /// Cancelled by the first call that needs the service.
    is_client: CancellationToken,
    /// Set if the port was full when the connection came.
    spare_slot: Option<Arc<SpareSlot>>,
    is_refused: CancellationToken,
}

impl ClientConnection {
    pub(super) fn new(readiness: &Readiness, spare_slot: Option<Arc<SpareSlot>>) -> Arc<Self> {
        Arc::new(Self {
            readiness: readiness.clone(),
            is_client: CancellationToken::new(),
            spare_slot,
            is_refused: CancellationToken::new(),
        })
    }

    /// Admits a connection that came to a full port, if there is room for `role`.
    ///
    /// # Errors
    /// If there is none and the call `needs_slot`. The connection is then closed.
    pub(super) fn admit_call(&self, role: CertificateRole, needs_slot: bool) -> Result<(), Status> {
        match &self.spare_slot {
            Some(spare) if !spare.try_admit_as(role) && needs_slot => {
                self.is_refused.cancel();
                Err(spare.refuse())
            }
            _ => Ok(()),
        }
    }

    /// Resolves when a connection that was not admitted has to be cut.
    pub(super) async fn wait_for_dismissal(&self) {
        match &self.spare_slot {
            Some(spare) => spare.wait_for_dismissal().await,
            None => pending().await,
        }
    }

    pub(super) fn mark_as_client(&self) {
        self.is_client.cancel();
    }

    /// Resolves when the server has to let go of this connection.
    pub(super) async fn wait_until_unwanted(&self) {
        let outage = async {
            self.is_client.cancelled().await;
            self.readiness.wait_for_outage().await;
        };
        self.is_refused.run_until_cancelled(outage).await;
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
        ErrorDetails::with_error_info(reasons::OUT_OF_SERVICE, "switchboard", HashMap::new());
    let mut message = format!("this node is out of service, because {reason}: ask another node");
    if retry_after.is_some() {
        details.set_retry_info(retry_after);
    } else {
        message.push_str(". A write may have taken effect");
    }
    Status::with_error_details(Code::Unavailable, message, details)
}
