//! Derives reports from the log, and repeats each until a chat process confirms it.
//!
//! ```text
//!  applied entries ─▶ each replica's queue ─┬─ leader:   reports them, until a chat process confirms
//!                                           └─ follower: asks the leader what it may forget
//! ```
//! Reports outlive the loss of a node or of a chat process, and may then arrive twice. Nothing is
//! collected while no chat process takes a kind of report. Each kind has a feed of its own, so that a
//! slow webhook delays no other kind.
//!
//! The reports are not in the replicated state. There they would cost memory and space in
//! checkpoints, even if no chat process wants them. The price is that waiting reports are lost if all
//! replicas stop at once.

mod queue;
mod receivers;

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use futures::future::join_all;
use parking_lot::Mutex;
use switchboard_api::v1::{ReportedEntriesRequest, ReportedEntriesResponse};
use switchboard_engine::GroupId;
use switchboard_node::{PeerNodes, Replicas};
use switchboard_raft::{AppliedEntry, Group};
use switchboard_service::Shutdown;
use tokio::{
    sync::{
        Notify,
        broadcast::{Receiver, error::TryRecvError},
    },
    time::{Instant, sleep, sleep_until, timeout},
};
use tokio_util::sync::DropGuard;
use tonic::Status;

use self::{queue::ReportQueue, receivers::ReportReceivers};
use crate::{chats::ChatProcesses, limits::JOURNAL_READ_INTERVAL};

/// A follower takes no reports from an entry that is older when it is applied.
const FOLLOWER_ENTRY_AGE_MS_MAX: u64 = 30_000;
/// A leader takes no reports from an entry that is older when it is applied.
const LEADER_ENTRY_AGE_MS_MAX: u64 = 600_000;
/// The pause before a failed report is repeated, and between a follower's questions to its leader.
const REPORT_PAUSE: Duration = Duration::from_millis(500);
/// How long the shutdown of a single node waits for its last reports.
const LAST_REPORTS_TIMEOUT: Duration = Duration::from_secs(1);

/// What a feed finds in the log, and how it passes that to chat processes.
pub(crate) trait ReportKind: Send + Sync + 'static {
    type Report: Clone + Send + Sync + 'static;
    /// What is remembered between the entries of one replica.
    type Memory: Default + Send + 'static;

    const TASK_NAME: &'static str;
    const DROP_COUNTER: &'static str;
    /// How long a report waits before it is first sent.
    const DELAY: Duration;
    /// Maximum number of reports in one call of [`Self::send`].
    const BATCH_MAX: usize;
    /// A sweep pauses while this many reports of its shard wait.
    const BACKLOG: usize;
    /// A sweep goes on in spite of the backlog if no report was confirmed for this time.
    const STALL_MAX: Duration;
    /// Maximum number of reports that wait at one replica. Then the oldest are dropped.
    const QUEUED_MAX: usize;

    /// The question of a follower to its leader.
    fn build_progress_request(group: GroupId) -> ReportedEntriesRequest;

    /// The replica may have applied later entries too.
    fn find_reports(
        memory: &mut Self::Memory,
        replica: &Group,
        entry: &AppliedEntry,
    ) -> Vec<Self::Report>;

    /// Asks a chat process whether it takes these reports.
    fn is_taken_by(&self, address: &str) -> impl Future<Output = Result<bool, Status>> + Send;

    /// Returns false unless the chat processes at `addresses` have confirmed all reports.
    fn send(
        &self,
        addresses: Vec<String>,
        reports: Vec<Self::Report>,
    ) -> impl Future<Output = bool> + Send;
}

/// The reports of one kind, from all replicas of a node.
pub(crate) struct ReportFeed<K: ReportKind> {
    kind: K,
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    shutdown: Shutdown,
    receivers: ReportReceivers,
    /// The lock is held to find, add or remove feeds.
    feeds: Mutex<BTreeMap<GroupId, RunningFeed<K>>>,
}

struct RunningFeed<K: ReportKind> {
    feed: Arc<ReplicaReports<K>>,
    /// Ends the task of the feed.
    _stop: DropGuard,
}

/// The reports of one replica.
struct ReplicaReports<K: ReportKind> {
    replica: Weak<Group>,
    /// The lock is held to add the reports of one entry, or to copy or remove one batch.
    queue: Mutex<ReportQueue<K::Report>>,
    has_reports: Notify,
}

impl<K: ReportKind> ReportFeed<K> {
    pub(crate) fn start(
        kind: K,
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        chats: &Arc<ChatProcesses>,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        let this = Arc::new(Self {
            kind,
            replicas: replicas.clone(),
            peers: peers.clone(),
            shutdown: shutdown.clone(),
            receivers: ReportReceivers::new(replicas, chats),
            feeds: Mutex::default(),
        });
        let tasks = shutdown.background();
        tasks.start(K::TASK_NAME, this.clone(), |this| async move {
            let ask = |address: String| {
                let kind = &this.kind;
                async move { kind.is_taken_by(&address).await }
            };
            tokio::join!(this.follow_replicas(), this.receivers.ask_new_chats(ask));
        });
        tasks.graceful().start_once(K::TASK_NAME, this.clone().report_at_shutdown());
        this
    }

