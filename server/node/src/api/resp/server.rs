//! What the connections of one Redis port share.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use switchboard_api::v1::tell_clients_request::{News, Publication};
use tokio::sync::Semaphore;

use super::{
    channels::Channels, clients::ClientTable, key_queues::KeyQueues, script_cache::ScriptCache,
};
use crate::{convert::hex, limits::RESP_RUNNING_SCRIPTS_MAX, store_node::StoreNode};

/// Clients choose their commands by this version. It is the first with `CLIENT SETINFO`.
pub(super) const REDIS_VERSION: &str = "7.2.0";

pub(super) struct RespServer {
    pub(super) store: Arc<StoreNode>,
    pub(super) needs_key: bool,
    pub(super) port: u16,
    /// Changes at each start. Clients then load their scripts again.
    pub(super) run_id: String,
    pub(super) connections_max: usize,
    pub(super) clients: ClientTable,
    pub(super) channels: Arc<Channels>,
    pub(super) key_queues: KeyQueues,
    pub(super) scripts: Arc<ScriptCache>,
    pub(super) script_threads: Arc<Semaphore>,
    pub(super) totals: RespTotals,
}

/// Since the start of the node, for `INFO`.
#[derive(Default)]
pub(super) struct RespTotals {
    pub(super) connections: Total,
    pub(super) rejected_connections: Total,
    pub(super) commands: Total,
    pub(super) input_bytes: Total,
    pub(super) output_bytes: Total,
    pub(super) hits: Total,
    pub(super) misses: Total,
}

#[derive(Default)]
pub(super) struct Total(AtomicU64);

impl Total {
    pub(super) fn add(&self, count: usize) {
        if count > 0 {
            self.0.fetch_add(count as u64, Ordering::Relaxed);
        }
    }

    pub(super) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Database 0 is the default namespace. Each other is the namespace with its number as the name.
pub(super) fn namespace_of_database(number: i64) -> Bytes {
    if number == 0 { Bytes::new() } else { number.to_string().into() }
}

impl RespServer {
    pub(super) fn new(
        store: Arc<StoreNode>,
        needs_key: bool,
        port: u16,
        connections_max: usize,
    ) -> Arc<Self> {
        let (channels, scripts) = (Arc::new(Channels::default()), Arc::new(ScriptCache::new()));
        let listeners = (channels.clone(), scripts.clone());
        store.client_news.set_listener(Box::new(move |news| {
            match news {
                News::Publication(it) => return listeners.0.deliver(&it.channel, &it.message),
                News::Script(source) => drop(listeners.1.keep(source)),
                News::ForgetScripts(_) => listeners.1.forget_all(),
            }
            0
        }));
        Arc::new(Self {
            store,
            needs_key,
            port,
            run_id: hex(&rand::random::<[u8; 20]>()),
            connections_max,
            clients: ClientTable::default(),
            channels,
            key_queues: KeyQueues::default(),
            scripts,
            script_threads: Arc::new(Semaphore::new(RESP_RUNNING_SCRIPTS_MAX)),
            totals: RespTotals::default(),
        })
    }

    /// Returns the number of receivers on all nodes.
    pub(super) async fn publish(&self, channel: Bytes, message: Bytes) -> u64 {
        let here = self.channels.deliver(&channel, &message);
        here + self
            .store
            .client_news
            .tell_others(News::Publication(Publication { channel, message }))
            .await
    }
}
