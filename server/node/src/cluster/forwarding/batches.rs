//! Batches whose items belong to different shards: each item is answered by the leader of its
//! user's shard, and the results are returned in the order of the items.

use futures::{
    FutureExt as _,
    future::{OptionFuture, join_all},
};
use switchboard_api::{
    rpc::NodeRequest,
    v1::{ItemStatus, forwarded_answer::Answer, forwarded_call::Call},
};
use switchboard_raft::{NodeId, shard_of};
use tonic::Status;

use super::Forwarder;
use crate::errors;

/// A request with items of many users. The field `split` in the table of rpcs implements this.
pub(crate) trait BatchRequest: NodeRequest + Clone {
    type Item: Send;
    type ItemResult: Default + Send;

    fn items_mut(&mut self) -> &mut Vec<Self::Item>;
    fn user(item: &Self::Item) -> &[u8];
    fn into_results(response: Self::Response) -> Vec<Self::ItemResult>;
    fn into_response(results: Vec<Self::ItemResult>) -> Self::Response;
    fn status(result: &Self::ItemResult) -> ItemStatus;

    /// Builds an item result that contains only `status`.
    fn status_only_result(status: ItemStatus) -> Self::ItemResult;
}

/// A batch divided by the nodes that answer its items.
pub(crate) struct DividedBatch<R> {
    /// Items of shards that this node leads, or whose leader is unknown.
    pub(crate) local: BatchPart<R>,
    pub(crate) remote: Vec<(NodeId, BatchPart<R>)>,
}

/// Some items of a batch, as a separate request, and the positions of these items in the batch.
pub(crate) struct BatchPart<R> {
    pub(crate) request: R,
    pub(crate) positions: Vec<usize>,
}

impl<R: BatchRequest> BatchPart<R> {
    fn push(&mut self, position: usize, item: R::Item) {
        self.positions.push(position);
        self.request.items_mut().push(item);
    }
}

/// Divides a batch by the nodes that answer its items. The items of each part keep their order.
/// `leaders` contains the node that answers for each shard, or `None` for this node.
pub(crate) fn divide<R: BatchRequest>(
    mut request: R,
    leaders: &[Option<NodeId>],
) -> DividedBatch<R> {
    let items = std::mem::take(request.items_mut());
    let shards = u32::try_from(leaders.len()).unwrap_or(0);
    let leader = |item: &R::Item| match shards {
        // The cluster does not exist yet.
        0 => None,
        shards => leaders.get(shard_of(R::user(item), shards) as usize).copied().flatten(),
    };
    let mut local = BatchPart { request: request.clone(), positions: Vec::new() };
    let mut remote: Vec<(NodeId, BatchPart<R>)> = Vec::new();
    // Usually this node answers all items, because clients that know the shard map send each item
    // to the leader of its shard.
    if leaders.iter().all(Option::is_none) || items.iter().all(|item| leader(item).is_none()) {
        local.positions = (0..items.len()).collect();
        *local.request.items_mut() = items;
        return DividedBatch { local, remote };
    }
    for (position, item) in items.into_iter().enumerate() {
        let Some(node) = leader(&item) else {
            local.push(position, item);
            continue;
        };
        match remote.iter_mut().find(|(known, _)| *known == node) {
            Some((_, part)) => part.push(position, item),
            None => {
                let mut part = BatchPart { request: request.clone(), positions: Vec::new() };
                part.push(position, item);
                remote.push((node, part));
            }
        }
    }
    DividedBatch { local, remote }
}

/// The results of a batch, collected from the nodes that answered its parts.
pub(crate) struct MergedResults<T>(Vec<Option<T>>);

impl<T> MergedResults<T> {
    pub(crate) fn new(items: usize) -> Self {
        Self((0..items).map(|_| None).collect())
    }

    /// Puts the results of one part at the positions of its items.
    pub(crate) fn insert(&mut self, positions: &[usize], results: Vec<T>) {
        for (position, result) in positions.iter().zip(results) {
            if let Some(slot) = self.0.get_mut(*position) {
                *slot = Some(result);
            }
        }
    }

    /// Returns the results in item order. Calls `missing` for each item that no node answered.
    pub(crate) fn into_vec(self, missing: impl Fn() -> T) -> Vec<T> {
        self.0.into_iter().map(|result| result.unwrap_or_else(&missing)).collect()
    }
}

impl Forwarder {
    /// Has each item answered by the leader of its user's shard.
    pub(crate) async fn answer_by_leaders<R: BatchRequest, F>(
        &self,
        request: R,
        answer_here: impl FnOnce(R) -> F,
    ) -> Result<R::Response, Status>
    where
        F: Future<Output = Result<R::Response, Status>>,
    {
        if self.replicas.is_whole_store() {
            return answer_here(request).await;
        }
        self.answer_divided(request, &self.leaders.remote_leaders(), answer_here).await
    }

