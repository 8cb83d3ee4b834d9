//! Releases the sessions of ended incarnations.
//!
//! Look-ups hide these sessions from the moment the incarnation ends. Releasing them frees memory,
//! gives the back end its `disconnected`, and wakes the devices that have missed a message. The leader of
//! each shard does it slowly, one small entry at a time. A shard knows which incarnations have sessions,
//! so the others cost nothing.
//!
//! While the webhook for events fails, a sweep releases nothing, so that no `disconnected` is dropped.
//! The wake-ups do not wait for that: the leader then derives them from the hidden sessions.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use switchboard_engine::{
    GroupId, Session,
    internal::{Command, Release, Reply, planted::PlantedBug},
};
use switchboard_node::Replicas;
use switchboard_raft::Group;
use tokio::{
    task::spawn_blocking,
    time::{MissedTickBehavior, interval, sleep},
};

use super::{
    connection_events::ConnectionEventReports,
    report_feed::{ReportFeed, ReportKind as _},
    wake_ups::{EndedSession, WakeUpReports},
};
use crate::limits::{RECONNECT_GRACE, SWEEP_CHECK_INTERVAL, SWEEP_PAUSE, SWEEP_SESSIONS_MAX};

/// The sessions of a dead gateway stay hidden, and give no `disconnected`.
const NO_SWEEP: PlantedBug = PlantedBug("no-sweep");

/// How long the sweeps of all shards wait for the webhook for events, before they wake the devices.
const EVENTS_WAIT_MAX: Duration = Duration::from_secs(5);

/// The ids and incarnations of gateways.
type Incarnations = BTreeSet<(u32, u64)>;

/// Sweeps the shards that this node leads.
#[derive(Clone)]
pub(crate) struct SessionSweep {
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) connection_events: Arc<ReportFeed<ConnectionEventReports>>,
    pub(crate) wake_ups: Arc<ReportFeed<WakeUpReports>>,
}

#[derive(PartialEq, Eq)]
enum SweepEnd {
    /// The sweep is complete, or a proposal has failed. The next check finds the remaining sessions.
    Stopped,
    HeldByEvents,
}

