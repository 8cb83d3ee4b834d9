//! Reports the start and the end of each session to a chat process, which posts them to the back end.
//!
//! ```text
//!  applied entries ─▶ each replica's queue ─┬─ leader:   reports them, until a chat process confirms
//!                                           └─ follower: asks the leader what it may forget
//! ```
//! The events come from the log, so they have the order of the sessions, whichever process ends one.
//! They outlive the loss of a node or of a chat process, and may then be reported twice. Without a
//! chat process that has a webhook, nothing is collected.
//!
//! Gateways cannot report these events. A gateway could not report its own death, and its clock
//! would not give the order of two sessions.
//!
//! The events are not in the replicated state. There they would cost memory and space in
//! checkpoints, even without a webhook. The price is that waiting events are lost if all replicas
//! stop at once.

mod queue;

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use futures::future::join_all;
use parking_lot::Mutex;
use switchboard_api::v1::{ConnectionChange, ReportedEntriesRequest, ReportedEntriesResponse};
use switchboard_engine::{
    GroupId,
    internal::{GatewayInfo, GatewayKind},
};
use switchboard_node::{PeerNodes, Replicas};
use switchboard_raft::{AppliedEntry, Group};
use switchboard_service::Shutdown;
use tokio::{
    sync::{
        Notify,
        broadcast::{Receiver, error::TryRecvError},
    },
    time::{sleep, timeout},
};
use tokio_util::sync::DropGuard;

use self::queue::UnreportedEvents;
use super::events::changes::events_of;
use crate::{
    chats::ChatProcesses,
    limits::{JOURNAL_READ_INTERVAL, ROUTE_TIMEOUT},
};

/// A sweep pauses while this many events of its shard wait.
const CONNECTION_EVENTS_BACKLOG: usize = 4 * 1024;
/// A follower takes no events from an entry that is older when it is applied.
const FOLLOWER_EVENT_AGE_MS_MAX: u64 = 30_000;
/// A leader takes no events from an entry that is older when it is applied.
const LEADER_EVENT_AGE_MS_MAX: u64 = 600_000;
/// The pause before a failed report is repeated, and between a follower's questions to its leader.
const CONNECTION_FEED_PAUSE: Duration = Duration::from_millis(500);

pub(crate) struct ConnectionFeed {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    shutdown: Shutdown,
    webhooks: WebhookChats,
    /// The lock is held to find, add or remove feeds. Dropping a guard ends the task of its feed.
    feeds: Mutex<BTreeMap<GroupId, (Arc<ReplicaFeed>, DropGuard)>>,
}

/// The events of one replica.
struct ReplicaFeed {
    replica: Weak<Group>,
    /// The lock is held to add the events of some entries, or to copy or remove one batch.
    events: Mutex<UnreportedEvents>,
    has_events: Notify,
}

