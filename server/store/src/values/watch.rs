//! The changes of values, for [`crate::shard_watch`].

use futures::{StreamExt as _, stream::BoxStream};
use switchboard_api::v1::{
    self, value_service_client::ValueServiceClient, watch_values_response::Change,
};
use switchboard_engine::{ValueChange, ValueInfo};
use switchboard_raft::Group;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming, transport::Channel};

use super::{describe_with_key, engine_key};
use crate::{limits::VALUE_CHANGES_MAX, shard_watch::ShardWatch};

impl ShardWatch for v1::WatchValuesRequest {
    type Event = v1::WatchValuesResponse;

    fn shards_mut(&mut self) -> &mut Vec<u32> {
        &mut self.shards
    }

    fn follow_replica(&self, replica: &Group) -> Result<BoxStream<'static, Self::Event>, Status> {
        let prefix = self.prefix.clone().unwrap_or_default();
        let (sender, changes) = mpsc::channel(VALUE_CHANGES_MAX);
        let send = move |change, info| sender.try_send((change, info)).is_ok();
        let subscription = replica.shard().watch_values(engine_key(&prefix, &prefix.key)?, send);
        let events = ReceiverStream::new(changes).map(move |(change, info)| {
            let _lasts_as_long_as_the_stream = &subscription;
            build_event(change, &info)
        });
        Ok(events.boxed())
    }

    async fn follow_node(self, node: Channel) -> Result<Streaming<Self::Event>, Status> {
        Ok(ValueServiceClient::new(node).watch(self).await?.into_inner())
    }
}

fn build_event(change: ValueChange, info: &ValueInfo) -> v1::WatchValuesResponse {
    let change = match change {
        ValueChange::Touched => Change::Touched,
        ValueChange::Deleted => Change::Deleted,
        ValueChange::Expired => Change::Expired,
        _ => Change::Written,
    };
    v1::WatchValuesResponse {
        change: change.into(),
        value: Some(describe_with_key(info, u64::MAX)),
    }
}
