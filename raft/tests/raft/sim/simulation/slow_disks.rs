//! Elections and transfers on disks whose syncs outlast the election timeout.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use switchboard_engine::{GroupId, internal::Command};
use switchboard_raft::{Group, NodeId};

use super::{GROUPS, SimConfig, Simulation, run_on_three_nodes};
use crate::sim::faults::FaultMix;
use crate::sim::invariants::{CheckResult, Violation};
use crate::sim::process::NodeCrash;
use crate::sim::seeds_from_env;

pub(super) const SHARD: GroupId = 1;
const ALL_NODES: [usize; 3] = [0, 1, 2];
/// A lease and an election timeout, and one more timeout for a split vote.
const FAST_FAILOVER_MS_MAX: u64 = 1_300;

/// The result of a task on a node, or `None` while the task runs.
pub(super) type TaskResult<T> = Arc<Mutex<Option<T>>>;

/// Runs a test with one seed, or with those that the environment asks for.
pub(super) fn check(test: impl Fn(&mut Simulation) -> CheckResult) {
    for seed in seeds_from_env() {
        let config = SimConfig { seed, fault_ms: 0, fault_mix: FaultMix::Even };
        if let Err(violation) = run_on_three_nodes(config, &test) {
            panic!("seed {seed}: {violation}");
        }
    }
}

impl Simulation {
    fn delay_syncs(&self, nodes: &[usize], delay_ms: u64) {
        for node in nodes {
            self.processes[*node].sync_delay_ms.store(delay_ms, Ordering::Relaxed);
        }
    }

    /// Starts a task with the replica of [`SHARD`] on a node.
    pub(super) fn start_task<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &self,
        node: usize,
        task: impl FnOnce(Arc<Group>) -> F + Send + 'static,
    ) -> TaskResult<T> {
        let group = self.replica(node, SHARD).expect("the node is up");
        let result = TaskResult::default();
        let slot = result.clone();
        self.processes[node].spawn(async move {
            let value = task(group).await;
            *slot.lock() = Some(value);
        });
        result
    }

    pub(super) fn finish_task<T>(&mut self, result: &TaskResult<T>) -> Result<T, Violation> {
        self.run_until("the task has ended", |_| result.lock().is_some())?;
        Ok(result.lock().take().expect("the task has ended"))
    }

    pub(super) fn has_lease(&self, node: usize, group: GroupId) -> bool {
        let has_lease = self.processes[node].call_node(|it| Some(it.group(group)?.has_lease()));
        has_lease.flatten() == Some(true)
    }

    /// Waits until every group has a leader that has committed an entry. Returns that of [`SHARD`].
    pub(super) fn wait_for_service(&mut self) -> Result<usize, Violation> {
        self.run_until("every group serves", |it| {
            GROUPS.iter().all(|group| ALL_NODES.iter().any(|node| it.has_lease(*node, *group)))
        })?;
        Ok(self.leader_index(SHARD).expect("a leader"))
    }

    /// Kills a node, and returns how long the others take to serve again.
    fn measure_failover(&mut self, leader: usize) -> Result<u64, Violation> {
        let killed_ms = self.now_ms();
        self.processes[leader].crash(NodeCrash::Kill, u64::MAX);
        self.wait_for_service()?;
        Ok(self.now_ms() - killed_ms)
    }

    /// Keeps an entry in flight, until the node stops leading.
    fn keep_writing(&self, node: usize) {
        self.start_task(node, async |group| {
            while group.propose(vec![Command::Tick]).expect("room").await.is_ok() {}
        });
    }
}

#[test]
fn two_nodes_elect_a_leader_although_one_has_a_slow_disk() {
    for sync_ms in [250, 1_000] {
        check(|it| {
            it.create_cluster()?;
            let leader = it.wait_for_service()?;
            it.delay_syncs(&[(leader + 1) % 3], sync_ms);
            let failover_ms = it.measure_failover(leader)?;
            assert!(failover_ms < FAST_FAILOVER_MS_MAX + 8 * sync_ms, "{failover_ms} ms");
            Ok(())
        });
    }
}

#[test]
fn failover_succeeds_while_all_disks_are_slow_and_is_fast_again_afterwards() {
    for sync_ms in [250, 1_000] {
        check(|it| {
            it.create_cluster()?;
            let first = it.wait_for_service()?;
            it.delay_syncs(&ALL_NODES, sync_ms);
            let failover_ms = it.measure_failover(first)?;
            assert!(failover_ms < FAST_FAILOVER_MS_MAX + 12 * sync_ms, "{failover_ms} ms");

            it.delay_syncs(&ALL_NODES, 0);
            it.processes[first].restart_ms = Some(0);
            let recovered_ms = it.now_ms() + 1_000 + 3 * sync_ms;
            it.run_until("the pause has ended", |it| it.now_ms() >= recovered_ms)?;
            let second = it.wait_for_service()?;
            let failover_ms = it.measure_failover(second)?;
            assert!(failover_ms < FAST_FAILOVER_MS_MAX, "{failover_ms} ms");
            Ok(())
        });
    }
}

