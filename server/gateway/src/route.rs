//! The streams to the chat processes: one `Route` stream to each, shared by all connections. A chat in
//! the same process has one stream from each event loop, so that a message stays on its loop.
//!
//! ```text
//! connections ── submit ──▶ RouteQueue ── requests ══▶ chat process
//!      ▲                        ▲                           │
//!      └────── ChatReplied ─────┴───────────────────────────┘
//! ```
//!
//! A connection uses the same stream as long as the stream is live. An *item* is a send or a batch
//! of receipts, and gets exactly one reply. When a stream breaks, its items get UNAVAILABLE, and
//! the connection sends them again, in order, on another stream.

mod batch;
mod chat_stream;
mod congestion;
mod queue;

use std::{collections::HashMap, sync::Arc};

use parking_lot::RwLock;
use switchboard_api::v1::{ConnectionChange, DeviceRef, GatewayInfo, register_request::Kind};
use switchboard_process::{event_loops, tasks::spawn};
use switchboard_sdk::Client;
use switchboard_transport::{Credentials, InProcessNetwork, KeepAlive, endpoint};
use tokio::{runtime::Handle, sync::Notify};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use self::chat_stream::ChatTarget;
pub(crate) use self::{
    batch::{RouteBatch, RouteItems, divide_by_lane},
    chat_stream::ChatStream,
};
use crate::{
    connection::ReceiptAnswer,
    limits::{CONNECT_TIMEOUT, PROBE_INTERVAL, PROBE_WAIT_MAX},
    metrics::GatewayMetrics,
};

/// Connects to another process.
pub(crate) async fn connect_channel(
    address: &str,
    credentials: &Credentials,
) -> Result<Channel, tonic::transport::Error> {
    let keep_alive = KeepAlive { interval: PROBE_INTERVAL, timeout: PROBE_WAIT_MAX };
    endpoint(address, CONNECT_TIMEOUT, keep_alive, credentials)?.connect().await
}

/// The streams to all chat processes that the store lists.
pub(crate) struct ChatStreams {
    streams: RwLock<Vec<Arc<ChatStream>>>,
    /// Notified when a stream breaks, because messages may have been stored without being pushed.
    broken: Arc<Notify>,
    metrics: Arc<GatewayMetrics>,
    credentials: Credentials,
    local: InProcessNetwork,
}

impl ChatStreams {
    /// Watches the list of chat processes until `stop` is cancelled.
    pub(crate) fn start(
        client: &Client,
        local: InProcessNetwork,
        broken: Arc<Notify>,
        metrics: Arc<GatewayMetrics>,
        stop: CancellationToken,
    ) -> Arc<Self> {
        let credentials = client.credentials().clone();
        let streams =
            Arc::new(Self { streams: RwLock::default(), broken, metrics, credentials, local });
        let mut chats = client.watch_gateways(Kind::Chat);
        let watching = streams.clone();
        spawn(async move {
            let mut running = HashMap::new();
            loop {
                let list = chats.borrow_and_update().clone();
                watching.update(&list, &mut running, &stop);
                tokio::select! {
                    () = stop.cancelled() => return,
                    changed = chats.changed() => if changed.is_err() { return },
                }
            }
        });
        streams
    }

    /// The number of chats to which a stream is open.
    pub(crate) fn count_live(&self) -> usize {
        let streams = self.streams.read();
        let live = || streams.iter().filter(|stream| stream.is_live());
        live().filter(|stream| stream.local_loop().is_none()).count()
            + usize::from(live().any(|stream| stream.local_loop().is_some()))
    }

    /// Picks a live stream for a connection. Prefers the chat in this process, and there the stream of
    /// the current event loop. Returns `None` if no stream is live.
    pub(crate) fn pick(&self, connection_id: u64) -> Option<Arc<ChatStream>> {
        let streams = self.streams.read();
        let mut live: Vec<&Arc<ChatStream>> =
            streams.iter().filter(|stream| stream.is_live()).collect();
        let current_loop = Some(Handle::current().id());
        if let Some(own) = live.iter().find(|stream| stream.local_loop() == current_loop) {
            return Some(Arc::clone(own));
        }
        if live.iter().any(|stream| stream.local_loop().is_some()) {
            live.retain(|stream| stream.local_loop().is_some());
        }
        let count = u64::try_from(live.len()).ok().filter(|count| *count > 0)?;
        let index = usize::try_from(connection_id % count).ok()?;
        live.get(index).map(|stream| Arc::clone(stream))
    }

    /// Passes the answer to a direct receipt to another gateway, through any chat process. Drops it
    /// if no chat process can take it.
    pub(crate) fn relay_answer(&self, answer: ReceiptAnswer) {
        if let Some(stream) = self.pick(rand::random()) {
            stream.relay_answer(answer);
        }
    }

    /// Tells a chat process which devices have disconnected before they got their messages. The
    /// chat process wakes them up unless they connect again. Empties `devices`, or returns false if
    /// no chat process can take the report now.
    pub(crate) fn report_missed_messages(&self, devices: &mut Vec<DeviceRef>) -> bool {
        self.pick(rand::random()).is_some_and(|stream| stream.report_missed_messages(devices))
    }

    /// Whether a chat process has asked for reports of connects and disconnects.
    pub(crate) fn wants_connection_reports(&self) -> bool {
        self.streams.read().iter().any(|stream| stream.wants_connection_reports())
    }

    /// Reports waits for keys to a chat process that has asked for them. Empties
    /// `changes`, or returns false if the process cannot take the reports now. All reports go to
    /// the same process as long as it lives, so they keep their order.
    pub(crate) fn report_connection_changes(&self, changes: &mut Vec<ConnectionChange>) -> bool {
        let streams = self.streams.read();
        match streams.iter().find(|stream| stream.wants_connection_reports()) {
            Some(stream) => stream.report_connection_changes(changes),
            None => {
                changes.clear();
                true
            }
        }
    }

    /// Starts streams to new chat processes, and stops the streams to processes that are no longer
    /// listed.
    fn update(
        self: &Arc<Self>,
        list: &[GatewayInfo],
        running: &mut HashMap<(u32, u64), CancellationToken>,
        stop: &CancellationToken,
    ) {
        running.retain(|key, stream_stop| {
            let is_listed = list.iter().any(|chat| (chat.gateway_id, chat.incarnation) == *key);
            if !is_listed {
                stream_stop.cancel();
            }
            is_listed
        });
        for chat in list {
            let key = (chat.gateway_id, chat.incarnation);
            if running.contains_key(&key) {
                continue;
            }
            let stream_stop = stop.child_token();
            running.insert(key, stream_stop.clone());
            let is_local = self.local.has_listener(&chat.address);
            for event_loop in if is_local { event_loops::all() } else { vec![event_loops::pick()] }
            {
                let local = is_local.then(|| (self.local.clone(), event_loop.id()));
                let stream = Arc::new(ChatStream::new(Arc::new(ChatTarget {
                    address: chat.address.clone(),
                    credentials: self.credentials.clone(),
                    local,
                    metrics: self.metrics.clone(),
                    stop: stream_stop.clone(),
                })));
                self.streams.write().push(stream.clone());
                event_loop.spawn(self.clone().run(stream));
            }
        }
    }

    async fn run(self: Arc<Self>, stream: Arc<ChatStream>) {
        let on_break = || {
            self.metrics.routes_broken.increment(1);
            self.broken.notify_one();
        };
        stream.run(on_break).await;
        self.streams.write().retain(|other| !Arc::ptr_eq(other, &stream));
    }
}
