//! Two phases of a run: the first, in which the cluster is created, and the third, in which the
//! cluster has to recover.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::sync::Arc;

use parking_lot::Mutex;
use switchboard_engine::internal::Init;
use switchboard_engine::{
    GroupId, Rules,
    internal::{Command, InitCluster, MetaState, RaiseFormat},
};
use switchboard_histories::{ClientAction, ClientOutcome};
use switchboard_raft::NodeId;
use switchboard_raft::operator;

use super::{GROUPS, Simulation};
use crate::sim::clients::{ClientRequest, RequestResult, SimClient, USERS, group_of};
use crate::sim::invariants::{CheckResult, violation};
use crate::sim::process::NORMAL_SYNC_MS_MAX;
use crate::sim::service::{device, find_replica, serve};

/// How long the cluster may take to meet a condition while no faults are injected.
const CONDITION_WAIT_MS_MAX: u64 = 30_000;

impl Simulation {
    /// Starts the nodes, creates each group with up to three voters, and initializes the shards.
    pub(super) fn create_cluster(&mut self) -> CheckResult {
        self.run_until("all nodes are open", |simulation| {
            simulation.processes.iter().all(|process| process.node().is_some())
        })?;
        let voters = BTreeSet::from_iter(1..=self.node_count().min(3));
        for (index, id) in (0..voters.len()).flat_map(|index| GROUPS.map(|id| (index, id))) {
            let Some(group) = self.replica(index, id) else { continue };
            let voters = voters.clone();
            self.processes[index].spawn(async move {
                operator::initialize_group(&group, voters).await;
            });
        }
        self.run_until("all shards are initialized", |simulation| {
            GROUPS.iter().skip(1).all(|id| simulation.initialize_shard(*id))
        })
    }

    /// Initializes the meta group, and waits until every node knows the format.
    pub(super) fn raise_cluster_format(&mut self, to: u32) -> CheckResult {
        let init = InitCluster { cluster_id: [7; 16], shards: 2, generation: 0 };
        let commands = [Command::InitCluster(init), Command::RaiseFormat(RaiseFormat { to })];
        self.run_until("the format is raised", |it| {
            let leader = it.leader_index(0).and_then(|leader| it.replica(leader, 0));
            if let Some(meta) = leader
                && it.now_ms().is_multiple_of(200)
            {
                drop(meta.propose(commands.to_vec()));
            }
            let format = |node| it.replica(node, 0).map(|it| it.shard().meta(MetaState::format));
            (0..it.processes.len()).all(|node| format(node) == Some(to))
        })
    }

    /// Whether a shard is initialized. If not, its leader proposes the initialization from time to
    /// time.
    fn initialize_shard(&mut self, id: GroupId) -> bool {
        let Some(leader) = self.leader_index(id) else { return false };
        let Some(group) = self.replica(leader, id) else { return false };
        if group.shard().is_initialized() {
            return true;
        }
        if self.now_ms().is_multiple_of(200) {
            let init = Init { generation: 0, dedup_key: [7; 16], rules: Rules::default() };
            // The next call sees whether the command was applied.
            drop(group.propose(vec![Command::Init(init)]));
        }
        false
    }

    /// Repairs all faults. Waits until every client has its response and all replicas are equal,
    /// and fetches every mailbox.
    pub(super) fn recover(&mut self) -> CheckResult {
        self.trace_event(format_args!("recover"));
        self.network.heal();
        let now_ms = self.now_ms();
        for process in &mut self.processes {
            *process.sync_ms_max.lock() = NORMAL_SYNC_MS_MAX;
            process.clock.set_error_ms(0);
            if !process.is_up() {
                process.restart_ms = process.restart_ms.map(|restart| restart.min(now_ms));
            }
        }
        self.run_until("all clients are idle", |simulation| {
            simulation.clients.iter().all(SimClient::is_idle)
        })?;
        self.run_until("no disk is missing", |simulation| simulation.lost_disk.is_none())?;
        self.run_until("all replicas are equal", Self::are_replicas_equal)?;
        for user in 0..USERS {
            self.fetch_mailbox(user)?;
        }
        self.check_replicas(true)
    }

