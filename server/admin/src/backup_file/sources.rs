//! Chooses the node from which a backup reads each group.

use std::collections::{BTreeMap, BTreeSet};

use switchboard_api::v1::{list_nodes_response, list_shards_response};
use switchboard_engine::internal::META_GROUP;

/// Older releases name no group.
fn group_of(shard: &list_shards_response::Shard) -> u32 {
    if shard.group == 0 { shard.shard + 1 } else { shard.group }
}

/// A node, and the groups to read from it.
#[derive(Debug, PartialEq, Eq)]
pub struct BackupSource {
    pub(super) node_id: u64,
    /// `host:port` of the node.
    pub address: String,
    /// The groups to request.
    pub groups: Vec<u32>,
}

/// The nodes of a cluster with their replicas.
#[derive(Debug, Default)]
pub struct BackupSources {
    /// The node that the operator chose; it is preferred for all groups that it has.
    chosen: u64,
    addresses: BTreeMap<u64, String>,
    shards: Vec<list_shards_response::Shard>,
}

impl BackupSources {
    /// `chosen_address` is the address at which the operator reaches the chosen node. It may differ
    /// from the address that the node advertises.
    #[must_use]
    pub fn new(
        chosen: u64,
        chosen_address: &str,
        nodes: Vec<list_nodes_response::Node>,
        shards: Vec<list_shards_response::Shard>,
    ) -> BackupSources {
        let infos = nodes.into_iter().filter_map(|node| node.node);
        let mut addresses: BTreeMap<u64, String> =
            infos.map(|info| (info.node_id, info.address)).collect();
        addresses.insert(chosen, chosen_address.to_owned());
        BackupSources { chosen, addresses, shards }
    }

    /// All groups of the cluster.
    pub(super) fn groups(&self) -> BTreeSet<u32> {
        let shards = self.shards.iter().map(group_of);
        shards.chain([META_GROUP]).collect()
    }

    /// Picks the next node to read from, and the missing groups to request from it. Skips nodes
    /// that have failed. Returns `None` if some group has no node left.
    ///
    /// The chosen node is read after all others. The meta group is read last, so that the backup
    /// contains every gateway that a session refers to.
    pub(super) fn next(
        &self,
        missing: &BTreeSet<u32>,
        failed: &BTreeSet<u64>,
    ) -> Option<BackupSource> {
        let mut by_node: BTreeMap<u64, Vec<u32>> = BTreeMap::new();
        for group in missing.iter().filter(|group| **group != META_GROUP) {
            let shard = self.shards.iter().find(|shard| group_of(shard) == *group)?;
            by_node.entry(self.node_for_shard(shard, failed)?).or_default().push(*group);
        }
        if by_node.is_empty() {
            by_node.insert(self.node_for_meta_group(failed)?, vec![META_GROUP]);
        }
        let other = by_node.keys().copied().find(|node| *node != self.chosen);
        let node_id = other.or_else(|| by_node.keys().next().copied())?;
        let groups = by_node.remove(&node_id)?;
        Some(BackupSource { node_id, address: self.addresses.get(&node_id)?.clone(), groups })
    }

    /// Picks the node to read a shard from: the operator's chosen node if it has a replica, or else
    /// the follower that has applied the most entries. The leader is the last choice, because it
    /// has the most other work.
    fn node_for_shard(
        &self,
        shard: &list_shards_response::Shard,
        failed: &BTreeSet<u64>,
    ) -> Option<u64> {
        let is_usable = |replica: &&list_shards_response::Replica| {
            replica.reachable && !failed.contains(&replica.node_id)
        };
        let preference = |replica: &&list_shards_response::Replica| {
            let is_leader = replica.node_id == shard.leader_node_id;
            (replica.node_id == self.chosen, !is_leader, replica.applied_index)
        };
        let replicas = shard.replicas.iter().filter(is_usable);
        replicas.max_by_key(preference).map(|replica| replica.node_id)
    }

    /// Picks the node to read the meta group from. Every node has a replica of that group.
    fn node_for_meta_group(&self, failed: &BTreeSet<u64>) -> Option<u64> {
        let nodes = self.addresses.keys().copied().filter(|node| !failed.contains(node));
        nodes.max_by_key(|node| *node == self.chosen)
    }
}

#[cfg(test)]
mod tests {
    use switchboard_api::v1::NodeInfo;

    use super::*;

    fn node(node_id: u64) -> list_nodes_response::Node {
        let info = NodeInfo { node_id, address: format!("10.0.0.{node_id}:7400") };
        list_nodes_response::Node { node: Some(info), ..Default::default() }
    }

    fn shard(shard: u32, leader: u64, replicas: [(u64, u64); 3]) -> list_shards_response::Shard {
        let replica = |(node_id, applied_index)| list_shards_response::Replica {
            node_id,
            applied_index,
            reachable: applied_index > 0,
            ..Default::default()
        };
        list_shards_response::Shard {
            shard,
            leader_node_id: leader,
            replicas: replicas.into_iter().map(replica).collect(),
            ..Default::default()
        }
    }

    /// Only shard 0 has a replica on the chosen node. Only the leader of shard 2 is reachable.
    fn sample_sources() -> BackupSources {
        let shards = vec![
            shard(0, 2, [(1, 7), (2, 8), (3, 8)]),
            shard(1, 2, [(2, 9), (3, 5), (4, 7)]),
            shard(2, 3, [(2, 0), (3, 5), (4, 0)]),
        ];
        BackupSources::new(1, "localhost:7400", (1..=4).map(node).collect(), shards)
    }

    #[test]
    fn each_group_is_read_once_and_the_meta_group_last() {
        let sources = sample_sources();
        let mut missing = sources.groups();
        let mut order = Vec::new();
        while !missing.is_empty() {
            let source = sources.next(&missing, &BTreeSet::new()).expect("every group has a node");
            source.groups.iter().for_each(|group| assert!(missing.remove(group)));
            order.push((source.node_id, source.groups));
        }
        // Shard 1 (group 2) comes from the follower that has applied most.
        assert_eq!(order, [(3, vec![3]), (4, vec![2]), (1, vec![1]), (1, vec![0])]);
    }

    #[test]
    fn a_failed_node_is_not_used_again() {
        let sources = sample_sources();
        let missing = BTreeSet::from([2]);
        let next = |failed: &[u64]| {
            let failed = failed.iter().copied().collect();
            sources.next(&missing, &failed).map(|source| source.node_id)
        };
        assert_eq!(next(&[4]), Some(3));
        assert_eq!(next(&[4, 3]), Some(2), "the leader is the last choice");
        assert_eq!(next(&[2, 3, 4]), None);
    }
}
