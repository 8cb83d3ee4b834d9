//! `Locate` returns where users are connected. The caller chooses how fresh the result must be.
//!
//! All users of a shard are looked up together, so that their cache misses overlap.

mod results;

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream::FuturesUnordered};
use prost::Message as _;
use switchboard_api::{
    LocateStreamResponse, PreEncoded,
    v1::{self, ItemStatus, Read},
    validate,
};
use switchboard_engine::{DeviceSessions, MetaState};
use switchboard_node::{
    AttemptVerdict, Destination, Forwarder, LeaderCall, PeerNodes, PendingOutcomes, Reach,
    Replicas, StreamSender, end_with_error,
};
use switchboard_raft::{Consistency, Group, NodeId, shard_of};
use switchboard_service::{
    Shutdown,
    grpc::{Caller, Patience},
};
use switchboard_transport::IncomingMessages;
use tonic::Status;

use self::results::{LocateResults, UserSessions};
use crate::{errors, limits::LOCATE_REQUESTS_MAX};

/// A shard's local replica, and where the shard's users are in the request.
type LocalPart = (Arc<Group>, Vec<usize>);

/// Looks up the sessions of users, on this node or on others.
pub struct Locator {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    forwarder: Arc<Forwarder>,
    shutdown: Shutdown,
}

/// The look-ups of one request. An item is the position of a user.
struct LocateCall<'a> {
    locator: &'a Locator,
    request: &'a v1::LocateRequest,
    /// The highest staleness of all answers so far.
    staleness_ms: AtomicU64,
}

impl LeaderCall for LocateCall<'_> {
    type Item = usize;
    type Outcome = UserSessions;

    fn destination<'a>(&'a self, position: &'a usize) -> Destination<'a> {
        Destination::UserLeader(&self.request.users[*position])
    }

    fn ask(
        &self,
        leader: Option<NodeId>,
        positions: Vec<usize>,
        _: Duration,
    ) -> PendingOutcomes<'_, UserSessions> {
        Box::pin(async move {
            let users = Vec::from_iter(positions.into_iter().map(|at| &self.request.users[at]));
            let read = self.request.read();
            let (located, staleness_ms) = match leader {
                Some(node) => self.locator.look_up_at(node, &users, read).await,
                None => self.locator.look_up(&users, read).await,
            };
            self.staleness_ms.fetch_max(staleness_ms, Relaxed);
            located
        })
    }

    fn judge(&self, located: &UserSessions) -> AttemptVerdict {
        match located {
            UserSessions::Refused(ItemStatus::Unavailable) => AttemptVerdict::NotExecuted,
            UserSessions::Response(it) if it.status() == ItemStatus::Unavailable => {
                AttemptVerdict::NotExecuted
            }
            _ => AttemptVerdict::Answered,
        }
    }

    fn no_leader() -> UserSessions {
        UserSessions::default()
    }

    fn outcome_unknown() -> UserSessions {
        UserSessions::default()
    }

    fn is_repeatable(&self) -> bool {
        true
    }
}