#[test]
fn a_cluster_on_slow_disks_elects_its_first_leaders_and_others_after_a_restart() {
    check(|it| {
        it.delay_syncs(&ALL_NODES, 1_000);
        it.create_cluster()?;
        it.wait_for_service()?;
        it.processes.iter_mut().for_each(|process| process.crash(NodeCrash::PowerCut, 0));
        it.wait_for_service().map(drop)
    });
}

#[test]
fn a_transfer_succeeds_on_slow_disks_and_the_new_leader_keeps_its_lease() {
    for has_fast_voters in [false, true] {
        check(|it| {
            it.create_cluster()?;
            let leader = it.wait_for_service()?;
            let moved = it.start_task(leader, async |group| group.transfer_leader(1).await);
            assert_eq!(it.finish_task(&moved)?, Ok(()));
            let leader = it.wait_for_service()?;
            // The balancer leaves the shard on this node.
            let target = 1;
            if has_fast_voters {
                it.delay_syncs(&[target], 400);
            } else {
                it.delay_syncs(&ALL_NODES, 1_000);
            }
            it.keep_writing(leader);
            let to = target as NodeId + 1;
            let moved = it.start_task(leader, async move |group| group.transfer_leader(to).await);
            assert_eq!(it.finish_task(&moved)?, Ok(()));

            it.run_until("the target serves", |it| it.has_lease(target, SHARD))?;
            let group = it.replica(target, SHARD).expect("the node is up");
            let term = group.status().term;
            it.keep_writing(target);
            for _ in 0..3_000 {
                it.step(false)?;
                assert!(it.has_lease(target, SHARD) && !group.is_cut_off_leader());
            }
            assert_eq!(group.status().term, term);
            Ok(())
        });
    }
}

#[test]
fn a_transfer_to_a_disk_that_hangs_is_refused_without_an_election() {
    check(|it| {
        it.create_cluster()?;
        let leader = it.wait_for_service()?;
        let target = (leader + 1) % 3;
        it.processes[target].is_disk_hung.store(true, Ordering::Relaxed);
        let moved = it.start_task(leader, async move |group| {
            let term = group.status().term;
            group.propose(vec![Command::Tick]).expect("room").await.expect("applied");
            let is_refused = group.transfer_leader(target as NodeId + 1).await.is_err();
            is_refused && group.status().term == term
        });
        assert!(it.finish_task(&moved)?);
        Ok(())
    });
}

#[test]
fn a_node_that_stops_does_not_get_its_leadership_back() {
    check(|it| {
        it.create_cluster()?;
        let leader = it.wait_for_service()?;
        let node = it.processes[leader].node().expect("the node is up");
        let stopping = node.node_id();
        let successor = it.start_task(leader, async move |group| {
            node.prepare_shutdown().await;
            group.leader()
        });
        let successor = it.finish_task(&successor)?.expect("a successor leads");
        let transfer = it.start_task(successor as usize - 1, async move |group| {
            (group.transfer_leader(stopping).await.is_err(), group.leader())
        });
        assert_eq!(it.finish_task(&transfer)?, (true, Some(successor)));
        Ok(())
    });
}

#[test]
fn a_node_that_stops_hands_over_to_another_voter_if_its_first_choice_is_down() {
    check(|it| {
        it.create_cluster()?;
        let leader = it.wait_for_service()?;
        it.run_until("both followers have all entries", |it| {
            let group = it.replica(leader, SHARD).expect("the node is up");
            (1..=3).all(|node| group.replication_progress(node).is_some_and(|it| it.is_near(0)))
        })?;
        // Among equals, the lowest id is the first choice.
        let first_choice = usize::from(leader == 0);
        it.processes[first_choice].crash(NodeCrash::Kill, u64::MAX);
        let node = it.processes[leader].node().expect("the node is up");
        let successor = it.start_task(leader, async move |group| {
            node.hand_over_leadership().await;
            group.leader()
        });
        let remaining = 3 - leader - first_choice;
        assert_eq!(it.finish_task(&successor)?, Some(remaining as NodeId + 1));
        Ok(())
    });
}
