//! Collects the session events of all shards. They come from the entries that the replicas on this
//! node apply. For a shard without a replica on this node, they come from a node that has one.
//!
//! A shard's source changes when this node gets or loses a replica of it. Events are lost while the
//! source changes. So the event log is then compacted: all its events are removed, and every
//! watcher gets COMPACTED.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
};

use bytes::Bytes;
use switchboard_api::v1::{WatchResponse, watch_response::Change};
use switchboard_engine::{
    GroupId,
    internal::{META_GROUP, group_of_shard},
};
use switchboard_node::ResponseStream;
use switchboard_raft::{AppliedEntry, Group, shard_of};
use tokio::{
    sync::{
        broadcast::{
            Receiver,
            error::{RecvError, TryRecvError},
        },
        mpsc,
    },
    time::{sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{SessionEvents, changes::events_of};
use crate::{errors, limits};

impl SessionEvents {
    pub(super) fn start_sources(self: &Arc<Self>) {
        self.sources_started.call_once(|| self.follow_all());
    }

    /// Starts the tasks that add the events of the meta group and of every shard to the event log.
    fn follow_all(self: &Arc<Self>) {
        let meta = ReplicaEvents::subscribe(self.replicas.meta());
        *self.unlogged_meta_entries.lock() = Some(meta.entries.resubscribe());
        let tasks = self.shutdown.background();
        tasks.start_recovering(
            "meta_events",
            (self.clone(), meta),
            |(this, entries)| Box::pin(this.follow_meta(entries)),
            |(this, _)| this.log.compact(),
        );
        // The subscriptions begin before the first watcher looks up its sessions, so that no event
        // is missed.
        let groups = self.list_groups();
        for id in groups.iter().copied() {
            let entries = self.replicas.placed_group(id).as_ref().and_then(ReplicaEvents::of_voter);
            self.start_shard_source(id, entries);
        }
        tasks.start_borrowing("event_sources", (self.clone(), groups), |(this, followed)| {
            Box::pin(this.follow_new_groups(followed))
        });
        tasks.start("event_lag", self.clone(), Self::report_sources_behind);
    }

    fn list_groups(&self) -> BTreeSet<GroupId> {
        self.replicas.read_meta(|meta| meta.shard_groups().map(|(_, id)| id).collect())
    }

    fn start_shard_source(self: &Arc<Self>, id: GroupId, entries: Option<ReplicaEvents>) {
        self.shutdown.background().start_recovering(
            "shard_events",
            (self.clone(), id, entries),
            |(this, id, entries)| Box::pin(this.clone().follow_shard(*id, entries.take())),
            |(this, id, _)| {
                this.remote_sources.lock().remove(id);
                this.log.compact();
            },
        );
    }

    /// Follows further groups once the bootstrap, a split or a move between cells adds them.
    async fn follow_new_groups(self: &Arc<Self>, followed: &mut BTreeSet<GroupId>) {
        let mut meta_entries = self.replicas.meta().watch_applied();
        loop {
            let groups = self.list_groups();
            for id in groups.difference(followed) {
                self.start_shard_source(*id, None);
            }
            if !followed.is_subset(&groups) {
                self.log.compact();
            }
            *followed = groups;
            if meta_entries.changed().await.is_err() {
                return;
            }
        }
    }

    /// Adds the session events of a shard to the event log. They come from the local replica or,
    /// without one, from another node. `entries` is the caller's subscription to the local replica,
    /// if there is one.
    async fn follow_shard(self: Arc<Self>, id: GroupId, mut entries: Option<ReplicaEvents>) {
        while self.list_groups().contains(&id) {
            let subscribe = || {
                let entries = ReplicaEvents::of_voter(&self.replicas.placed_group(id)?)?;
                self.log.compact();
                Some(entries)
            };
            match entries.take().or_else(subscribe) {
                Some(entries) => self.clone().follow_entries(id, entries).await,
                None => {
                    let followed = self.follow_remote_shard(id).await;
                    self.remote_sources.lock().remove(&id);
                    if let Err(error) = followed {
                        tracing::debug!(
                            group = id, %error, "cannot follow the shard's session events yet"
                        );
                    }
                }
            }
            sleep(limits::EVENTS_RETRY_PAUSE).await;
        }
    }

    async fn follow_meta(&self, entries: &mut ReplicaEvents) {
        loop {
            match entries.next().await {
                ReplicaUpdate::Events(_) => self.log_meta_events(),
                ReplicaUpdate::Gap => self.log.compact(),
                ReplicaUpdate::Removed => return,
            }
        }
    }

    fn log_meta_events(&self) {
        let mut unlogged = self.unlogged_meta_entries.lock();
        let Some(entries) = unlogged.as_mut() else { return };
        loop {
            match entries.try_recv().map(|entry| events_of(&entry)) {
                Ok(events) if events.is_empty() => {}
                Ok(events) => self.log.push(events),
                Err(TryRecvError::Lagged(_)) => self.log.compact(),
                Err(TryRecvError::Empty | TryRecvError::Closed) => return,
            }
        }
    }

    /// The end of an incarnation comes before the releases that it causes, so its sessions are EXPIRED.
    fn log_shard_events(&self, events: impl IntoIterator<Item = WatchResponse>) {
        self.log_meta_events();
        self.log.push(events);
    }

    /// Adds a local replica's events to the event log until the replica has moved away.
    async fn follow_entries(self: Arc<Self>, id: GroupId, mut entries: ReplicaEvents) {
        let mut checked_version = None;
        loop {
            let version = self.replicas.read_meta(|meta| meta.placement().version());
            let has_changed = checked_version.replace(version) != Some(version);
            if has_changed && self.replicas.placed_group(id).is_none() {
                return;
            }
            match entries.next().await {
                ReplicaUpdate::Events(events) if events.is_empty() => {}
                ReplicaUpdate::Events(events) => self.log_shard_events(events),
                ReplicaUpdate::Gap => self.log.compact(),
                ReplicaUpdate::Removed => return,
            }
        }
    }

    async fn report_sources_behind(self: Arc<Self>) {
        loop {
            sleep(limits::WATCH_CHECK_INTERVAL).await;
            if !self.is_current(&[]) {
                self.source_is_behind.notify_waiters();
            }
        }
    }

    /// Resolves once the events of `users` may not reach this node. An empty `users` means all users.
    pub(super) async fn wait_until_behind(&self, users: &[Bytes]) {
        loop {
            self.source_is_behind.notified().await;
            if !self.is_current(users) {
                return;
            }
        }
    }

    fn is_current(&self, users: &[Bytes]) -> bool {
        let behind = self.find_shards(|group| group.is_some_and(|id| !self.is_followed(id)));
        let has_user_behind = users.iter().any(|user| behind.has_user(user));
        let is_behind = if users.is_empty() { !behind.is_empty() } else { has_user_behind };
        !is_behind && self.check_meta_is_current().is_ok()
    }

    /// A node that is cut off from the meta group misses the ends of gateways.
    pub(crate) fn check_meta_is_current(&self) -> Result<(), Status> {
        if self.replicas.is_up_to_date(self.replicas.meta()) {
            Ok(())
        } else {
            Err(errors::watch_interrupted())
        }
    }

    /// The shards whose events may not reach this node. They include those of other cells.
    pub(super) fn find_unfollowed_shards(&self) -> ShardSet {
        self.find_shards(|group| group.is_none_or(|id| !self.is_followed(id)))
    }

    /// `is_chosen` gets the group of each shard, or `None` for a shard of another cell.
    fn find_shards(&self, is_chosen: impl Fn(Option<GroupId>) -> bool) -> ShardSet {
        let (count, groups) = self
            .replicas
            .read_meta(|meta| (meta.shards(), BTreeMap::from_iter(meta.shard_groups())));
        let shards = (0..count).filter(|shard| is_chosen(groups.get(shard).copied())).collect();
        ShardSet { count, shards }
    }

    fn is_followed(&self, id: GroupId) -> bool {
        let replica = self.replicas.raft().group(id).filter(|replica| !replica.is_learner());
        replica.is_some_and(|replica| self.replicas.is_up_to_date(&replica))
            || self.remote_sources.lock().contains(&id)
    }

    /// Adds a shard's events to the event log, streaming them from a node that has a replica.
    /// Returns when the stream ends.
    async fn follow_remote_shard(&self, id: GroupId) -> Result<(), Status> {
        let found =
            self.replicas.read_meta(|meta| meta.shard_groups().find(|(_, group)| *group == id));
        let (shard, _) = found.ok_or_else(errors::not_initialized)?;
        let node = self
            .leaders
            .within_cell(self.leaders.remote_shard_leader(shard, None))
            .ok_or_else(|| errors::no_leader(shard))?;
        let mut events = self.peers.watch_shard(node, id - 1).await?;
        // Events from before the stream began are lost, so the event log is compacted.
        self.log.compact();
        self.remote_sources.lock().insert(id);
        while let Some(event) = events.message().await? {
            match Change::try_from(event.change) {
                Ok(Change::Compacted) => self.log.compact(),
                Ok(_) => self.log_shard_events([event]),
                Err(error) => return Err(errors::invalid_peer_message(&error)),
            }
        }
        Ok(())
    }

    /// Streams the session events of a shard to another node, until this node's replica is removed
    /// or has fallen behind.
    /// `shard` is the group's id minus 1, which no split changes.
    pub(crate) fn stream_shard_events(
        &self,
        shard: u32,
    ) -> Result<ResponseStream<WatchResponse>, Status> {
        let group = self.replicas.placed_group(group_of_shard(shard));
        let group = group.filter(|group| group.id() != META_GROUP);
        let entries = group.as_ref().and_then(ReplicaEvents::of_voter);
        let mut entries = entries.ok_or_else(|| errors::no_leader(shard))?;
        let (responses, receiver) = mpsc::channel(limits::STREAM_RESPONSES_MAX);
        let replicas = self.replicas.clone();
        let pass_on = async move {
            let is_current = |replica: Arc<Group>| replicas.is_up_to_date(&replica);
            while !responses.is_closed() && entries.replica.upgrade().is_some_and(is_current) {
                let events = match entries.next().await {
                    ReplicaUpdate::Events(events) => events,
                    ReplicaUpdate::Gap => {
                        vec![WatchResponse {
                            change: Change::Compacted.into(),
                            ..Default::default()
                        }]
                    }
                    ReplicaUpdate::Removed => return,
                };
                for event in events {
                    if responses.send(Ok(event)).await.is_err() {
                        return;
                    }
                }
            }
        };
        self.shutdown.spawn(self.shutdown.token().run_until_cancelled_owned(pass_on));
        Ok(ReceiverStream::new(receiver))
    }
}

/// Some of the `count` shards of a cluster.
#[derive(PartialEq)]
pub(super) struct ShardSet {
    count: u32,
    shards: BTreeSet<u32>,
}

impl ShardSet {
    pub(super) fn is_empty(&self) -> bool {
        self.shards.is_empty()
    }

    pub(super) fn has_user(&self, user: &[u8]) -> bool {
        !self.is_empty() && self.shards.contains(&shard_of(user, self.count))
    }
}

/// The events of the entries that a replica applies.
struct ReplicaEvents {
    replica: Weak<Group>,
    /// A snapshot changes sessions without an entry.
    import_count: u64,
    entries: Receiver<Arc<AppliedEntry>>,
}

/// What a replica has reported.
enum ReplicaUpdate {
    /// Empty if nothing has happened for a while.
    Events(Vec<WatchResponse>),
    /// Events are missing.
    Gap,
    Removed,
}

impl ReplicaEvents {
    fn subscribe(replica: &Arc<Group>) -> Self {
        let import_count = replica.shard().import_count();
        Self { replica: Arc::downgrade(replica), import_count, entries: replica.applied_events() }
    }

    /// `None` for a learner, which is still catching up on old entries.
    fn of_voter(replica: &Arc<Group>) -> Option<Self> {
        (!replica.is_learner()).then(|| Self::subscribe(replica))
    }

    async fn next(&mut self) -> ReplicaUpdate {
        let received = timeout(limits::WATCH_CHECK_INTERVAL, self.entries.recv()).await;
        let import_count = self.replica.upgrade().map(|it| it.shard().import_count());
        if let Some(count) = import_count.filter(|count| *count != self.import_count) {
            self.import_count = count;
            return ReplicaUpdate::Gap;
        }
        match received {
            Ok(Ok(entry)) => ReplicaUpdate::Events(events_of(&entry)),
            Ok(Err(RecvError::Lagged(_))) => ReplicaUpdate::Gap,
            Ok(Err(RecvError::Closed)) => ReplicaUpdate::Removed,
            Err(_) => ReplicaUpdate::Events(Vec::new()),
        }
    }
}
