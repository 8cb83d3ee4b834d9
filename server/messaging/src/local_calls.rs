//! Answers the frequent calls of a gateway in this process, on the gateway's own task.

use std::{any::Any, sync::Arc};

use switchboard_api::{
    rpc::{AnyMessage, LocalResponse, WireMessage},
    v1,
};
use switchboard_node::{Destination, measure_call};
use switchboard_service::grpc::Patience;
use switchboard_transport::InProcessNetwork;

use crate::{batch_request::BatchRequest, convert::user_of, messaging::Messaging};

/// Lets gateways and chats in this process find the node in `local`.
pub fn offer_calls(store: &Arc<Messaging>, local: &InProcessNetwork) {
    store.offer_enqueue_streams_in(local);
    let weak = Arc::downgrade(store);
    local.offer(&store.replicas.raft().options().address, move |request: AnyMessage| {
        let store = weak.upgrade().filter(|store| !store.shutdown.is_triggered())?;
        answer_batch::<v1::AckRequest>(&store, "Ack", &request)
            .or_else(|| answer_batch::<v1::ClaimRequest>(&store, "Claim", &request))
            .or_else(|| answer_batch::<v1::ReleaseRequest>(&store, "Release", &request))
            .or_else(|| {
                store.replicas.check_format_supports_access().ok()?;
                answer_batch::<v1::ChargeRequest>(&store, "Charge", &request)
            })
            .or_else(|| fetch(store, &request))
    });
}

fn answer_batch<R: BatchRequest + WireMessage + Clone>(
    store: &Arc<Messaging>,
    rpc: &'static str,
    request: &AnyMessage,
) -> Option<LocalResponse> {
    let request = request.downcast_ref::<R>()?.clone();
    let store = store.clone();
    Some(Box::pin(measure_call(rpc, store.shutdown.hold(), async move {
        let response = store.answer_by_leaders(request, Patience::NONE);
        Ok(Box::new(response.await?) as Box<dyn Any + Send>)
    })))
}

fn fetch(store: Arc<Messaging>, request: &AnyMessage) -> Option<LocalResponse> {
    let request = request.downcast_ref::<v1::FetchRequest>()?.clone();
    Some(Box::pin(measure_call("Fetch", store.shutdown.hold(), async move {
        let node = store.forwarder.find_node(Destination::UserLeader(user_of(&request.device)))?;
        let response = store.forwarder.ask_node(node, request, |it| store.answer_here(it));
        Ok(Box::new(response.await?) as Box<dyn Any + Send>)
    })))
}