impl Locator {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        forwarder: &Arc<Forwarder>,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            forwarder: forwarder.clone(),
            shutdown: shutdown.clone(),
        })
    }

    /// Locates users in the replicas on this node and, if needed, through other nodes. `LOCAL`
    /// reads use any replica; other reads wait for the leader of each shard.
    pub async fn locate_users(
        &self,
        request: v1::LocateRequest,
        patience: Patience,
    ) -> LocateResults {
        if request.read() == Read::Local {
            return self.locate_once(request, Reach::AnyReplica).await;
        }
        let call = LocateCall { locator: self, request: &request, staleness_ms: 0.into() };
        let positions = Vec::from_iter(0..request.users.len());
        let located = self.forwarder.holder().ask(&call, positions, patience).await;
        let staleness_ms = call.staleness_ms.into_inner();
        LocateResults::new(request.users, located, staleness_ms)
    }

    /// Answers a client, with the names of the gateways. A node that is out of service answers only
    /// reads that may be stale.
    pub(crate) async fn locate_for(
        &self,
        caller: &Caller,
        request: v1::LocateRequest,
    ) -> Result<LocateResults, Status> {
        let may_be_stale = request.read() == Read::Local;
        let located = async {
            let mut located = self.locate_users(request, caller.patience).await;
            self.replicas.read_meta(|meta| located.add_gateway_names(meta));
            Ok(located)
        };
        if may_be_stale { located.await } else { caller.while_in_service(located).await }
    }

    pub(crate) async fn locate_in_cell(&self, request: v1::LocateRequest) -> v1::LocateResponse {
        let may_be_stale = request.read() == Read::Local;
        let reach = if may_be_stale { Reach::AnyReplicaInCell } else { Reach::ThisCell };
        self.locate_once(request, reach).await.into_response()
    }

    /// Answers a forwarded request, using only the replicas on this node.
    pub(crate) async fn locate_locally(&self, request: v1::LocateRequest) -> v1::LocateResponse {
        self.locate_once(request, Reach::ThisNode).await.into_response()
    }

    async fn locate_once(&self, request: v1::LocateRequest, reach: Reach) -> LocateResults {
        let call = LocateCall { locator: self, request: &request, staleness_ms: 0.into() };
        let positions = Vec::from_iter(0..request.users.len());
        let located =
            self.forwarder.holder().ask_once(&call, positions, reach, Duration::ZERO).await;
        let staleness_ms = call.staleness_ms.into_inner();
        LocateResults::new(request.users, located, staleness_ms)
    }

    /// Like [`Self::look_up`], at another node.
    async fn look_up_at(
        &self,
        node: NodeId,
        users: &[&Bytes],
        read: Read,
    ) -> (Vec<UserSessions>, u64) {
        let request = v1::LocateRequest {
            users: users.iter().copied().cloned().collect(),
            read: read.into(),
        };
        let response = self.peers.forward(node, request).await.unwrap_or_default();
        let mut located = Vec::from_iter(response.results.into_iter().map(UserSessions::Response));
        located.resize_with(users.len(), UserSessions::default);
        (located, response.staleness_ms)
    }

    /// Looks up users in replicas on this node. Also returns how stale the results may be, in ms.
    async fn look_up(&self, users: &[&Bytes], read: Read) -> (Vec<UserSessions>, u64) {
        let consistency = match read {
            Read::Local => Consistency::Local,
            Read::Lease => Consistency::Lease,
            Read::Linearizable => Consistency::Linearizable,
        };
        let mut located = vec![UserSessions::default(); users.len()];
        let parts = self.group_by_replica(users, &mut located);
        let (readable, staleness_ms) = check_freshness(parts, consistency).await;
        self.replicas.read_meta(|meta| {
            for (group, positions) in readable {
                let users: Vec<&[u8]> =
                    positions.iter().map(|position| users[*position].as_ref()).collect();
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
        (located, staleness_ms)
    }

    /// Leaves out the users without a readable replica here. Invalid users get an error as their result.
    fn group_by_replica(&self, users: &[&Bytes], located: &mut [UserSessions]) -> Vec<LocalPart> {
        let table = self.replicas.shard_table();
        let mut by_shard = BTreeMap::<u32, Vec<usize>>::new();
        for (position, user) in users.iter().enumerate() {
            if let Err(fault) = validate::user(user) {
                located[position] = UserSessions::Refused(fault.status());
            } else if !table.is_empty() {
                by_shard.entry(shard_of(user, table.len() as u32)).or_default().push(position);
            }
        }
        let parts = by_shard.into_iter().filter_map(|(shard, positions)| {
            // A learner does not have every user of its shard yet.
            let group = table[shard as usize].clone().filter(|group| !group.is_learner())?;
            Some((group, positions))
        });
        parts.collect()
    }

    /// Answers the requests of a stream until the client or the node ends it.
    pub(crate) async fn serve_locate_stream(
        self: Arc<Self>,
        caller: Caller,
        mut requests: IncomingMessages<v1::LocateStreamRequest>,
        responses: StreamSender<LocateStreamResponse>,
    ) {
        let token = self.shutdown.token();
        let mut in_flight = FuturesUnordered::new();
        let mut is_reading = true;
        let error = loop {
            if !is_reading && in_flight.is_empty() {
                return;
            }
            let has_room = is_reading && in_flight.len() < LOCATE_REQUESTS_MAX;
            tokio::select! {
                biased;
                Some(response) = in_flight.next() => match response {
                    Ok(response) => if responses.send(Ok(response)).await.is_err() { return },
                    Err(error) => break error,
                },
                () = token.cancelled() => break errors::shutting_down(),
                request = requests.try_next(), if has_room => match request {
                    Ok(Some(request)) => in_flight.push(self.answer_on_stream(&caller, request)),
                    Ok(None) => is_reading = false,
                    Err(error) => break errors::unreadable_request(error),
                },
            }
        };
        end_with_error(&responses, error).await;
    }

    async fn answer_on_stream(
        &self,
        caller: &Caller,
        v1::LocateStreamRequest { id, request }: v1::LocateStreamRequest,
    ) -> Result<LocateStreamResponse, Status> {
        let request = request.unwrap_or_default();
        let located = if is_within_limits(&request) {
            self.locate_for(caller, request).await?
        } else {
            // The stream carries requests of many callers, so only this request fails.
            LocateResults::refused(request.users, ItemStatus::Invalid)
        };
        Ok(LocateStreamResponse { id, response: Some(PreEncoded::Encoded(located.encode())) })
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
