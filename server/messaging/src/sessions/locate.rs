//! `Locate` returns where users are connected. The caller chooses how fresh the result must be.
//!
//! ```text
//!  users ─▶ group by shard ─┬▶ read here: check freshness per shard, look up users ─┬▶ results
//!                           └▶ read elsewhere: one request per node ────────────────┘
//! ```
//! All users of a shard are looked up together, so that their cache misses overlap.

mod results;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, future::join_all, stream::FuturesUnordered};
use prost::Message as _;
use switchboard_api::{
    LocateStreamResponse, PreEncoded,
    v1::{self, ItemStatus, Read},
    validate,
};
use switchboard_engine::{DeviceSessions, MetaState};
use switchboard_node::{
    Leaders, PeerNodes, Replicas, StreamSender, end_with_error, end_with_shutdown_error,
};
use switchboard_raft::{Consistency, Group, NodeId, shard_of};
use switchboard_service::Shutdown;
use switchboard_transport::IncomingMessages;

use self::results::{LocateResults, UserSessions};
use crate::errors;

/// For each shard, the positions of its users in the request.
type PositionsByShard = BTreeMap<u32, Vec<usize>>;

/// The users that are located by other nodes: for each node, their positions in the request.
type PositionsByNode = BTreeMap<NodeId, Vec<usize>>;

/// A shard's local replica, and where the shard's users are in the request.
type LocalPart = (Arc<Group>, Vec<usize>);

/// Looks up the sessions of users, on this node or on others.
pub struct Locator {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    leaders: Arc<Leaders>,
    shutdown: Shutdown,
}

