//! Views for the tests of this crate and of others.

use switchboard_api::v1;
use switchboard_raft::NodeId;

use super::{
    cluster::{ClusterView, ProcessView, ReplicaLag, ShardView},
    node::NodeView,
    summary::StoreSummary,
};

#[doc(hidden)]
impl ClusterView {
    /// A healthy cluster of nodes 1 to `nodes`, with a gateway and a chat process. Each of its four
    /// shards has replicas on nodes 1, 2 and 3, which lead in turn.
    pub fn for_test(nodes: NodeId) -> Self {
        let node =
            |node| NodeView { node, reachable: true, meta_voter: true, ..NodeView::default() };
        let shard = |shard: u32| ShardView {
            shard,
            leader: Some(u64::from(shard) % 3 + 1),
            replicas: (1..=3).map(|node| ReplicaLag { node, lag: Some(0) }).collect(),
            ..ShardView::default()
        };
        Self {
            store: StoreSummary { has_messenger: true, ..StoreSummary::default() },
            meta_leader: Some(1),
            nodes: (1..=nodes).map(node).collect(),
            shards: (0..4).map(shard).collect(),
            moves: Vec::new(),
            split: v1::SplitProgress::default(),
            are_processes_current: true,
            gateways: vec![ProcessView::default()],
            chats: vec![ProcessView::default()],
        }
    }

    /// Changes the view to the moment after a node has died.
    pub fn lose_node(&mut self, lost: NodeId) {
        self.nodes.iter_mut().for_each(|node| node.reachable &= node.node != lost);
        self.meta_leader = self.meta_leader.filter(|leader| *leader != lost);
        for shard in &mut self.shards {
            shard.replicas.iter_mut().filter(|r| r.node == lost).for_each(|r| r.lag = None);
            shard.leader = shard.leader.filter(|leader| *leader != lost && shard.has_majority());
        }
    }
}