impl SessionSweep {
    pub(crate) async fn run(self) {
        let mut meta_entries = self.replicas.meta().watch_applied();
        // A new leader finishes the sweeps of the old one, and a claim may be applied after a sweep.
        let mut checks = interval(SWEEP_CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Where the wake-ups of hidden sessions go on after a failure.
        let mut unfinished = BTreeMap::<GroupId, SessionSearch>::new();
        loop {
            tokio::select! {
                changed = meta_entries.changed() => if changed.is_err() { return },
                _ = checks.tick() => {}
            }
            let shards = self.find_shards_to_sweep();
            if shards.is_empty() || NO_SWEEP.is_planted() {
                unfinished.clear();
                continue;
            }
            // If the whole system is stopping, its sessions stay on disk until the next start. Their
            // wake-ups would be only in memory.
            if self.wake_ups.may_be_wanted() {
                sleep(RECONNECT_GRACE).await;
            }
            let mut wait_left = EVENTS_WAIT_MAX;
            for (group, ended) in shards {
                if self.sweep_shard(&group, &ended, &mut wait_left).await == SweepEnd::Stopped {
                    continue;
                }
                let search = unfinished.remove(&group.id());
                let mut search = search.unwrap_or_else(|| self.search_unwoken(&group, ended));
                if !self.wake_without_release(&group, &mut search).await {
                    unfinished.insert(group.id(), search);
                }
            }
        }
    }

    fn find_shards_to_sweep(&self) -> Vec<(Arc<Group>, Incarnations)> {
        let mut shards = Vec::new();
        for group in self.replicas.shard_replicas() {
            if !group.is_leader() || group.shard().stats().sessions == 0 {
                continue;
            }
            let mut ended = group.shard().session_gateways();
            ended.retain(|(id, incarnation)| self.replicas.has_ended(*id, *incarnation));
            if !ended.is_empty() {
                shards.push((group, ended));
            }
        }
        shards
    }

    /// The reports of a dead gateway must not overflow a queue, or push out those of living gateways.
    /// So the sweep waits for backlogs. Its waits for the backlog of events use up `wait_left`.
    async fn sweep_shard(
        &self,
        group: &Group,
        ended: &Incarnations,
        wait_left: &mut Duration,
    ) -> SweepEnd {
        let mut search = SessionSearch::new(ended.clone());
        while let Some(sessions) = search.find_next(group).await {
            for sessions in sessions.chunks(SWEEP_SESSIONS_MAX) {
                while group.is_leader() {
                    if self.has_backlog_of_events(group) {
                        let Some(left) = wait_left.checked_sub(SWEEP_PAUSE) else {
                            return SweepEnd::HeldByEvents;
                        };
                        *wait_left = left;
                    } else if !self.wake_ups.is_backlogged(group.id()) {
                        break;
                    }
                    sleep(SWEEP_PAUSE).await;
                }
                if !release(group, sessions).await {
                    return SweepEnd::Stopped;
                }
                sleep(SWEEP_PAUSE).await;
            }
        }
        SweepEnd::Stopped
    }

    fn has_backlog_of_events(&self, group: &Group) -> bool {
        // Every session has events, so they fill their queue even if no webhook will ever exist.
        self.connection_events.is_wanted() && self.connection_events.is_backlogged(group.id())
    }

    fn search_unwoken(&self, group: &Group, mut ended: Incarnations) -> SessionSearch {
        ended.retain(|gateway| !self.wake_ups.kind().early.has_woken(group.id(), *gateway));
        SessionSearch::new(ended)
    }

    /// Moves `confirmed` past the sessions whose wake-ups a chat process has confirmed. Returns true if
    /// none is left.
    async fn wake_without_release(&self, group: &Group, confirmed: &mut SessionSearch) -> bool {
        let mut search = confirmed.clone();
        let mut unread = Vec::new();
        while self.wake_ups.is_wanted()
            && let Some(sessions) = search.find_next(group).await
        {
            unread.extend(sessions.iter().filter_map(|it| EndedSession::find_hidden(group, it)));
            if unread.len() >= WakeUpReports::BATCH_MAX || search.is_complete() {
                if !self.wake_ups.send_unqueued(&std::mem::take(&mut unread)).await {
                    return false;
                }
                confirmed.cursor = search.cursor;
            }
        }
        if confirmed.is_complete() {
            let position = group.shard().last_position();
            for gateway in confirmed.incarnations.iter() {
                self.wake_ups.kind().early.add(group.id(), *gateway, position);
            }
        }
        confirmed.is_complete()
    }
}

/// Finds a shard's sessions of some incarnations, a few at a time.
#[derive(Clone)]
struct SessionSearch {
    incarnations: Arc<Incarnations>,
    /// `None` when all users have been visited.
    cursor: Option<usize>,
}

impl SessionSearch {
    fn new(incarnations: Incarnations) -> Self {
        let cursor = if incarnations.is_empty() { None } else { Some(0) };
        Self { incarnations: Arc::new(incarnations), cursor }
    }

    fn is_complete(&self) -> bool {
        self.cursor.is_none()
    }

    /// `None` at the end, and if the runtime stops.
    async fn find_next(&mut self, group: &Group) -> Option<Vec<Session>> {
        let cursor = self.cursor?;
        let shard = group.shard().clone();
        let incarnations = self.incarnations.clone();
        let search = move || shard.find_sessions(&incarnations, cursor, SWEEP_SESSIONS_MAX);
        let (mut sessions, next_cursor) = spawn_blocking(search).await.ok()?;
        self.cursor = next_cursor;
        sessions.retain(|session| group.owns(&session.device.user));
        Some(sessions)
    }
}

async fn release(group: &Group, sessions: &[Session]) -> bool {
    let command =
        |it: &Session| Command::Release(Release { device: it.device.clone(), epoch: it.epoch });
    let Ok(proposed) = group.propose(sessions.iter().map(command).collect()) else { return false };
    let Ok(replies) = proposed.await else { return false };
    let has_released = |reply: &Reply| matches!(reply, Reply::Released(it) if it.session.is_some());
    let released = replies.into_iter().filter(has_released).count();
    metrics::counter!("switchboard_store_swept_sessions_total").increment(released as u64);
    true
}