    pub(crate) fn kind(&self) -> &K {
        &self.kind
    }

    /// False once every live chat process has said that it does not take these reports.
    pub(crate) fn may_be_wanted(&self) -> bool {
        self.receivers.may_exist()
    }

    /// True if a chat process has said that it takes these reports.
    pub(crate) fn is_wanted(&self) -> bool {
        self.receivers.are_known()
    }

    /// True while many reports of a group wait, and waiting longer may help.
    pub(crate) fn is_backlogged(&self, group: GroupId) -> bool {
        let Some(feed) = self.find_feed(group) else { return false };
        let queue = feed.queue.lock();
        queue.len() >= K::BACKLOG && queue.measure_stall(Instant::now()) < K::STALL_MAX
    }

    /// Sends reports that no entry has caused, at once. Returns false unless all were confirmed.
    pub(crate) async fn send_unqueued(&self, reports: &[K::Report]) -> bool {
        for batch in reports.chunks(K::BATCH_MAX) {
            let sending = self.kind.send(self.receivers.list_addresses(), batch.to_vec());
            if !timeout(K::STALL_MAX, sending).await.unwrap_or(false) {
                return false;
            }
        }
        true
    }

    /// Answers a follower.
    pub(crate) fn describe_progress(&self, group: GroupId) -> ReportedEntriesResponse {
        if let Some(feed) = self.find_feed(group) {
            return feed.queue.lock().progress();
        }
        let replica = self.replicas.raft().group(group);
        let applied = replica.map_or(0, |replica| applied_index(&replica));
        ReportedEntriesResponse { follows_after: applied, reported_up_to: applied }
    }

    fn find_feed(&self, group: GroupId) -> Option<Arc<ReplicaReports<K>>> {
        self.feeds.lock().get(&group).map(|running| running.feed.clone())
    }

    /// Keeps a feed for each replica while reports may be wanted.
    async fn follow_replicas(self: &Arc<Self>) {
        let mut meta_entries = self.replicas.meta().watch_applied();
        let mut roles = self.replicas.raft().watch_roles();
        loop {
            if self.may_be_wanted() {
                for replica in self.replicas.shard_replicas().iter() {
                    self.follow(replica);
                }
                self.feeds.lock().retain(|_, running| !running.feed.is_finished());
            } else {
                self.feeds.lock().clear();
            }
            tokio::select! {
                Ok(()) = meta_entries.changed() => {}
                Ok(()) = roles.changed() => {}
                () = sleep(REPORT_PAUSE) => {}
            }
        }
    }

    fn follow(self: &Arc<Self>, replica: &Arc<Group>) {
        let mut feeds = self.feeds.lock();
        let known = feeds.get(&replica.id());
        if known.is_some_and(|running| running.feed.replica.as_ptr() == Arc::as_ptr(replica)) {
            return;
        }
        let entries = replica.applied_events();
        let feed = Arc::new(ReplicaReports {
            replica: Arc::downgrade(replica),
            queue: Mutex::new(ReportQueue::new(applied_index(replica), K::QUEUED_MAX)),
            has_reports: Notify::new(),
        });
        let stop = self.shutdown.token().child_token();
        let running = RunningFeed { feed: feed.clone(), _stop: stop.clone().drop_guard() };
        feeds.insert(replica.id(), running);
        let tasks = self.shutdown.background().until(&stop);
        let state = (self.clone(), feed, entries);
        tasks.start_borrowing(K::TASK_NAME, state, |(this, feed, entries)| {
            Box::pin(async move {
                tokio::join!(feed.read_entries(entries), this.send_reports(feed));
            })
        });
    }

    async fn send_reports(&self, feed: &ReplicaReports<K>) {
        loop {
            feed.wait_until_due().await;
            let Some(up_to_index) = self.find_own_reports(feed).await else { continue };
            if !self.send_batch(feed, up_to_index, Instant::now()).await {
                sleep(REPORT_PAUSE).await;
            }
        }
    }