impl ConnectionFeed {
    pub(crate) fn start(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        chats: &Arc<ChatProcesses>,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        let feed = Arc::new(Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            shutdown: shutdown.clone(),
            webhooks: WebhookChats::new(replicas, chats),
            feeds: Mutex::default(),
        });
        shutdown.background().start("connection_feeds", feed.clone(), |feed| async move {
            tokio::join!(feed.follow_replicas(), feed.webhooks.ask_new_chats());
        });
        feed
    }

    /// True while many events of a group wait for a webhook.
    pub(crate) fn is_backlogged(&self, group: GroupId) -> bool {
        let waiting = self.find_feed(group).map_or(0, |feed| feed.events.lock().len());
        waiting >= CONNECTION_EVENTS_BACKLOG && self.webhooks.is_webhook_known()
    }

    /// Answers a follower.
    pub(crate) fn describe_progress(&self, group: GroupId) -> ReportedEntriesResponse {
        if let Some(feed) = self.find_feed(group) {
            return feed.events.lock().progress();
        }
        let replica = self.replicas.raft().group(group);
        let applied = replica.map_or(0, |replica| applied_index(&replica));
        ReportedEntriesResponse { follows_after: applied, reported_up_to: applied }
    }

    fn find_feed(&self, group: GroupId) -> Option<Arc<ReplicaFeed>> {
        self.feeds.lock().get(&group).map(|(feed, _)| feed.clone())
    }

    /// Keeps a feed for each replica while events may be wanted.
    async fn follow_replicas(self: &Arc<Self>) {
        let mut meta_entries = self.replicas.meta().watch_applied();
        let mut roles = self.replicas.raft().watch_roles();
        loop {
            if self.webhooks.may_want_events() {
                for replica in self.replicas.shard_replicas().iter() {
                    self.follow(replica);
                }
                self.feeds.lock().retain(|_, (feed, _)| !feed.is_finished());
            } else {
                self.feeds.lock().clear();
            }
            tokio::select! {
                Ok(()) = meta_entries.changed() => {}
                Ok(()) = roles.changed() => {}
                () = sleep(CONNECTION_FEED_PAUSE) => {}
            }
        }
    }

    fn follow(self: &Arc<Self>, replica: &Arc<Group>) {
        let mut feeds = self.feeds.lock();
        let known = feeds.get(&replica.id());
        if known.is_some_and(|(feed, _)| feed.replica.as_ptr() == Arc::as_ptr(replica)) {
            return;
        }
        let entries = replica.applied_events();
        let feed = Arc::new(ReplicaFeed {
            replica: Arc::downgrade(replica),
            events: Mutex::new(UnreportedEvents::new(applied_index(replica))),
            has_events: Notify::new(),
        });
        let stop = self.shutdown.token().child_token();
        feeds.insert(replica.id(), (feed.clone(), stop.clone().drop_guard()));
        let tasks = self.shutdown.background().until(&stop);
        let state = (self.clone(), feed, entries);
        tasks.start_borrowing("connection_events", state, |(this, feed, entries)| {
            Box::pin(async move {
                tokio::join!(feed.read_entries(entries), this.report_events(feed));
            })
        });
    }

    async fn report_events(&self, feed: &ReplicaFeed) {
        loop {
            while feed.events.lock().len() == 0 {
                feed.has_events.notified().await;
            }
            let Some(up_to_index) = self.find_own_events(feed).await else { continue };
            let Some((changes, end)) = feed.events.lock().next_batch(up_to_index) else { continue };
            if self.webhooks.report(changes).await {
                feed.events.lock().remove_before(end);
            } else {
                sleep(CONNECTION_FEED_PAUSE).await;
            }
        }
    }

    /// Returns the last entry whose events this node has to report itself. A follower pauses first,
    /// and forgets what its leader has reported.
    async fn find_own_events(&self, feed: &ReplicaFeed) -> Option<u64> {
        let is_follower = || feed.replica.upgrade().is_some_and(|replica| !replica.is_leader());
        if !is_follower() {
            return Some(u64::MAX);
        }
        sleep(CONNECTION_FEED_PAUSE).await;
        let (group, leader) = feed.replica.upgrade().map(|it| (it.id(), it.leader()))?;
        let leader = leader.filter(|leader| *leader != self.replicas.node_id())?;
        let answer = self.peers.forward(leader, ReportedEntriesRequest { group });
        let Ok(Ok(progress)) = timeout(CONNECTION_FEED_PAUSE, answer).await else { return None };
        feed.events.lock().forget_reported(&progress);
        Some(progress.follows_after)
    }
}

impl ReplicaFeed {
    fn is_finished(&self) -> bool {
        self.replica.strong_count() == 0 && self.events.lock().len() == 0
    }

    /// Returns when the replica is removed.
    async fn read_entries(&self, entries: &mut Receiver<Arc<AppliedEntry>>) {
        let Some(mut applied) = self.replica.upgrade().map(|it| it.watch_applied()) else { return };
        let mut import_count = self.replica.upgrade().map_or(0, |it| it.shard().import_count());
        while let Some(replica) = self.replica.upgrade() {
            let mut has_gap = replica.shard().import_count() != import_count;
            import_count = replica.shard().import_count();
            for _ in 0..entries.len() {
                match entries.try_recv() {
                    Ok(entry) => self.add_entry(&replica, &entry),
                    Err(TryRecvError::Lagged(_)) => has_gap = true,
                    Err(TryRecvError::Empty | TryRecvError::Closed) => break,
                }
            }
            if has_gap {
                self.events.lock().skip_to(applied_index(&replica));
            }
            drop(replica);
            if applied.changed().await.is_err() {
                return;
            }
            sleep(JOURNAL_READ_INTERVAL).await;
        }
    }

