//! `GatewayEventService`: new messages and ended sessions.

use futures::{
    StreamExt as _,
    future::ready,
    stream::{self, BoxStream},
};
use switchboard_api::v1::{
    GatewayEvent, SessionChangesRequest, SessionChangesResponse, WatchGatewayEventsRequest,
    gateway_event_service_client::GatewayEventServiceClient,
    gateway_event_service_server::GatewayEventService,
};
use switchboard_engine::{CommandStatus, Reply};
use switchboard_raft::Group;
use tokio_stream::wrappers::BroadcastStream;
use tonic::{Request, Response, Status, Streaming, transport::Channel};

use super::{GrpcResult, StoreApi, check_batch};
use crate::{
    convert, errors, shard_watch::ShardWatch, store_node::change_journal::find_change,
    streams::ResponseStream,
};

#[tonic::async_trait]
impl GatewayEventService for StoreApi {
    type WatchStream = ResponseStream<GatewayEvent>;

    async fn changes(
        &self,
        request: Request<SessionChangesRequest>,
    ) -> GrpcResult<SessionChangesResponse> {
        let request = request.into_inner();
        check_batch(&request, request.shards.len())?;
        Ok(Response::new(self.0.take_session_changes(&request)))
    }

    async fn watch(
        &self,
        request: Request<WatchGatewayEventsRequest>,
    ) -> GrpcResult<Self::WatchStream> {
        let request = request.into_inner();
        let all_shards =
            || Ok(0..self.0.raft_node.shard_count().ok_or_else(errors::not_initialized)?);
        all_shards()?;
        if request.incarnation == 0 || self.0.has_ended(request.gateway_id, request.incarnation) {
            errors::check_applied(CommandStatus::UnknownGateway)?;
        }
        self.0.watch_shards(request, all_shards).await.map(Response::new)
    }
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