    /// Returns the last entry whose reports this node has to send itself. A follower pauses first,
    /// and forgets what its leader has reported.
    async fn find_own_reports(&self, feed: &ReplicaReports<K>) -> Option<u64> {
        let is_follower = || feed.replica.upgrade().is_some_and(|replica| !replica.is_leader());
        if !is_follower() {
            return Some(u64::MAX);
        }
        sleep(REPORT_PAUSE).await;
        let (group, leader) = feed.replica.upgrade().map(|it| (it.id(), it.leader()))?;
        let leader = leader.filter(|leader| *leader != self.replicas.node_id())?;
        let answer = self.peers.forward(leader, K::build_progress_request(group));
        let Ok(Ok(progress)) = timeout(REPORT_PAUSE, answer).await else { return None };
        feed.queue.lock().forget_reported(&progress);
        Some(progress.follows_after)
    }

    /// Sends the oldest reports that are due at `now`. Returns false if they have to be sent again.
    async fn send_batch(&self, feed: &ReplicaReports<K>, up_to_index: u64, now: Instant) -> bool {
        let addresses = self.receivers.list_addresses();
        if addresses.is_empty() {
            return false;
        }
        let batch = feed.queue.lock().next_batch(up_to_index, now, K::BATCH_MAX);
        let Some((reports, end)) = batch else { return true };
        let is_confirmed = self.kind.send(addresses, reports).await;
        if is_confirmed {
            feed.queue.lock().confirm_before(end, Instant::now());
        }
        is_confirmed
    }

    /// A single node has no follower that could send its reports later.
    async fn report_at_shutdown(self: Arc<Self>) {
        self.shutdown.triggered().await;
        if !self.peers.is_alone() {
            return;
        }
        let feeds = Vec::from_iter(self.feeds.lock().values().map(|it| it.feed.clone()));
        let all_due_at = Instant::now() + K::DELAY;
        let sends = Vec::from_iter(feeds.iter().map(|feed| self.send_all(feed, all_due_at)));
        let _ = timeout(LAST_REPORTS_TIMEOUT, join_all(sends)).await;
    }

    async fn send_all(&self, feed: &ReplicaReports<K>, now: Instant) {
        while feed.next_due_at().is_some_and(|due_at| due_at <= now) {
            if !self.send_batch(feed, u64::MAX, now).await {
                return;
            }
        }
    }
}

impl<K: ReportKind> ReplicaReports<K> {
    fn is_finished(&self) -> bool {
        self.replica.strong_count() == 0 && self.next_due_at().is_none()
    }

    fn next_due_at(&self) -> Option<Instant> {
        self.queue.lock().next_due_at()
    }

    async fn wait_until_due(&self) {
        loop {
            match self.next_due_at() {
                Some(due_at) => return sleep_until(due_at).await,
                None => self.has_reports.notified().await,
            }
        }
    }

    /// Returns when the replica is removed.
    async fn read_entries(&self, entries: &mut Receiver<Arc<AppliedEntry>>) {
        let Some(mut applied) = self.replica.upgrade().map(|it| it.watch_applied()) else { return };
        let mut import_count = self.replica.upgrade().map_or(0, |it| it.shard().import_count());
        let mut memory = K::Memory::default();
        while let Some(replica) = self.replica.upgrade() {
            let mut has_gap = replica.shard().import_count() != import_count;
            import_count = replica.shard().import_count();
            for _ in 0..entries.len() {
                match entries.try_recv() {
                    Ok(entry) => self.add_entry(&mut memory, &replica, &entry),
                    Err(TryRecvError::Lagged(missed)) => {
                        metrics::counter!("switchboard_store_unreported_entries_total")
                            .increment(missed);
                        has_gap = true;
                    }
                    Err(TryRecvError::Empty | TryRecvError::Closed) => break,
                }
            }
            if has_gap {
                self.queue.lock().skip_to(applied_index(&replica));
            }
            drop(replica);
            if applied.changed().await.is_err() {
                return;
            }
            sleep(JOURNAL_READ_INTERVAL).await;
        }
    }

    fn add_entry(&self, memory: &mut K::Memory, replica: &Group, entry: &AppliedEntry) {
        let index = entry.log_id.index;
        // A replica that catches up applies entries that were reported long ago. But an entry may also
        // have waited through an outage, and then only its leader reports it.
        let age_ms_max =
            if replica.is_leader() { LEADER_ENTRY_AGE_MS_MAX } else { FOLLOWER_ENTRY_AGE_MS_MAX };
        let age_ms = replica.log_time_now_ms().saturating_sub(entry.stamp_ms);
        if age_ms > age_ms_max {
            return self.queue.lock().skip_to(index);
        }
        let reports = K::find_reports(memory, replica, entry);
        if reports.is_empty() {
            return self.queue.lock().pass_entry(index);
        }
        let dropped = self.queue.lock().add_entry(index, Instant::now() + K::DELAY, reports);
        if dropped > 0 {
            metrics::counter!(K::DROP_COUNTER).increment(dropped as u64);
        }
        self.has_reports.notify_one();
    }
}

fn applied_index(replica: &Group) -> u64 {
    replica.shard().applied().map_or(0, |log_id| log_id.index)
}
