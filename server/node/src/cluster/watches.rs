//! Joins the events of several shards into one stream, which ends rather than skips an event.
//!
//! The events come from the replicas on this node. For other shards, this node makes the same call
//! at a node that has a replica. The default value of a response means STARTED.

use std::{collections::BTreeMap, future::ready, ops::Range, sync::Arc};

use futures::{
    FutureExt as _, StreamExt as _,
    stream::{self, BoxStream, SelectAll},
};
use switchboard_engine::internal::ShardRange;
use switchboard_raft::{Group, NodeId};
use switchboard_service::Shutdown;
use switchboard_transport::IncomingMessages;
use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, transport::Channel};

use super::{
    leaders::Leaders,
    memory_watch::MemoryWatch,
    peers::PeerNodes,
    replicas::Replicas,
    watch_limits::{StreamPermit, WatchLimits},
};
use crate::{
    errors, limits,
    responses::{ResponseStream, StreamSender, spawn_stream},
};

/// A request for the events of shards.
pub trait ShardWatch: Clone + Send + Sync + 'static {
    type Event: Send + 'static;
    type Response: Default + Send + 'static;

    /// The shards to watch; empty means all. Named shards have to be on this node.
    fn shards_mut(&mut self) -> &mut Vec<u32>;

    /// Subscribes before it returns. The stream ends if it loses an event.
    fn follow_replica(&self, replica: &Arc<Group>) -> BoxStream<'static, Self::Event>;

    fn follow_node(
        self,
        node: Channel,
    ) -> impl Future<Output = Result<IncomingMessages<Self::Event>, Status>> + Send;

    /// Sends the events of all sources. Returns when they end, or when the watch cannot go on.
    fn pass_on(
        self,
        events: BoxStream<'static, Self::Event>,
        responses: &StreamSender<Self::Response>,
    ) -> impl Future<Output = ()> + Send;
}

/// `None` marks the end of a source.
type EventSource<T> = BoxStream<'static, Option<T>>;

/// Bounds the open watch streams of this node, and serves those that follow shards.
pub struct Watches {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    leaders: Arc<Leaders>,
    shutdown: Shutdown,
    pub limits: Arc<WatchLimits>,
    /// Makes all watches check their replicas. So an idle watch needs no timer.
    replica_changes: watch::Sender<()>,
}