    /// Gets the results of a batch that any replica can answer. Only items of shards without a
    /// readable replica on this node go to other nodes.
    pub(crate) async fn answer_by_replicas<R: BatchRequest, F>(
        &self,
        request: R,
        answer_here: impl FnOnce(R) -> F,
    ) -> Result<R::Response, Status>
    where
        F: Future<Output = Result<R::Response, Status>>,
    {
        let table = self.replicas.shard_table();
        let is_readable = |group: &Option<_>| group.as_ref().is_some_and(is_caught_up);
        if table.iter().all(is_readable) {
            return answer_here(request).await;
        }
        let leaders = self.leaders.remote_leaders().into_iter().zip(table.iter());
        let absent = leaders.map(|(leader, group)| leader.filter(|_| !is_readable(group)));
        self.answer_divided(request, &absent.collect::<Vec<_>>(), answer_here).await
    }

    /// Splits the batch between this node and `leaders`, and merges the results. If a node fails,
    /// only its items fail. If that node had all items, the whole call fails.
    async fn answer_divided<R: BatchRequest, F>(
        &self,
        mut request: R,
        leaders: &[Option<NodeId>],
        answer_here: impl FnOnce(R) -> F,
    ) -> Result<R::Response, Status>
    where
        F: Future<Output = Result<R::Response, Status>>,
    {
        let mut results = MergedResults::new(request.items_mut().len());
        let DividedBatch { mut local, remote } = divide(request, leaders);
        let mut parts = Vec::with_capacity(remote.len() + 1);
        let has_local_items = !local.request.items_mut().is_empty();
        let local = has_local_items.then(|| {
            parts.push(local.positions);
            answer_here(local.request)
        });
        let remote = remote.into_iter().map(|(node, part)| {
            parts.push(part.positions);
            (node, part.request.into_call())
        });
        let remote = self.forward_all(remote.collect());
        let (local, remote) = tokio::join!(OptionFuture::from(local), remote);
        let remote = remote.into_iter().map(|(node, answer)| {
            R::unwrap_answer(answer?).ok_or_else(|| errors::peer_unreachable(node))
        });
        let mut failure = None;
        for (positions, response) in parts.iter().zip(local.into_iter().chain(remote)) {
            match response {
                Ok(response) => results.insert(positions, R::into_results(response)),
                Err(status) => failure = Some(status),
            }
        }
        match failure {
            Some(status) if parts.len() == 1 => Err(status),
            _ => {
                let missing = || R::status_only_result(ItemStatus::Unavailable);
                Ok(R::into_response(results.into_vec(missing)))
            }
        }
    }

    /// Queues each call at once. This part of a batch is compiled once for all requests.
    fn forward_all(
        &self,
        calls: Vec<(NodeId, Call)>,
    ) -> impl Future<Output = Vec<(NodeId, Result<Answer, Status>)>> + use<> {
        join_all(calls.into_iter().map(|(node, call)| {
            self.peers.forward_call(node, call).map(move |answer| (node, answer))
        }))
    }

    /// Like [`Self::answer_by_leaders`], for a batch from another cell: no item leaves this cell.
    pub(crate) async fn answer_batch_in_cell<R: BatchRequest, F>(
        &self,
        request: R,
        answer_here: impl FnOnce(R) -> F,
    ) -> Result<R::Response, Status>
    where
        F: Future<Output = Result<R::Response, Status>>,
    {
        let leaders: Vec<_> = self
            .leaders
            .remote_leaders()
            .into_iter()
            .map(|it| self.leaders.within_cell(it))
            .collect();
        self.answer_divided(request, &leaders, answer_here).await
    }
}

/// Whether a replica can answer reads. A learner cannot, because it does not have every user of its
/// shard yet.
fn is_caught_up(group: &std::sync::Arc<switchboard_raft::Group>) -> bool {
    !group.is_learner()
}

#[cfg(test)]
mod tests {
    use switchboard_api::v1::{DeviceRef, ReleaseRequest, release_request::Item};

    use super::*;
    use crate::convert::user_of;

    fn release(users: &[String]) -> ReleaseRequest {
        let device = |user: &String| Some(DeviceRef { user: user.clone().into(), device: 1 });
        let items = users.iter().map(|user| Item { device: device(user), epoch: 0 }).collect();
        ReleaseRequest { items }
    }

    #[test]
    fn items_go_to_their_leaders_and_come_back_in_order() {
        let users: Vec<String> = (0..100).map(|n| format!("user-{n}")).collect();
        let request = release(&users);
        let leaders = [None, Some(2), Some(3), None];
        let DividedBatch { local, remote } = divide(request.clone(), &leaders);
        let mut results = MergedResults::new(users.len());
        for item in &local.request.items {
            assert!(matches!(shard_of(user_of(&item.device), 4), 0 | 3));
        }
        results.insert(&local.positions, local.request.items);
        for (node, part) in remote {
            assert!(part.positions.is_sorted());
            for item in &part.request.items {
                assert_eq!(leaders[shard_of(user_of(&item.device), 4) as usize], Some(node));
            }
            results.insert(&part.positions, part.request.items);
        }
        assert_eq!(results.into_vec(|| panic!("an item is missing")), request.items);
    }

    #[test]
    fn before_there_are_shards_everything_stays_here() {
        let batch = divide(release(&["a".to_owned(), "b".to_owned()]), &[]);
        assert_eq!((batch.local.request.items.len(), batch.remote.len()), (2, 0));
    }
}
