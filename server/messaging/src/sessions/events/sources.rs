//! Collects the session events of all shards. They come from the entries that the replicas on this
//! node apply. For a shard without a replica on this node, they come from a node that has one.
//!
//! A shard's source changes when this node gets or loses a replica of it. Events are lost while the
//! source changes. So the event log is then compacted: all its events are removed, and every
//! watcher gets COMPACTED.

use std::{collections::BTreeSet, sync::Arc};

use switchboard_api::v1::{SessionInfo, WatchResponse, watch_response::Change};
use switchboard_engine::{
    ClaimWithToken, Command, CommandStatus, GroupId, META_GROUP, Reply, group_of_shard,
};
use switchboard_node::ResponseStream;
use switchboard_raft::{AppliedEntry, Group};
use switchboard_wire::encode_device;
use tokio::sync::{
    broadcast::{Receiver, error::RecvError},
    mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::{
    SessionEvents,
    log::{incarnation_end, session_event},
};
use crate::{convert, errors, limits};

type AppliedEntries = Receiver<Arc<AppliedEntry>>;

impl SessionEvents {
    /// Starts the tasks that add the events of the meta group and of every shard to the event log.
    pub(super) fn follow_all(self: &Arc<Self>) {
        let meta = self.replicas.meta().applied_events();
        self.spawn(self.clone().follow_entries(meta));
        // The subscriptions begin before the first watcher looks up its sessions, so that no event
        // is missed.
        let groups = self.list_groups();
        for id in groups.iter().copied() {
            let entries =
                self.replicas.raft().group(id).as_deref().and_then(subscribe_to_applied_entries);
            self.spawn(self.clone().follow_shard(id, entries));
        }
        self.spawn(self.clone().follow_new_groups(groups));
    }

    fn list_groups(&self) -> BTreeSet<GroupId> {
        self.replicas.read_meta(|meta| meta.shard_groups().map(|(_, id)| id).collect())
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let token = self.shutdown.token();
        self.shutdown.spawn(async move {
            token.run_until_cancelled(task).await;
        });
    }

    /// Follows further groups once the bootstrap, a split or a move between cells adds them.
    async fn follow_new_groups(self: Arc<Self>, mut followed: BTreeSet<GroupId>) {
        let mut meta_entries = self.replicas.meta().watch_applied();
        loop {
            let groups = self.list_groups();
            for id in groups.difference(&followed) {
                self.spawn(self.clone().follow_shard(*id, None));
            }
            if !followed.is_subset(&groups) {
                self.log.compact();
            }
            followed = groups;
            if meta_entries.changed().await.is_err() {
                return;
            }
        }
    }

    /// Adds the session events of a shard to the event log. They come from the local replica or,
    /// without one, from another node. `entries` is the caller's subscription to the local replica,
    /// if there is one.
    async fn follow_shard(self: Arc<Self>, id: GroupId, mut entries: Option<AppliedEntries>) {
        while self.list_groups().contains(&id) {
            let subscribe = || {
                let group = self.replicas.raft().group(id)?;
                let entries = subscribe_to_applied_entries(&group)?;
                self.log.compact();
                Some(entries)
            };
            match entries.take().or_else(subscribe) {
                Some(entries) => self.clone().follow_entries(entries).await,
                None => {
                    if let Err(error) = self.follow_remote_shard(id).await {
                        tracing::debug!(
                            group = id, %error, "cannot follow the shard's session events yet"
                        );
                    }
                }
            }
            tokio::time::sleep(limits::EVENTS_RETRY_PAUSE).await;
        }
    }

    /// Adds a local replica's events to the event log until the replica is removed.
    async fn follow_entries(self: Arc<Self>, mut entries: AppliedEntries) {
        loop {
            match entries.recv().await {
                Ok(entry) => self.log.push(events_of(&entry)),
                Err(RecvError::Lagged(_)) => self.log.compact(),
                Err(RecvError::Closed) => return,
            }
        }
    }

    /// Adds a shard's events to the event log, streaming them from a node that has a replica.
    /// Returns when the stream ends.
    async fn follow_remote_shard(&self, id: GroupId) -> Result<(), Status> {
        let found = self.replicas.read_meta(|meta| meta.shard_groups().find(|it| it.1 == id));
        let (shard, _) = found.ok_or_else(errors::not_initialized)?;
        let node = self
            .leaders
            .within_cell(self.leaders.remote_shard_leader(shard, None))
            .ok_or_else(|| errors::no_leader(shard))?;
        let mut events = self.peers.watch_shard(node, id - 1).await?;
        // Events from before the stream began are lost, so the event log is compacted.
        self.log.compact();
        while let Some(event) = events.message().await? {
            match Change::try_from(event.change) {
                Ok(Change::Compacted) => self.log.compact(),
                Ok(_) => self.log.push([event]),
                Err(error) => return Err(errors::invalid_peer_message(&error)),
            }
        }
        Ok(())
    }

    /// Streams the session events of a shard to another node, until this node's replica is removed.
    /// `shard` is the group's id minus 1, which no split changes.
    pub(crate) fn stream_shard_events(
        &self,
        shard: u32,
    ) -> Result<ResponseStream<WatchResponse>, Status> {
        let group = self.replicas.raft().group(group_of_shard(shard));
        let group = group.filter(|group| group.id() != META_GROUP);
        let entries = group.as_deref().and_then(subscribe_to_applied_entries);
        let mut entries = entries.ok_or_else(|| errors::no_leader(shard))?;
        let (responses, receiver) = mpsc::channel(limits::STREAM_RESPONSES_MAX);
        self.spawn(async move {
            loop {
                let events = tokio::select! {
                    () = responses.closed() => return,
                    received = entries.recv() => match received {
                        Ok(entry) => events_of(&entry),
                        Err(RecvError::Lagged(_)) => {
                            let change = Change::Compacted.into();
                            vec![WatchResponse { change, ..Default::default() }]
                        }
                        Err(RecvError::Closed) => return,
                    },
                };
                for event in events {
                    if responses.send(Ok(event)).await.is_err() {
                        return;
                    }
                }
            }
        });
        Ok(ReceiverStream::new(receiver))
    }
}

/// Subscribes to the entries that a replica applies from now on. Returns `None` for a learner,
/// which is still catching up on old entries.
fn subscribe_to_applied_entries(group: &Group) -> Option<AppliedEntries> {
    (!group.is_learner()).then(|| group.applied_events())
}

/// The session events that an applied entry caused.
fn events_of(entry: &AppliedEntry) -> Vec<WatchResponse> {
    let mut events = Vec::new();
    let released = |session| session_event(Change::Released, convert::session_info(session));
    for (command, reply) in entry.items() {
        match (command, reply) {
            (
                Command::Claim(claim) | Command::ClaimWithToken(ClaimWithToken { claim, .. }),
                Reply::Claimed(claimed),
            ) if claimed.epoch > 0 => {
                events.extend(claimed.replaced.clone().map(released));
                let session = SessionInfo {
                    device: Some(encode_device(claim.device)),
                    gateway_id: claim.gateway_id,
                    incarnation: claim.incarnation,
                    connection_id: claim.connection_id,
                    epoch: claimed.epoch,
                    connected_at_ms: claimed.connected_at_ms,
                };
                events.push(session_event(Change::Claimed, session));
            }
            (_, Reply::Released(reply)) => events.extend(reply.session.clone().map(released)),
            (_, Reply::Unregistered(reply)) => events.extend(reply.session.clone().map(released)),
            (Command::EndIncarnation(end), Reply::Ended(CommandStatus::Ok)) => {
                events.push(incarnation_end(end.gateway_id, end.incarnation));
            }
            // Registering again ends the previous incarnation.
            (Command::RegisterGateway(_), Reply::Registered(registered))
                if registered.incarnation > 0 =>
            {
                let previous = registered.incarnation - 1;
                events.push(incarnation_end(registered.gateway_id, previous));
            }
            _ => {}
        }
    }
    events
}
