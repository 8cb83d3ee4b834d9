//! Records whether a node answers.

use std::{
    error::Error as _,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
};

use parking_lot::Mutex;
use switchboard_engine::internal::planted::PlantedBug;
use tokio::{sync::Notify, time::Instant};
use tonic::{Code, Status};

use crate::error;

/// A client keeps asking a node that it cannot reach.
const UNREACHABLE_NODE_NOT_AVOIDED: PlantedBug = PlantedBug("unreachable-node-not-avoided");

/// How well a node has answered. A call goes to one of the nodes with the lowest value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reachability {
    Available,
    /// The node was slow, or has refused to serve.
    Troubled,
    /// A connection to the node has failed.
    Unreachable,
}

impl Reachability {
    /// What a failed call says about its node. `Available` if the status is an ordinary answer.
    pub(crate) fn shown_by(status: &Status) -> Self {
        // Only a status that comes from the connection has a source.
        if status.source().is_some() {
            Self::Unreachable
        } else if status.code() == Code::DeadlineExceeded || error::is_dismissal(status) {
            Self::Troubled
        } else {
            Self::Available
        }
    }
}

/// The health of one node, which all connections of a lane share. After a failure, the node is
/// *avoided* until a call or a probe gets an answer from it.
pub(crate) struct ObservedHealth {
    address: String,
    /// A [`Reachability`].
    reachability: AtomicU8,
    /// The same node in the home lane. A node that is unreachable there is unreachable in all lanes.
    home: Option<Arc<Self>>,
    /// When the node has last dropped calls that another node could answer. Only failed calls lock it.
    dropped_calls_at: Mutex<Option<Instant>>,
    /// Notifies the task that probes the node.
    avoided: Notify,
    /// Notifies the task that watches the shard map.
    refresh: Arc<Notify>,
}

impl ObservedHealth {
    pub(crate) fn new(address: String, refresh: Arc<Notify>) -> Self {
        Self {
            address,
            reachability: AtomicU8::new(Reachability::Available as u8),
            home: None,
            dropped_calls_at: Mutex::default(),
            avoided: Notify::new(),
            refresh,
        }
    }

    /// A failure in the lane of another cell says nothing about leaders, so it asks for no shard map.
    pub(crate) fn in_other_lane(home: &Arc<Self>) -> Self {
        Self { home: Some(home.clone()), ..Self::new(home.address.clone(), Arc::default()) }
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    pub(crate) fn reachability(&self) -> Reachability {
        match &self.home {
            Some(home) if home.is_unreachable() => Reachability::Unreachable,
            _ => self.reachability_in_lane(),
        }
    }

    pub(crate) fn reachability_in_lane(&self) -> Reachability {
        match self.reachability.load(Ordering::Relaxed) {
            0 => Reachability::Available,
            1 => Reachability::Troubled,
            _ if UNREACHABLE_NODE_NOT_AVOIDED.is_planted() => Reachability::Available,
            _ => Reachability::Unreachable,
        }
    }

    pub(crate) fn is_avoided(&self) -> bool {
        self.reachability() != Reachability::Available
    }

    pub(crate) fn is_unreachable(&self) -> bool {
        self.reachability() == Reachability::Unreachable
    }

    pub(crate) fn has_dropped_calls_since(&self, time: Instant) -> bool {
        self.dropped_calls_at.lock().is_some_and(|dropped_at| dropped_at >= time)
    }

    pub(crate) fn mark_reachable(&self) {
        self.set_reachability(Reachability::Available);
    }

    pub(crate) fn set_reachability(&self, reachability: Reachability) {
        self.reachability.store(reachability as u8, Ordering::Relaxed);
    }

    /// Avoids the node if `status` shows a fault of the node or of the connection to it.
    pub(crate) fn note_failure(&self, status: &Status) {
        let reachability = Reachability::shown_by(status);
        if reachability == Reachability::Available {
            return;
        }
        if reachability == Reachability::Unreachable || error::is_dismissal(status) {
            *self.dropped_calls_at.lock() = Some(Instant::now());
        }
        self.degrade(reachability);
    }

    pub(crate) fn avoid(&self) {
        self.degrade(Reachability::Troubled);
    }

    fn degrade(&self, reachability: Reachability) {
        self.reachability.fetch_max(reachability as u8, Ordering::Relaxed);
        self.avoided.notify_one();
    }

    /// Only one task may wait.
    pub(crate) async fn wait_until_avoided(&self) {
        while self.reachability_in_lane() == Reachability::Available {
            self.avoided.notified().await;
        }
    }

    /// Asks for a new shard map, because this node may not lead its shards any more.
    pub(crate) fn refresh_shard_map(&self) {
        self.refresh.notify_one();
    }

    /// Call this when the node does not answer: other nodes may soon lead its shards.
    pub(crate) fn avoid_and_refresh_shard_map(&self) {
        self.avoid();
        self.refresh_shard_map();
    }
}

#[cfg(test)]
pub(crate) fn broken_connection() -> Status {
    Status::from_error(std::io::Error::from(std::io::ErrorKind::ConnectionReset).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn new_health() -> Arc<ObservedHealth> {
        Arc::new(ObservedHealth::new("node:1".into(), Arc::default()))
    }

    #[test]
    fn only_faults_of_the_node_or_its_connection_count_and_the_worst_one_lasts() {
        let health = new_health();
        health.note_failure(&Status::unavailable("no leader"));
        assert_eq!(health.reachability(), Reachability::Available);
        health.note_failure(&Status::deadline_exceeded("no answer"));
        assert_eq!(health.reachability(), Reachability::Troubled);
        health.note_failure(&broken_connection());
        health.avoid();
        assert_eq!(health.reachability(), Reachability::Unreachable);
        health.mark_reachable();
        assert_eq!(health.reachability(), Reachability::Available);
    }

    #[test]
    fn other_lanes_avoid_a_node_that_is_unreachable_but_not_one_that_is_slow() {
        let home = new_health();
        let other = ObservedHealth::in_other_lane(&home);
        home.avoid();
        assert!(!other.is_avoided());
        home.note_failure(&broken_connection());
        assert!(other.is_unreachable());
        home.mark_reachable();
        other.note_failure(&broken_connection());
        assert!(!home.is_avoided());
    }
}
