//! Tells a gateway about new messages and ended sessions of its connections: as a stream, or as
//! the changes since the gateway last asked.

mod gateway_watch;
mod replica_feed;
mod stream_queue;

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use switchboard_api::{
    rpc::WireMessage as _,
    v1::{
        SessionChangesRequest, SessionChangesResponse, WatchGatewayEventsRequest,
        gateway_event::Kind,
        session_changes_response::{self, Connection},
    },
};
use switchboard_engine::{
    CommandStatus, Session,
    internal::{Reply, ShardRange},
};
use switchboard_node::{Replicas, ResponseStream, Watches};
use switchboard_raft::{AppliedEntry, Group};
use switchboard_service::Shutdown;
use tokio::{
    sync::broadcast::{Receiver, error::TryRecvError},
    time::{Instant, sleep, timeout},
};
use tonic::Status;

use self::{
    gateway_watch::GatewayWatch,
    replica_feed::{ReplicaFeeds, find_changes},
    stream_queue::{NodeEventBytes, StreamQueue},
};
use crate::{errors, limits::JOURNAL_READ_INTERVAL};

/// Changed connections that a journal keeps for one gateway, and that one response names.
const CHANGED_CONNECTIONS_MAX: usize = 128 * 1024;
/// Gateways in the journal of one shard.
const JOURNAL_GATEWAYS_MAX: usize = 8_192;
/// A journal forgets a gateway that has not asked for this time.
const JOURNAL_IDLE_MAX: Duration = Duration::from_secs(60);

/// Tells gateways what has happened to their connections.
pub(crate) struct GatewayEvents {
    replicas: Arc<Replicas>,
    watches: Arc<Watches>,
    shutdown: Shutdown,
    journals: ChangeJournals,
    feeds: Arc<ReplicaFeeds>,
    queued_bytes: NodeEventBytes,
}

impl GatewayEvents {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        watches: &Arc<Watches>,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            watches: watches.clone(),
            shutdown: shutdown.clone(),
            journals: ChangeJournals::default(),
            feeds: Arc::new(ReplicaFeeds::new(shutdown)),
            queued_bytes: NodeEventBytes::default(),
        })
    }

    pub(crate) fn take_session_changes(
        &self,
        request: &SessionChangesRequest,
    ) -> SessionChangesResponse {
        let table = self.replicas.shard_table();
        if table.len() != request.shard_count as usize {
            return SessionChangesResponse::default();
        }
        let gateway = (request.gateway_id, request.incarnation);
        let mut room = CHANGED_CONNECTIONS_MAX;
        let shards = request.shards.iter().filter_map(|asked| {
            let replica = table.get(asked.shard as usize)?.as_ref()?;
            let range = ShardRange::new(asked.shard, request.shard_count)?;
            if !self.replicas.is_up_to_date(replica) || !replica.shard().range().covers(range) {
                return None;
            }
            let (cursor, changes) =
                self.open_journal(asked.shard, replica).lock().take(gateway, asked.cursor);
            let changes = changes.filter(|connections| connections.len() <= room);
            room -= changes.as_ref().map_or(0, Vec::len);
            Some(session_changes_response::Shard {
                shard: asked.shard,
                cursor,
                is_complete: changes.is_some(),
                // Read after `take`, so that no entry falls between this index and the cursor.
                log_index: replica.shard().applied()?.index,
                connections: changes.unwrap_or_default(),
            })
        });
        SessionChangesResponse { shards: shards.collect() }
    }

    /// Finds or starts the journal of a replica. A journal ends when no gateway reads it any more.
    fn open_journal(&self, shard: u32, replica: &Arc<Group>) -> Arc<Mutex<ChangeJournal>> {
        let mut journals = self.journals.lock();
        let known = journals.get(&shard).and_then(Weak::upgrade);
        if let Some(journal) = known.filter(|journal| journal.lock().follows(replica)) {
            return journal;
        }
        let mut applied = replica.watch_applied();
        let journal = Arc::new(Mutex::new(ChangeJournal::new(replica)));
        journals.insert(shard, Arc::downgrade(&journal));
        let owned = journal.clone();
        let follow = async move {
            loop {
                let read_until_removed = async {
                    while applied.changed().await.is_ok() {
                        sleep(JOURNAL_READ_INTERVAL).await;
                        owned.lock().read_entries();
                    }
                };
                let is_removed = timeout(JOURNAL_IDLE_MAX, read_until_removed).await.is_ok();
                if is_removed || !owned.lock().forget_idle_gateways() {
                    return;
                }
            }
        };
        self.shutdown.background().start_once("change_journal", follow);
        journal
    }

    /// Streams the events of a live gateway's sessions. The request and the events are encoded.
    pub(crate) async fn watch_gateway(
        &self,
        request: Bytes,
    ) -> Result<ResponseStream<Bytes>, Status> {
        let request = WatchGatewayEventsRequest::read_from(request)?;
        let all_shards =
            || Ok(0..self.replicas.shard_count().ok_or_else(errors::not_initialized)?);
        all_shards()?;
        if request.incarnation == 0
            || self.replicas.has_ended(request.gateway_id, request.incarnation)
        {
            errors::check_applied(CommandStatus::UnknownGateway)?;
        }
        let permit = self.watches.limits.admit_cluster_stream()?;
        let queue = Arc::new(StreamQueue::new(&self.queued_bytes, request.accepts_messages));
        let watch = GatewayWatch { request, feeds: self.feeds.clone(), queue };
        self.watches.watch_shards(watch, permit, all_shards).await
    }
}

