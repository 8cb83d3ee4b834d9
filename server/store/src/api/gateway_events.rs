//! `GatewayEventService.Watch`: new messages and ended sessions.

use std::sync::Arc;

use futures::{
    StreamExt as _,
    future::ready,
    stream::{self, BoxStream},
};
use switchboard_api::v1::{
    GatewayEvent, WatchGatewayEventsRequest,
    gateway_event_service_client::GatewayEventServiceClient,
};
use switchboard_engine::{CommandStatus, Reply};
use switchboard_raft::Group;
use tokio_stream::wrappers::BroadcastStream;
use tonic::{Status, Streaming, transport::Channel};

use crate::{
    convert, errors,
    shard_watch::ShardWatch,
    store_node::{StoreNode, change_journal::find_change},
    streams::ResponseStream,
};

pub(super) async fn watch(
    store: &Arc<StoreNode>,
    request: WatchGatewayEventsRequest,
) -> Result<ResponseStream<GatewayEvent>, Status> {
    let all_shards = || Ok(0..store.raft_node.shard_count().ok_or_else(errors::not_initialized)?);
    all_shards()?;
    if request.incarnation == 0 || store.has_ended(request.gateway_id, request.incarnation) {
        errors::check_applied(CommandStatus::UnknownGateway)?;
    }
    store.watch_shards(request, all_shards).await
}

impl ShardWatch for WatchGatewayEventsRequest {
    type Event = GatewayEvent;

    fn shards_mut(&mut self) -> &mut Vec<u32> {
        &mut self.shards
    }

    fn follow_replica(&self, replica: &Group) -> Result<BoxStream<'static, GatewayEvent>, Status> {
        let gateway = (self.gateway_id, self.incarnation);
        let entries =
            BroadcastStream::new(replica.applied_events()).scan((), |(), it| ready(it.ok()));
        let events = entries.flat_map(move |entry| {
            let events = entry.replies().iter().flat_map(|reply| find_events(reply, gateway));
            stream::iter(events.collect::<Vec<_>>())
        });
        Ok(events.boxed())
    }

    async fn follow_node(self, node: Channel) -> Result<Streaming<GatewayEvent>, Status> {
        Ok(GatewayEventServiceClient::new(node).watch(self).await?.into_inner())
    }
}

fn find_events(reply: &Reply, gateway: (u32, u64)) -> impl Iterator<Item = GatewayEvent> {
    let (kind, sessions, seq) = find_change(reply);
    let own = sessions.iter().filter(move |it| (it.gateway_id, it.incarnation) == gateway);
    own.cloned().map(move |it| GatewayEvent {
        kind: kind.into(),
        session: Some(convert::session_info(it)),
        seq,
    })
}
