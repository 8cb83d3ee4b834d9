//! `Locate` returns where users are connected. The caller chooses how fresh the result must be.
//!
//! ```text
//!  request bytes ─▶ names ─┬─ this node has the shard's lease ─▶ map ─────────┬─▶ reply bytes
//!                          └─ all others ─▶ held, or forwarded to the leader ─┘
//! ```
//! All users of a shard are looked up together, so that their cache misses overlap.

use std::{pin::pin, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, TryStreamExt as _, future::join_all, stream::FuturesUnordered};
use parking_lot::Mutex;
use prost::Message as _;
use switchboard_api::{
    limits::ITEMS_PER_BATCH_MAX,
    locate::{
        BorrowedLocateRequest, LocateReply, LocatedDevice, LocatedSession, MalformedLocate,
        encode_on_stream,
    },
    v1::{self, ItemFault, ItemStatus, Read, locate_response},
    validate::{self, ValidationError},
};
use switchboard_engine::internal::{MetaState, SessionRecord};
use switchboard_node::{
    AttemptVerdict, Destination, Forwarder, LeaderCall, LoadMonitor, PeerNodes, PendingOutcomes,
    Reach, Replicas, RequestTarget, StreamSender, end_with_error, valid,
};
use switchboard_raft::{Consistency, NodeId};
use switchboard_service::{
    Shutdown,
    grpc::{Caller, Patience},
};
use switchboard_transport::IncomingMessages;
use tonic::Status;

use crate::{
    batch_items::{ShardItems, divide_by_shard},
    errors,
    item_faults::build_fault,
};

/// Maximum number of requests in flight on one stream of look-ups.
const LOCATE_REQUESTS_MAX: usize = 256;

/// Looks up the sessions of users, on this node or on others.
pub struct Locator {
    replicas: Arc<Replicas>,
    peers: Arc<PeerNodes>,
    forwarder: Arc<Forwarder>,
    load: Arc<LoadMonitor>,
    shutdown: Shutdown,
}

impl Locator {
    pub(crate) fn new(
        replicas: &Arc<Replicas>,
        peers: &Arc<PeerNodes>,
        forwarder: &Arc<Forwarder>,
        load: &Arc<LoadMonitor>,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        Arc::new(Self {
            replicas: replicas.clone(),
            peers: peers.clone(),
            forwarder: forwarder.clone(),
            load: load.clone(),
            shutdown: shutdown.clone(),
        })
    }

    /// Serves `SessionService.Locate`.
    pub(crate) async fn locate(&self, caller: &Caller, encoded: &[u8]) -> Result<Bytes, Status> {
        let request = BorrowedLocateRequest::decode(encoded).map_err(|it| undecodable(&it))?;
        valid(check_size(&request, encoded))?;
        let (reply, faults) = self.answer_client(caller, &request).await?;
        Ok(append_faults(request.encode_response(&reply), faults).into())
    }

