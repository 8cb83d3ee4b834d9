//! Follows the changes of values in all shards.
//!
//! Each watch of values has a stream of its own, because it may skip no change. On a shared stream,
//! a slow watch would delay the others.

use std::{future::ready, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt as _, future::BoxFuture, stream::BoxStream};
use switchboard_engine::{
    ValueChange,
    internal::{ChangeQueueOptions, SharedChangeLimit, ValueKey},
};
use switchboard_raft::Group;
use switchboard_service::grpc::Caller;
use switchboard_transport::IncomingMessages;
use tonic::{Status, transport::Channel};

use super::{
    NodeValues,
    error::ValueResult,
    forwarding::forward_watch,
    view::{ChangedValue, ListedValue, WatchFilter},
};
use crate::{cluster::watches::ShardWatch, responses::StreamSender};

/// The estimated memory that a watch of values needs for each shard.
const WATCHED_SHARD_BYTES: u64 = 2 << 10;

/// The stream never skips a change. It ends with an error instead.
pub type ValueChanges = BoxStream<'static, ValueResult<ChangedValue>>;

impl NodeValues {
    /// Returns when the watch has started. `caller` is `None` within this process. Only other nodes
    /// name `shards`; empty means all.
    pub fn watch_values<'a>(
        &'a self,
        caller: Option<&'a Caller>,
        filter: WatchFilter,
        shards: Vec<u32>,
    ) -> BoxFuture<'a, ValueResult<ValueChanges>> {
        Box::pin(start_watch(self, caller, filter, shards))
    }
}

async fn start_watch(
    values: &NodeValues,
    caller: Option<&Caller>,
    filter: WatchFilter,
    shards: Vec<u32>,
) -> ValueResult<ValueChanges> {
    let shared_limit = values.watches.limits.limit_unread_changes();
    let request = ValueWatchRequest { filter, shards, shared_limit };
    let prefix = request.prefix();
    let permit = match request.filter {
        WatchFilter::Prefix(_) => {
            let bytes = values.shards_of_prefix(&prefix)?.len() as u64 * WATCHED_SHARD_BYTES;
            values.watches.limits.admit_watch(caller, bytes)?
        }
        WatchFilter::Removals => values.watches.limits.admit_cluster_stream()?,
    };
    let list_shards = || Ok(values.shards_of_prefix(&prefix)?);
    let events = values.watches.watch_shards(request, permit, list_shards).await?;
    Ok(events.filter_map(|event| ready(event.map_err(Into::into).transpose())).boxed())
}

#[derive(Clone)]
struct ValueWatchRequest {
    filter: WatchFilter,
    shards: Vec<u32>,
    shared_limit: SharedChangeLimit,
}

impl ValueWatchRequest {
    fn prefix(&self) -> ValueKey {
        match &self.filter {
            WatchFilter::Prefix(prefix) => prefix.clone(),
            WatchFilter::Removals => ValueKey::without_user(),
        }
    }
}

impl ShardWatch for ValueWatchRequest {
    type Event = Option<ChangedValue>;
    type Response = Self::Event;

    fn shards_mut(&mut self) -> &mut Vec<u32> {
        &mut self.shards
    }

    fn follow_replica(&self, replica: &Arc<Group>) -> BoxStream<'static, Self::Event> {
        let wants_only_removals = matches!(self.filter, WatchFilter::Removals);
        let mut options = ChangeQueueOptions::default();
        options.wants_only_removals = wants_only_removals;
        options.shared_limit = Some(self.shared_limit.clone());
        let changes = replica.shard().queue_changes(self.prefix(), options);
        let events = changes.map(move |(change, info)| {
            let namespace = if wants_only_removals { info.namespace() } else { &[] };
            Some(ChangedValue {
                change: if change == ValueChange::Dropped { ValueChange::Deleted } else { change },
                namespace: Bytes::copy_from_slice(namespace),
                value: ListedValue::new(&info, u64::MAX),
            })
        });
        events.boxed()
    }

    async fn follow_node(self, node: Channel) -> Result<IncomingMessages<Self::Event>, Status> {
        forward_watch(node, self.filter, self.shards).await
    }

    async fn pass_on(
        self,
        mut events: BoxStream<'static, Self::Event>,
        responses: &StreamSender<Self::Response>,
    ) {
        while let Some(event) = events.next().await {
            if responses.send(Ok(event)).await.is_err() {
                return;
            }
        }
    }
}
