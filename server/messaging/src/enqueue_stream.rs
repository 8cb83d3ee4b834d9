//! `EnqueueStream`: messages are proposed in the order in which they arrive; each request is
//! answered as soon as its messages are durable.

use std::{collections::VecDeque, pin::pin, sync::Arc};

use futures::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use switchboard_api::{
    v1::{self, ItemStatus},
    validate,
};
use switchboard_node::{RequestTarget, StreamSender, end_with_error};
use switchboard_service::{
    budget::Charge,
    grpc::{Caller, Patience},
};
use switchboard_transport::{InProcessNetwork, IncomingMessages, Responder};
use tokio::task::coop::unconstrained;
use tonic::Status;

use crate::{
    batch_items::BatchRequest as _, batches::result_after, errors, item_faults, limits,
    messaging::Messaging,
};

impl Messaging {
    /// Lets a chat in this process serve its streams on its own event loops.
    pub(crate) fn offer_enqueue_streams_in(self: &Arc<Self>, local: &InProcessNetwork) {
        let this = Arc::downgrade(self);
        local.offer_streams(&self.replicas.raft().options().address, move |requests, responses| {
            let this = this.upgrade().ok_or_else(errors::shutting_down)?;
            Ok(Box::pin(this.answer_requests(requests, responses, None)))
        });
    }

    /// Serves `MailboxService.EnqueueStream`.
    pub(crate) async fn enqueue_stream(
        self: Arc<Self>,
        requests: IncomingMessages<v1::EnqueueStreamRequest>,
        responses: StreamSender<v1::EnqueueStreamResponse>,
        caller: Caller,
    ) {
        let responder = Responder::Remote(responses.clone());
        let answered = self.answer_requests(requests, responder, Some(caller));
        if let Err(error) = answered.await {
            end_with_error(&responses, error).await;
        }
    }

    /// Serves a stream until the client or the node ends it. Before it returns, it answers every
    /// request that it has read. `caller` is `None` for a chat in this process.
    async fn answer_requests(
        self: Arc<Self>,
        mut requests: IncomingMessages<v1::EnqueueStreamRequest>,
        mut responses: Responder<v1::EnqueueStreamResponse>,
        caller: Option<Caller>,
    ) -> Result<(), Status> {
        let account = caller.as_ref().and_then(|caller| caller.account.as_ref());
        let mut in_flight = FuturesUnordered::new();
        let mut answered = VecDeque::new();
        let mut items_in_flight = 0;
        // True if the last request has found no room in the budget. The next waits until it is alone.
        let mut is_over_budget = false;
        // Set once no more requests are read.
        let mut end: Option<Result<(), Status>> = None;
        let _hold = self.shutdown.hold();
        let mut shutdown = pin!(self.shutdown.triggered());
        while end.is_none() || !in_flight.is_empty() {
            let has_room = in_flight.len() < limits::STREAM_REQUESTS_MAX
                && items_in_flight < limits::STREAM_ITEMS_MAX
                && (in_flight.is_empty() || !is_over_budget);
            tokio::select! {
                biased;
                Some(answer) = in_flight.next() => answered.push_back(answer),
                () = &mut shutdown, if end.is_none() => end = Some(Err(errors::shutting_down())),
                request = requests.next(), if end.is_none() && has_room => match request.transpose() {
                    Ok(Some(request)) => {
                        let items = request.request.as_ref().map_or(0, |r| r.items.len());
                        items_in_flight += items;
                        let mut charge = account.map(|it| Charge::new(it, 0));
                        is_over_budget = charge.as_mut().is_some_and(|it| !admit(it, &request));
                        let answer = self.answer_on_stream(request, caller.as_ref(), charge);
                        let mut answer = Box::pin(answer.map(move |response| (items, response)));
                        // The first poll gives the messages their place, before the next are read.
                        match unconstrained(&mut answer).now_or_never() {
                            Some(answer) => answered.push_back(answer),
                            None => in_flight.push(answer),
                        }
                    }
                    Ok(None) => end = Some(Ok(())),
                    Err(error) => end = Some(Err(errors::unreadable_request(error))),
                },
            }
            while let Some((items, response)) = answered.pop_front() {
                items_in_flight -= items;
                let mut sending = pin!(responses.send(response));
                // The calls of other clients may wait behind those in flight. So these go on, even
                // if this client has stopped reading.
                let is_sent = loop {
                    tokio::select! {
                        biased;
                        is_sent = &mut sending => break is_sent,
                        Some(answer) = in_flight.next() => answered.push_back(answer),
                    }
                };
                if !is_sent {
                    return Ok(());
                }
            }
        }
        end.unwrap_or(Ok(()))
    }

    async fn answer_on_stream(
        &self,
        request: v1::EnqueueStreamRequest,
        caller: Option<&Caller>,
        _charge: Option<Charge>,
    ) -> v1::EnqueueStreamResponse {
        let id = request.id;
        let request = request.request.unwrap_or_default();
        let items = request.items.len();
        // The stream carries requests of many callers, so a failed request does not end the stream.
        let response = match validate::enqueue_request(&request) {
            Ok(()) => {
                let _timer = self.load.begin_call("Enqueue", caller, &request.items, |item| {
                    RequestTarget::user(v1::EnqueueRequest::user(item))
                });
                let patience = caller.map_or(Patience::NONE, |caller| caller.patience);
                let enqueued = self.answer_by_leaders(request, patience).await;
                enqueued.unwrap_or_else(|error| {
                    let results = vec![result_after::<v1::EnqueueRequest>(&error); items];
                    v1::EnqueueResponse { results, ..Default::default() }
                })
            }
            Err(error) => {
                let faults = vec![item_faults::build_fault("", &error)];
                v1::EnqueueResponse { faults, ..refuse_all(error.status(), items) }
            }
        };
        v1::EnqueueStreamResponse { id, response: Some(response) }
    }
}

/// Charges a request that has been read. Returns false if it exceeds the client's room.
fn admit(charge: &mut Charge, request: &v1::EnqueueStreamRequest) -> bool {
    let items = request.request.iter().flat_map(|request| &request.items);
    let bytes = items.map(|item| size_of_val(item) + item.body.len()).sum();
    let has_room = charge.try_add_request(bytes).is_ok();
    charge.set_bytes(bytes);
    has_room
}

/// Refuses every item of a request. The size limit of the decoder bounds the number of items.
fn refuse_all(status: ItemStatus, items: usize) -> v1::EnqueueResponse {
    let results = vec![v1::EnqueueRequest::status_only_result(status); items];
    v1::EnqueueResponse { results, ..Default::default() }
}
