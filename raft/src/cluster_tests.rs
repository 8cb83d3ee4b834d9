//! Tests of several nodes in one process. Their [transport](network) can be cut and delayed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use switchboard_engine::internal::SetNode;
use switchboard_engine::{
    CommandStatus, GroupId,
    internal::{Command, META_GROUP, NodeInfo, Reply},
};
use tokio::time::{sleep, timeout};

use self::network::TestNetwork;
use crate::NodeId;
use crate::error::ProposeError;
use crate::group::Group;
use crate::node::Node;

mod absences;
mod catch_up;
mod disk_replacement;
mod late_messages;
mod lease;
mod membership;
mod network;
mod replication;
mod steps;

/// Nodes 1, 2, … in one process.
struct LocalCluster {
    network: TestNetwork,
    nodes: Vec<Node>,
}

impl LocalCluster {
    /// Starts three nodes with an initialized meta group and no shards.
    async fn with_meta_group() -> Self {
        let cluster = Self::start_nodes(3).await;
        let voters = BTreeSet::from([1, 2, 3]);
        for node in &cluster.nodes {
            // This fails on a node that a leader has already contacted. That leader then replicates
            // the membership to the node.
            let _ = node.meta().initialize(voters.clone()).await;
        }
        cluster
    }

    /// Starts three nodes that form a cluster with two shards.
    async fn with_two_shards() -> Self {
        Self::start_nodes(3).await.bootstrap(3).await
    }

    /// Creates a cluster with two shards on the first `count` nodes.
    async fn bootstrap(self, count: usize) -> Self {
        let members: Vec<NodeInfo> = self.nodes[..count].iter().map(Node::node_info).collect();
        self.nodes[0].bootstrap_cluster([9; 16], 2, &members).await.expect("created");
        self.nodes[0].add_cluster_members().await.expect("all nodes respond");
        // So far only a majority has the membership. A node that is cut off without it is no voter.
        for node in &self.nodes[..count] {
            let knows_voters =
                |id| node.group(id).is_some_and(|it| it.status().voters.len() == count);
            wait_until("each node knows the voters", || (0..=2).all(knows_voters)).await;
        }
        self
    }

    /// Starts `count` nodes that do not belong to a cluster yet.
    async fn start_nodes(count: u64) -> Self {
        Self::start_nodes_on(TestNetwork::default(), count).await
    }

    async fn start_nodes_on(network: TestNetwork, count: u64) -> Self {
        let mut nodes = Vec::new();
        for id in 1..=count {
            nodes.push(network.start_node(id, id).await);
        }
        Self { network, nodes }
    }

    fn node(&self, id: NodeId) -> &Node {
        &self.nodes[usize::try_from(id - 1).expect("few nodes")]
    }

    /// Stops a node and starts it with an empty disk.
    async fn replace_disk(&mut self, id: NodeId) {
        self.network.remove_node(id);
        self.node(id).shutdown().await;
        let node = self.network.start_node(id, 100 + id).await;
        self.nodes[usize::try_from(id - 1).expect("few nodes")] = node;
    }

    async fn shutdown(self) {
        self.network.remove_all_nodes();
        for node in &self.nodes {
            node.shutdown().await;
        }
    }

    /// The replica that leads a group, if it is still a voter and has a majority.
    fn current_leader(&self, group: GroupId) -> Option<Arc<Group>> {
        let mut replicas = self.nodes.iter().filter_map(|node| node.group(group));
        replicas.find(|group| {
            let is_voter = group.status().voters.contains(&group.node_id());
            group.is_leader() && is_voter && !group.is_cut_off_leader()
        })
    }

    /// Waits for the replica that leads a group.
    async fn wait_for_leader(&self, group: GroupId) -> Arc<Group> {
        let leader = async {
            loop {
                if let Some(leader) = self.current_leader(group) {
                    return leader;
                }
                sleep(Duration::from_millis(2)).await;
            }
        };
        timeout(Duration::from_secs(30), leader).await.expect("a leader")
    }

