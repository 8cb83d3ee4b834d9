//! The cell and the lane of a user.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use switchboard_api::v1;
use tokio::sync::watch;

use super::Client;
use crate::lane::Lane;

/// The cell in which a user lives.
impl Client {
    /// The cell that owns the user's shard. `None` if this client's cluster owns it, and until the
    /// first shard map has arrived.
    #[must_use]
    pub fn other_cell_of(&self, user: &[u8]) -> Option<Arc<v1::CellRoute>> {
        self.core.routes().other_cell_of(user).map(|cell| cell.route.clone())
    }

    /// Whether the shard map names other cells.
    #[must_use]
    pub fn has_other_cells(&self) -> bool {
        self.core.has_other_cells.load(Ordering::Relaxed)
    }

    /// The lane of the user's requests. It changes when the user's shard moves to another cell, and as
    /// after a change of the leader, a later call may then overtake one that is in flight.
    #[must_use]
    pub fn lane_of(&self, user: &[u8]) -> Lane {
        if self.has_other_cells() { self.core.routes().lane_of(user) } else { Lane::HOME }
    }

    /// The lane of a message: that of the recipient, unless only the copy for the user `copy_to` leaves
    /// this cell.
    #[must_use]
    pub fn lane_of_message(&self, to: &[u8], copy_to: Option<&[u8]>) -> Lane {
        match (self.lane_of(to), copy_to) {
            (Lane::HOME, Some(sender)) => self.lane_of(sender),
            (lane, _) => lane,
        }
    }

    /// Groups items by lane, in their order. A call returns when its slowest item does, so make one call
    /// for each group.
    pub fn by_lane<T>(
        &self,
        items: impl IntoIterator<Item = T>,
        user: impl Fn(&T) -> &[u8],
    ) -> BTreeMap<Lane, Vec<T>> {
        let routes = self.core.routes();
        let mut groups = BTreeMap::<Lane, Vec<T>>::new();
        for item in items {
            groups.entry(routes.lane_of(user(&item))).or_default().push(item);
        }
        groups
    }

    /// Subscribes to the shard map, which is `None` until a node has sent it. When a change is
    /// announced, [`Client::other_cell_of`] already knows it.
    #[must_use]
    pub fn watch_shard_map(&self) -> watch::Receiver<Option<v1::ShardMapResponse>> {
        self.core.shard_map()
    }
}
