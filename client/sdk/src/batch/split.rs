//! Splits the items of a call by node, and merges their results.

use std::sync::Arc;

use crate::nodes::{NodeClient, ShardRoutes};

/// The items of a call that go to one node.
pub(crate) struct NodeBatch<T> {
    pub(crate) node: Arc<NodeClient>,
    pub(crate) items: Vec<T>,
    /// `positions[i]` is the index of `items[i]` in the whole call.
    pub(crate) positions: Vec<usize>,
}

/// Splits items by their node and lane. Each batch keeps the order of the call, and all
/// items of a user are in one batch.
pub(crate) fn split_by_node<T>(
    routes: &ShardRoutes,
    items: Vec<T>,
    attempt: usize,
    user: impl Fn(&T) -> &[u8],
) -> Vec<NodeBatch<T>> {
    let mut batches: Vec<NodeBatch<T>> = Vec::new();
    let Some(first) = items.first() else { return batches };
    let node_of = routes.by_user(attempt);
    let first_node = node_of(user(first));
    let goes_to_first = |item| Arc::ptr_eq(node_of(user(item)), first_node);
    if routes.has_one_destination() || items.iter().all(goes_to_first) {
        let positions = (0..items.len()).collect();
        return vec![NodeBatch { node: first_node.clone(), items, positions }];
    }
    for (position, item) in items.into_iter().enumerate() {
        let node = node_of(user(&item));
        let batch = match batches.iter_mut().find(|batch| Arc::ptr_eq(&batch.node, node)) {
            Some(batch) => batch,
            None => {
                let node = node.clone();
                batches.push(NodeBatch { node, items: Vec::new(), positions: Vec::new() });
                let last = batches.len() - 1;
                &mut batches[last]
            }
        };
        batch.items.push(item);
        batch.positions.push(position);
    }
    batches
}

/// Collects the results of the node batches in the order of the whole call.
pub(crate) struct ResultMerge<R> {
    results: Vec<Option<R>>,
    batches_missing: usize,
}

impl<R> ResultMerge<R> {
    pub(crate) fn new(items: usize, batches: usize) -> Self {
        Self { results: (0..items).map(|_| None).collect(), batches_missing: batches }
    }

    /// Adds the results of one batch. Returns whether all batches have been added.
    pub(crate) fn add(&mut self, positions: &[usize], results: Vec<R>) -> bool {
        for (position, result) in positions.iter().zip(results) {
            if let Some(entry) = self.results.get_mut(*position) {
                *entry = Some(result);
            }
        }
        self.batches_missing = self.batches_missing.saturating_sub(1);
        self.batches_missing == 0
    }

    /// Returns all results. An item without a result gets `missing()`.
    pub(crate) fn finish(self, mut missing: impl FnMut() -> R) -> Vec<R> {
        self.results.into_iter().map(|result| result.unwrap_or_else(&mut missing)).collect()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use switchboard_api::shard_of;

    use super::*;
    use crate::nodes::test_routes::{node, two_node_routes};

    #[tokio::test]
    async fn items_go_to_their_leaders_and_come_back_in_order() {
        let routes = two_node_routes(&node("127.0.0.1:7"));
        assert_eq!(routes.others(routes.any(0)).len(), 1, "the seed is node 7");
        let users: Vec<Bytes> = (0..50).map(|n| Bytes::from(format!("user-{n}"))).collect();
        let batches = split_by_node(&routes, users.clone(), 0, |user| user);
        assert_eq!(batches.len(), 2);
        let mut merge = ResultMerge::new(users.len(), batches.len());
        let mut complete = false;
        for batch in batches {
            assert!(batch.positions.is_sorted());
            for user in &batch.items {
                let leader =
                    if shard_of(user, 4).is_multiple_of(2) { "127.0.0.1:7" } else { "127.0.0.1:9" };
                assert_eq!(batch.node.health.address(), leader);
            }
            assert!(!complete);
            complete = merge.add(&batch.positions, batch.items);
        }
        assert!(complete);
        assert_eq!(merge.finish(Bytes::new), users);
    }

    #[tokio::test]
    async fn a_user_stays_in_one_batch_if_its_node_becomes_avoided_meanwhile() {
        let routes = two_node_routes(&node("127.0.0.1:7"));
        let batches = split_by_node(&routes, vec![1, 2, 3], 0, |_| {
            routes.for_user(b"alice", 0).health.avoid();
            b"alice"
        });
        assert_eq!(batches.len(), 1);
        assert_eq!(batches[0].items, [1, 2, 3]);
    }

    #[tokio::test]
    async fn no_items_make_no_batch() {
        let routes = ShardRoutes::without_shard_map(vec![node("127.0.0.1:1")]);
        assert!(split_by_node(&routes, Vec::<Bytes>::new(), 0, |user| user).is_empty());
    }
}
