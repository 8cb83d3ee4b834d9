//! Removing the sessions of ended incarnations.
//!
//! Look-ups hide these sessions from the moment the incarnation ends, so removing them only frees
//! memory. The leader of each shard removes them slowly, with one bounded command at a time. After
//! a restart or an election, the sweep starts again.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use switchboard_engine::{
    Command, GatewayKind, GroupId, Reply, Sweep, limits::EMBEDDED_GATEWAY_ID,
};
use switchboard_raft::Group;
use tokio::time::MissedTickBehavior;

use super::Leases;
use crate::limits;

/// For each group and gateway, the latest incarnation whose sessions this node has removed. A new
/// leader repeats the completed sweeps of earlier leaders, and finds no sessions.
type SweptIncarnations = HashMap<(GroupId, u32), u64>;

impl Leases {
    /// Removes the sessions of ended gateway incarnations from the shards that this node leads.
    pub(crate) async fn sweep_ended_sessions(self: Arc<Self>) {
        let mut applied = self.replicas.meta().watch_applied();
        // The checks are periodic, because this node may take over a shard whose previous leader
        // did not finish the sweep.
        let mut checks = tokio::time::interval(limits::SWEEP_CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut swept = SweptIncarnations::new();
        let mut seen = BTreeMap::new();
        loop {
            applied.borrow_and_update();
            let ended = self.ended_incarnations(&mut seen);
            self.sweep_led_shards(ended, &mut swept).await;
            tokio::select! {
                changed = applied.changed() => if changed.is_err() { return },
                _ = checks.tick() => {}
            }
        }
    }

    async fn sweep_led_shards(&self, ended: Vec<(u32, u64)>, swept: &mut SweptIncarnations) {
        for group in self.replicas.shard_replicas().iter().filter(|group| group.is_leader()) {
            // Only a restore or an import can have brought the sessions of an embedded store.
            let is_restored = group.shard().last_position().generation() > 0;
            let embedded = is_restored.then_some((EMBEDDED_GATEWAY_ID, u64::MAX));
            for (gateway_id, up_to) in ended.iter().copied().chain(embedded) {
                let swept_up_to = swept.entry((group.id(), gateway_id)).or_default();
                if *swept_up_to < up_to && sweep_shard(group, gateway_id, up_to).await {
                    *swept_up_to = up_to;
                }
            }
        }
    }

    /// The latest ended incarnation of each gateway. Chat processes have no sessions. Other cells
    /// report only their live gateways, so `seen` remembers the latest incarnation of those.
    fn ended_incarnations(&self, seen: &mut BTreeMap<u32, u64>) -> Vec<(u32, u64)> {
        self.replicas.read_meta(|meta| {
            let gateways = meta.gateways().filter(|g| g.kind == GatewayKind::Gateway);
            let ended =
                |live: bool, latest: u64| if live { latest.saturating_sub(1) } else { latest };
            seen.extend(
                meta.other_gateways().flat_map(|(_, it)| &it.live).map(|(id, it)| (*id, it.0)),
            );
            let others = seen.iter().filter(|(id, latest)| meta.has_ended(**id, **latest));
            let others = others.map(|(id, latest)| (*id, *latest));
            gateways.map(|g| (g.gateway_id, ended(g.live, g.incarnation))).chain(others).collect()
        })
    }
}

/// Removes a gateway's sessions, up to `up_to_incarnation`, from one shard. Returns false if the
/// sweep is incomplete because another node leads the shard or this node is shutting down.
async fn sweep_shard(group: &Group, gateway_id: u32, up_to_incarnation: u64) -> bool {
    if !group.is_leader() {
        return false;
    }
    if group.shard().stats().sessions == 0 {
        return true;
    }
    let mut cursor = 0;
    loop {
        if !group.is_leader() {
            return false;
        }
        let sessions_max = limits::SWEEP_SESSIONS_MAX;
        let sweep = Sweep { gateway_id, up_to_incarnation, cursor, sessions_max };
        let proposed = match group.propose(vec![Command::Sweep(sweep)]) {
            Ok(proposed) => proposed,
            Err(overloaded) => {
                tokio::time::sleep(overloaded.retry_after).await;
                continue;
            }
        };
        let Ok(replies) = proposed.await else { return false };
        let Some(Reply::Swept(swept)) = replies.into_iter().next() else { return false };
        metrics::counter!("switchboard_store_swept_sessions_total")
            .increment(u64::from(swept.sessions));
        let Some(next) = swept.next_cursor else { return true };
        cursor = next;
        tokio::time::sleep(limits::SWEEP_PAUSE).await;
    }
}