    fn are_replicas_equal(&mut self) -> bool {
        self.groups.iter().all(|id| {
            let leader = self.leader_index(*id).and_then(|leader| self.replica(leader, *id));
            let Some(leader) = leader else { return false };
            let status = leader.status();
            let members = status.voters.iter().chain(&status.learners);
            let applied = |node: &NodeId| self.replica(*node as usize - 1, *id)?.shard().applied();
            status.applied.is_some()
                && status.applied.map(|at| at.index) == status.last_index
                && members.into_iter().all(|node| applied(node) == status.applied)
        })
    }

    /// Adds a linearizable fetch of a mailbox to the history, for the invariants that are checked
    /// at the end. The leader serves it directly, without the network.
    fn fetch_mailbox(&mut self, user: usize) -> CheckResult {
        let mut nodes = self.processes.iter().filter_map(|process| process.node());
        let replica = nodes.find_map(|node| find_replica(&node, &device(user).user, false));
        let group = replica.map_or(group_of(user), |it| it.id());
        let operation = self.history.invoke(user, ClientAction::Fetch);
        // `None` while a request is in flight, and `Some(None)` after a failed request.
        let outcome = Arc::new(Mutex::new(None::<Option<ClientOutcome>>));
        // The last process that was asked, with its start count. A crash ends the request.
        let mut asked = None;
        let shared_outcome = outcome.clone();
        self.run_until("a mailbox is fetched", move |simulation| {
            let Some(leader) = simulation.leader_index(group) else { return false };
            let has_failed = shared_outcome.lock().as_ref().is_some_and(Option::is_none);
            let has_crashed =
                |(index, starts): (usize, u64)| simulation.processes[index].starts != starts;
            if has_failed || asked.is_none_or(has_crashed) {
                let process = &simulation.processes[leader];
                asked = Some((leader, process.starts));
                *shared_outcome.lock() = None;
                let Some(node) = process.node() else { return false };
                let client = 0;
                let number = 0;
                let action = ClientAction::Fetch;
                let request = ClientRequest { client, number, user, action };
                let outcome = shared_outcome.clone();
                process.spawn(async move {
                    let done = match serve(node, request).await {
                        RequestResult::Done(outcome) => Some(outcome),
                        _ => None,
                    };
                    *outcome.lock() = Some(done);
                });
            }
            shared_outcome.lock().as_ref().is_some_and(Option::is_some)
        })?;
        let outcome = outcome.lock().take().flatten();
        self.history.finish(operation, outcome.unwrap_or(ClientOutcome::NoEffect));
        Ok(())
    }

    /// Runs without new operations until a condition holds. It is a violation if that takes too
    /// long.
    pub(super) fn run_until(
        &mut self,
        condition: &str,
        mut holds: impl FnMut(&mut Self) -> bool,
    ) -> CheckResult {
        let deadline_ms = self.now_ms() + CONDITION_WAIT_MS_MAX;
        while !holds(self) {
            if self.now_ms() >= deadline_ms {
                let groups = self.describe_groups();
                let details =
                    format!("not true after {CONDITION_WAIT_MS_MAX} ms: {condition}{groups}");
                return violation("recovery", details);
            }
            self.step(false)?;
        }
        Ok(())
    }

    pub(super) fn describe_groups(&self) -> String {
        let mut text = String::new();
        for index in 0..self.processes.len() {
            for &id in &self.groups {
                let Some(group) = self.replica(index, id) else { continue };
                let status = group.status();
                let role = status.role;
                let term = status.term;
                let leader = status.leader;
                let last = status.last_index;
                let committed = status.committed;
                let applied = status.applied;
                let purged = status.purged;
                // Writing to a string cannot fail.
                let _ = write!(
                    text,
                    "\n  node {} group {id}: {role:?} in term {term}, leader {leader:?}, last \
                     {last:?}, committed {committed:?}, applied {applied:?}, purged {purged:?}, \
                     voters {:?}, learners {:?}, replication {:?}",
                    index + 1,
                    status.voters,
                    status.learners,
                    status.replication,
                );
            }
        }
        text
    }
}
