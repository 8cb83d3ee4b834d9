//! Reaches the chat processes, which push messages to connected devices and wake up the others.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use futures::stream;
use parking_lot::Mutex;
use prost::Message as _;
use switchboard_api::limits::ROUTE_ITEMS_MAX;
use switchboard_api::v1::{
    ConnectionChange, DeviceRef, EnqueueRequest, EnqueueResponse, ReportConnectionsRequest,
    RouteRequest, StoredMessage, WakeUpRequest, chat_service_client::ChatServiceClient,
    connection_event_service_client::ConnectionEventServiceClient, enqueue_request::Item,
    message::Kind, route_response, wake_up_service_client::WakeUpServiceClient,
};
use switchboard_engine::internal::{GatewayInfo, GatewayKind};
use switchboard_node::Replicas;
use switchboard_service::Shutdown;
use switchboard_transport::{Credentials, KeepAlive, SharedConnection, endpoint};
use tokio::{sync::mpsc, time::timeout};
use tonic::{Code, Status, transport::Channel};

use crate::limits;

/// With the most devices and the longest names, this many stay below the size of a request.
const ANNOUNCEMENTS_PER_REQUEST_MAX: usize = 256;

/// Connections to the chat processes, which are opened when they are needed.
pub struct ChatProcesses {
    replicas: Arc<Replicas>,
    credentials: Credentials,
    /// Connections by address. The lock is held for one look-up or change.
    connections: Mutex<HashMap<String, SharedConnection>>,
    next_process: AtomicUsize,
    announcements: mpsc::Sender<StoredMessage>,
}

impl ChatProcesses {
    pub(crate) fn start(
        replicas: &Arc<Replicas>,
        credentials: &Credentials,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        let (announcements, queue) = mpsc::channel(limits::ANNOUNCEMENTS_QUEUED_MAX);
        let chats = Arc::new(Self {
            replicas: replicas.clone(),
            credentials: credentials.clone(),
            connections: Mutex::default(),
            next_process: AtomicUsize::new(0),
            announcements,
        });
        let tasks = shutdown.background();
        tasks.start_borrowing("announcements", (chats.clone(), queue), |(chats, queue)| {
            Box::pin(chats.send_announcements(queue))
        });
        chats
    }

    /// Has `enqueue` store messages, and tells a chat process about them in the background. If that
    /// fails, connected devices get them when their gateway next checks their mailboxes.
    pub async fn announce<F: Future<Output = Result<EnqueueResponse, Status>>>(
        &self,
        request: EnqueueRequest,
        enqueue: impl FnOnce(EnqueueRequest) -> F,
    ) -> Result<EnqueueResponse, Status> {
        let items = Vec::from_iter(request.items.iter().map(copy_for_announcement));
        let response = enqueue(request).await?;
        let is_live_chat = |it: &GatewayInfo| it.kind == GatewayKind::Chat && it.live;
        if !self.replicas.read_meta(|meta| meta.gateways().any(is_live_chat)) {
            return Ok(response);
        }
        let results = items.into_iter().zip(&response.results);
        for (item, result) in results.filter(|(_, result)| !result.stored.is_empty()) {
            let stored = StoredMessage { item: Some(item), result: Some(result.clone()) };
            // The names are copied, because slices would keep the whole request in memory.
            let copy = StoredMessage::decode(&stored.encode_to_vec()[..]);
            if !copy.is_ok_and(|copy| self.announcements.try_send(copy).is_ok()) {
                count_unannounced(1);
            }
        }
        Ok(response)
    }

    async fn send_announcements(&self, queue: &mut mpsc::Receiver<StoredMessage>) {
        let mut stored = Vec::new();
        while queue.recv_many(&mut stored, ANNOUNCEMENTS_PER_REQUEST_MAX).await > 0 {
            let request = RouteRequest { stored: std::mem::take(&mut stored), ..<_>::default() };
            let addresses = self.choose_addresses();
            // Without a chat process, no device can be told.
            let mut is_lost = !addresses.is_empty();
            for address in addresses {
                let Err(error) = self.route(&address, request.clone()).await else {
                    is_lost = false;
                    break;
                };
                tracing::debug!(address, %error, "chat process not reached");
            }
            if is_lost {
                count_unannounced(request.stored.len());
            }
        }
    }

