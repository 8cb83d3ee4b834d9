//! The shard map, with which clients send each request straight to the leader of its shard.

use std::{sync::Arc, time::Duration};

use switchboard_api::v1;
use switchboard_engine::internal::{CellId, CellMap, MetaState, NodeInfo};
use switchboard_service::{Shutdown, grpc::out_of_service};
use tokio::sync::watch;

use super::{leaders::Leaders, replicas::Replicas};
use crate::{
    hex, limits,
    responses::{StreamSender, end_with_error, end_with_shutdown_error},
};

/// Changes within this time share one new shard map.
const SHARD_MAP_DELAY: Duration = Duration::from_millis(5);

/// Tells clients which nodes have and lead each shard.
pub(crate) struct ShardMap {
    replicas: Arc<Replicas>,
    leaders: Arc<Leaders>,
    shutdown: Shutdown,
    latest: watch::Sender<v1::ShardMapResponse>,
}

impl ShardMap {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        leaders: &Arc<Leaders>,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            leaders: leaders.clone(),
            shutdown: shutdown.clone(),
            latest: watch::Sender::default(),
        })
    }

    /// The shard map as this node knows it.
    pub(crate) fn current_shard_map(&self) -> v1::ShardMapResponse {
        let count = u32::try_from(self.replicas.shard_table().len()).unwrap_or(0);
        let placement = (0..count).map(|shard| v1::ShardInfo {
            shard,
            leader_node_id: self.find_serving_leader(shard).unwrap_or(0),
            replica_node_ids: self.leaders.replicas_of(shard),
        });
        let placement = placement.collect();
        let cluster_id = self.replicas.cluster_id().map(|id| hex(&id)).unwrap_or_default();
        let mut map = self.replicas.read_meta(|meta| v1::ShardMapResponse {
            cluster_id,
            system_id: meta.cells().map(|cells| hex(&cells.id)).unwrap_or_default(),
            is_removed: self.replicas.is_removed(),
            other_cells: meta.cells().map(list_routes).unwrap_or_default(),
            placement_version: meta.placement().version(),
            // For a moment after a doubling, the table has fewer shards than the meta state.
            shards: if count == 0 { meta.shards() } else { count },
            nodes: node_infos(meta),
            format_active: meta.format(),
            placement,
            is_unavailable: false,
        });
        if map.is_removed {
            map.nodes.retain(|node| node.node_id != self.replicas.node_id());
        }
        map
    }

    /// A leader without a majority does not name itself, because the others elect its successor.
    fn find_serving_leader(&self, shard: u32) -> Option<u64> {
        let is_cut_off =
            self.replicas.shard_replica(shard).is_some_and(|it| it.is_cut_off_leader());
        let leader = self.leaders.leader_of(shard);
        if is_cut_off { None } else { leader }
    }

    /// Publishes every change of the shard map to its watchers.
    pub(crate) async fn publish_shard_map(self: Arc<Self>) {
        let mut roles = self.replicas.raft().watch_roles();
        let mut meta_entries = self.replicas.meta().watch_applied();
        loop {
            tokio::select! {
                Ok(()) = roles.changed() => {}
                Ok(()) = meta_entries.changed() => {}
                () = self.leaders.changed() => {}
                () = tokio::time::sleep(limits::SHARD_MAP_INTERVAL) => {}
            }
            tokio::time::sleep(SHARD_MAP_DELAY).await;
            let map = self.current_shard_map();
            self.latest.send_if_modified(|published| {
                let is_changed = *published != map;
                *published = map;
                is_changed
            });
        }
    }

    /// Sends the shard map to a client at once and after each change, until `outage` resolves with a
    /// reason. Even a node that is out of service sends one map, which names the other nodes.
    pub(crate) async fn serve_shard_map(
        &self,
        maps: StreamSender<v1::WatchShardMapResponse>,
        outage: impl Future<Output = String>,
    ) {
        let mut outage = std::pin::pin!(outage);
        let token = self.shutdown.token();
        let mut changes = self.latest.subscribe();
        let mut map = self.current_shard_map();
        let mut sent = None;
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
                reason = &mut outage => {
                    return end_with_error(&maps, out_of_service(&reason, None)).await;
                }
                Ok(()) = changes.changed() => map = changes.borrow_and_update().clone(),
            }
        }
    }
}

/// The nodes that the meta group has recorded.
pub fn node_infos(meta: &MetaState) -> Vec<v1::NodeInfo> {
    let info =
        |node: &NodeInfo| v1::NodeInfo { node_id: node.node_id, address: node.address.clone() };
    meta.nodes().map(info).collect()
}

/// The other cells, with their shards and their URLs for devices.
pub(super) fn list_routes(map: &CellMap) -> Vec<v1::CellRoute> {
    if !map.is_active() {
        return Vec::new();
    }
    let routes = map.others().map(|(id, cell)| v1::CellRoute {
        name: cell.name.clone(),
        shards: list_shards_of(map, id),
        device_urls: cell.device_urls.clone(),
    });
    routes.collect()
}

/// The shards that a cell owns.
pub fn list_shards_of(map: &CellMap, cell: CellId) -> Vec<u32> {
    (0..).zip(&map.shards).filter(|(_, owner)| owner.cell == cell).map(|(shard, _)| shard).collect()
}
