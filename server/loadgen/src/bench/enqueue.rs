//! Measures the throughput and latency of enqueuing messages at the store.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use switchboard_api::limits::GRPC_MESSAGE_BYTES_MAX;
use switchboard_api::v1::enqueue_request::Item;
use switchboard_api::v1::mailbox_service_client::MailboxServiceClient;
use switchboard_api::v1::{DeviceRef, EnqueueRequest};

use super::{BatchOptions, FAILED, StoreConnection, call_kind, failed_call_status, random_body};
use crate::load::users::{UserPool, message_ids, random_id_prefix};
use crate::load::{LoadCallResult, LoadPlan, LoadReport, LoadSettings, LoadTarget, run_load};
use crate::options::MessageShape;

/// Enqueues messages to random users. An item counts as done if the store answered OK: the message
/// is durable on a majority. The messages stay in their mailboxes until they expire.
pub fn bench_enqueue(
    connections: Vec<StoreConnection>,
    options: BatchOptions,
    messages: MessageShape,
    plan: &LoadPlan,
) -> LocalBoxFuture<'_, LoadReport> {
    Box::pin(async move {
        let calls = call_kind(&connections);
        let settings = LoadSettings {
            size: Some(messages.size),
            ..options.to_settings("enqueue", "message", calls, plan)
        };
        let id_prefix = random_id_prefix();
        let connections = connections.into_iter().map(|connection| {
            Arc::new(EnqueueConnection {
                connection,
                id_prefix,
                users: UserPool::new(options.users),
                batch: options.batch,
                ttl_ms: messages.ttl.as_millis() as u64,
                body_bytes: messages.size,
            })
        });
        let result = run_load(connections.collect(), options.batch, plan).await;
        LoadReport::new(settings, plan, result)
    })
}

/// Enqueues messages over one connection.
pub(crate) struct EnqueueConnection {
    pub(crate) connection: StoreConnection,
    pub(crate) id_prefix: u64,
    pub(crate) users: UserPool,
    pub(crate) batch: usize,
    pub(crate) ttl_ms: u64,
    pub(crate) body_bytes: usize,
}

impl EnqueueConnection {
    fn build_items(&self, call: u64) -> Vec<Item> {
        let users = self.users.choose(call, self.batch);
        let ids = message_ids(self.id_prefix, call, self.batch);
        let item = |(user, message_id)| Item {
            to: Some(DeviceRef { user, device: 1 }),
            message_id,
            from: Some(DeviceRef { user: Bytes::from_static(b"bench-sender-001"), device: 1 }),
            ttl_ms: self.ttl_ms,
            body: random_body(self.body_bytes),
            ..Item::default()
        };
        users.zip(ids).map(item).collect()
    }
}

impl LoadTarget for EnqueueConnection {
    async fn call(&self, number: u64) -> LoadCallResult {
        let items = self.build_items(number);
        let enqueued = match &self.connection {
            StoreConnection::Stream(client) => client.enqueue(items).await.map_err(|_| FAILED),
            StoreConnection::Unary(channel) => {
                let mut service = MailboxServiceClient::new(channel.clone())
                    .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
                let enqueued = service.enqueue(EnqueueRequest { items }).await;
                let results = enqueued.map(|enqueued| enqueued.into_inner().results);
                results.map_err(|status| failed_call_status(&status))
            }
        };
        let mut result = LoadCallResult::default();
        match enqueued {
            Ok(messages) => messages.iter().for_each(|message| result.count(message.status())),
            Err(status) => result.count_refused(status, self.batch as u64),
        }
        result
    }
}