impl Watches {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        leaders: &Arc<Leaders>,
        memory: &Arc<MemoryWatch>,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            leaders: leaders.clone(),
            shutdown: shutdown.clone(),
            limits: WatchLimits::new(memory),
            replica_changes: watch::Sender::new(()),
        })
    }

    /// Wakes the watches when a replica has changed in a way that may end them, and while one is behind.
    pub(crate) async fn report_replica_changes(self: Arc<Self>) {
        let mut known = Vec::new();
        loop {
            sleep(limits::WATCH_CHECK_INTERVAL).await;
            let mut is_any_behind = false;
            let mut current = Vec::new();
            for replica in self.replicas.shard_table().iter() {
                is_any_behind |=
                    replica.as_ref().is_some_and(|it| !self.replicas.is_up_to_date(it));
                let describe =
                    |it: &Group| (it.id(), it.shard().import_count(), it.shard().range());
                current.push(replica.as_deref().map(describe));
            }
            if is_any_behind || current != known {
                self.replica_changes.send_replace(());
            }
            known = current;
        }
    }

    /// Streams the events of the shards that `list_shards` returns.
    pub async fn watch_shards<W: ShardWatch>(
        self: &Arc<Self>,
        mut request: W,
        permit: StreamPermit,
        list_shards: impl FnOnce() -> Result<Range<u32>, Status>,
    ) -> Result<ResponseStream<W::Response>, Status> {
        let mut replica_changes = self.replica_changes.subscribe();
        let table = self.replicas.shard_table();
        let count = table.len() as u32;
        let shards = list_shards()?;
        let named = std::mem::take(request.shards_mut());
        let mut sources = SelectAll::<EventSource<W::Event>>::new();
        let mut replicas = BTreeMap::new();
        let mut remote = BTreeMap::<NodeId, W>::new();
        let end = || stream::once(async { None });
        for shard in shards.filter(|shard| named.is_empty() || named.contains(shard)) {
            let replica = table.get(shard as usize).cloned().flatten();
            if let Some(replica) = replica.as_ref().filter(|it| self.replicas.is_up_to_date(it)) {
                let imports = replica.shard().import_count();
                let own = replica.shard().range();
                if !ShardRange::new(shard, count).is_some_and(|range| own.covers(range)) {
                    return Err(errors::shard_was_split());
                }
                if replicas
                    .insert(replica.id(), (Arc::downgrade(replica), (imports, own)))
                    .is_some()
                {
                    continue;
                }
                sources.push(request.follow_replica(replica).map(Some).chain(end()).boxed());
                continue;
            }
            let node = self.leaders.remote_shard_leader(shard, replica.as_deref());
            let node = if named.is_empty() { node } else { self.leaders.within_cell(node) };
            let node = node.ok_or_else(|| errors::no_leader(shard))?;
            let may_forward = if named.is_empty() {
                self.has_same_numbers(shard)
            } else {
                // A caller in another cell does not know where the replicas are.
                replica.is_none() && self.replicas.is_cell()
            };
            if !may_forward {
                return Err(errors::no_leader(shard));
            }
            remote.entry(node).or_insert_with(|| request.clone()).shards_mut().push(shard);
        }
        for (node, request) in remote {
            let events = request.follow_node(self.peers.open_channel(node).await?.0).await?;
            sources.push(events.skip(1).map(Result::ok).chain(end()).boxed());
        }
        let (responses, receiver) = mpsc::channel(limits::STREAM_RESPONSES_MAX);
        // Reserves a slot for the final error, in case the client stops reading.
        let last =
            responses.clone().try_reserve_owned().map_err(|_| errors::watch_interrupted())?;
        let this = self.clone();
        self.shutdown.spawn(async move {
            let _permit = permit;
            let pass_on = async {
                if responses.send(Ok(W::Response::default())).await.is_ok() {
                    let until_first_end = sources.scan((), |(), event| ready(event));
                    request.pass_on(until_first_end.boxed(), &responses).await;
                }
            };
            let fell_behind = async {
                while this.replicas.shard_count() == Some(count)
                    && replicas.values().all(|(replica, at_start)| {
                        let replica =
                            replica.upgrade().filter(|it| this.replicas.is_up_to_date(it));
                        replica.is_some_and(|it| {
                            (it.shard().import_count(), it.shard().range()) == *at_start
                        })
                    })
                {
                    // `this` keeps the sender.
                    let _ = replica_changes.changed().await;
                }
            };
            last.send(Err(tokio::select! {
                biased;
                () = this.shutdown.triggered() => errors::shutting_down(),
                () = pass_on => errors::watch_interrupted(),
                () = fell_behind => errors::watch_interrupted(),
                () = responses.closed() => return,
            }));
        });
        Ok(ReceiverStream::new(receiver))
    }

    /// True if the shard's cell has as many shards as this one. The counts differ during a split.
    fn has_same_numbers(&self, shard: u32) -> bool {
        let owner = self.replicas.other_cell_of(shard);
        self.replicas.read_meta(|meta| {
            meta.cells().zip(owner).is_none_or(|(map, id)| map.cell(id).shards == meta.shards())
        })
    }

    /// Like [`spawn_stream`], for a stream of the cluster's state. Only the latest state waits.
    pub fn spawn_cluster_stream<T, F: Future<Output = ()> + Send + 'static>(
        &self,
        serve: impl FnOnce(StreamSender<T>) -> F,
    ) -> Result<ResponseStream<T>, Status> {
        let permit = self.limits.admit_cluster_stream()?;
        Ok(spawn_stream(&self.shutdown, 1, |responses| serve(responses).map(|()| drop(permit))))
    }
}
