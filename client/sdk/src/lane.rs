//! Lanes keep the traffic for different cells apart, so that a slow or lost cell delays no other.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::RwLock;

/// The way to one cell. Each lane has its own connections to the nodes of the client's cluster, which
/// forward its requests, and its own queues and retry budget. A cell keeps its lane while the client lives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct Lane(usize);

impl Lane {
    /// The lane of the client's own cluster.
    pub const HOME: Self = Self(0);

    /// The lane of the `index`th other cell that the client has heard of.
    #[must_use]
    pub const fn other(index: usize) -> Self {
        Self(index.saturating_add(1))
    }
}

/// One value for each lane, such as a queue or a limit. Those of other cells are made at their first use.
#[non_exhaustive]
pub struct PerLane<T> {
    home: Arc<T>,
    /// Locked for writing only to add a lane.
    others: RwLock<BTreeMap<Lane, Arc<T>>>,
    make: Box<dyn Fn(Lane) -> T + Send + Sync>,
}

impl<T> PerLane<T> {
    /// Calls `make` for [`Lane::HOME`] at once.
    pub fn new(make: impl Fn(Lane) -> T + Send + Sync + 'static) -> Self {
        Self { home: Arc::new(make(Lane::HOME)), others: RwLock::default(), make: Box::new(make) }
    }

    /// Takes no lock for [`Lane::HOME`].
    pub fn get(&self, lane: Lane) -> Arc<T> {
        if lane == Lane::HOME {
            return self.home.clone();
        }
        let known = self.others.read().get(&lane).cloned();
        known.unwrap_or_else(|| {
            self.others.write().entry(lane).or_insert_with(|| Arc::new((self.make)(lane))).clone()
        })
    }
}

impl<T> std::fmt::Debug for PerLane<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PerLane").finish_non_exhaustive()
    }
}
