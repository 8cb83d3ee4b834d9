//! What a client keeps of other cells from one shard map to the next.

use std::{
    hash::{BuildHasher as _, RandomState},
    sync::{Arc, atomic::AtomicUsize},
};

use switchboard_api::v1::CellRoute;

use super::ClientCore;
use crate::{
    Lane,
    nodes::{NodeClient, OtherCell, ShardRoutes},
};

struct KnownCell {
    name: String,
    nodes: Vec<Arc<NodeClient>>,
    current: Arc<AtomicUsize>,
}

/// In the order of their lanes.
#[derive(Default)]
pub(super) struct KnownCells(Vec<KnownCell>);

impl KnownCells {
    /// Adds a cell to `routes`. It keeps its lane and its connections.
    pub(super) fn add_to(
        &mut self,
        routes: &mut ShardRoutes,
        route: &CellRoute,
        core: &ClientCore,
    ) {
        let index = self.0.iter().position(|it| it.name == route.name).unwrap_or_else(|| {
            // A random node, so that the nodes share the work of forwarding.
            let first = RandomState::new().hash_one(&route.name) as usize % routes.nodes().len();
            let (name, current) = (route.name.clone(), Arc::new(first.into()));
            self.0.push(KnownCell { name, nodes: Vec::new(), current });
            self.0.len() - 1
        });
        let (known, lane) = (&mut self.0[index], Lane::other(index));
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
        let (nodes, current) = (known.nodes.clone(), known.current.clone());
        routes.add_cell(OtherCell { route: Arc::new(route.clone()), lane, nodes, current });
    }
}
