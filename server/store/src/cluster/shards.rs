//! The placement and the leaders of the shards.

use std::sync::Arc;

use switchboard_api::v1::{self, list_shards_response as list};
use switchboard_engine::ShardRange;
use switchboard_raft::NodeId;
use tonic::Status;

use super::nodes::node_infos;
use crate::{
    errors, limits,
    store_node::StoreNode,
    streams::{StreamSender, end_with_shutdown_error},
};

impl StoreNode {
    /// The shard map as this node knows it.
    pub(crate) fn current_shard_map(&self) -> v1::ShardMapResponse {
        let count = u32::try_from(self.raft_node.shard_table().len()).unwrap_or(0);
        let placement = (0..count).map(|shard| v1::ShardInfo {
            shard,
            leader_node_id: self.leader_of(shard).unwrap_or(0),
            replica_node_ids: self.replicas_of(shard),
        });
        let placement = placement.collect();
        self.raft_node.meta().shard().meta(|meta| v1::ShardMapResponse {
            other_cells: meta.cells().map(super::cells::list_routes).unwrap_or_default(),
            placement_version: meta.placement().version(),
            // For a moment after a doubling, the table has fewer shards than the meta state.
            shards: if count == 0 { meta.shards() } else { count },
            nodes: node_infos(meta),
            placement,
        })
    }

    /// Publishes every change of the shard map to its watchers, until the shutdown.
    pub(crate) async fn publish_shard_map(self: Arc<Self>) {
        let token = self.shutdown.token();
        let mut roles = self.raft_node.watch_roles();
        let mut meta_entries = self.raft_node.meta().watch_applied();
        loop {
            tokio::select! {
                () = token.cancelled() => return,
                Ok(()) = roles.changed() => {}
                Ok(()) = meta_entries.changed() => {}
                () = self.leaders.changed() => {}
                () = tokio::time::sleep(limits::SHARD_MAP_INTERVAL) => {}
            }
            tokio::time::sleep(limits::SHARD_MAP_DELAY).await;
            let map = self.current_shard_map();
            self.shard_map.send_if_modified(|published| {
                let is_changed = *published != map;
                *published = map;
                is_changed
            });
        }
    }

    /// Sends the shard map to a client at once and after each change.
    pub(crate) async fn serve_shard_map(&self, maps: StreamSender<v1::WatchShardMapResponse>) {
        let token = self.shutdown.token();
        let mut changes = self.shard_map.subscribe();
        let (mut map, mut sent) = (self.current_shard_map(), None);
        loop {
            // The first map may be published after it was sent.
            if sent.as_ref() != Some(&map) {
                sent = Some(map.clone());
                if maps.send(Ok(v1::WatchShardMapResponse { map: sent.clone() })).await.is_err() {
                    return;
                }
            }
            tokio::select! {
                () = token.cancelled() => return end_with_shutdown_error(&maps).await,
                () = maps.closed() => return,
                Ok(()) = changes.changed() => map = changes.borrow_and_update().clone(),
            }
        }
    }

    /// Lists every shard, with the status reported by each node that hosts one of its replicas.
    pub(crate) async fn list_shards(&self) -> v1::ListShardsResponse {
        self.describe_shards(&self.list_nodes().await.nodes)
    }

    /// Lists every shard, with what `nodes` have reported of their replicas.
    pub(crate) fn describe_shards(
        &self,
        nodes: &[v1::list_nodes_response::Node],
    ) -> v1::ListShardsResponse {
        let status_of = |node: NodeId, shard: u32| {
            let node = nodes.iter().find(|n| n.node.as_ref().is_some_and(|n| n.node_id == node))?;
            replica_status(node, shard)
        };
        let count = u32::try_from(self.raft_node.shard_table().len()).unwrap_or(0);
        let shards = self.own_shards().into_iter().map(|shard| {
            let replica = |node_id: NodeId| {
                let status = status_of(node_id, shard);
                list::Replica {
                    node_id,
                    reachable: status.is_some(),
                    last_log_index: status.map_or(0, |status| status.last_log_index),
                    applied_index: status.map_or(0, |status| status.applied_index),
                }
            };
            let replicas: Vec<_> = self.replicas_of(shard).into_iter().map(replica).collect();
            // Without a majority, Raft cannot elect a new leader, but the replicas still report the
            // previous one. Such a shard is listed without a leader.
            let is_reachable =
                |node: &NodeId| replicas.iter().any(|r| r.node_id == *node && r.reachable);
            let has_majority = 2 * replicas.iter().filter(|r| r.reachable).count() > replicas.len();
            let leader = self.leader_of(shard).filter(|node| has_majority && is_reachable(node));
            let leader = leader.unwrap_or(0);
            let status = status_of(leader, shard);
            let group_of = |range| self.raft_node.meta().shard().meta(|meta| meta.group_of(range));
            list::Shard {
                group: ShardRange::new(shard, count).map_or(0, group_of),
                shard,
                leader_node_id: leader,
                term: status.map_or(0, |status| status.term),
                messages: status.map_or(0, |status| status.messages),
                sessions: status.map_or(0, |status| status.sessions),
                replicas,
            }
        });
        v1::ListShardsResponse { shards: shards.collect() }
    }

    /// Transfers the leadership of a shard that this node leads.
    pub(crate) async fn transfer_leader(
        &self,
        request: v1::TransferLeaderRequest,
    ) -> Result<v1::TransferLeaderResponse, Status> {
        let group = self.shard_replica(request.shard);
        let group = group.ok_or_else(|| errors::unknown_shard(request.shard))?;
        let transferred = group.transfer_leader(request.to_node_id).await;
        transferred.map_err(|error| errors::from_transfer_error(&error))?;
        Ok(v1::TransferLeaderResponse {})
    }
}

/// What a node has reported of its replica of a shard.
pub(crate) fn replica_status(
    node: &v1::list_nodes_response::Node,
    shard: u32,
) -> Option<&v1::ShardStatus> {
    // A node lists its replicas in the order of their shards.
    let replicas = &node.status.as_ref()?.shards;
    replicas.get(replicas.binary_search_by_key(&shard, |status| status.shard).ok()?)
}