/// The journal of each shard. A task owns each journal. The outer lock is held to find or add one.
type ChangeJournals = Mutex<BTreeMap<u32, Weak<Mutex<ChangeJournal>>>>;

struct GatewayChanges {
    cursor: u64,
    asked_at: Instant,
    connections: HashMap<u64, Connection>,
}

/// Notes which connections have got messages or lost their session, until their gateway asks.
///
/// A journal is in memory, and follows one replica. Whenever it may have missed a change, it
/// forgets the gateway's cursor. The gateway then checks the shard's connections itself.
struct ChangeJournal {
    replica: Weak<Group>,
    /// The replica's import count and range when the journal began. They reveal a snapshot or a
    /// split, which changes users without an entry.
    origin: (u64, ShardRange),
    entries: Receiver<Arc<AppliedEntry>>,
    /// By id and incarnation.
    gateways: BTreeMap<(u32, u64), GatewayChanges>,
}

fn origin_of(replica: &Group) -> (u64, ShardRange) {
    (replica.shard().import_count(), replica.shard().range())
}

impl ChangeJournal {
    fn new(replica: &Arc<Group>) -> Self {
        Self {
            replica: Arc::downgrade(replica),
            origin: origin_of(replica),
            entries: replica.applied_events(),
            gateways: BTreeMap::new(),
        }
    }

    fn follows(&self, replica: &Arc<Group>) -> bool {
        self.replica.as_ptr() == Arc::as_ptr(replica) && self.origin == origin_of(replica)
    }

    fn read_entries(&mut self) {
        for _ in 0..self.entries.len() {
            match self.entries.try_recv() {
                Ok(entry) => entry.replies().iter().for_each(|reply| self.record(reply)),
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Lagged(_) | TryRecvError::Closed) => self.gateways.clear(),
            }
        }
    }

    fn record(&mut self, reply: &Reply) {
        for (kind, session, seq) in find_changes(reply) {
            let Session { gateway_id, incarnation, connection_id, .. } = *session;
            let Some(changes) = self.gateways.get_mut(&(gateway_id, incarnation)) else { continue };
            let unchanged = Connection { connection_id, ..Connection::default() };
            let connection = changes.connections.entry(connection_id).or_insert(unchanged);
            connection.tail = connection.tail.max(seq);
            connection.has_session_ended |= kind != Kind::Message;
            if changes.connections.len() > CHANGED_CONNECTIONS_MAX {
                self.gateways.remove(&(gateway_id, incarnation));
            }
        }
    }

    /// Returns the next cursor, and the changes since `cursor` if all are known.
    fn take(&mut self, gateway: (u32, u64), cursor: u64) -> (u64, Option<Vec<Connection>>) {
        self.read_entries();
        let known = self.gateways.remove(&gateway).filter(|changes| changes.cursor == cursor);
        // Random, so that no cursor of another node or of an earlier journal is valid here.
        let cursor = rand::random_range(1..=u64::MAX);
        if self.gateways.len() < JOURNAL_GATEWAYS_MAX {
            let asked_at = Instant::now();
            let connections = HashMap::new();
            self.gateways.insert(gateway, GatewayChanges { cursor, asked_at, connections });
        }
        (cursor, known.map(|changes| changes.connections.into_values().collect()))
    }

    /// Returns whether any gateway is left.
    fn forget_idle_gateways(&mut self) -> bool {
        self.gateways.retain(|_, changes| changes.asked_at.elapsed() < JOURNAL_IDLE_MAX);
        !self.gateways.is_empty()
    }
}
