//! Keeps the shard map up to date.

use std::{
    collections::HashMap,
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
    lane::Lane,
    nodes::{NodeClient, OtherCell, ShardRoutes},
    observed_health::ObservedHealth,
};

/// The state of the one task that changes the routes of a client.
pub(super) struct ShardMapWatcher {
    core: Arc<ClientCore>,
    /// The seeds and the nodes of the shard map, by address, so that a new map keeps existing
    /// connections.
    nodes: HashMap<String, Arc<NodeClient>>,
    cells: KnownCells,
    /// The node that has sent the latest shard map.
    source: Option<Arc<NodeClient>>,
}

impl ShardMapWatcher {
    pub(super) fn new(core: Arc<ClientCore>, seeds: HashMap<String, Arc<NodeClient>>) -> Self {
        Self { core, nodes: seeds, cells: KnownCells::default(), source: None }
    }

    /// Watches the shard map on one node, and moves to the next node when the watch ends. Never
    /// returns.
    pub(super) async fn run(&mut self) {
        let mut backoff = self.core.backoff();
        for attempt in 0..=usize::MAX {
            let node = self.core.routes().any(attempt).clone();
            match self.watch_at(&node).await {
                Ok(has_received) => {
                    if has_received {
                        backoff.reset();
                    }
                }
                Err(status) => {
                    node.health.note_failure(&status);
                    self.core.guard.recheck_wrong_addresses();
                    debug!(node = node.health.address(), %status, "shard map watch failed");
                }
            }
            sleep(backoff.next()).await;
            self.route_by_latest_map();
        }
    }

    /// Watches until the stream ends or a refresh is requested. Returns whether a map was received.
    async fn watch_at(&mut self, node: &Arc<NodeClient>) -> Result<bool, Status> {
        let mut cluster = node.cluster();
        let opening = cluster.watch_shard_map(WatchShardMapRequest {});
        let Ok(opened) = timeout(self.core.options.connect_timeout, opening).await else {
            return Err(Status::deadline_exceeded("no answer to WatchShardMap"));
        };
        let mut stream = opened?.into_inner();
        let mut choice_changes = self.core.guard.watch_choice();
        let mut has_received = false;
        loop {
            let message = tokio::select! {
                message = stream.message() => message?,
                () = self.core.refresh.notified(), if has_received => return Ok(true),
                Ok(()) = choice_changes.changed(), if has_received => {
                    self.route_by_latest_map();
                    continue;
                }
            };
            let Some(response) = message else { return Ok(has_received) };
            let Some(map) = response.map else { continue };
            // A node without a cluster may wait for an operator, as after the loss of its disk.
            // Another node may have the map.
            if map.shards == 0 && self.core.seeds.len() > 1 {
                return Ok(has_received);
            }
            if let Err(reason) = self.core.guard.check_map(node.health.address(), &map).await {
                debug!(node = node.health.address(), reason, "shard map refused");
                node.health.avoid();
                return Ok(false);
            }
            if map.is_removed {
                node.health.avoid();
                // Its outdated map serves only to find the first member.
                if self.source.is_none() {
                    self.adopt(&map, node);
                }
                return Ok(false);
            }
            if !has_received {
                node.health.mark_reachable();
            }
            has_received = true;
            if self.adopt(&map, node) {
                self.source = Some(node.clone());
                self.core.shard_map.send_replace(Some(map));
            }
        }
    }

    /// Builds the routes again, because other seeds may be skipped now.
    fn route_by_latest_map(&mut self) {
        let latest = self.core.shard_map.borrow().clone();
        if let Some((map, source)) = latest.zip(self.source.clone()) {
            self.route_by(&map, &source);
        }
    }

    /// Returns false if the map has no routes.
    fn adopt(&mut self, map: &ShardMapResponse, source: &NodeClient) -> bool {
        if map.shards == 0 {
            // The node has not joined a cluster yet.
            return false;
        }
        if !map.shards.is_power_of_two() {
            warn!(shards = map.shards, "shard map ignored: shard count is not a power of two");
            return false;
        }
        self.route_by(map, source);
        let routes = self.core.routes();
        let addresses = routes.nodes().iter().map(|node| node.health.address());
        let members = addresses.filter(|address| lists_address(map, address));
        self.core.guard.follow_map(map, members.map(str::to_owned).collect());
        true
    }

    fn route_by(&mut self, map: &ShardMapResponse, source: &NodeClient) {
        let core = self.core.clone();
        let is_skipped = |address: &str| core.guard.is_skipped(address);
        // After a change of the cluster, these addresses lead to its first map.
        let mut entry_nodes = core.seeds.clone();
        for address in core.guard.list_successor_addresses(map) {
            entry_nodes.extend(self.find_or_add_node(&address));
        }
        let mut routes = ShardRoutes::new(map, &entry_nodes, is_skipped, |address| {
            self.find_or_add_node(address)
        });
        routes.avoid_for_unknown_leaders(map, source);
        self.nodes.retain(|address, _| {
            lists_address(map, address)
                || entry_nodes.iter().any(|node| node.health.address() == address)
        });
        for route in &map.other_cells {
            self.cells.add_to(&mut routes, route, &core);
        }
        core.has_other_cells.store(routes.has_other_cells(), Ordering::Relaxed);
        core.routes.store(Arc::new(routes));
    }

    /// Returns `None` for an invalid address. A client inside a node adds no other node.
    fn find_or_add_node(&mut self, address: &str) -> Option<Arc<NodeClient>> {
        if let Some(node) = self.nodes.get(address) {
            return Some(node.clone());
        }
        let core = &self.core;
        if core.options.own_node.is_some() {
            return None;
        }
        let health = ObservedHealth::new(address.to_owned(), core.refresh.clone());
        match NodeClient::new(health, Lane::HOME, &core.options, &core.guard, &core.stop) {
            Ok(node) => {
                let node = Arc::new(node);
                self.nodes.insert(address.to_owned(), node.clone());
                Some(node)
            }
            Err(error) => {
                warn!(address, %error, "node of the shard map ignored: invalid address");
                None
            }
        }
    }
}

pub(crate) fn lists_address(map: &ShardMapResponse, address: &str) -> bool {
    map.nodes.iter().any(|node| node.address == address)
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
        let index = self.find_or_add(&route.name, routes.nodes().len());
        let cell = &mut self.0[index];
        let lane = Lane::other(index);
        let mut nodes = Vec::new();
        for home_node in routes.nodes() {
            let address = home_node.health.address();
            if let Some(node) = cell.nodes.iter().find(|node| node.health.address() == address) {
                nodes.push(node.clone());
                continue;
            }
            let health = ObservedHealth::in_other_lane(&home_node.health);
            // This cannot fail, because the home lane has accepted the same address.
            if let Ok(node) = NodeClient::new(health, lane, &core.options, &core.guard, &core.stop)
            {
                nodes.push(Arc::new(node));
            }
        }
        cell.nodes = nodes.clone();
        let current = cell.current.clone();
        routes.add_cell(OtherCell { route: Arc::new(route.clone()), lane, nodes, current });
    }

    /// Returns the index of the cell.
    fn find_or_add(&mut self, name: &str, node_count: usize) -> usize {
        if let Some(index) = self.0.iter().position(|cell| cell.name == name) {
            return index;
        }
        // A random node, so that the nodes share the work of forwarding.
        let first = RandomState::new().hash_one(name) as usize % node_count;
        let current = Arc::new(AtomicUsize::new(first));
        self.0.push(KnownCell { name: name.to_owned(), nodes: Vec::new(), current });
        self.0.len() - 1
    }
}
