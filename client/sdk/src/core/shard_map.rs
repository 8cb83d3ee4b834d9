//! Keeps the shard map up to date.

use std::sync::{Arc, atomic::Ordering};

use switchboard_api::v1::{ShardMapResponse, WatchShardMapRequest};
use tokio::time::{sleep, timeout};
use tonic::Status;
use tracing::{debug, warn};

use super::{ClientCore, known_cells::KnownCells};
use crate::{
    Lane,
    nodes::{NodeClient, ShardRoutes},
};

impl ClientCore {
    /// Watches the shard map on one node, and moves to the next node when the watch ends. Never
    /// returns.
    pub(super) async fn keep_shard_map_current(&self) {
        let (mut backoff, mut cells) = (self.backoff(), KnownCells::default());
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
                            self.adopt_shard_map(map, cells);
                        }
                    }
                    None => return Ok(received),
                },
                () = self.refresh.notified(), if received => return Ok(received),
            }
        }
    }

    fn adopt_shard_map(&self, map: ShardMapResponse, cells: &mut KnownCells) {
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
        *self.routes.write() = Arc::new(routes);
        self.shard_map.send_replace(Some(map));
    }
}
