//! An in-memory store for tests of clients. It can be killed and restarted with the same data, and
//! it can fail between storing and answering. It has no shards and no log.

#![allow(dead_code, reason = "no test uses all of it")]

pub(crate) mod cells;
pub(crate) mod proxy;
mod services;
mod watches;

use std::{
    collections::HashMap,
    net::SocketAddr,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_api::v1::{
    GatewayInfo, ItemStatus, Message, SessionInfo, access_service_server::AccessServiceServer,
    cluster_service_server::ClusterServiceServer, enqueue_request, enqueue_response,
    gateway_service_server::GatewayServiceServer, mailbox_service_server::MailboxServiceServer,
    presence_service_server::PresenceServiceServer, session_service_server::SessionServiceServer,
};
use tokio::{net::TcpListener, runtime::Runtime, sync::watch};
use tonic::transport::{Server, server::TcpIncoming};

/// The data, which survives a kill.
#[derive(Default)]
pub(crate) struct StoreData {
    /// Mailboxes by user. Every user has only device 1.
    pub(crate) mailboxes: HashMap<Bytes, Vec<Message>>,
    /// The seq of each message, by sender and message id.
    pub(crate) seen: HashMap<(Bytes, Bytes), u64>,
    pub(crate) sessions: HashMap<Bytes, SessionInfo>,
    pub(crate) gateways: Vec<GatewayInfo>,
    pub(crate) duplicates: usize,
    next: u64,
}

impl StoreData {
    pub(crate) fn next_position(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    pub(crate) fn enqueue(&mut self, item: enqueue_request::Item) -> enqueue_response::Result {
        let Some(to) = item.to.clone() else { return result(ItemStatus::Invalid) };
        let Some(from) = item.from.clone() else { return result(ItemStatus::Invalid) };
        let key = (from.user.clone(), item.message_id.clone());
        let sessions = self.sessions.get(&to.user).cloned().into_iter().collect();
        if let Some(seq) = self.seen.get(&key).copied() {
            self.duplicates += 1;
            let stored = stored_on_primary_device(seq, 0, ItemStatus::Duplicate);
            return enqueue_response::Result { stored, sessions, ..result(ItemStatus::Duplicate) };
        }
        let seq = self.next_position();
        self.seen.insert(key, seq);
        let mailbox = self.mailboxes.entry(to.user).or_default();
        let prev_seq = mailbox.last().map_or(0, |message| message.seq);
        mailbox.push(Message {
            message_id: item.message_id,
            from: Some(from),
            seq,
            prev_seq,
            enqueued_at_ms: seq,
            expires_at_ms: u64::MAX,
            kind: item.kind,
            body: item.body,
            ..Default::default()
        });
        let stored = stored_on_primary_device(seq, prev_seq, ItemStatus::Ok);
        enqueue_response::Result { stored, sessions, enqueued_at_ms: seq, ..result(ItemStatus::Ok) }
    }
}

fn stored_on_primary_device(
    seq: u64,
    prev_seq: u64,
    status: ItemStatus,
) -> Vec<enqueue_response::Stored> {
    vec![enqueue_response::Stored {
        device: 1,
        seq,
        prev_seq,
        status: status.into(),
        is_tab: false,
    }]
}

pub(crate) fn result(status: ItemStatus) -> enqueue_response::Result {
    enqueue_response::Result { status: status.into(), ..Default::default() }
}

/// The state that all gRPC services share.
pub(crate) struct StoreState {
    pub(crate) stored: Mutex<StoreData>,
    /// Rises with each change of `gateways`.
    pub(crate) gateways_version: watch::Sender<u64>,
    /// Number of items until the store falls silent. The last of these items is stored but not
    /// answered. After it, nothing is stored or answered. `usize::MAX` means that the store never
    /// falls silent.
    pub(crate) items_left: AtomicUsize,
    /// Whether the store has fallen silent.
    pub(crate) is_silent: watch::Sender<bool>,
    pub(crate) lease_ms: u64,
    /// How far the clock of the store is behind.
    pub(crate) clock_behind_ms: AtomicU64,
    pub(crate) address: SocketAddr,
    /// The address of a second node, which leads the odd shards according to the shard map.
    pub(crate) other: Mutex<Option<String>>,
    /// Whether the shard map is empty, as on a node that waits for its cluster.
    pub(crate) has_no_cluster: AtomicBool,
    pub(crate) cluster_id: Mutex<String>,
    pub(crate) is_removed: AtomicBool,
    pub(crate) cells: cells::FakeCells,
    pub(crate) watches: watches::FakeWatches,
    /// A reference to itself, for streams that outlive their call.
    pub(crate) this: Weak<Self>,
}

impl StoreState {
    pub(crate) fn clock_ms(&self) -> u64 {
        let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        u64::try_from(elapsed.as_millis()).unwrap() - self.clock_behind_ms.load(Ordering::Relaxed)
    }

    /// Stores a batch. `None` if the store fell silent before the end of the batch.
    pub(crate) fn enqueue(
        &self,
        items: Vec<enqueue_request::Item>,
    ) -> Option<Vec<enqueue_response::Result>> {
        let mut stored = self.stored.lock();
        let mut results = Vec::new();
        for item in items {
            if *self.is_silent.borrow() {
                return None;
            }
            results.push(stored.enqueue(item));
            if self.items_left.fetch_sub(1, Ordering::Relaxed) == 1 {
                self.is_silent.send_replace(true);
            }
        }
        (!*self.is_silent.borrow()).then_some(results)
    }

    pub(crate) fn change_gateways(&self, change: impl FnOnce(&mut StoreData)) {
        change(&mut self.stored.lock());
        self.gateways_version.send_modify(|version| *version += 1);
    }
}

/// Opens a listener that accepts connections but never answers. Returns it with its address.
pub(crate) fn silent_node() -> (std::net::TcpListener, String) {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    (listener, address)
}

/// Returns when all tasks of `runtime` have ended, and so have closed their sockets.
pub(crate) fn stop_runtime(runtime: Runtime) {
    // Tokio does not allow async code to drop a runtime.
    std::thread::spawn(move || drop(runtime)).join().unwrap();
}

/// A store that is running or killed. Its address stays the same.
pub(crate) struct FakeStore {
    pub(crate) shared: Arc<StoreState>,
    runtime: Option<Runtime>,
}

impl FakeStore {
    pub(crate) async fn start() -> Self {
        Self::with_lease(60_000).await
    }

    pub(crate) async fn with_lease(lease_ms: u64) -> Self {
        let address = switchboard_harness::free_address();
        let mut store = Self {
            shared: Arc::new_cyclic(|this| StoreState {
                stored: Mutex::default(),
                gateways_version: watch::Sender::new(0),
                items_left: AtomicUsize::new(usize::MAX),
                is_silent: watch::Sender::new(false),
                lease_ms,
                clock_behind_ms: AtomicU64::new(0),
                address,
                other: Mutex::default(),
                has_no_cluster: AtomicBool::new(false),
                cluster_id: Mutex::new("fa4e".to_owned()),
                is_removed: AtomicBool::new(false),
                cells: Default::default(),
                watches: Default::default(),
                this: this.clone(),
            }),
            runtime: None,
        };
        store.restart();
        store
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        vec![self.shared.address.to_string()]
    }

    /// Ends the store at once, without answering, and closes its sockets.
    pub(crate) fn kill(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            stop_runtime(runtime);
        }
    }

    /// Makes the store stop responding after `items` more items.
    pub(crate) fn fall_silent_after(&self, items: usize) {
        self.shared.items_left.store(items, Ordering::Relaxed);
    }

    pub(crate) fn set_clock_behind(&self, difference: Duration) {
        let difference_ms = u64::try_from(difference.as_millis()).unwrap();
        self.shared.clock_behind_ms.store(difference_ms, Ordering::Relaxed);
    }

    pub(crate) async fn wait_until_silent(&self) {
        self.shared.is_silent.subscribe().wait_for(|is_silent| *is_silent).await.unwrap();
    }

    /// Starts the store with the same address and data.
    pub(crate) fn restart(&mut self) {
        self.shared.items_left.store(usize::MAX, Ordering::Relaxed);
        self.shared.is_silent.send_replace(false);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let shared = self.shared.clone();
        runtime.spawn(async move {
            // A child process of another test holds the old listener between fork and exec.
            let listener = loop {
                match TcpListener::bind(shared.address).await {
                    Ok(listener) => break listener,
                    Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
                }
            };
            Server::builder()
                .add_service(MailboxServiceServer::from_arc(shared.clone()))
                .add_service(SessionServiceServer::from_arc(shared.clone()))
                .add_service(PresenceServiceServer::from_arc(shared.clone()))
                .add_service(AccessServiceServer::from_arc(shared.clone()))
                .add_service(GatewayServiceServer::from_arc(shared.clone()))
                .add_service(ClusterServiceServer::from_arc(shared.clone()))
                .serve_with_incoming(TcpIncoming::from(listener))
                .await
                .unwrap();
        });
        self.runtime = Some(runtime);
    }

    /// The message bodies in a mailbox, in order.
    pub(crate) fn bodies(&self, user: &str) -> Vec<Bytes> {
        let stored = self.shared.stored.lock();
        let mailbox = stored.mailboxes.get(user.as_bytes());
        mailbox.into_iter().flatten().map(|message| message.body.clone()).collect()
    }
}

impl Drop for FakeStore {
    fn drop(&mut self) {
        self.kill();
    }
}
