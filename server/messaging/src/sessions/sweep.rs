//! Releases the sessions of ended incarnations.
//!
//! Look-ups hide these sessions from the moment the incarnation ends. Releasing them frees memory,
//! and gives the back end its `disconnected`. The leader of each shard does it slowly, one small entry
//! at a time. A shard knows which incarnations have sessions, so the others cost nothing.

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

use super::connection_feed::ConnectionFeed;
use crate::limits::{SWEEP_CHECK_INTERVAL, SWEEP_PAUSE, SWEEP_SESSIONS_MAX};

/// The sessions of a dead gateway stay hidden, and give no `disconnected`.
const NO_SWEEP: PlantedBug = PlantedBug("no-sweep");

/// Sweeps the shards that this node leads.
pub(crate) async fn sweep_ended_sessions(replicas: Arc<Replicas>, feed: Arc<ConnectionFeed>) {
    let mut meta_entries = replicas.meta().watch_applied();
    // A new leader finishes the sweeps of the old one, and a claim may be applied after a sweep.
    let mut checks = interval(SWEEP_CHECK_INTERVAL);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            changed = meta_entries.changed() => if changed.is_err() { return },
            _ = checks.tick() => {}
        }
        for group in replicas.shard_replicas() {
            if !group.is_leader() || group.shard().stats().sessions == 0 {
                continue;
            }
            let mut ended = group.shard().session_gateways();
            ended.retain(|(gateway_id, incarnation)| replicas.has_ended(*gateway_id, *incarnation));
            if !ended.is_empty() && !NO_SWEEP.is_planted() {
                sweep_shard(&group, Arc::new(ended), &feed).await;
            }
        }
    }
}

/// Returns early if a proposal fails. The next check then finds the remaining sessions.
async fn sweep_shard(group: &Group, ended: Arc<BTreeSet<(u32, u64)>>, feed: &ConnectionFeed) {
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
            // The events of a dead gateway must not push out those of living ones.
            while feed.is_backlogged(group.id()) && group.is_leader() {
                sleep(SWEEP_PAUSE).await;
            }
            if !release(group, sessions).await {
                return;
            }
            sleep(SWEEP_PAUSE).await;
        }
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
