//! Reads each applied entry of a replica once, and adds its events to the queues of their gateways.
//!
//! A gateway that an entry does not concern costs nothing. A feed never waits for a stream, so it keeps
//! up with `apply`. If it misses an entry all the same, it ends, and so do its streams.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use switchboard_api::v1::{self, GatewayEvent, gateway_event::Kind};
use switchboard_engine::{
    CommandStatus, GroupId, Session,
    internal::{Command, Reply, StoredMessage, directory_backend::SessionChange},
};
use switchboard_raft::{AppliedEntry, Group};
use switchboard_service::Shutdown;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::stream_queue::StreamQueue;
use crate::{convert, mailboxes::encode_for_recipient};

/// An event carries no message with a larger body.
const EVENT_BODY_BYTES_MAX: usize = 4 << 10;

/// A gateway's id and incarnation.
type Incarnation = (u32, u64);

/// A gateway has several streams while it replaces one. The lock is held to pass on one entry, so a
/// queue gets all events of an entry or none.
type QueuesByGateway = Mutex<HashMap<Incarnation, Vec<Arc<StreamQueue>>>>;

pub(super) struct ReplicaFeeds {
    shutdown: Shutdown,
    /// The subscriptions own the feeds. The lock is held to find or start one.
    by_group: Mutex<BTreeMap<GroupId, Weak<GatewayFeed>>>,
}

impl ReplicaFeeds {
    pub(super) fn new(shutdown: &Shutdown) -> Self {
        Self { shutdown: shutdown.clone(), by_group: Mutex::default() }
    }

    /// From now on, `queue` gets the gateway's events of each entry that `replica` applies.
    pub(super) fn subscribe(
        &self,
        replica: &Arc<Group>,
        gateway: Incarnation,
        queue: Arc<StreamQueue>,
    ) -> FeedSubscription {
        let feed = self.find_or_start(replica);
        feed.queues.lock().entry(gateway).or_default().push(queue.clone());
        FeedSubscription { feed, gateway, queue }
    }

    fn find_or_start(&self, replica: &Arc<Group>) -> Arc<GatewayFeed> {
        let mut feeds = self.by_group.lock();
        let known = feeds.get(&replica.id()).and_then(Weak::upgrade);
        if let Some(feed) = known.filter(|feed| feed.follows(replica)) {
            return feed;
        }
        let feed = Arc::new(GatewayFeed::start(replica, &self.shutdown));
        feeds.insert(replica.id(), Arc::downgrade(&feed));
        feed
    }
}

/// Dropping it ends its task.
struct GatewayFeed {
    replica: Weak<Group>,
    queues: Arc<QueuesByGateway>,
    end: CancellationToken,
    _end_on_drop: DropGuard,
}

impl GatewayFeed {
    fn start(replica: &Arc<Group>, shutdown: &Shutdown) -> Self {
        let end = shutdown.token().child_token();
        let feed = Self {
            replica: Arc::downgrade(replica),
            queues: Arc::default(),
            end: end.clone(),
            _end_on_drop: end.clone().drop_guard(),
        };
        let tasks = shutdown.background().until(&end);
        let mut entries = replica.applied_events();
        let followed = feed.replica.clone();
        let queues = feed.queues.clone();
        // On the replica's event loop, an entry without events wakes no other thread.
        let _entered = replica.runtime().enter();
        tasks.start_once("gateway_feed", async move {
            let _end_on_return = end.drop_guard();
            while let Ok(entry) = entries.recv().await
                && let Some(replica) = followed.upgrade()
            {
                pass_on_entry(&replica, &entry, &queues);
            }
        });
        feed
    }

    fn follows(&self, replica: &Arc<Group>) -> bool {
        self.replica.as_ptr() == Arc::as_ptr(replica) && !self.end.is_cancelled()
    }
}

/// The place of a queue in a feed.
pub(super) struct FeedSubscription {
    feed: Arc<GatewayFeed>,
    gateway: Incarnation,
    queue: Arc<StreamQueue>,
}

impl FeedSubscription {
    pub(super) async fn wait_for_end(self) {
        self.feed.end.cancelled().await;
    }
}

impl Drop for FeedSubscription {
    fn drop(&mut self) {
        let mut by_gateway = self.feed.queues.lock();
        let Some(queues) = by_gateway.get_mut(&self.gateway) else { return };
        queues.retain(|queue| !Arc::ptr_eq(queue, &self.queue));
        if queues.is_empty() {
            by_gateway.remove(&self.gateway);
        }
    }
}

fn pass_on_entry(replica: &Group, entry: &AppliedEntry, queues: &QueuesByGateway) {
    let by_gateway = queues.lock();
    let mut to_flush = Vec::new();
    // Commands are decoded only up to the last message that an event carries.
    let mut commands = entry.items().map(|(command, _)| command).enumerate();
    for (position, reply) in entry.replies().iter().enumerate() {
        let mut command = None;
        for (kind, session, seq) in find_changes(reply) {
            let gateway = (session.gateway_id, session.incarnation);
            for queue in by_gateway.get(&gateway).into_iter().flatten() {
                let mut message = None;
                if kind == Kind::Message && queue.has_room_for_messages() {
                    command = command.or_else(|| commands.find(|(at, _)| *at == position));
                    message = command
                        .as_ref()
                        .and_then(|(_, command)| find_message(replica, command, reply, session));
                }
                let session = Some(convert::session_info(session.clone()));
                if queue.push(GatewayEvent { kind: kind.into(), session, seq, message }) {
                    to_flush.push(queue);
                }
            }
        }
    }
    for queue in to_flush {
        queue.flush();
    }
}

/// The message as a fetch for the session's device would return it. `None` if the body is too large for
/// an event, or if that device's mailbox has not taken the message.
fn find_message(
    replica: &Group,
    command: &Command,
    reply: &Reply,
    session: &Session,
) -> Option<v1::Message> {
    let sent = command.unmarked().message().filter(|it| it.body.len() <= EVENT_BODY_BYTES_MAX)?;
    let (Reply::Enqueued(enqueued), _) = reply.split_ended_tabs() else { return None };
    let mailbox = enqueued.stored.iter().find(|it| it.device == session.device.device)?;
    if mailbox.status != CommandStatus::Ok {
        return None;
    }
    let stored = StoredMessage {
        message_id: sent.message_id,
        from: sent.from.clone(),
        seq: mailbox.seq,
        prev_seq: mailbox.prev_seq,
        enqueued_at_ms: enqueued.enqueued_at_ms,
        expires_at_ms: enqueued.expires_at_ms,
        kind: sent.kind,
        body: sent.body.clone(),
    };
    let message = encode_for_recipient(replica.shard(), &sent.to_user, stored);
    // After a hand-over, the replica may have dropped the user's rules.
    replica.owns(&sent.to_user).then_some(message)
}

/// For each session that a reply concerns: the kind of change, the session, and the seq of a new message.
pub(super) fn find_changes(reply: &Reply) -> impl Iterator<Item = (Kind, &Session, u64)> {
    SessionChange::find_all(reply).flat_map(|(change, sessions)| {
        let (kind, seq) = match change {
            SessionChange::Message { seq } => (Kind::Message, seq),
            SessionChange::Replaced => (Kind::Replaced, 0),
            SessionChange::Revoked => (Kind::Revoked, 0),
            SessionChange::Released => (Kind::Released, 0),
        };
        sessions.iter().map(move |session| (kind, session, seq))
    })
}
