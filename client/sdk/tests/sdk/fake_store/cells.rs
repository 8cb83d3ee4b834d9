//! Two other cells, to which the store pretends to forward. Requests for the far one can hang.

use std::sync::atomic::{AtomicBool, Ordering};

use switchboard_api::{
    shard_of,
    v1::{CellRoute, DeviceRef},
};
use tokio::sync::watch;

pub(crate) const HOME_SHARD: u32 = 0;
pub(crate) const THIRD_SHARD: u32 = 2;
pub(crate) const FAR_SHARD: u32 = 3;

pub(crate) fn user_in(shard: u32, index: usize) -> String {
    let users = (0..).map(|n| format!("user-{n}"));
    users.filter(|user| shard_of(user.as_bytes(), 4) == shard).nth(index).unwrap()
}

#[derive(Default)]
pub(crate) struct FakeCells {
    exist: AtomicBool,
    /// An enqueue or a claim with any user of the far cell waits, and so does the rest of its stream.
    is_far_hanging: watch::Sender<bool>,
    hanging_requests: watch::Sender<usize>,
    /// Locate fails for the users of the far cell.
    is_far_lost: AtomicBool,
}

impl FakeCells {
    /// Call this before a client connects.
    pub(crate) fn add_with_far_hanging(&self) {
        self.exist.store(true, Ordering::Relaxed);
        self.is_far_hanging.send_replace(true);
    }

    pub(crate) fn lose_far(&self) {
        self.is_far_lost.store(true, Ordering::Relaxed);
    }

    pub(crate) fn heal(&self) {
        self.is_far_lost.store(false, Ordering::Relaxed);
        self.is_far_hanging.send_replace(false);
    }

    pub(crate) async fn wait_for_hanging_requests(&self, count: usize) {
        self.hanging_requests.subscribe().wait_for(|hanging| *hanging >= count).await.unwrap();
    }

    pub(super) fn routes(&self) -> Vec<CellRoute> {
        let route = |(name, shard): (&str, _)| CellRoute {
            name: name.into(),
            shards: vec![shard],
            ..<_>::default()
        };
        let routes = [("third", THIRD_SHARD), ("far", FAR_SHARD)].map(route);
        if self.exist.load(Ordering::Relaxed) { routes.into() } else { Vec::new() }
    }

    pub(super) fn is_lost(&self, user: &[u8]) -> bool {
        self.is_far_lost.load(Ordering::Relaxed) && shard_of(user, 4) == FAR_SHARD
    }

    pub(super) async fn forward<T>(&self, items: &[T], device: fn(&T) -> &Option<DeviceRef>) {
        let is_far = items.iter().flat_map(device).any(|it| shard_of(&it.user, 4) == FAR_SHARD);
        if is_far && *self.is_far_hanging.borrow() {
            self.hanging_requests.send_modify(|count| *count += 1);
            self.is_far_hanging.subscribe().wait_for(|is_hanging| !is_hanging).await.unwrap();
        }
    }
}
