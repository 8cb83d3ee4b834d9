//! Tells a gateway about new messages and ended sessions of its connections: as a stream, or as
//! the changes since the gateway last asked.

mod journal;

use std::sync::{Arc, Weak};

use futures::{
    StreamExt as _,
    future::ready,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use switchboard_api::v1::{
    GatewayEvent, SessionChangesRequest, SessionChangesResponse, WatchGatewayEventsRequest,
    gateway_event_service_client::GatewayEventServiceClient, session_changes_response,
};
use switchboard_engine::{CommandStatus, Reply, ShardRange};
use switchboard_node::{Replicas, ResponseStream, ShardWatch, Watches};
use switchboard_raft::Group;
use switchboard_service::Shutdown;
use switchboard_transport::IncomingMessages;
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::BroadcastStream;
use tonic::{Status, transport::Channel};

use self::journal::{ChangeJournal, ChangeJournals, find_change};
use crate::{
    convert, errors,
    limits::{CHANGED_CONNECTIONS_MAX, JOURNAL_IDLE_MAX, JOURNAL_READ_INTERVAL},
};

/// Tells gateways what has happened to their connections.
pub(crate) struct GatewayEvents {
    replicas: Arc<Replicas>,
    watches: Arc<Watches>,
    shutdown: Shutdown,
    journals: ChangeJournals,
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
        let stop = self.shutdown.token();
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
        self.shutdown.spawn(async move {
            stop.run_until_cancelled(follow).await;
        });
        journal
    }

    /// Streams the events of a live gateway's sessions, from all shards.
    pub(crate) async fn watch_gateway(
        &self,
        request: WatchGatewayEventsRequest,
    ) -> Result<ResponseStream<GatewayEvent>, Status> {
        let all_shards =
            || Ok(0..self.replicas.shard_count().ok_or_else(errors::not_initialized)?);
        all_shards()?;
        if request.incarnation == 0
            || self.replicas.has_ended(request.gateway_id, request.incarnation)
        {
            errors::check_applied(CommandStatus::UnknownGateway)?;
        }
        let permit = self.watches.limits.admit_cluster_stream()?;
        self.watches.watch_shards(GatewayWatch(request), permit, all_shards).await
    }
}

#[derive(Clone)]
struct GatewayWatch(WatchGatewayEventsRequest);

impl ShardWatch for GatewayWatch {
    type Event = GatewayEvent;

    fn shards_mut(&mut self) -> &mut Vec<u32> {
        &mut self.0.shards
    }

    fn follow_replica(&self, replica: &Group) -> Result<BoxStream<'static, GatewayEvent>, Status> {
        let gateway = (self.0.gateway_id, self.0.incarnation);
        let entries =
            BroadcastStream::new(replica.applied_events()).scan((), |(), it| ready(it.ok()));
        let events = entries.flat_map(move |entry| {
            let events = entry.replies().iter().flat_map(|reply| find_events(reply, gateway));
            stream::iter(events.collect::<Vec<_>>())
        });
        Ok(events.boxed())
    }

    async fn follow_node(self, node: Channel) -> Result<IncomingMessages<GatewayEvent>, Status> {
        Ok(GatewayEventServiceClient::new(node).watch(self.0).await?.into_inner().boxed())
    }
}

fn find_events(reply: &Reply, gateway: (u32, u64)) -> impl Iterator<Item = GatewayEvent> {
    let (kind, sessions, seq) = find_change(reply);
    let own = sessions.iter().filter(move |it| (it.gateway_id, it.incarnation) == gateway);
    own.cloned().map(move |it| GatewayEvent {
        kind: kind.into(),
        session: Some(convert::session_info(it)),
        seq,
    })
}
