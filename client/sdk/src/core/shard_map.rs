//! Keeps the shard map up to date.

use std::{
    hash::{BuildHasher as _, RandomState},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use switchboard_api::v1::{CellRoute, ShardMapResponse, WatchShardMapRequest};
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::{debug, warn};

use super::ClientCore;
use crate::{
    Lane,
    nodes::{NodeClient, OtherCell, ShardRoutes},
};

impl ClientCore {
    /// Watches the shard map on one node, and moves to the next node when the watch ends. Never
    /// returns.
    pub(super) async fn keep_shard_map_current(&self) {
        let mut backoff = self.backoff();
        let mut cells = KnownCells::default();
        for attempt in 0.. {
            let node = self.routes().any(attempt).clone();
            match self.watch_shard_map(&node, &mut cells).await {
                Ok(received) => {
                    if received {
                        backoff.reset();
                    }
                }
                Err(status) => {
                    debug!(node = node.health.address(), %status, "shard map watch failed");
                }
            }
            sleep(backoff.next()).await;
        }
    }

    /// Watches until the stream ends or a refresh is requested. Returns whether a map was received.
    async fn watch_shard_map(
        &self,
        node: &NodeClient,
        cells: &mut KnownCells,
    ) -> Result<bool, Status> {
        let mut cluster = node.cluster();
        let opening = cluster.watch_shard_map(WatchShardMapRequest {});
        let Ok(opened) = timeout(self.options.connect_timeout, opening).await else {
            node.health.avoid();
            return Err(Status::deadline_exceeded("no answer to WatchShardMap"));
        };
        let mut stream = opened?.into_inner();
        let mut received = false;
        loop {
            tokio::select! {
                message = stream.message() => match message? {
                    Some(response) => {
                        if let Some(map) = response.map {
                            // A node without a cluster may wait for an operator, as after the loss
                            // of its disk. Another node may have the map.
                            if map.shards == 0 && self.seeds.len() > 1 {
                                return Ok(received);
                            }
                            received = true;
                            self.adopt_shard_map(map, node, cells);
                        }
                    }
                    None => return Ok(received),
                },
                () = self.refresh.notified(), if received => return Ok(received),
            }
        }
    }

    fn adopt_shard_map(&self, map: ShardMapResponse, source: &NodeClient, cells: &mut KnownCells) {
        if map.shards == 0 {
            // The node has not joined a cluster yet.
            return;
        }
        if !map.shards.is_power_of_two() {
            warn!(shards = map.shards, "shard map ignored: shard count is not a power of two");
            return;
        }
        let mut nodes = self.nodes.lock();
        let mut routes = ShardRoutes::new(&map, &self.seeds, |address| {
            if let Some(node) = nodes.get(address) {
                return Some(node.clone());
            }
            if self.options.own_node.is_some() {
                return None;
            }
            match NodeClient::new(
                address,
                Lane::HOME,
                &self.options,
                self.refresh.clone(),
                &self.stop,
            ) {
                Ok(node) => {
                    let node = Arc::new(node);
                    nodes.insert(address.to_owned(), node.clone());
                    Some(node)
                }
                Err(error) => {
                    warn!(address, %error, "node of the shard map ignored: invalid address");
                    None
                }
            }
        });
        routes.avoid_for_unknown_leaders(&map, source);
        let seeds = &self.seeds;
        nodes.retain(|address, _| {
            map.nodes.iter().any(|info| info.address == *address)
                || seeds.iter().any(|seed| seed.health.address() == address)
        });
        drop(nodes);
        for route in &map.other_cells {
            cells.add_to(&mut routes, route, self);
        }
        self.has_other_cells.store(routes.has_other_cells(), Ordering::Relaxed);
        self.routes.store(Arc::new(routes));
        self.shard_map.send_replace(Some(map));
    }
}

struct KnownCell {
    name: String,
    nodes: Vec<Arc<NodeClient>>,
    current: Arc<AtomicUsize>,
}

/// What a client keeps of other cells from one shard map to the next, in the order of their lanes.
#[derive(Default)]
struct KnownCells(Vec<KnownCell>);

impl KnownCells {
    /// Adds a cell to `routes`. The cell keeps its lane and its connections.
    fn add_to(&mut self, routes: &mut ShardRoutes, route: &CellRoute, core: &ClientCore) {
        let index = self.0.iter().position(|it| it.name == route.name).unwrap_or_else(|| {
            // A random node, so that the nodes share the work of forwarding.
            let first = RandomState::new().hash_one(&route.name) as usize % routes.nodes().len();
            let name = route.name.clone();
            let current = Arc::new(first.into());
            self.0.push(KnownCell { name, nodes: Vec::new(), current });
            self.0.len() - 1
        });
        let known = &mut self.0[index];
        let lane = Lane::other(index);
        let in_lane = |home: &Arc<NodeClient>| {
            let address = home.health.address();
            known.nodes.iter().find(|it| it.health.address() == address).cloned().or_else(|| {
                // A failure in this lane says nothing about leaders, so it asks for no shard map.
                let node =
                    NodeClient::new(address, lane, &core.options, Arc::default(), &core.stop);
                node.ok().map(Arc::new)
            })
        };
        // No node is left out, because the home lane has accepted the same addresses.
        known.nodes = routes.nodes().iter().filter_map(in_lane).collect();
        let nodes = known.nodes.clone();
        let current = known.current.clone();
        routes.add_cell(OtherCell { route: Arc::new(route.clone()), lane, nodes, current });
    }
}