    /// Serves `SessionService.LocateStream`, until the client or the node ends the stream.
    pub(crate) async fn locate_stream(
        self: Arc<Self>,
        caller: Caller,
        mut requests: IncomingMessages<Bytes>,
        responses: StreamSender<Bytes>,
    ) {
        let mut shutdown = pin!(self.shutdown.triggered());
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
                () = &mut shutdown => break errors::shutting_down(),
                request = requests.try_next(), if has_room => match request {
                    Ok(Some(request)) => in_flight.push(self.answer_on_stream(&caller, request)),
                    Ok(None) => is_reading = false,
                    Err(error) => break errors::unreadable_request(error),
                },
            }
        };
        end_with_error(&responses, error).await;
    }

    async fn answer_on_stream(&self, caller: &Caller, encoded: Bytes) -> Result<Bytes, Status> {
        let (id, request) = BorrowedLocateRequest::decode_on_stream(&encoded)
            .map_err(|error| errors::unreadable_request(undecodable(&error)))?;
        if let Err(error) = check_size(&request, &encoded) {
            // The stream carries requests of many callers, so only this request fails.
            let refusal = request.encode_refusal(ItemStatus::Invalid);
            return Ok(encode_on_stream(id, &append_faults(refusal, vec![build_fault("", error)])));
        }
        let (reply, faults) = self.answer_client(caller, &request).await?;
        if faults.is_empty() {
            return Ok(request.encode_response_on_stream(id, &reply));
        }
        Ok(encode_on_stream(id, &append_faults(request.encode_response(&reply), faults)))
    }

    /// A node that is out of service answers only reads that may be stale.
    async fn answer_client(
        &self,
        caller: &Caller,
        request: &BorrowedLocateRequest<'_>,
    ) -> Result<(LocateReply, Vec<ItemFault>), Status> {
        let users = &request.users;
        let _timer =
            self.load.begin_call("Locate", Some(caller), users, |user| RequestTarget::user(user));
        let answer = async {
            let (mut reply, faults) =
                self.find(users, request.read, Reach::AllCells, caller.patience).await;
            self.replicas.read_meta(|meta| add_gateway_names(&mut reply, meta));
            Ok((reply, faults))
        };
        match request.read {
            Read::Local => answer.await,
            Read::Lease | Read::Linearizable => caller.while_in_service(answer).await,
        }
    }

    /// Answers a request of another node.
    pub(crate) async fn locate_forwarded(
        &self,
        request: v1::LocateRequest,
        reach: Reach,
    ) -> v1::LocateResponse {
        let names = Vec::from_iter(request.users.iter().map(|user| &user[..]));
        let (reply, _) = self.find(&names, request.read(), reach, Patience::NONE).await;
        if request.packed {
            return reply.to_packed_response();
        }
        let results = reply.to_results(&request.users);
        v1::LocateResponse { results, staleness_ms: reply.staleness_ms, ..Default::default() }
    }

    /// Locates users for another service of this node.
    pub async fn locate_users(
        &self,
        users: &[Bytes],
        read: Read,
        patience: Patience,
    ) -> Vec<locate_response::Result> {
        let names = Vec::from_iter(users.iter().map(|user| &user[..]));
        let (reply, _) = self.find(&names, read, Reach::AllCells, patience).await;
        reply.to_results(users)
    }

    async fn find(
        &self,
        users: &[&[u8]],
        read: Read,
        reach: Reach,
        patience: Patience,
    ) -> (LocateReply, Vec<ItemFault>) {
        let mut reply = LocateReply::with_status(ItemStatus::Unavailable, users.len());
        let mut faults = Vec::new();
        let mut unanswered = Vec::with_capacity(users.len());
        for (position, user) in users.iter().enumerate() {
            match validate::user(user) {
                Ok(()) => unanswered.push(position),
                Err(error) => {
                    reply.set_status(position, error.status());
                    faults.push(ItemFault { index: position as u32, ..build_fault("", error) });
                }
            }
        }
        if read == Read::Lease {
            for shard in divide_by_shard(&self.replicas, users, &unanswered) {
                if shard.replica.has_lease() {
                    self.read_shard(&shard, users, &mut reply);
                }
            }
            unanswered.retain(|position| reply.user(*position).status() != ItemStatus::Ok);
        }
        if unanswered.is_empty() {
            return (reply, faults);
        }

        let reach = match (read, reach) {
            (Read::Local, Reach::AllCells) => Reach::AnyReplica,
            (Read::Local, Reach::ThisCell) => Reach::AnyReplicaInCell,
            _ => reach,
        };
        let call = HeldLookUps { locator: self, users, read, reply: Mutex::new(reply) };
        let holder = self.forwarder.holder();
        if reach == Reach::AllCells {
            holder.ask(&call, unanswered, patience).await;
            return (call.reply.into_inner(), faults);
        }
        let was_splitting = self.replicas.active_split().is_some();
        holder.ask_once(&call, unanswered, reach, Duration::ZERO).await;
        // While a shard hands users over, no replica has them. So even a stale read has to wait.
        if reach == Reach::AnyReplica && (was_splitting || self.replicas.active_split().is_some()) {
            holder.ask(&call, call.list_unavailable(), patience).await;
        }
        (call.reply.into_inner(), faults)
    }

    /// Copies the devices of a shard's users from its map into `reply`.
    fn read_shard(&self, shard: &ShardItems, users: &[&[u8]], reply: &mut LocateReply) {
        self.replicas.read_meta(|meta| {
            shard.read_devices(users, |position, devices| {
                let devices = devices.iter().map(|(number, session)| LocatedDevice {
                    number: *number,
                    session: session.as_ref().and_then(|session| keep_if_live(session, meta)),
                });
                reply.set_devices(position, devices);
            });
        });
        for position in shard.find_handed_over(users) {
            reply.set_status(position, ItemStatus::Unavailable);
        }
    }
}

/// The look-ups that have to wait for a barrier or for another node. An item is the position of a user.
struct HeldLookUps<'a> {
    locator: &'a Locator,
    users: &'a [&'a [u8]],
    read: Read,
    /// The lock is held to add the results of one shard or node.
    reply: Mutex<LocateReply>,
}