    fn add_entry(&self, replica: &Group, entry: &AppliedEntry) {
        let index = entry.log_id.index;
        // A replica that catches up applies entries whose events were reported long ago. But an entry
        // may also have waited through an outage, and then only its leader reports it.
        let age_ms_max =
            if replica.is_leader() { LEADER_EVENT_AGE_MS_MAX } else { FOLLOWER_EVENT_AGE_MS_MAX };
        let age_ms = replica.log_time_now_ms().saturating_sub(entry.stamp_ms);
        if age_ms > age_ms_max {
            return self.events.lock().skip_to(index);
        }
        let events = events_of(entry);
        if !events.is_empty() {
            self.has_events.notify_one();
        }
        let at_ms = replica.shard().calendar().to_unix_ms(entry.stamp_ms);
        self.events.lock().add_entry(index, at_ms, events);
    }
}

fn applied_index(replica: &Group) -> u64 {
    replica.shard().applied().map_or(0, |log_id| log_id.index)
}

/// The incarnation of a chat process, and its address.
type ChatProcess = (u64, String);

#[derive(Default)]
struct ChatAnswers {
    has_webhook: BTreeMap<ChatProcess, bool>,
    /// What the last answers have said. It counts while no chat process lives, so that a successor
    /// gets the events of that time.
    had_webhook: Option<bool>,
    /// The process that has confirmed the last report.
    preferred: Option<ChatProcess>,
}

/// Finds the chat processes that have a webhook for events, and passes events to one of them.
struct WebhookChats {
    replicas: Arc<Replicas>,
    chats: Arc<ChatProcesses>,
    /// The lock is held to read the answers, or to record one.
    answers: Mutex<ChatAnswers>,
}

impl WebhookChats {
    fn new(replicas: &Arc<Replicas>, chats: &Arc<ChatProcesses>) -> Self {
        Self { replicas: replicas.clone(), chats: chats.clone(), answers: Mutex::default() }
    }

    /// False once every live chat process has said that it has no webhook.
    fn may_want_events(&self) -> bool {
        let live = self.chats.list_live();
        let is_chat = |process: &GatewayInfo| process.kind == GatewayKind::Chat;
        let has_had_chats = self.replicas.read_meta(|meta| meta.gateways().any(is_chat));
        let mut answers = self.answers.lock();
        if live.is_empty() {
            return answers.had_webhook.unwrap_or(has_had_chats);
        }
        let may_want = live.iter().any(|chat| answers.has_webhook.get(chat) != Some(&false));
        if !may_want {
            answers.had_webhook = Some(false);
        }
        may_want
    }

    fn is_webhook_known(&self) -> bool {
        self.answers.lock().had_webhook == Some(true)
    }

    /// Asks each chat process once whether it has a webhook. Does not return.
    async fn ask_new_chats(&self) {
        let mut meta_entries = self.replicas.meta().watch_applied();
        loop {
            let mut live = self.chats.list_live();
            {
                let mut answers = self.answers.lock();
                answers.has_webhook.retain(|chat, _| live.contains(chat));
                live.retain(|chat| !answers.has_webhook.contains_key(chat));
            }
            join_all(live.into_iter().map(|chat| self.ask(chat))).await;
            if let Ok(Err(_)) = timeout(CONNECTION_FEED_PAUSE, meta_entries.changed()).await {
                return;
            }
        }
    }

    async fn ask(&self, chat: ChatProcess) {
        let (_, address) = &chat;
        let answer = timeout(ROUTE_TIMEOUT, self.chats.report_connections(address, Vec::new()));
        let Ok(Ok(has_webhook)) = answer.await else { return };
        let mut answers = self.answers.lock();
        if has_webhook {
            answers.had_webhook = Some(true);
        }
        answers.has_webhook.insert(chat, has_webhook);
    }

    /// Returns false if no chat process has confirmed the events.
    async fn report(&self, changes: Vec<ConnectionChange>) -> bool {
        let chats = {
            let answers = self.answers.lock();
            let mut chats = Vec::from_iter(answers.list_with_webhook().cloned());
            chats.sort_by_key(|chat| Some(chat) != answers.preferred.as_ref());
            chats
        };
        for chat in chats {
            let (_, address) = &chat;
            match self.chats.report_connections(address, changes.clone()).await {
                Ok(true) => {
                    self.answers.lock().preferred = Some(chat);
                    return true;
                }
                failure => tracing::debug!(address, ?failure, "events were not confirmed"),
            }
        }
        false
    }
}

impl ChatAnswers {
    fn list_with_webhook(&self) -> impl Iterator<Item = &ChatProcess> {
        self.has_webhook.iter().filter(|(_, has_webhook)| **has_webhook).map(|(chat, _)| chat)
    }
}