    /// Picks the addresses of up to two live chat processes, in round-robin order to spread the
    /// load.
    pub fn choose_addresses(&self) -> Vec<String> {
        let mut addresses =
            Vec::from_iter(self.list_live().into_iter().map(|(_, address)| address));
        if !addresses.is_empty() {
            let first = self.next_process.fetch_add(1, Ordering::Relaxed) % addresses.len();
            addresses.rotate_left(first);
        }
        addresses.truncate(2);
        addresses
    }

    /// Sends one request over a new `Route` stream. Returns the first result, if it has any.
    pub async fn route(
        &self,
        address: &str,
        request: RouteRequest,
    ) -> Result<Option<route_response::Result>, Status> {
        let mut chat = ChatServiceClient::new(self.get_or_open_channel(address)?);
        let call = async {
            let mut responses = chat.route(stream::iter([request])).await?.into_inner();
            while let Some(response) = responses.message().await? {
                if let Some(result) = response.results.into_iter().next() {
                    return Ok(Some(result));
                }
            }
            Ok(None)
        };
        let answer = timeout(limits::ROUTE_TIMEOUT, call).await;
        answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))
    }

    /// Waits until a chat process has posted the events to its webhook. Returns false if it has none.
    /// The retries of a webhook may take minutes, so only the pings of the connection bound the wait.
    pub(crate) async fn report_connections(
        &self,
        address: &str,
        changes: Vec<ConnectionChange>,
    ) -> Result<bool, Status> {
        let mut chat = ConnectionEventServiceClient::new(self.get_or_open_channel(address)?);
        Ok(chat.report(ReportConnectionsRequest { changes }).await?.into_inner().has_webhook)
    }

    /// Waits until a chat process has woken the devices. Returns false if it sends no wake-ups. A busy
    /// process waits for room, so only the pings of the connection bound the wait.
    pub(crate) async fn wake_up(
        &self,
        address: &str,
        devices: Vec<DeviceRef>,
    ) -> Result<bool, Status> {
        let mut chat = WakeUpServiceClient::new(self.get_or_open_channel(address)?);
        match chat.wake_up(WakeUpRequest { devices: devices.clone() }).await {
            Ok(response) => Ok(response.into_inner().sends_wake_ups),
            // A chat process of release 0.8.0 takes the devices as from a gateway.
            Err(error) if error.code() == Code::Unimplemented => {
                for part in devices.chunks(ROUTE_ITEMS_MAX) {
                    let request = RouteRequest { disconnected: part.to_vec(), ..<_>::default() };
                    self.route(address, request).await?;
                }
                Ok(true)
            }
            Err(error) => Err(error),
        }
    }

    /// The incarnation and the address of each live chat process. Closes the connections to all others.
    pub(crate) fn list_live(&self) -> Vec<(u64, String)> {
        let live: Vec<_> = self.replicas.read_meta(|meta| {
            let live = meta.gateways().filter(|chat| chat.kind == GatewayKind::Chat && chat.live);
            live.map(|chat| (chat.incarnation, chat.address.clone())).collect()
        });
        self.connections.lock().retain(|address, _| live.iter().any(|(_, live)| live == address));
        live
    }

    fn get_or_open_channel(&self, address: &str) -> Result<Channel, Status> {
        if let Some(connection) = self.connections.lock().get(address) {
            return Ok(connection.channel());
        }
        let interval = limits::PEER_PING_INTERVAL;
        let timeout = limits::PEER_PING_TIMEOUT;
        let keep_alive = KeepAlive { interval, timeout };
        let endpoint =
            endpoint(address, limits::PEER_CONNECT_TIMEOUT, keep_alive, &self.credentials)
                .map_err(|error| Status::unavailable(error.to_string()))?;
        let connection = SharedConnection::new(endpoint);
        let channel = connection.channel();
        self.connections.lock().insert(address.to_owned(), connection);
        Ok(channel)
    }
}

/// Leaves out the body and the deadline, which a chat process does not need.
fn copy_for_announcement(item: &Item) -> Item {
    let mut copy =
        Item { body: Bytes::new(), ack_within_ms: 0, note: Bytes::new(), ..item.clone() };
    if copy.kind() == Kind::ContentWithDeadline {
        copy.set_kind(Kind::Content);
    }
    copy
}

fn count_unannounced(messages: usize) {
    metrics::counter!("switchboard_store_unannounced_total").increment(messages as u64);
}
