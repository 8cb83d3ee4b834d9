//! What the connections of one Redis port share.

pub(crate) mod channels;
pub(crate) mod clients;
pub(crate) mod name_room;
pub(crate) mod passwords;
pub(crate) mod stats;

mod script_cache;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use switchboard_api::v1::{
    CountSubscriptionsRequest,
    tell_clients_request::{News, Publication},
};
use switchboard_node::{
    ChannelPrefixes, RedisPort, StoreNode, SubscriptionCounts, ValueCallError, hex,
};
use switchboard_process::{budget::ClientAccount, connections::PortLimit};
use tokio::sync::Semaphore;

use self::{
    channels::{Channels, NameKind},
    clients::ClientTable,
    name_room::NameRoom,
    passwords::RespPasswords,
    script_cache::ScriptCache,
    stats::CommandStats,
};
use crate::{
    RespReply,
    keyspace::NAMESPACES,
    limits::HOLD_MAX,
    limits::{
        RESP_COMMAND_BYTES_MAX, RESP_NAME_MEMORY_DIVISOR, RESP_RUNNING_SCRIPTS_MAX,
        RESP_SCRIPT_BYTES_MAX, RESP_SCRIPT_MEMORY_DIVISOR,
    },
    notices::Notice,
    replies::encode_reply,
    results::RespResult,
};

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
    /// They count like API keys with the scope `values`.
    pub(crate) passwords: Option<Arc<RespPasswords>>,
    pub(crate) port: u16,
    /// Changes at each start. Clients then load their scripts again.
    pub(crate) run_id: String,
    pub(crate) port_limit: Arc<PortLimit>,
    pub(crate) clients: ClientTable,
    /// The account that is charged for publications, and for long replies while they are built.
    pub(crate) shared_account: Arc<ClientAccount>,
    pub(crate) channels: Arc<Channels>,
    pub(crate) name_room: NameRoom,
    pub(crate) order: StepOrder,
    pub(crate) scripts: Arc<ScriptCache>,
    pub(crate) script_threads: Arc<Semaphore>,
    pub(crate) totals: RespTotals,
    pub(crate) stats: CommandStats,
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
        passwords: Option<Arc<RespPasswords>>,
        port: u16,
        port_limit: Arc<PortLimit>,
        order: StepOrder,
        stats: CommandStats,
    ) -> Arc<Self> {
        let shared_account = ClientAccount::open_lasting(&store.budget);
        let channels = Arc::new(Channels::new(shared_account.clone()));
        let clients = ClientTable::new(store.budget.clone());
        let name_room = NameRoom::new(store.budget.bytes_max() / RESP_NAME_MEMORY_DIVISOR);
        let script_bytes_max = store.budget.bytes_max() / RESP_SCRIPT_MEMORY_DIVISOR;
        let scripts = Arc::new(ScriptCache::new(script_bytes_max.min(RESP_SCRIPT_BYTES_MAX)));
        let listener = NewsListener { channels: channels.clone(), scripts: scripts.clone() };
        store.client_news.set_port(Box::new(listener));
        Arc::new(Self {
            store,
            needs_key: needs_key || passwords.is_some(),
            passwords,
            port,
            run_id: hex(&rand::random::<[u8; 20]>()),
            port_limit,
            clients,
            shared_account,
            channels,
            name_room,
            order,
            scripts,
            script_threads: Arc::new(Semaphore::new(RESP_RUNNING_SCRIPTS_MAX)),
            totals: RespTotals::default(),
            stats,
        })
    }

    /// Fails if the node has no cluster, or if that does not serve in time.
    pub(crate) async fn hold_during_rise(&self) -> RespResult<()> {
        let held = self.store.health.hold_during_rise(HOLD_MAX).await;
        let checked = held.and_then(|()| self.store.replicas.check_serving());
        checked.map_err(|status| ValueCallError::from(status).into())
    }

    /// The longest reply. It is in memory twice while it is built and sent.
    pub(crate) fn reply_bytes_max(&self) -> usize {
        (self.store.budget.bytes_max() / 2).min(2 * RESP_COMMAND_BYTES_MAX)
    }

    /// The limit for one command or transaction. On a small node, its memory decides.
    pub(crate) fn command_bytes_max(&self) -> usize {
        self.store.budget.request_bytes_max().min(RESP_COMMAND_BYTES_MAX)
    }

    /// Returns the reply to a `PUBLISH`.
    pub(crate) async fn answer_publish(&self, publication: &Notice) -> Bytes {
        let receivers: u64 = self.publish(std::slice::from_ref(publication)).await.iter().sum();
        encode_reply(&RespReply::Integer(receivers.cast_signed()), false)
    }

    /// Returns the number of receivers of each publication, on all nodes.
    pub(crate) async fn publish(&self, publications: &[Notice]) -> Vec<u64> {
        self.store.client_news.publish(publications.iter().map(Notice::to_news)).count().await
    }
}

/// The parts of the server that other nodes reach. It must not hold the node, which holds it.
struct NewsListener {
    channels: Arc<Channels>,
    scripts: Arc<ScriptCache>,
}

impl RedisPort for NewsListener {
    fn tell(&self, news: &News) -> u64 {
        let deliver =
            |kind, it: &Publication| self.channels.deliver(kind, &it.channel, &it.message);
        match news {
            News::Publication(it) => return deliver(NameKind::Channel, it),
            News::ShardPublication(it) => return deliver(NameKind::ShardChannel, it),
            News::Script(source) => self.scripts.load_from_peer(source),
            News::ForgetScripts(_) => self.scripts.forget_all(),
            News::MissedMsAgo(ms) => {
                self.channels.close_after_lost_publication(Duration::from_millis(*ms));
            }
            News::Relay(_) => {}
        }
        0
    }

    fn close_subscribers_of(&self, channels: &ChannelPrefixes) {
        self.channels.close_subscribers_of(channels);
    }

    fn count_subscriptions(
        &self,
        request: &CountSubscriptionsRequest,
        counts: &mut SubscriptionCounts,
    ) {
        self.channels.count_subscribers(request, counts);
    }
}
