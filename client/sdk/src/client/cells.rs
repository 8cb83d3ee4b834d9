//! The cell in which a user lives.

use std::sync::Arc;

use switchboard_api::v1;
use tokio::sync::watch;

use super::Client;

impl Client {
    /// The cell that owns the user's shard. `None` if this client's cluster owns it, and until the
    /// first shard map has arrived.
    #[must_use]
    pub fn other_cell_of(&self, user: &[u8]) -> Option<Arc<v1::CellRoute>> {
        self.core.routes().other_cell_of(user).cloned()
    }

    /// Subscribes to the shard map, which is `None` until a node has sent it. When a change is
    /// announced, [`Client::other_cell_of`] already knows it.
    #[must_use]
    pub fn watch_shard_map(&self) -> watch::Receiver<Option<v1::ShardMapResponse>> {
        self.core.shard_map()
    }
}
