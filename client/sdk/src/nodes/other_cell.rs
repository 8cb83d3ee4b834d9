//! The nodes through which a client reaches another cell.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering},
};

use switchboard_api::v1::CellRoute;

use super::NodeClient;
use crate::Lane;

pub(crate) struct OtherCell {
    pub(crate) route: Arc<CellRoute>,
    pub(crate) lane: Lane,
    /// The nodes of the client's own cluster, with connections for this lane alone. Never empty.
    pub(crate) nodes: Vec<Arc<NodeClient>>,
    /// The position of the node in use. Any node forwards, so the lane stays with one until it fails.
    pub(crate) current: Arc<AtomicUsize>,
}

impl OtherCell {
    pub(super) fn node(&self, attempt: usize) -> &Arc<NodeClient> {
        let (count, current) = (self.nodes.len(), self.current.load(Ordering::Relaxed));
        let mut positions = (current..current + count).map(|position| position % count);
        let found = positions.find(|it| !self.nodes[*it].health.is_avoided()).unwrap_or(current);
        if found != current {
            self.current.store(found, Ordering::Relaxed);
        }
        // An attempt that has moved on from an avoided node needs no further step.
        &self.nodes[(found + if found == current { attempt } else { 0 }) % count]
    }
}
