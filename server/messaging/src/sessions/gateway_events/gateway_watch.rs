//! One call of `GatewayEventService.Watch`.
//!
//! ```text
//!  replica ── feed ──────┐
//!  replica ── feed ──────┼─▶ queue of the stream ══▶ gateway
//!  other node ══ stream ─┘
//! ```
//! The streams of other nodes are read even while the gateway reads nothing. So all that waits for a
//! gateway is in its queue.

use std::{future::ready, sync::Arc};

use bytes::Bytes;
use futures::{FutureExt as _, StreamExt as _, stream::BoxStream};
use switchboard_api::v1::{
    GatewayEvent, WatchGatewayEventsRequest,
    gateway_event_service_client::GatewayEventServiceClient,
};
use switchboard_node::{ShardWatch, StreamSender};
use switchboard_raft::Group;
use switchboard_transport::IncomingMessages;
use tonic::{Status, transport::Channel};

use super::{replica_feed::ReplicaFeeds, stream_queue::StreamQueue};

#[derive(Clone)]
pub(super) struct GatewayWatch {
    pub(super) request: WatchGatewayEventsRequest,
    pub(super) feeds: Arc<ReplicaFeeds>,
    pub(super) queue: Arc<StreamQueue>,
}

impl ShardWatch for GatewayWatch {
    type Event = GatewayEvent;
    /// An encoded event.
    type Response = Bytes;

    fn shards_mut(&mut self) -> &mut Vec<u32> {
        &mut self.request.shards
    }

    /// The feed fills the queue by itself, so the result only ends with the feed.
    fn follow_replica(&self, replica: &Arc<Group>) -> BoxStream<'static, GatewayEvent> {
        let gateway = (self.request.gateway_id, self.request.incarnation);
        let subscription = self.feeds.subscribe(replica, gateway, self.queue.clone());
        subscription.wait_for_end().into_stream().filter_map(|()| ready(None)).boxed()
    }

    async fn follow_node(self, node: Channel) -> Result<IncomingMessages<GatewayEvent>, Status> {
        Ok(GatewayEventServiceClient::new(node).watch(self.request).await?.into_inner().boxed())
    }

    async fn pass_on(
        self,
        mut events: BoxStream<'static, GatewayEvent>,
        responses: &StreamSender<Bytes>,
    ) {
        let fill_queue = async {
            while let Some(event) = events.next().await {
                if self.queue.push(event) {
                    self.queue.flush();
                }
            }
        };
        tokio::select! {
            biased;
            () = self.queue.send_events(responses) => {}
            () = fill_queue => {}
            () = self.queue.wait_for_overflow() => {
                let gateway_id = self.request.gateway_id;
                tracing::warn!(gateway_id, "event stream ended: the gateway reads too slowly");
            }
        }
    }
}
