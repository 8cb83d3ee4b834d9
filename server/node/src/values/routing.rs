//! Divides the items of a call among the leaders of their shards, and joins their results.

use std::collections::BTreeMap;

use futures::future::{BoxFuture, join_all};
use switchboard_raft::{NodeId, shard_of};

use super::{
    Values,
    error::{ValueCallError, ValueResult},
};

/// One result for each item of a call, in their order.
pub(crate) type PendingResults<'a, T> = BoxFuture<'a, Vec<ValueResult<T>>>;

/// Reads or writes. The leader of its shard answers each item.
pub(crate) trait LeaderCall: Sync {
    type Item: Clone + Send + Sync;
    type Reply: Clone + Send;

    fn routing_key<'a>(values: &Values, item: &'a Self::Item) -> &'a [u8];

    /// `leader` is `None` for this node. Writes are queued before this returns.
    fn ask<'a>(
        &'a self,
        values: &'a Values,
        leader: Option<NodeId>,
        items: Vec<Self::Item>,
    ) -> PendingResults<'a, Self::Reply>;
}

/// Which nodes may answer a call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// For a call that another node of this cell has forwarded.
    ThisNode,
    /// For a call from another cell.
    ThisCell,
    AllCells,
}

impl Values {
    /// Makes one attempt. The items of a leader keep their order.
    pub(crate) fn ask_leaders<'a, C: LeaderCall>(
        &'a self,
        call: &'a C,
        items: Vec<C::Item>,
        reach: Reach,
    ) -> PendingResults<'a, C::Reply> {
        if items.is_empty() {
            return Box::pin(std::future::ready(Vec::new()));
        }
        let leaders = self.list_remote_leaders(reach);
        if leaders.len() <= 1 {
            return call.ask(self, leaders.first().copied().flatten(), items);
        }
        let leader_of = |item: &C::Item| {
            leaders[shard_of(C::routing_key(self, item), leaders.len() as u32) as usize]
        };
        let first_leader = items.first().and_then(leader_of);
        if items.iter().all(|item| leader_of(item) == first_leader) {
            return call.ask(self, first_leader, items);
        }
        let mut results = vec![Err(ValueCallError::OutcomeUnknown); items.len()];
        let mut positions = BTreeMap::<Option<NodeId>, Vec<usize>>::new();
        for (position, item) in items.iter().enumerate() {
            positions.entry(leader_of(item)).or_default().push(position);
        }
        let mut answers = Vec::new();
        for (leader, positions) in &positions {
            let part = positions.iter().map(|position| items[*position].clone());
            answers.push(call.ask(self, *leader, part.collect()));
        }
        Box::pin(async move {
            let answers = join_all(answers).await.into_iter().flatten();
            for (position, result) in positions.values().flatten().zip(answers) {
                results[*position] = result;
            }
            results
        })
    }

    /// The leader of each shard, if that is another node. Empty if this node answers for all.
    fn list_remote_leaders(&self, reach: Reach) -> Vec<Option<NodeId>> {
        match reach {
            Reach::ThisNode => Vec::new(),
            Reach::ThisCell => self.leaders.remote_leaders_in_cell(),
            Reach::AllCells if self.replicas.is_whole_store() => Vec::new(),
            Reach::AllCells => self.leaders.remote_leaders(),
        }
    }
}
