//! Stands in for `PresenceService.Watch` at a node up to release 0.6.0, by `SessionService.Watch`.
//!
//! Such a stream has up to 1,024 users, which cannot be changed. So the last stream is replaced until
//! it is full, and removed users stay until all streams are opened again.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{
    StreamExt as _,
    stream::{self, BoxStream, SelectAll},
};
use switchboard_api::{
    limits::WATCH_USERS_MAX,
    v1::{
        WatchPresenceRequest, WatchPresenceResponse, WatchRequest, WatchResponse,
        watch_presence_response::EndedGateway, watch_response::Change,
    },
};
use switchboard_transport::RequestStream;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

use super::{HEARTBEAT_INTERVAL, PresenceResponses, table::PresenceTable};
use crate::{nodes::NodeClient, watch::open_session_watch};

/// How often all watched users are located while the node of their stream is of release 0.6.0 or
/// older. Its streams have no heartbeat, and do not cover other cells.
const OLD_NODE_RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Ends with an error.
type SessionEvents = BoxStream<'static, Result<WatchResponse, Status>>;

pub(super) struct OldNodeWatch {
    node: Arc<NodeClient>,
    requests: RequestStream<PresenceTable>,
    open_timeout: Duration,
    full_streams: SelectAll<SessionEvents>,
    last_stream: SessionEvents,
    last_users: Vec<Bytes>,
    added_count: usize,
    removed_count: usize,
    heartbeat_at: Instant,
    recheck_at: Instant,
}

impl OldNodeWatch {
    pub(super) fn start(
        node: Arc<NodeClient>,
        requests: RequestStream<PresenceTable>,
        open_timeout: Duration,
    ) -> PresenceResponses {
        let watch = Self {
            node,
            requests,
            open_timeout,
            full_streams: SelectAll::new(),
            last_stream: stream::pending().boxed(),
            last_users: Vec::new(),
            added_count: 0,
            removed_count: 0,
            heartbeat_at: Instant::now() + HEARTBEAT_INTERVAL,
            recheck_at: Instant::now() + OLD_NODE_RECHECK_INTERVAL,
        };
        let responses = stream::unfold(watch, |mut watch| async {
            let response = watch.next_response().await;
            Some((response, watch))
        });
        responses.boxed()
    }

    async fn next_response(&mut self) -> Result<WatchPresenceResponse, Status> {
        tokio::select! {
            Some(request) = self.requests.next() => self.change_users(request).await,
            Some(event) = self.full_streams.next() => event.map(convert_event),
            Some(event) = self.last_stream.next() => event.map(convert_event),
            () = sleep_until(self.heartbeat_at) => {
                self.heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
                Ok(WatchPresenceResponse::default())
            }
            () = sleep_until(self.recheck_at) => {
                self.recheck_at = Instant::now() + OLD_NODE_RECHECK_INTERVAL;
                Ok(WatchPresenceResponse { has_gap: true, ..Default::default() })
            }
        }
    }

    async fn change_users(
        &mut self,
        mut request: WatchPresenceRequest,
    ) -> Result<WatchPresenceResponse, Status> {
        self.added_count += request.added_users.len();
        self.removed_count += request.removed_users.len();
        if self.removed_count > WATCH_USERS_MAX.max(self.added_count / 2) {
            return Err(Status::unavailable("most users of these streams were removed"));
        }
        if request.added_users.is_empty() {
            return Ok(WatchPresenceResponse::default());
        }
        let replaced = std::mem::replace(&mut self.last_stream, stream::pending().boxed());
        if self.last_users.len() + request.added_users.len() > WATCH_USERS_MAX {
            self.full_streams.push(replaced);
            self.last_users.clear();
        } else {
            drop(replaced);
        }
        self.last_users.append(&mut request.added_users);
        self.last_stream = self.open_last_stream().await?;
        // The replaced stream may have had unread events, so its users count as changed too.
        Ok(WatchPresenceResponse { changed_users: self.last_users.clone(), ..Default::default() })
    }

    async fn open_last_stream(&mut self) -> Result<SessionEvents, Status> {
        let request = WatchRequest { users: self.last_users.clone(), ..WatchRequest::default() };
        let end = stream::once(async { Err(Status::unavailable("stream closed")) });
        let mut events =
            open_session_watch(&self.node, request, self.open_timeout).await?.chain(end).boxed();
        // The node has subscribed once it has sent STARTED.
        events.next().await.transpose()?;
        Ok(events)
    }
}

fn convert_event(event: WatchResponse) -> WatchPresenceResponse {
    let mut response = WatchPresenceResponse::default();
    let is_expiry = event.change() == Change::Expired;
    let Some(session) = event.session else {
        response.has_gap = true;
        return response;
    };
    if is_expiry {
        let ended =
            EndedGateway { gateway_id: session.gateway_id, incarnation: session.incarnation };
        response.ended_gateways.push(ended);
    }
    response.changed_users.extend(session.device.map(|device| device.user));
    response
}
