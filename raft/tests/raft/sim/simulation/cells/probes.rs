//! Writes values through every node that believes that it leads their shard, and checks what was
//! acknowledged. Unlike a history, these checks can excuse the writes that an accident may lose.

use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use switchboard_engine::{
    Expiry,
    internal::{Command, Reply, ValueKey, ValueOperation, ValueOutcome, WriteValue},
};
use switchboard_raft::Group;

use crate::sim::invariants::{CheckResult, violation};
use crate::sim::process::NodeProcess;

/// Enough for each of four shards to have one.
pub(super) const USERS: usize = 12;

pub(super) fn user_name(user: usize) -> Vec<u8> {
    format!("probe-{user}").into_bytes()
}

/// One write, of a key of its own.
pub(super) struct Probe {
    pub(super) user: usize,
    pub(super) key: ValueKey,
    /// True if an accident may have lost the value.
    pub(super) is_excused: bool,
    node: usize,
    begun_ms: u64,
    version: Arc<OnceLock<u64>>,
    acknowledged_ms: Option<u64>,
}

#[derive(Default)]
pub(super) struct Probes {
    pub(super) all: Vec<Probe>,
    /// The indexes of the probes whose acknowledgements have not been checked yet.
    acknowledged: Arc<Mutex<Vec<usize>>>,
}

impl Probes {
    /// Writes a value if this node leads the user's shard.
    pub(super) fn write(&mut self, process: &NodeProcess, user: usize, now_ms: u64) {
        let Some(group) = find_led_shard(process, user) else { return };
        let key = ValueKey::new(&user_name(user), b"", &self.all.len().to_le_bytes());
        let key = key.expect("a short key");
        let version = Arc::<OnceLock<u64>>::default();
        let write = WriteValue::new(key.clone(), ValueOperation::Increment(1), Expiry::Never);
        let result = version.clone();
        let acknowledged = self.acknowledged.clone();
        let index = self.all.len();
        process.spawn(async move {
            let Ok(replies) = group.propose(vec![Command::WriteValue(write)]) else { return };
            if let Ok([Reply::Value(reply)]) = replies.await.as_deref()
                && reply.outcome == ValueOutcome::Applied
            {
                result.get_or_init(|| reply.version);
                acknowledged.lock().push(index);
            }
        });
        let node = process.id as usize - 1;
        let begun_ms = now_ms;
        let probe =
            Probe { user, key, is_excused: false, node, begun_ms, version, acknowledged_ms: None };
        self.all.push(probe);
    }

    /// Checks the new acknowledgements. `retired` are the nodes of replaced and removed clusters.
    pub(super) fn check_new(&mut self, retired: &[usize], now_ms: u64) -> CheckResult {
        let acknowledged = std::mem::take(&mut *self.acknowledged.lock());
        for index in acknowledged {
            let probe = &self.all[index];
            let version = *probe.version.get().expect("it is acknowledged");
            let user = probe.user;
            let node = probe.node + 1;
            if retired.contains(&probe.node) {
                return violation("one owner", format!("retired node {node} serves user {user}"));
            }
            let is_earlier = |it: &&Probe| {
                it.user == user && it.acknowledged_ms.is_some_and(|ms| ms < probe.begun_ms)
            };
            let highest = self.all.iter().filter(is_earlier).flat_map(|it| it.version.get()).max();
            if highest >= Some(&version) {
                let details = format!("user {user}, node {node}: {version} after {highest:?}");
                return violation("positions", details);
            }
            self.all[index].acknowledged_ms = Some(now_ms);
        }
        Ok(())
    }

    pub(super) fn have_all_users_written_since(&self, since_ms: u64) -> bool {
        let recent = self.all.iter().rev().take_while(|it| it.begun_ms >= since_ms);
        (0..USERS)
            .all(|user| recent.clone().any(|it| it.user == user && it.acknowledged_ms.is_some()))
    }

    /// Every acknowledged value must be in a replica that serves its user.
    pub(super) fn check_none_is_lost(&self, processes: &[NodeProcess]) -> CheckResult {
        for probe in self.all.iter().filter(|it| it.acknowledged_ms.is_some() && !it.is_excused) {
            let name = user_name(probe.user);
            let mut replicas = processes.iter().filter_map(|it| it.node()?.shard_for(&name));
            if !replicas.any(|it| it.shard().find_value(&probe.key).is_some()) {
                let Probe { user, node, begun_ms, .. } = probe;
                let details = format!("user {user}, written at node {} at {begun_ms}", node + 1);
                return violation("no lost value", details);
            }
        }
        Ok(())
    }
}

fn find_led_shard(process: &NodeProcess, user: usize) -> Option<Arc<Group>> {
    process.node()?.shard_for(&user_name(user)).filter(|it| it.is_leader())
}