impl HeldLookUps<'_> {
    fn list_unavailable(&self) -> Vec<usize> {
        let reply = self.reply.lock();
        let is_unavailable =
            |position: &usize| reply.user(*position).status() == ItemStatus::Unavailable;
        (0..self.users.len()).filter(is_unavailable).collect()
    }

    async fn ask_replica(&self, shard: &ShardItems) {
        // A learner does not have every user of its shard yet.
        if shard.replica.is_learner() {
            return;
        }
        let consistency = match self.read {
            Read::Local => Consistency::Local,
            Read::Lease => Consistency::Lease,
            Read::Linearizable => Consistency::Linearizable,
        };
        let Ok(staleness) = shard.replica.barrier(consistency).await else { return };
        let mut reply = self.reply.lock();
        reply.staleness_ms = reply.staleness_ms.max(staleness.ms.unwrap_or(u64::MAX));
        self.locator.read_shard(shard, self.users, &mut reply);
    }

    async fn ask_node(&self, node: NodeId, positions: &[usize]) {
        let name_bytes = positions.iter().map(|position| self.users[*position].len()).sum();
        let mut names = BytesMut::with_capacity(name_bytes);
        let mut users = Vec::with_capacity(positions.len());
        for position in positions {
            names.extend_from_slice(self.users[*position]);
            users.push(names.split().freeze());
        }
        let request = v1::LocateRequest { users, read: self.read.into(), packed: true };
        let Ok(response) = self.locator.peers.forward(node, request).await else { return };
        let found = match LocateReply::from_response(response, positions.len()) {
            Ok(found) => found,
            Err(error) => return tracing::warn!(node, %error, "malformed answer to a look-up"),
        };
        let mut reply = self.reply.lock();
        reply.staleness_ms = reply.staleness_ms.max(found.staleness_ms);
        for (position, user) in positions.iter().zip(found.users()) {
            reply.copy_user(*position, user);
        }
    }
}

impl LeaderCall for HeldLookUps<'_> {
    type Item = usize;
    type Outcome = ItemStatus;

    fn destination<'a>(&'a self, position: &'a usize) -> Destination<'a> {
        Destination::UserLeader(self.users[*position])
    }

    fn ask(
        &self,
        leader: Option<NodeId>,
        positions: Vec<usize>,
        _: Duration,
    ) -> PendingOutcomes<'_, ItemStatus> {
        Box::pin(async move {
            if let Some(node) = leader {
                self.ask_node(node, &positions).await;
            } else {
                let shards = divide_by_shard(&self.locator.replicas, self.users, &positions);
                join_all(shards.iter().map(|shard| self.ask_replica(shard))).await;
            }
            let reply = self.reply.lock();
            positions.iter().map(|position| reply.user(*position).status()).collect()
        })
    }

    fn judge(&self, status: &ItemStatus) -> AttemptVerdict {
        match status {
            ItemStatus::Unavailable => AttemptVerdict::NotExecuted,
            _ => AttemptVerdict::Answered,
        }
    }

    fn no_leader() -> ItemStatus {
        ItemStatus::Unavailable
    }

    fn outcome_unknown() -> ItemStatus {
        ItemStatus::Unavailable
    }

    fn is_repeatable(&self) -> bool {
        true
    }
}

#[inline]
fn keep_if_live(session: &SessionRecord, meta: &MetaState) -> Option<LocatedSession> {
    let SessionRecord { gateway_id, incarnation, connection_id, epoch, connected_at_ms } = *session;
    if meta.has_ended(gateway_id, incarnation) {
        return None;
    }
    Some(LocatedSession { gateway_id, incarnation, connection_id, epoch, connected_at_ms })
}

/// Names each gateway of the sessions once, also of those that other nodes have looked up.
fn add_gateway_names(reply: &mut LocateReply, meta: &MetaState) {
    let mut gateways = Vec::with_capacity(reply.users().len());
    for user in reply.users() {
        for (_, session) in user.sessions() {
            gateways.push((session.gateway_id, session.incarnation));
        }
    }
    gateways.sort_unstable_by_key(|(id, _)| *id);
    gateways.dedup_by_key(|(id, _)| *id);
    for (id, incarnation) in gateways {
        if let Some(gateway) = meta.gateway(id) {
            reply.add_gateway(id, &gateway.name);
        } else if meta.gateway_address(id, incarnation).is_some() {
            // Another cell reports only the addresses of its gateways.
            reply.add_gateway(id, "");
        }
    }
}

/// Adds `faults` to an encoded `LocateResponse`. Protobuf merges messages that follow each other.
fn append_faults(mut response: Vec<u8>, faults: Vec<ItemFault>) -> Vec<u8> {
    if !faults.is_empty() {
        response.extend(v1::LocateResponse { faults, ..Default::default() }.encode_to_vec());
    }
    response
}

fn check_size(request: &BorrowedLocateRequest<'_>, encoded: &[u8]) -> Result<(), ValidationError> {
    validate::at_most("users", request.user_count, ITEMS_PER_BATCH_MAX)?;
    validate::request_bytes(encoded.len())
}

/// gRPC gives INTERNAL for a request that cannot be decoded.
fn undecodable(error: &MalformedLocate) -> Status {
    Status::internal(error.to_string())
}