impl Locator {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        leaders: &Arc<Leaders>,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            leaders: leaders.clone(),
            shutdown: shutdown.clone(),
        })
    }

    /// Locates users in the replicas on this node and, if needed, through other nodes. `LOCAL`
    /// reads use any replica; other reads go to the leader of each shard.
    pub async fn locate_users(&self, request: v1::LocateRequest) -> LocateResults {
        self.locate_users_within(request, false).await
    }

    pub(crate) async fn locate_users_within(
        &self,
        request: v1::LocateRequest,
        stays_in_cell: bool,
    ) -> LocateResults {
        let mut located = vec![UserSessions::default(); request.users.len()];
        let table = self.replicas.shard_table();
        let by_shard = Self::group_by_shard(table.len() as u32, &request.users, &mut located);
        let (local, mut remote) = self.divide_by_node(&table, by_shard, request.read());
        remote.retain(|node, _| !(stays_in_cell && self.peers.is_other_cell(*node)));
        let forwarded = remote.into_iter().map(|(node, positions)| {
            let users = positions.iter().map(|position| request.users[*position].clone()).collect();
            let response =
                self.peers.forward(node, v1::LocateRequest { users, read: request.read });
            async move { (positions, response.await) }
        });
        let read_local = async {
            if local.is_empty() { 0 } else { self.look_up(&request, local, &mut located).await }
        };
        let (mut staleness_ms, responses) = tokio::join!(read_local, join_all(forwarded));
        for (positions, response) in responses {
            let Ok(response) = response else { continue };
            staleness_ms = staleness_ms.max(response.staleness_ms);
            for (position, result) in positions.into_iter().zip(response.results) {
                located[position] = UserSessions::Response(result);
            }
        }
        LocateResults { users: request.users, located, staleness_ms }
    }

    /// Answers a forwarded request, using only the replicas on this node.
    pub(crate) async fn locate_locally(&self, request: v1::LocateRequest) -> v1::LocateResponse {
        let mut located = vec![UserSessions::default(); request.users.len()];
        let table = self.replicas.shard_table();
        let by_shard = Self::group_by_shard(table.len() as u32, &request.users, &mut located);
        let local = by_shard.into_iter().filter_map(|(shard, positions)| {
            let group = table.get(shard as usize).cloned().flatten()?;
            Some((group, positions))
        });
        let staleness_ms = self.look_up(&request, local.collect(), &mut located).await;
        LocateResults { users: request.users, located, staleness_ms }.into_response()
    }

    /// Looks up users in replicas on this node. Returns how stale the results may be, in ms.
    async fn look_up(
        &self,
        request: &v1::LocateRequest,
        parts: Vec<LocalPart>,
        located: &mut [UserSessions],
    ) -> u64 {
        let consistency = match request.read() {
            Read::Local => Consistency::Local,
            Read::Lease => Consistency::Lease,
            Read::Linearizable => Consistency::Linearizable,
        };
        let (readable, staleness_ms) = check_freshness(parts, consistency).await;
        self.replicas.read_meta(|meta| {
            for (group, positions) in readable {
                let users: Vec<&[u8]> =
                    positions.iter().map(|position| request.users[*position].as_ref()).collect();
                let mut unanswered = positions.iter();
                group.shard().locate_devices(&users, |found| {
                    if let Some(position) = unanswered.next() {
                        located[*position] = without_ended_sessions(meta, found);
                    }
                });
                let own = group.shard().range();
                for (position, _) in
                    positions.iter().zip(users).filter(|(_, user)| !own.contains(user))
                {
                    located[*position] = UserSessions::Refused(v1::ItemStatus::Unavailable);
                }
            }
        });
        staleness_ms
    }

    /// Divides the shards into those that this node reads and those that other nodes read. A shard
    /// without a replica on this node and without a known leader is in neither part.
    fn divide_by_node(
        &self,
        table: &[Option<Arc<Group>>],
        by_shard: PositionsByShard,
        read: Read,
    ) -> (Vec<LocalPart>, PositionsByNode) {
        let (mut local, mut remote) = (Vec::new(), PositionsByNode::new());
        for (shard, positions) in by_shard {
            let group = table.get(shard as usize).cloned().flatten();
            // A learner does not have every user of its shard yet.
            let is_caught_up = group.as_ref().is_some_and(|group| !group.is_learner());
            let is_read_here = is_caught_up && (read == Read::Local || self.peers.is_alone());
            let leader =
                self.leaders.remote_shard_leader(shard, group.as_deref()).filter(|_| !is_read_here);
            match (leader, group) {
                (Some(node), _) => remote.entry(node).or_default().extend(positions),
                (None, Some(group)) if is_caught_up => local.push((group, positions)),
                (None, _) => {}
            }
        }
        (local, remote)
    }

    /// Groups the positions of users by shard. Invalid users get an error as their result, and are
    /// in no group.
    fn group_by_shard(
        count: u32,
        users: &[Bytes],
        located: &mut [UserSessions],
    ) -> PositionsByShard {
        let mut by_shard = PositionsByShard::new();
        for (position, user) in users.iter().enumerate() {
            if let Err(fault) = validate::user(user) {
                located[position] = UserSessions::Refused(fault.status());
                continue;
            }
            // If there are no shards, the cluster does not exist yet.
            if count > 0 {
                by_shard.entry(shard_of(user, count)).or_default().push(position);
            }
        }
        by_shard
    }

    /// Answers the requests of a stream until the client or the node ends it.
    pub(crate) async fn serve_locate_stream(
        self: Arc<Self>,
        mut requests: IncomingMessages<v1::LocateStreamRequest>,
        responses: StreamSender<LocateStreamResponse>,
    ) {
        let token = self.shutdown.token();
        loop {
            let request = tokio::select! {
                () = token.cancelled() => return end_with_shutdown_error(&responses).await,
                request = requests.try_next() => request,
            };
            let v1::LocateStreamRequest { id, request } = match request {
                Ok(Some(request)) => request,
                Ok(None) => return,
                Err(error) => {
                    return end_with_error(&responses, errors::unreadable_request(error)).await;
                }
            };
            let request = request.unwrap_or_default();
            let located = if is_within_limits(&request) {
                self.locate_users(request).await
            } else {
                // The stream carries requests of many callers, so only this request fails.
                LocateResults::refused(request.users, ItemStatus::Invalid)
            };
            let response = Some(PreEncoded::Encoded(located.encode()));
            if responses.send(Ok(LocateStreamResponse { id, response })).await.is_err() {
                return;
            }
        }
    }
}

/// Returns the parts whose replicas satisfy `consistency`, and their maximum staleness in ms.
async fn check_freshness(parts: Vec<LocalPart>, consistency: Consistency) -> (Vec<LocalPart>, u64) {
    let mut checks: FuturesUnordered<_> = parts
        .into_iter()
        .map(async |part| {
            let checked = part.0.barrier(consistency).await;
            (part, checked)
        })
        .collect();
    let (mut readable, mut staleness_ms) = (Vec::new(), 0);
    while let Some((part, checked)) = checks.next().await {
        // If the check of a part fails, its users keep the status UNAVAILABLE.
        if let Ok(staleness) = checked {
            staleness_ms = staleness_ms.max(staleness.ms.unwrap_or(u64::MAX));
            readable.push(part);
        }
    }
    (readable, staleness_ms)
}

fn without_ended_sessions(meta: &MetaState, mut devices: DeviceSessions) -> UserSessions {
    for (_, session) in &mut devices {
        session.take_if(|it| meta.has_ended(it.gateway_id, it.incarnation));
    }
    UserSessions::Devices(devices)
}

fn is_within_limits(request: &v1::LocateRequest) -> bool {
    validate::items(request.users.len()).is_ok()
        && validate::request_bytes(request.encoded_len()).is_ok()
}
