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
use switchboard_raft::{AppliedEntry, Group};
use tokio::sync::{
    broadcast::{Receiver, error::RecvError},
    mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::{
    convert, errors, limits,
    store_node::{
        StoreNode,
        event_log::{incarnation_end, session_event},
    },
    streams::ResponseStream,
};

type AppliedEntries = Receiver<Arc<AppliedEntry>>;

/// Starts the tasks that add the events of the meta group and of every shard to the event log.
pub(super) fn follow_all(store: &Arc<StoreNode>) {
    let meta = store.raft_node.meta().applied_events();
    spawn(store, follow_entries(store.clone(), meta));
    // The subscriptions begin before the first watcher looks up its sessions, so that no event is
    // missed.
    let groups = list_groups(store);
    for id in groups.iter().copied() {
        let entries = store.raft_node.group(id).as_deref().and_then(subscribe_to_applied_entries);
        spawn(store, follow_shard(store.clone(), id, entries));
    }
    spawn(store, follow_new_groups(store.clone(), groups));
}

fn list_groups(store: &StoreNode) -> BTreeSet<GroupId> {
    store.raft_node.meta().shard().meta(|meta| meta.shard_groups().map(|(_, id)| id).collect())
}

fn spawn(store: &Arc<StoreNode>, task: impl Future<Output = ()> + Send + 'static) {
    let token = store.shutdown.token();
    store.shutdown.spawn(async move {
        token.run_until_cancelled(task).await;
    });
}

/// Follows further groups once the bootstrap, a split or a move between cells adds them.
async fn follow_new_groups(store: Arc<StoreNode>, mut followed: BTreeSet<GroupId>) {
    let mut meta_entries = store.raft_node.meta().watch_applied();
    loop {
        let groups = list_groups(&store);
        for id in groups.difference(&followed) {
            spawn(&store, follow_shard(store.clone(), *id, None));
        }
        if !followed.is_subset(&groups) {
            store.events.compact();
        }
        followed = groups;
        if meta_entries.changed().await.is_err() {
            return;
        }
    }
}

/// Subscribes to the entries that a replica applies from now on. Returns `None` for a learner,
/// which is still catching up on old entries.
fn subscribe_to_applied_entries(group: &Group) -> Option<AppliedEntries> {
    (!group.is_learner()).then(|| group.applied_events())
}

/// Adds the session events of a shard to the event log. They come from the local replica or,
/// without one, from another node. `entries` is the caller's subscription to the local replica, if
/// there is one.
async fn follow_shard(store: Arc<StoreNode>, id: GroupId, mut entries: Option<AppliedEntries>) {
    while list_groups(&store).contains(&id) {
        let subscribe = || {
            let group = store.raft_node.group(id)?;
            let entries = subscribe_to_applied_entries(&group)?;
            store.events.compact();
            Some(entries)
        };
        match entries.take().or_else(subscribe) {
            Some(entries) => follow_entries(store.clone(), entries).await,
            None => {
                if let Err(error) = follow_remote_shard(&store, id).await {
                    tracing::debug!(group = id, %error, "cannot follow the shard's session events yet");
                }
            }
        }
        tokio::time::sleep(limits::EVENTS_RETRY_PAUSE).await;
    }
}

/// Adds a local replica's events to the event log until the replica is removed.
async fn follow_entries(store: Arc<StoreNode>, mut entries: AppliedEntries) {
    loop {
        match entries.recv().await {
            Ok(entry) => store.events.push(events_of(&entry)),
            Err(RecvError::Lagged(_)) => store.events.compact(),
            Err(RecvError::Closed) => return,
        }
    }
}

/// Adds a shard's events to the event log, streaming them from a node that has a replica. Returns
/// when the stream ends.
async fn follow_remote_shard(store: &StoreNode, id: GroupId) -> Result<(), Status> {
    let found =
        store.raft_node.meta().shard().meta(|meta| meta.shard_groups().find(|it| it.1 == id));
    let (shard, _) = found.ok_or_else(errors::not_initialized)?;
    let node = store
        .within_cell(store.remote_shard_leader(shard, None))
        .ok_or_else(|| errors::no_leader(shard))?;
    let mut events = store.peers.watch_shard(node, id - 1).await?;
    // Events from before the stream began are lost, so the event log is compacted.
    store.events.compact();
    while let Some(event) = events.message().await? {
        match Change::try_from(event.change) {
            Ok(Change::Compacted) => store.events.compact(),
            Ok(_) => store.events.push([event]),
            Err(error) => return Err(errors::invalid_peer_message(&error)),
        }
    }
    Ok(())
}

/// Streams the session events of a shard to another node, until this node's replica is removed.
/// `shard` is the group's id minus 1, which no split changes.
pub(crate) fn stream_shard_events(
    store: &Arc<StoreNode>,
    shard: u32,
) -> Result<ResponseStream<WatchResponse>, Status> {
    let group = store.raft_node.group(group_of_shard(shard));
    let group = group.filter(|group| group.id() != META_GROUP);
    let entries = group.as_deref().and_then(subscribe_to_applied_entries);
    let mut entries = entries.ok_or_else(|| errors::no_leader(shard))?;
    let (responses, receiver) = mpsc::channel(limits::STREAM_RESPONSES_MAX);
    spawn(store, async move {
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
                    device: Some(convert::device_ref(claim.device)),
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
