//! Serves `PresenceService.Watch`: names the users of a stream whose sessions may have changed.
//!
//! A gateway watches the contacts of each connection, so one process has tens of thousands of
//! watches.
//!
//! A stream carries names, not sessions. So the node keeps no sessions for the stream, and after a
//! gap the client only locates its users again. The price is one look-up for each change.
//!
//! A shard without a leader does not end the stream, because all watches of the client would start
//! again.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::TryStreamExt as _;
use switchboard_api::{
    limits::{PRESENCE_HEARTBEAT_MS, WATCH_USERS_MAX},
    v1::{WatchPresenceRequest, WatchPresenceResponse, watch_presence_response::EndedGateway},
    validate,
};
use switchboard_node::{StreamPermit, StreamSender, valid};
use switchboard_transport::IncomingMessages;
use tokio::{
    task::yield_now,
    time::{Instant, MissedTickBehavior, interval},
};
use tonic::Status;

use super::{
    SessionEvents,
    log::{LogPage, LogReader},
    sources::ShardSet,
};
use crate::errors;

/// The estimated memory of a user of `PresenceService.Watch`.
const PRESENCE_USER_BYTES: u64 = 256;
/// How often a stream names the users whose events do not reach this node.
const PRESENCE_POLL_INTERVAL: Duration = Duration::from_secs(10);

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(PRESENCE_HEARTBEAT_MS);

impl SessionEvents {
    /// Serves a stream until the client cancels it, or this node is cut off.
    pub(crate) async fn serve_presence(
        self: Arc<Self>,
        requests: IncomingMessages<WatchPresenceRequest>,
        responses: StreamSender<WatchPresenceResponse>,
        permit: StreamPermit,
    ) {
        self.start_sources();
        let (reader, _) = self.log.subscribe(&[], None, 0);
        let mut stream = PresenceStream { reader, permit, last_poll: None };
        self.serve_until_shutdown(&responses, stream.serve(&self, requests, &responses)).await;
        drop(responses);
        stream.remove_all_users().await;
    }
}

struct PresenceStream {
    reader: LogReader,
    /// Has the memory of the reader's users.
    permit: StreamPermit,
    /// The shards without events whose users were last named, and the time of that.
    last_poll: Option<(ShardSet, Instant)>,
}

impl PresenceStream {
    async fn serve(
        &mut self,
        events: &SessionEvents,
        mut requests: IncomingMessages<WatchPresenceRequest>,
        responses: &StreamSender<WatchPresenceResponse>,
    ) -> Result<(), Status> {
        let mut is_reading = true;
        let mut heartbeats = interval(HEARTBEAT_INTERVAL);
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let ready = tokio::select! {
                request = requests.try_next(), if is_reading => {
                    let request = request.map_err(errors::unreadable_request)?;
                    is_reading = request.is_some();
                    vec![self.change_users(request.unwrap_or_default())?]
                }
                page = self.reader.read() => vec![self.describe_page(page)],
                _ = heartbeats.tick() => self.check_sources(events)?,
            };
            for response in ready {
                if responses.send(Ok(response)).await.is_err() {
                    return Ok(());
                }
            }
        }
    }

    fn change_users(
        &mut self,
        request: WatchPresenceRequest,
    ) -> Result<WatchPresenceResponse, Status> {
        let WatchPresenceRequest { added_users, removed_users } = request;
        valid(validate::at_most("added_users", added_users.len(), WATCH_USERS_MAX))?;
        valid(validate::at_most("removed_users", removed_users.len(), WATCH_USERS_MAX))?;
        valid(added_users.iter().try_for_each(|user| validate::user(user)))?;
        self.remove_users(&removed_users);

        let is_watched = |user: &Bytes| self.reader.users().contains(user);
        let (mut changed_users, mut new_users): (Vec<_>, Vec<_>) =
            BTreeSet::from_iter(added_users).into_iter().partition(is_watched);
        let fitting = self.permit.reserve(new_users.len(), PRESENCE_USER_BYTES);
        let refused_users = new_users.split_off(fitting);
        self.reader.add_users(&new_users);
        changed_users.append(&mut new_users);
        let mut response = WatchPresenceResponse { changed_users, ..Default::default() };
        if !refused_users.is_empty() {
            response.refused_users = refused_users;
            response.users_max = self.permit.bytes_max() / PRESENCE_USER_BYTES;
        }
        Ok(response)
    }

    fn remove_users(&mut self, users: &[Bytes]) {
        let count_before = self.reader.users().len();
        self.reader.remove_users(users);
        self.permit.release(count_before - self.reader.users().len(), PRESENCE_USER_BYTES);
    }

    /// Works in parts, because a million users would block the event loop and the log.
    async fn remove_all_users(mut self) {
        while !self.reader.users().is_empty() {
            let part = Vec::from_iter(self.reader.users().iter().take(WATCH_USERS_MAX).cloned());
            self.remove_users(&part);
            yield_now().await;
        }
    }

    fn describe_page(&self, page: LogPage) -> WatchPresenceResponse {
        let LogPage::Events(events) = page else {
            return WatchPresenceResponse { has_gap: true, ..Default::default() };
        };
        let mut response = WatchPresenceResponse::default();
        for session in events.into_iter().filter_map(|event| event.session) {
            match session.device {
                Some(device) if self.reader.users().contains(&device.user) => {
                    response.changed_users.push(device.user);
                }
                Some(_) => {}
                None => response.ended_gateways.push(EndedGateway {
                    gateway_id: session.gateway_id,
                    incarnation: session.incarnation,
                }),
            }
        }
        response.changed_users.dedup();
        response
    }

    /// Returns at least a heartbeat. The users of a shard whose events do not reach this node are
    /// named at intervals. Ending the stream instead would also fail the users of all other shards.
    fn check_sources(
        &mut self,
        events: &SessionEvents,
    ) -> Result<Vec<WatchPresenceResponse>, Status> {
        events.check_meta_is_current()?;
        let mut responses = vec![WatchPresenceResponse::default()];
        let unfollowed = events.find_unfollowed_shards();
        let is_due = self.last_poll.as_ref().is_none_or(|(shards, polled_at)| {
            *shards != unfollowed || polled_at.elapsed() >= PRESENCE_POLL_INTERVAL
        });
        if unfollowed.is_empty() {
            self.last_poll = None;
        } else if is_due {
            let users = self.reader.users().iter().filter(|user| unfollowed.has_user(user));
            for part in Vec::from_iter(users).chunks(WATCH_USERS_MAX) {
                let changed_users = part.iter().copied().cloned().collect();
                responses.push(WatchPresenceResponse { changed_users, ..Default::default() });
            }
            self.last_poll = Some((unfollowed, Instant::now()));
        }
        Ok(responses)
    }
}
