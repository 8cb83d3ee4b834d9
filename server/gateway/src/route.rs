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

mod chat_stream;
mod congestion;
mod queue;

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::RwLock;
use switchboard_api::{
    device::v1::Send,
    v1::{ConnectionChange, ConnectionRef, GatewayInfo, register_request::Kind},
};
use switchboard_process::{event_loops, tasks::BackgroundTasks};
use switchboard_sdk::{Client, Lane};
use switchboard_transport::{Credentials, InProcessNetwork, KeepAlive, endpoint};
use tokio::{runtime::Handle, sync::Notify};
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;

use self::chat_stream::ChatTarget;
use crate::{
    connection::{
        ChatReply, ConnectionHandle, ConversationInput, ReceiptAnswer, ReceiptBatch, SendBatch,
    },
    metrics::GatewayMetrics,
};

pub(crate) use self::chat_stream::ChatStream;

/// Timeout for connecting to a chat process or to another gateway.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval of the HTTP/2 keepalive pings sent to gRPC servers.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout of a keepalive ping to a gRPC server. It is short, because sends wait for a dead chat
/// until its failure is detected.
const PROBE_WAIT_MAX: Duration = Duration::from_secs(2);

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
    /// Watches the list of chat processes until `tasks` are stopped.
    pub(crate) fn start(
        client: &Client,
        local: InProcessNetwork,
        broken: Arc<Notify>,
        metrics: Arc<GatewayMetrics>,
        tasks: &BackgroundTasks,
    ) -> Arc<Self> {
        let credentials = client.credentials().clone();
        let streams =
            Arc::new(Self { streams: RwLock::default(), broken, metrics, credentials, local });
        let chats = client.watch_gateways(Kind::Chat);
        let state = (streams.clone(), chats, HashMap::new(), tasks.clone());
        tasks.start_borrowing("chats", state, |(streams, chats, running, tasks)| {
            Box::pin(async move {
                loop {
                    let list = chats.borrow_and_update().clone();
                    streams.update(&list, running, tasks);
                    if chats.changed().await.is_err() {
                        return;
                    }
                }
            })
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

    /// True if a chat process wants to know when a device waits for another user's keys.
    pub(crate) fn wants_key_waits(&self) -> bool {
        self.streams.read().iter().any(|stream| stream.wants_key_waits())
    }

    /// Reports waits for keys to a chat process that has asked for them. Empties
    /// `changes`, or returns false if the process cannot take the reports now. All reports go to
    /// the same process as long as it lives, so they keep their order.
    pub(crate) fn report_key_waits(&self, changes: &mut Vec<ConnectionChange>) -> bool {
        let streams = self.streams.read();
        match streams.iter().find(|stream| stream.wants_key_waits()) {
            Some(stream) => stream.report_key_waits(changes),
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
        tasks: &BackgroundTasks,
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
            let stream_stop = tasks.stop_token().child_token();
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
                    tasks: tasks.until(&stream_stop),
                })));
                self.streams.write().push(stream.clone());
                let _entered = event_loop.enter();
                self.start_stream(&stream);
            }
        }
    }

    fn start_stream(self: &Arc<Self>, stream: &Arc<ChatStream>) {
        stream.tasks().graceful().start_recovering(
            "chat_stream",
            (self.clone(), stream.clone()),
            |(this, stream)| {
                Box::pin(async move {
                    stream.run(|| this.note_break()).await;
                    this.streams.write().retain(|other| !Arc::ptr_eq(other, stream));
                })
            },
            |(this, stream)| _ = stream.close(|| this.note_break()),
        );
    }

    fn note_break(&self) {
        self.metrics.routes_broken.increment(1);
        self.broken.notify_one();
    }
}

/// Items that are queued, sent and lost together. If they were separated, a send could succeed
/// although an earlier send to the same user failed, and the messages would change their order.
#[derive(Debug)]
pub(crate) struct RouteBatch {
    pub(crate) connection: Arc<ConnectionHandle>,
    /// The sender's connection, if the sender accepts direct receipts.
    pub(crate) receipt_to: Option<ConnectionRef>,
    pub(crate) items: RouteItems,
}

#[derive(Debug)]
pub(crate) enum RouteItems {
    Sends(SendBatch),
    /// Receipts, with the id of their request.
    Receipts(u64, Box<ReceiptBatch>),
}

/// Divides the sends of `sender` among the lanes. The lane is `None` for the sends to a recipient if
/// they need two other cells: the recipient's, and the sender's for a copy.
pub(crate) fn divide_by_lane(
    client: &Client,
    sender: &[u8],
    mut sends: SendBatch,
) -> impl Iterator<Item = (Option<Lane>, SendBatch)> + use<> {
    let mut batches = Vec::<(Option<Lane>, SendBatch)>::new();
    sends.sort_by(|(_, one), (_, other)| one.to_user.cmp(&other.to_user));
    for to_one in sends.chunk_by(|(_, one), (_, other)| one.to_user == other.to_user) {
        let lane = lane_of_sends(client, sender, to_one);
        match batches.iter_mut().find(|(other, _)| *other == lane) {
            Some((_, batch)) => batch.extend_from_slice(to_one),
            None => batches.push((lane, to_one.to_vec())),
        }
    }
    batches.into_iter()
}

fn lane_of_sends(client: &Client, sender: &[u8], to_one: &[(u64, Arc<Send>)]) -> Option<Lane> {
    let copy_to = to_one.iter().any(|(_, send)| send.to_own_devices).then_some(sender);
    let lane = client.lane_of_message(&to_one.first()?.1.to_user, copy_to);
    let copy_lane = copy_to.map_or(Lane::HOME, |sender| client.lane_of(sender));
    [Lane::HOME, lane].contains(&copy_lane).then_some(lane)
}

impl RouteBatch {
    /// Each receipt counts, because each may be a write at the store.
    fn item_count(&self) -> usize {
        match &self.items {
            RouteItems::Sends(sends) => sends.len(),
            RouteItems::Receipts(_, batch) => batch.message_ids.len(),
        }
    }

    fn bytes(&self) -> usize {
        match &self.items {
            RouteItems::Sends(sends) => sends.iter().map(|(_, send)| send.body.len()).sum(),
            RouteItems::Receipts(_, batch) => batch.message_ids.len() * 16,
        }
    }

    /// Gives all items the same reply.
    pub(crate) fn reply(&self, reply: ChatReply) {
        let replied = |id: u64| ConversationInput::ChatReplied { id, reply };
        match &self.items {
            RouteItems::Sends(sends) => {
                self.connection.send_chat_replies(sends.iter().map(|(id, _)| replied(*id)));
            }
            RouteItems::Receipts(id, _) => self.connection.send_input(replied(*id)),
        }
    }
}
