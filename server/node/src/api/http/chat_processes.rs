//! Sends messages through a chat process, which pushes them to connected devices and wakes up the
//! others.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicUsize, Ordering},
};

use futures::stream;
use parking_lot::Mutex;
use switchboard_api::v1::{
    EnqueueRequest, ItemStatus, RouteRequest, chat_service_client::ChatServiceClient,
    enqueue_request, enqueue_response, message::Kind, route_request, route_response,
};
use switchboard_engine::GatewayKind;
use switchboard_process::traces::{TraceSpan, TraceStep, TracedItem};
use switchboard_transport::{KeepAlive, endpoint};
use tokio::time::timeout;
use tonic::{Status, transport::Channel};

use super::problem::ProblemDetails;
use crate::{limits, store_node::StoreNode};

/// Connections to the chat processes, which are opened when they are needed.
#[derive(Default)]
pub(super) struct ChatProcesses {
    /// gRPC channels by address. The lock is held for one look-up or change.
    channels: Mutex<HashMap<String, Channel>>,
    next_process: AtomicUsize,
}

impl ChatProcesses {
    /// Sends a message through one of the chat processes, or through a second one if the first
    /// fails. If both fail or none is live, enqueues the message directly. Connected devices then
    /// get the message when their gateway next checks their mailboxes. Returns OK or DUPLICATE.
    pub(super) async fn send(
        &self,
        store: &std::sync::Arc<StoreNode>,
        message: route_request::Send,
    ) -> Result<ItemStatus, ProblemDetails> {
        let traced = TracedItem::for_message(&message.message_id);
        let span = traced.map(|item| TraceSpan::begin(TraceStep::Post, item));
        let mut is_repeated = false;
        for address in self.choose_addresses(store) {
            let result =
                timeout(limits::ROUTE_TIMEOUT, self.route(store, &address, message.clone()));
            match result.await.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer"))) {
                Ok(result) => {
                    if let Some(span) = span {
                        span.end(result.status().as_str_name());
                    }
                    return check_result(&result, is_repeated);
                }
                Err(error) => {
                    tracing::debug!(address, %error, "chat process not reached");
                    is_repeated = true;
                }
            }
        }
        let stored =
            enqueue(store, message).await?.map_or(ItemStatus::Unavailable, |it| it.status());
        let result = route_response::Result { status: stored.into(), ..Default::default() };
        check_result(&result, is_repeated)
    }

    /// Picks the addresses of up to two live chat processes, in round-robin order to spread the
    /// load.
    fn choose_addresses(&self, store: &StoreNode) -> Vec<String> {
        let mut addresses: Vec<String> = store.replicas.read_meta(|meta| {
            let live = meta.gateways().filter(|chat| chat.kind == GatewayKind::Chat && chat.live);
            live.map(|chat| chat.address.clone()).collect()
        });
        self.channels.lock().retain(|address, _| addresses.contains(address));
        if !addresses.is_empty() {
            let first = self.next_process.fetch_add(1, Ordering::Relaxed) % addresses.len();
            addresses.rotate_left(first);
        }
        addresses.truncate(2);
        addresses
    }

    /// Sends one message to a chat process, over a new `Route` stream.
    async fn route(
        &self,
        store: &StoreNode,
        address: &str,
        message: route_request::Send,
    ) -> Result<route_response::Result, Status> {
        let mut chat = ChatServiceClient::new(self.get_or_open_channel(store, address)?);
        let request = RouteRequest { sends: vec![message], ..RouteRequest::default() };
        let mut responses = chat.route(stream::iter([request])).await?.into_inner();
        while let Some(response) = responses.message().await? {
            if let Some(result) = response.results.into_iter().next() {
                return Ok(result);
            }
        }
        Err(Status::unavailable("the chat process ended the stream without an answer"))
    }

    fn get_or_open_channel(&self, store: &StoreNode, address: &str) -> Result<Channel, Status> {
        if let Some(channel) = self.channels.lock().get(address) {
            return Ok(channel.clone());
        }
        let (interval, timeout) = (limits::PEER_PING_INTERVAL, limits::PEER_PING_TIMEOUT);
        let keep_alive = KeepAlive { interval, timeout };
        let endpoint =
            endpoint(address, limits::PEER_CONNECT_TIMEOUT, keep_alive, store.peers.credentials())
                .map_err(|error| Status::unavailable(error.to_string()))?;
        let channel = endpoint.connect_lazy();
        self.channels.lock().insert(address.to_owned(), channel.clone());
        Ok(channel)
    }
}

/// Whether a message that was answered DUPLICATE waits in a mailbox of its recipient.
pub(super) async fn is_waiting(
    store: &std::sync::Arc<StoreNode>,
    duplicate: route_request::Send,
) -> Result<bool, Status> {
    let result = enqueue(store, duplicate).await?.unwrap_or_default();
    Ok(result.stored.iter().any(|stored| stored.seq != 0))
}

async fn enqueue(
    store: &std::sync::Arc<StoreNode>,
    message: route_request::Send,
) -> Result<Option<enqueue_response::Result>, Status> {
    let route_request::Send { from, to, message_id, ttl_ms, body, .. } = message;
    let kind = Kind::Content.into();
    let item = enqueue_request::Item {
        is_from_user: from.as_ref().is_some_and(|it| it.user != switchboard_api::SYSTEM_USER),
        to,
        message_id,
        from,
        ttl_ms,
        kind,
        body,
        device_list_version: message.device_list_version,
    };
    let stored =
        store.mailboxes.clone().enqueue(EnqueueRequest { items: vec![item] }, false).await?;
    Ok(stored.results.into_iter().next())
}

/// Returns OK or DUPLICATE, or the reason why the message was refused. If the message was sent
/// twice, the first attempt may have stored it, so DUPLICATE becomes OK.
fn check_result(
    result: &route_response::Result,
    is_repeated: bool,
) -> Result<ItemStatus, ProblemDetails> {
    match result.status() {
        ItemStatus::Duplicate if is_repeated => Ok(ItemStatus::Ok),
        durable @ (ItemStatus::Ok | ItemStatus::Duplicate) => Ok(durable),
        refused => {
            let problem = ProblemDetails::from_item_status(refused);
            let wait = std::time::Duration::from_millis(result.retry_after_ms);
            Err(if wait.is_zero() { problem } else { problem.retry_after(wait) })
        }
    }
}
