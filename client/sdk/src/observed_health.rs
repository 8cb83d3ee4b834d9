//! Records whether a node was reachable recently.

use std::pin::pin;
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

use crate::limits::NODE_AVOIDED_FOR;

/// The health of one node, which all connections to this node share. A node that failed is avoided
/// for a second if there are other nodes, and then tried again.
pub(crate) struct ObservedHealth {
    address: String,
    start: Instant,
    /// Milliseconds since `start`.
    avoided_until_ms: AtomicU64,
    /// Notifies the task that watches the shard map.
    refresh: Arc<Notify>,
}

impl ObservedHealth {
    pub(crate) fn new(address: String, refresh: Arc<Notify>) -> Self {
        Self { address, start: Instant::now(), avoided_until_ms: AtomicU64::new(0), refresh }
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    pub(crate) fn mark_reachable(&self) {
        self.avoided_until_ms.store(0, Ordering::Relaxed);
    }

    pub(crate) fn avoid(&self) {
        let until = self.now_ms() + NODE_AVOIDED_FOR.as_millis() as u64;
        self.avoided_until_ms.store(until, Ordering::Relaxed);
    }

    /// Avoids the node until `attempt` has ended.
    pub(crate) async fn avoid_during<T>(&self, attempt: impl Future<Output = T>) -> T {
        let mut attempt = pin!(attempt);
        loop {
            self.avoid();
            if let Ok(result) = timeout(NODE_AVOIDED_FOR / 2, &mut attempt).await {
                return result;
            }
        }
    }

    pub(crate) fn is_avoided(&self) -> bool {
        let until_ms = self.avoided_until_ms.load(Ordering::Relaxed);
        until_ms > 0 && self.now_ms() < until_ms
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

    fn now_ms(&self) -> u64 {
        self.start.elapsed().as_millis() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_node_is_avoided_for_a_while_or_until_it_is_reached() {
        let health = ObservedHealth::new("127.0.0.1:1".into(), Arc::new(Notify::new()));
        assert!(!health.is_avoided());
        health.avoid();
        assert!(health.is_avoided());
        health.mark_reachable();
        assert!(!health.is_avoided());
        health.avoid();
        tokio::time::advance(NODE_AVOIDED_FOR).await;
        assert!(!health.is_avoided());
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_stays_avoided_while_an_attempt_to_reach_it_hangs() {
        let health = ObservedHealth::new("127.0.0.1:1".into(), Arc::new(Notify::new()));
        let attempt = async {
            tokio::time::sleep(3 * NODE_AVOIDED_FOR).await;
            health.is_avoided()
        };
        assert!(health.avoid_during(attempt).await);
    }
}
