//! `shard compare` checks whether all replicas of a shard have the same state.
//!
//! Two replicas can be compared only at the same log index. Under load, they seldom have the same
//! index, so they are asked repeatedly.

use std::sync::Arc;

use futures::future::join_all;
use switchboard_api::v1::{
    self,
    compare_replicas_response::{Outcome, Replica, Shard},
};
use switchboard_engine::internal::budget::Urgency;
use switchboard_node::{Forwarder, Leaders, Replicas, hex};
use switchboard_raft::NodeId;
use tonic::{Code, Status};

use crate::{errors, limits};

/// Compares the replicas of shards by the hashes of their states.
pub(crate) struct ReplicaComparison {
    replicas: Arc<Replicas>,
    leaders: Arc<Leaders>,
    forwarder: Arc<Forwarder>,
}

impl ReplicaComparison {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        leaders: &Arc<Leaders>,
        forwarder: &Arc<Forwarder>,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            leaders: leaders.clone(),
            forwarder: forwarder.clone(),
        })
    }

    /// Compares the replicas of the named shards, one shard after the other. If the request names
    /// none, compares all shards.
    pub(crate) async fn compare_replicas(
        &self,
        request: v1::CompareReplicasRequest,
    ) -> Result<v1::CompareReplicasResponse, Status> {
        self.replicas.check_initialized()?;
        request.shards.iter().try_for_each(|shard| self.replicas.check_own_shard(*shard))?;
        let selected =
            if request.shards.is_empty() { self.replicas.own_shards() } else { request.shards };
        let mut shards = Vec::new();
        for shard in selected {
            let nodes = || self.leaders.replicas_of(shard);
            let (outcome, replicas) =
                compare(nodes, |node| self.query_replica_hash(node, shard)).await;
            shards.push(Shard { shard, outcome: outcome.into(), replicas });
        }
        Ok(v1::CompareReplicasResponse { shards })
    }

    async fn query_replica_hash(&self, node_id: NodeId, shard: u32) -> Replica {
        let response = self
            .forwarder
            .ask_node(node_id, v1::StateHashRequest { shard }, |it| self.compute_state_hash(it))
            .await;
        // Any other error means that the node answers but has no replica: the shard has moved.
        let unreachable = response.as_ref().is_err_and(|status| status.code() == Code::Unavailable);
        let v1::StateHashResponse { index, hash } = response.unwrap_or_default();
        Replica { node_id, index, hash: hex(&hash), unreachable }
    }

    /// Hashes the state of this node's replica.
    pub(crate) async fn compute_state_hash(
        &self,
        request: v1::StateHashRequest,
    ) -> Result<v1::StateHashResponse, Status> {
        let group = self.replicas.shard_replica(request.shard);
        let group = group.ok_or_else(|| errors::unknown_shard(request.shard))?;
        let shard = group.shard().clone();
        // Hashing reads the whole state, so it runs on a blocking thread.
        let hashed = tokio::task::spawn_blocking(move || {
            // The caller has a timeout.
            let _job = shard.begin_job(Urgency::High);
            shard.state_hash()
        })
        .await;
        let (log_id, hash) = hashed.map_err(|error| errors::internal(error.to_string()))?;
        // The hash covers the checksums of bodies, and not their bytes. A damaged replica must differ
        // all the same, also from another damaged one.
        let damage = if group.shard().is_damaged() { self.replicas.node_id() } else { 0 };
        let hash = (hash ^ u128::from(damage)).to_be_bytes().to_vec().into();
        Ok(v1::StateHashResponse { index: log_id.index, hash })
    }
}

/// Asks all replicas for their hashes until the reachable ones have the same index. `nodes` is
/// called for each attempt, because the shard may move meanwhile.
async fn compare<F: Future<Output = Replica>>(
    nodes: impl Fn() -> Vec<NodeId>,
    hash: impl Fn(NodeId) -> F,
) -> (Outcome, Vec<Replica>) {
    let mut tries = 0;
    loop {
        let replicas = join_all(nodes().into_iter().map(&hash)).await;
        let (unreachable, reachable): (Vec<_>, Vec<_>) =
            replicas.iter().partition(|replica| replica.unreachable);
        let outcome = compare_hashes(&reachable);
        tries += 1;
        let is_final = outcome != Outcome::Unknown || reachable.is_empty();
        if is_final || tries == limits::COMPARE_TRIES_MAX {
            // The unreachable replicas may still differ.
            let is_partial = outcome == Outcome::Equal && !unreachable.is_empty();
            return (if is_partial { Outcome::Unknown } else { outcome }, replicas);
        }
        tokio::time::sleep(limits::COMPARE_PAUSE).await;
    }
}

/// Compares the replicas' hashes. Returns `Unknown` if they were taken at different log indexes.
fn compare_hashes(replicas: &[&Replica]) -> Outcome {
    let Some(first) = replicas.first().filter(|first| first.index > 0) else {
        return Outcome::Unknown;
    };
    if replicas.iter().any(|replica| replica.index != first.index) {
        Outcome::Unknown
    } else if replicas.iter().all(|replica| replica.hash == first.hash) {
        Outcome::Equal
    } else {
        Outcome::Different
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    fn replica(node_id: NodeId, index: u64, hash: &str) -> Replica {
        Replica { node_id, index, hash: hash.into(), unreachable: false }
    }

    #[tokio::test]
    async fn an_unreachable_replica_is_reported_without_retries() {
        let calls = Cell::new(0);
        let hash = async |node_id| {
            calls.set(calls.get() + 1);
            match node_id {
                2 => Replica { unreachable: true, ..replica(2, 0, "") },
                3 => replica(3, 61, "ab"),
                _ => replica(node_id, 61, "aa"),
            }
        };
        let (outcome, replicas) = compare(|| vec![1, 2], hash).await;
        assert_eq!((outcome, calls.get()), (Outcome::Unknown, 2));
        assert!(replicas[1].unreachable && !replicas[0].unreachable);
        let (outcome, _) = compare(|| vec![1, 2, 3], hash).await;
        assert_eq!(outcome, Outcome::Different, "the reachable replicas differ");
        assert_eq!(compare(|| vec![2], hash).await.0, Outcome::Unknown);
    }

    #[tokio::test]
    async fn a_comparison_follows_a_shard_that_moves_meanwhile() {
        let has_moved = Cell::new(false);
        let nodes = || if has_moved.get() { vec![2, 3, 4] } else { vec![1, 2, 3] };
        // The replica on node 1 is removed while it is asked.
        let hash = async |node_id| {
            has_moved.set(true);
            if node_id == 1 { replica(1, 0, "") } else { replica(node_id, 61, "aa") }
        };
        let (outcome, replicas) = compare(nodes, hash).await;
        assert_eq!(outcome, Outcome::Equal);
        assert_eq!(replicas.iter().map(|replica| replica.node_id).collect::<Vec<_>>(), [2, 3, 4]);
    }

    #[test]
    fn replicas_are_compared_only_at_the_same_index() {
        let one = replica(1, 7, "aa");
        let two = replica(2, 7, "aa");
        assert_eq!(compare_hashes(&[&one, &replica(2, 7, "ab")]), Outcome::Different);
        assert_eq!(compare_hashes(&[&one, &replica(2, 8, "ab")]), Outcome::Unknown);
        assert_eq!(compare_hashes(&[&one, &two]), Outcome::Equal);
        assert_eq!(compare_hashes(&[&replica(1, 0, ""), &replica(2, 0, "")]), Outcome::Unknown);
        assert_eq!(compare_hashes(&[]), Outcome::Unknown);
    }
}
