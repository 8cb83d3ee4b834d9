//! `EnqueueStream`: messages are proposed in the order in which they arrive; each request is
//! answered as soon as its messages are durable.

use std::sync::Arc;

use futures::{StreamExt as _, stream::FuturesUnordered};
use switchboard_api::{
    v1::{self, ItemStatus},
    validate,
};
use switchboard_transport::{InProcessNetwork, IncomingMessages, LocalStream};
use tonic::Status;

use super::Mailboxes;
use crate::{
    cluster::forwarding::batches::BatchRequest as _,
    errors, limits,
    responses::{StreamSender, end_with_error},
};

impl Mailboxes {
    /// Serves the streams of a chat in this process, each on the event loop that opens it.
    pub(crate) fn serve_enqueue_streams_in(self: &Arc<Self>, local: &InProcessNetwork) {
        let this = Arc::downgrade(self);
        local.serve(
            &self.replicas.raft().options().address,
            move |LocalStream { requests, responses }| {
                let this = this.upgrade().ok_or_else(errors::shutting_down)?;
                this.shutdown.spawn(this.clone().serve_enqueue_stream(requests, responses));
                Ok(())
            },
        );
    }

    /// Serves a stream until the client or the node ends it. Before it returns, it answers every
    /// request that it has read.
    pub(crate) async fn serve_enqueue_stream(
        self: Arc<Self>,
        mut requests: IncomingMessages<v1::EnqueueStreamRequest>,
        responses: StreamSender<v1::EnqueueStreamResponse>,
    ) {
        let mut in_flight = FuturesUnordered::new();
        let mut items_in_flight = 0;
        // Set once no more requests are read. If it holds an error, the client gets that error
        // after the last response.
        let mut end: Option<Result<(), Status>> = None;
        let token = self.shutdown.token();
        while end.is_none() || !in_flight.is_empty() {
            let has_room = in_flight.len() < limits::STREAM_REQUESTS_MAX
                && items_in_flight < limits::STREAM_ITEMS_MAX;
            tokio::select! {
                () = token.cancelled(), if end.is_none() => end = Some(Err(errors::shutting_down())),
                request = requests.next(), if end.is_none() && has_room => match request.transpose() {
                    Ok(Some(request)) => {
                        let items = request.request.as_ref().map_or(0, |r| r.items.len());
                        let response = self.clone().answer_on_stream(request);
                        items_in_flight += items;
                        in_flight.push(async move { (items, response.await) });
                    }
                    Ok(None) => end = Some(Ok(())),
                    Err(error) => end = Some(Err(errors::unreadable_request(error))),
                },
                Some((items, response)) = in_flight.next() => {
                    items_in_flight -= items;
                    if responses.send(Ok(response)).await.is_err() {
                        return;
                    }
                }
            }
        }
        if let Some(Err(error)) = end {
            end_with_error(&responses, error).await;
        }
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
