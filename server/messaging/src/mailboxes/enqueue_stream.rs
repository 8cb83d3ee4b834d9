//! `EnqueueStream`: messages are proposed in the order in which they arrive; each request is
//! answered as soon as its messages are durable.

use std::{pin::pin, sync::Arc};

use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use switchboard_api::{
    v1::{self, ItemStatus},
    validate,
};
use switchboard_node::{StreamSender, end_with_error};
use switchboard_transport::{InProcessNetwork, IncomingMessages, Responder};
use tonic::Status;

use super::Mailboxes;
use crate::{batches::BatchRequest as _, errors, limits};

impl Mailboxes {
    /// Lets a chat in this process serve its streams on its own event loops.
    pub(crate) fn offer_enqueue_streams_in(self: &Arc<Self>, local: &InProcessNetwork) {
        let this = Arc::downgrade(self);
        local.offer_streams(&self.replicas.raft().options().address, move |requests, responses| {
            let this = this.upgrade().ok_or_else(errors::shutting_down)?;
            Ok(Box::pin(this.answer_requests(requests, responses)))
        });
    }

    pub(crate) async fn serve_enqueue_stream(
        self: Arc<Self>,
        requests: IncomingMessages<v1::EnqueueStreamRequest>,
        responses: StreamSender<v1::EnqueueStreamResponse>,
    ) {
        let answered = self.answer_requests(requests, Responder::Remote(responses.clone()));
        if let Err(error) = answered.await {
            end_with_error(&responses, error).await;
        }
    }

    /// Serves a stream until the client or the node ends it. Before it returns, it answers every
    /// request that it has read.
    async fn answer_requests(
        self: Arc<Self>,
        mut requests: IncomingMessages<v1::EnqueueStreamRequest>,
        mut responses: Responder<v1::EnqueueStreamResponse>,
    ) -> Result<(), Status> {
        let mut in_flight = FuturesUnordered::new();
        let mut items_in_flight = 0;
        // Set once no more requests are read.
        let mut end: Option<Result<(), Status>> = None;
        let (_hold, mut shutdown) = (self.shutdown.hold(), pin!(self.shutdown.triggered()));
        while end.is_none() || !in_flight.is_empty() {
            let has_room = in_flight.len() < limits::STREAM_REQUESTS_MAX
                && items_in_flight < limits::STREAM_ITEMS_MAX;
            tokio::select! {
                biased;
                Some((items, response)) = in_flight.next() => {
                    items_in_flight -= items;
                    if !responses.send(response).await {
                        return Ok(());
                    }
                }
                () = &mut shutdown, if end.is_none() => end = Some(Err(errors::shutting_down())),
                request = requests.next(), if end.is_none() && has_room => match request.transpose() {
                    Ok(Some(request)) => {
                        let items = request.request.as_ref().map_or(0, |r| r.items.len());
                        items_in_flight += items;
                        let response = self.clone().answer_on_stream(request);
                        in_flight.push(response.map(move |response| (items, response)));
                    }
                    Ok(None) => end = Some(Ok(())),
                    Err(error) => end = Some(Err(errors::unreadable_request(error))),
                },
            }
        }
        end.unwrap_or(Ok(()))
    }

    /// Proposes or forwards a request's messages immediately. The returned future only waits for
    /// the response.
    fn answer_on_stream(
        self: Arc<Self>,
        request: v1::EnqueueStreamRequest,
    ) -> impl Future<Output = v1::EnqueueStreamResponse> {
        let id = request.id;
        let request = request.request.unwrap_or_default();
        let items = request.items.len();
        // The stream carries requests of many callers, so an invalid request does not end the
        // stream.
        let checked = validate::enqueue_request(&request).map_err(|fault| fault.status());
        // Called outside the future, because requests must keep their order.
        let enqueued = checked.map(|()| self.enqueue(request, true));
        async move {
            let response = match enqueued {
                Ok(enqueued) => {
                    enqueued.await.unwrap_or_else(|_| refuse_all(ItemStatus::Unavailable, items))
                }
                Err(status) => refuse_all(status, items),
            };
            v1::EnqueueStreamResponse { id, response: Some(response) }
        }
    }
}

/// Refuses every item of a request. The size limit of the decoder bounds the number of items.
fn refuse_all(status: ItemStatus, items: usize) -> v1::EnqueueResponse {
    v1::EnqueueResponse { results: vec![v1::EnqueueRequest::status_only_result(status); items] }
}
