//! What the connections of one Redis port share.

pub(crate) mod channels;
pub(crate) mod clients;

mod script_cache;

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use switchboard_api::v1::tell_clients_request::{News, Publication};
use switchboard_node::{StoreNode, hex};
use tokio::sync::Semaphore;

use self::{channels::Channels, clients::ClientTable, script_cache::ScriptCache};
use crate::{keyspace::NAMESPACES, limits::RESP_RUNNING_SCRIPTS_MAX};

/// Clients choose their commands by this version. It is the first with `CLIENT SETINFO`.
pub(crate) const REDIS_VERSION: &str = "7.2.0";

/// Which commands of a connection take effect in their order. With one shard, all do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepOrder {
    /// All. A command waits for those before it that go to other shards.
    Connection,
    /// Those with the same key or hash tag.
    Key,
}

pub(crate) struct RespServer {
    pub(crate) store: Arc<StoreNode>,
    pub(crate) needs_key: bool,
    pub(crate) port: u16,
    /// Changes at each start. Clients then load their scripts again.
    pub(crate) run_id: String,
    pub(crate) connections_max: usize,
    pub(crate) clients: ClientTable,
    pub(crate) channels: Arc<Channels>,
    pub(crate) order: StepOrder,
    pub(crate) scripts: Arc<ScriptCache>,
    pub(crate) script_threads: Arc<Semaphore>,
    pub(crate) totals: RespTotals,
}

/// Since the start of the node, for `INFO`.
#[derive(Default)]
pub(crate) struct RespTotals {
    pub(crate) connections: Total,
    pub(crate) rejected_connections: Total,
    pub(crate) commands: Total,
    pub(crate) input_bytes: Total,
    pub(crate) output_bytes: Total,
    pub(crate) hits: Total,
    pub(crate) misses: Total,
    pub(crate) divided_steps: Total,
}

impl RespTotals {
    pub(crate) fn count_reads(&self, hits: u32, misses: u32) {
        self.hits.add(hits as usize);
        self.misses.add(misses as usize);
    }

    /// Counts a command or a transaction that is not atomic as a whole.
    pub(crate) fn count_divided_step(&self) {
        self.divided_steps.add(1);
        metrics::counter!("switchboard_store_resp_divided_steps_total").increment(1);
    }
}

#[derive(Default)]
pub(crate) struct Total(AtomicU64);

impl Total {
    pub(crate) fn add(&self, count: usize) {
        if count > 0 {
            self.0.fetch_add(count as u64, Ordering::Relaxed);
        }
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

pub(crate) fn namespace_of_database(number: i64) -> Bytes {
    NAMESPACES[number as usize].into()
}

impl RespServer {
    pub(crate) fn new(
        store: Arc<StoreNode>,
        needs_key: bool,
        port: u16,
        connections_max: usize,
        order: StepOrder,
    ) -> Arc<Self> {
        let channels = Arc::new(Channels::default());
        let scripts = Arc::new(ScriptCache::new());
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
            order,
            scripts,
            script_threads: Arc::new(Semaphore::new(RESP_RUNNING_SCRIPTS_MAX)),
            totals: RespTotals::default(),
        })
    }

    /// Returns the number of receivers on all nodes.
    pub(crate) async fn publish(&self, channel: Bytes, message: Bytes) -> u64 {
        let here = self.channels.deliver(&channel, &message);
        here + self
            .store
            .client_news
            .tell_others(News::Publication(Publication { channel, message }))
            .await
    }
}
