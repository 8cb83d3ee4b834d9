//! Batches whose items belong to different shards: each item is answered by the leader of its
//! user's shard, and the results are returned in the order of the items.

use std::sync::Arc;

use futures::future::join_all;
use switchboard_api::{
    rpc::NodeRequest,
    v1::{ItemStatus, forwarded_answer::Answer, forwarded_call::Call},
};
use switchboard_node::{Forwarder, Leaders, PendingAnswer, Replicas, RpcTable};
use switchboard_raft::{NodeId, shard_of};
use tonic::Status;

use crate::errors;

/// A request with items of many users. The field `split` in the table of rpcs implements this.
pub trait BatchRequest: NodeRequest + Clone {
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

macro_rules! impl_batch_request {
    ($batch:ident.$items:ident[$item_type:ty] $item:ident ($user:expr) $results:ident) => {
        impl $crate::batches::BatchRequest for v1::$batch {
            type Item = $item_type;
            type ItemResult = v1::$results::Result;

            fn items_mut(&mut self) -> &mut Vec<Self::Item> {
                &mut self.$items
            }

            fn user($item: &Self::Item) -> &[u8] {
                $user
            }

            fn into_results(response: Self::Response) -> Vec<Self::ItemResult> {
                response.results
            }

            fn into_response(results: Vec<Self::ItemResult>) -> Self::Response {
                Self::Response { results }
            }

            fn status(result: &Self::ItemResult) -> v1::ItemStatus {
                result.status()
            }

            #[allow(clippy::needless_update, reason = "some results have only a status")]
            fn status_only_result(status: v1::ItemStatus) -> Self::ItemResult {
                Self::ItemResult { status: status.into(), ..Default::default() }
            }
        }
    };
}
pub(crate) use impl_batch_request;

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

/// Sends the items of a batch to the nodes that answer them. `here` answers those of this node.
pub struct BatchForwarder {
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) leaders: Arc<Leaders>,
    pub(crate) forwarder: Arc<Forwarder>,
}

fn unwrap_answer<R: NodeRequest>(answer: Result<Answer, Status>) -> Result<R::Response, Status> {
    R::unwrap_answer(answer?)
        .ok_or_else(|| errors::internal("the answer is for another request".to_owned()))
}

impl BatchForwarder {
    /// Has each item answered by the leader of its user's shard.
    pub async fn answer_by_leaders<R: BatchRequest>(
        &self,
        request: R,
        here: &dyn RpcTable,
    ) -> Result<R::Response, Status> {
        if self.replicas.is_whole_store() {
            return unwrap_answer::<R>(here.answer_call(request.into_call()).await);
        }
        self.answer_divided(request, &self.leaders.remote_leaders(), here).await
    }

    /// Gets the results of a batch that any replica can answer. Only items of shards without a
    /// readable replica on this node go to other nodes.
    pub async fn answer_by_replicas<R: BatchRequest>(
        &self,
        request: R,
        here: &dyn RpcTable,
    ) -> Result<R::Response, Status> {
        let table = self.replicas.shard_table();
        let is_readable = |group: &Option<_>| group.as_ref().is_some_and(is_caught_up);
        if table.iter().all(is_readable) {
            return unwrap_answer::<R>(here.answer_call(request.into_call()).await);
        }
        let leaders = self.leaders.remote_leaders().into_iter().zip(table.iter());
        let absent = leaders.map(|(leader, group)| leader.filter(|_| !is_readable(group)));
        self.answer_divided(request, &absent.collect::<Vec<_>>(), here).await
    }

    /// Splits the batch between this node and `leaders`, and merges the results. If a node fails,
    /// only its items fail. If that node had all items, the whole call fails.
    async fn answer_divided<R: BatchRequest>(
        &self,
        mut request: R,
        leaders: &[Option<NodeId>],
        here: &dyn RpcTable,
    ) -> Result<R::Response, Status> {
        let mut results = MergedResults::new(request.items_mut().len());
        let DividedBatch { local, remote: mut divided } = divide(request, leaders);
        if !local.positions.is_empty() {
            divided.push((self.replicas.node_id(), local));
        }
        let mut parts = Vec::with_capacity(divided.len());
        let mut answers = Vec::with_capacity(divided.len());
        for (node, part) in divided {
            parts.push(part.positions);
            answers.push(self.ask(node, part.request.into_call(), here));
        }
        let mut failure = None;
        for (positions, answer) in parts.iter().zip(join_all(answers).await) {
            match unwrap_answer::<R>(answer) {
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

    /// This part of a batch is compiled once for all requests.
    fn ask<'a>(&self, node: NodeId, call: Call, here: &'a dyn RpcTable) -> PendingAnswer<'a> {
        self.forwarder.ask_node_any(node, call, |call| here.answer_call(call))
    }

    /// Like [`Self::answer_by_leaders`], for a batch from another cell: no item leaves this cell.
    pub(crate) async fn answer_in_cell<R: BatchRequest>(
        &self,
        request: R,
        here: &dyn RpcTable,
    ) -> Result<R::Response, Status> {
        self.answer_divided(request, &self.leaders.remote_leaders_in_cell(), here).await
    }
}

/// Whether a replica can answer reads. A learner cannot, because it does not have every user of its
/// shard yet.
fn is_caught_up(group: &Arc<switchboard_raft::Group>) -> bool {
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
