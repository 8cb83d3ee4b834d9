//! Releases the sessions of ended incarnations.
//!
//! Look-ups hide these sessions from the moment the incarnation ends. Releasing them frees memory,
//! gives the back end its `disconnected`, and wakes the devices that have missed a message. The leader of
//! each shard does it slowly, one small entry at a time. A shard knows which incarnations have sessions,
//! so the others cost nothing.

use std::{collections::BTreeSet, sync::Arc};

use switchboard_engine::{
    Session,
    internal::{Command, Release, Reply, planted::PlantedBug},
};
use switchboard_node::Replicas;
use switchboard_raft::Group;
use tokio::{
    task::spawn_blocking,
    time::{MissedTickBehavior, interval, sleep},
};

use super::{
    connection_events::ConnectionEventReports, report_feed::ReportFeed, wake_ups::WakeUpReports,
};
use crate::limits::{RECONNECT_GRACE, SWEEP_CHECK_INTERVAL, SWEEP_PAUSE, SWEEP_SESSIONS_MAX};

/// The sessions of a dead gateway stay hidden, and give no `disconnected`.
const NO_SWEEP: PlantedBug = PlantedBug("no-sweep");

/// The ids and incarnations of gateways.
type Incarnations = BTreeSet<(u32, u64)>;

/// Sweeps the shards that this node leads.
#[derive(Clone)]
pub(crate) struct SessionSweep {
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) connection_events: Arc<ReportFeed<ConnectionEventReports>>,
    pub(crate) wake_ups: Arc<ReportFeed<WakeUpReports>>,
}

impl SessionSweep {
    pub(crate) async fn run(self) {
        let mut meta_entries = self.replicas.meta().watch_applied();
        // A new leader finishes the sweeps of the old one, and a claim may be applied after a sweep.
        let mut checks = interval(SWEEP_CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                changed = meta_entries.changed() => if changed.is_err() { return },
                _ = checks.tick() => {}
            }
            let shards = self.find_shards_to_sweep();
            if shards.is_empty() || NO_SWEEP.is_planted() {
                continue;
            }
            // If the whole system is stopping, its sessions stay on disk until the next start. Their
            // wake-ups would be only in memory.
            if self.wake_ups.may_be_wanted() {
                sleep(RECONNECT_GRACE).await;
            }
            for (group, ended) in shards {
                self.sweep_shard(&group, ended).await;
            }
        }
    }

    fn find_shards_to_sweep(&self) -> Vec<(Arc<Group>, Arc<Incarnations>)> {
        let mut shards = Vec::new();
        for group in self.replicas.shard_replicas() {
            if !group.is_leader() || group.shard().stats().sessions == 0 {
                continue;
            }
            let mut ended = group.shard().session_gateways();
            ended.retain(|(id, incarnation)| self.replicas.has_ended(*id, *incarnation));
            if !ended.is_empty() {
                shards.push((group, Arc::new(ended)));
            }
        }
        shards
    }

    /// Returns early if a proposal fails. The next check then finds the remaining sessions.
    async fn sweep_shard(&self, group: &Group, ended: Arc<Incarnations>) {
        let mut next_cursor = Some(0);
        while let Some(cursor) = next_cursor {
            let shard = group.shard().clone();
            let ended = ended.clone();
            let search =
                spawn_blocking(move || shard.find_sessions(&ended, cursor, SWEEP_SESSIONS_MAX));
            let Ok((mut sessions, next)) = search.await else { return };
            next_cursor = next;
            sessions.retain(|session| group.owns(&session.device.user));
            for sessions in sessions.chunks(SWEEP_SESSIONS_MAX) {
                while self.has_backlog(group) && group.is_leader() {
                    sleep(SWEEP_PAUSE).await;
                }
                if !release(group, sessions).await {
                    return;
                }
                sleep(SWEEP_PAUSE).await;
            }
        }
    }

    /// The reports of a dead gateway must not overflow a queue, or push out those of living gateways.
    fn has_backlog(&self, group: &Group) -> bool {
        let events = &self.connection_events;
        // Every session has events, so they fill their queue even if no webhook will ever exist.
        let has_events = events.is_wanted() && events.is_backlogged(group.id());
        has_events || self.wake_ups.is_backlogged(group.id())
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