    /// Proposes a command to the meta group until it is applied.
    async fn propose_to_meta(&self, command: Command) {
        loop {
            let replies =
                self.wait_for_leader(0).await.propose(vec![command.clone()]).expect("room");
            match replies.await.as_deref() {
                Ok([Reply::Done(CommandStatus::Ok)]) => return,
                Ok(other) => panic!("{other:?} to {command:?}"),
                Err(_) => sleep(Duration::from_millis(5)).await,
            }
        }
    }

    /// Appends an entry to a group.
    async fn tick(&self, group: GroupId) {
        loop {
            let leader = self.wait_for_leader(group).await;
            if leader.propose(vec![Command::Tick]).expect("room").await.is_ok() {
                return;
            }
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// The node that leads the meta group, among those that are not cut off.
    async fn wait_for_meta_leader(&self) -> Node {
        loop {
            let is_reachable = |node: &&Node| !self.network.is_cut_off(node.node_id());
            let mut reachable = self.nodes.iter().filter(is_reachable);
            if let Some(leader) = reachable.find(|node| node.meta().is_leader()) {
                return leader.clone();
            }
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Waits until all nodes are in one term, and have applied all entries of its leader.
    async fn wait_for_stable_meta_leader(&self) -> Node {
        loop {
            let leader = self.wait_for_meta_leader().await;
            let last = leader.log().group_state(META_GROUP).last;
            let has_followed = |node: &Node| {
                let is_in_term = last.is_some_and(|at| at.term == node.meta().status().term);
                let knows_leader = node.meta().leader() == Some(leader.node_id());
                is_in_term && knows_leader && node.meta().shard().applied() == last
            };
            if self.nodes.iter().all(has_followed) {
                return leader;
            }
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Applies commands in the meta group, and returns the node that led it.
    async fn write_to_meta(&self, commands: Vec<Command>) -> Node {
        loop {
            let leader = self.wait_for_meta_leader().await;
            let Ok(replies) = leader.meta().propose(commands.clone()) else {
                // This leader has no room on its disk.
                leader.hand_over_leadership().await;
                continue;
            };
            match replies.await {
                Ok(_) => return leader,
                Err(ProposeError::NotLeader { .. } | ProposeError::OutcomeUnknown) => {
                    sleep(Duration::from_millis(1)).await;
                }
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Waits until `nodes` have applied the meta group's entry at `index`.
    async fn wait_until_applied(&self, index: u64, nodes: &[Node]) {
        for node in nodes {
            let applied = node.meta().raft().wait(Some(Duration::from_secs(20)));
            let applied = applied.applied_index_at_least(Some(index), "replicated").await;
            applied.unwrap_or_else(|error| panic!("node {}: {error}", node.node_id()));
        }
    }
}

/// Waits until the replicas on `nodes` are at the same entry, and compares their states there. An
/// election can append an entry at any time.
async fn assert_replicas_agree(nodes: &[Node], group: GroupId) {
    let read_hash = |node: &Node| node.group(group).expect("a replica").shard().state_hash();
    let mut hashes = Vec::new();
    wait_until("the replicas are at the same entry", || {
        hashes = nodes.iter().map(read_hash).collect();
        hashes.iter().all(|(at, _)| *at == hashes[0].0)
    })
    .await;
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
}

/// A command that records node `number` in the meta group.
fn set_node_command(number: u64) -> Command {
    let address = format!("node-{number}");
    Command::SetNode(SetNode { node_id: number, address, disk_id: [7; 16] })
}

/// The last index of the meta group that a node has applied; 0 before its first entry.
fn applied_index(node: &Node) -> u64 {
    node.meta().shard().applied().map_or(0, |at| at.index)
}

/// Waits until a condition holds.
async fn wait_until(what: &str, mut is_reached: impl FnMut() -> bool) {
    let reached = async {
        while !is_reached() {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(60), reached).await.unwrap_or_else(|_| panic!("{what}"));
}
