//! Clients that record a history. Each sends one request at a time, about one of a few users, to
//! any node. They do not use the SDK, whose retries would not be in the history.
//!
//! A request is repeated if its refusal says that nothing happened. If there is no answer, the
//! outcome is unknown. In this case only an enqueue is repeated, with the same message id, as
//! devices do.
//!
//! Every second client lets the nodes hold and repeat its writes. Its answers then say less.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use switchboard_api::rpc::HOLD_MS_HEADER;
use switchboard_api::v1::{
    self, DeviceRef, ItemStatus, Read, SessionInfo, mailbox_service_client::MailboxServiceClient,
    session_service_client::SessionServiceClient,
};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_types::StatusExt as _;

use crate::history::{ClientAction, ClientOutcome, History};

/// Number of users in the history of a round.
pub const USERS: usize = 3;
const DEVICE: u32 = 1;
/// How long a client waits for an answer. Most pauses of a node are longer, so that some requests
/// are still processed after their client has given up.
pub(crate) const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1_000);
/// How long an operation is retried.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(4);

/// The gateway that sessions are claimed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClaimingGateway {
    /// The id that the store has assigned to the gateway.
    pub id: u32,
    /// The incarnation. It must outlast the round: the model does not know that look-ups hide the
    /// sessions of an ended incarnation.
    pub incarnation: u64,
}

/// The consistency of look-ups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadMode {
    /// LEASE or LINEARIZABLE. The checker assumes that all look-ups are linearizable.
    Linearizable,
    /// LOCAL. Such reads can be stale, which the checker must detect.
    Local,
}

/// What the clients of one history have in common.
#[derive(Clone, Debug)]
pub struct HistoryRound {
    /// Each round needs a number of its own, which gives it new users.
    pub number: u64,
    /// The seed from which clients choose their operations.
    pub seed: u64,
    /// The addresses of the nodes.
    pub addresses: Vec<String>,
    /// The gateway that sessions are claimed for.
    pub gateway: ClaimingGateway,
    /// The consistency of look-ups.
    pub reads: ReadMode,
    /// The longest pause before an operation or a repetition.
    pub pause_max: Duration,
}

/// The result of one attempt.
enum AttemptResult {
    Done(ClientOutcome),
    /// The request had no effect.
    NoEffect,
    Unknown,
}

/// The services of one node.
struct NodeServices {
    sessions: SessionServiceClient<Channel>,
    mailboxes: MailboxServiceClient<Channel>,
}

/// A client that records its operations in a history.
pub struct HistoryClient {
    round: HistoryRound,
    id: u64,
    random: StdRng,
    nodes: Vec<NodeServices>,
    history: Arc<Mutex<History>>,
    next_number: u64,
    /// The epoch of the last claim, by user.
    epochs: [u64; USERS],
    /// The last seq fetched, by user.
    fetched: [u64; USERS],
}

impl HistoryClient {
    /// Creates the client with this id. All clients of a round record under one lock, which puts
    /// the start and the end of their operations in order.
    ///
    /// # Panics
    /// If an address is invalid.
    pub fn new(round: &HistoryRound, id: u64, history: Arc<Mutex<History>>) -> Self {
        let nodes = round.addresses.iter().map(|address| {
            let channel = connect_lazily(address);
            NodeServices {
                sessions: SessionServiceClient::new(channel.clone()),
                mailboxes: MailboxServiceClient::new(channel),
            }
        });
        Self {
            round: round.clone(),
            id,
            random: StdRng::seed_from_u64(round.seed.wrapping_mul(1_000).wrapping_add(id)),
            nodes: nodes.collect(),
            history,
            next_number: 0,
            epochs: [0; USERS],
            fetched: [0; USERS],
        }
    }

    /// Performs random operations until `stop` is set.
    pub async fn run(mut self, stop: Arc<AtomicBool>) {
        while !stop.load(Ordering::Relaxed) {
            let user = self.random.random_range(0..USERS);
            let action = self.choose_action(user);
            self.perform(user, action).await;
            self.pause().await;
        }
    }

    /// Reads the final state of every user, which shows whether writes with an unknown outcome took
    /// effect. Returns false if a user cannot be read before the deadline.
    pub async fn read_all_users(mut self, deadline: Instant) -> bool {
        for user in 0..USERS {
            for action in [ClientAction::Fetch, ClientAction::Locate] {
                while !self.perform(user, action.clone()).await {
                    if Instant::now() >= deadline {
                        return false;
                    }
                }
            }
        }
        true
    }

    /// Performs and records an operation. Returns whether its outcome is known.
    async fn perform(&mut self, user: usize, action: ClientAction) -> bool {
        let operation = self.history.lock().invoke(user, action.clone());
        let started = Instant::now();
        let mut is_unknown = false;
        let outcome = loop {
            match self.attempt(user, &action).await {
                AttemptResult::Done(outcome) if self.allows_holding() => {
                    break allow_for_repeat(outcome);
                }
                AttemptResult::Done(outcome) => break outcome,
                AttemptResult::NoEffect => {}
                AttemptResult::Unknown if matches!(action, ClientAction::Enqueue { .. }) => {
                    is_unknown = true
                }
                AttemptResult::Unknown => break ClientOutcome::Unknown,
            }
            if started.elapsed() >= OPERATION_TIMEOUT {
                break if is_unknown { ClientOutcome::Unknown } else { ClientOutcome::NoEffect };
            }
            self.pause().await;
        };
        match &outcome {
            ClientOutcome::Claimed { epoch, .. } | ClientOutcome::ClaimedWhileHeld { epoch } => {
                self.epochs[user] = *epoch
            }
            ClientOutcome::Fetched { messages } => {
                self.fetched[user] = messages.last().map_or(0, |(seq, _)| *seq);
            }
            _ => {}
        }
        let is_known = !matches!(outcome, ClientOutcome::Unknown | ClientOutcome::NoEffect);
        self.history.lock().finish(operation, outcome);
        is_known
    }

    fn choose_action(&mut self, user: usize) -> ClientAction {
        self.next_number += 1;
        let number = self.id << 32 | self.next_number;
        let epoch = self.epochs[user];
        match self.random.random_range(0..24) {
            0..=7 => ClientAction::Enqueue { message: number },
            8..=9 => ClientAction::Claim { connection: number },
            10 if epoch > 0 => ClientAction::Release { epoch },
            11..=14 if self.fetched[user] > 0 => {
                let epoch = if self.random.random_bool(0.5) { epoch } else { 0 };
                ClientAction::Ack { epoch, up_to_seq: self.fetched[user] }
            }
            15..=18 => ClientAction::Locate,
            19..=20 => ClientAction::Stat,
            _ => ClientAction::Fetch,
        }
    }

    async fn pause(&mut self) {
        tokio::time::sleep(self.round.pause_max.mul_f64(self.random.random())).await;
    }

    async fn attempt(&mut self, user: usize, action: &ClientAction) -> AttemptResult {
        let node = self.random.random_range(0..self.nodes.len());
        let device = self.device(user);
        match *action {
            ClientAction::Enqueue { message } => self.enqueue(node, device, message).await,
            ClientAction::Claim { connection } => self.claim(node, device, connection).await,
            ClientAction::Release { epoch } => self.release(node, device, epoch).await,
            ClientAction::Ack { epoch, up_to_seq } => {
                self.ack(node, device, epoch, up_to_seq).await
            }
            ClientAction::Fetch => self.fetch(node, device).await,
            ClientAction::Locate => self.locate(node, device).await,
            ClientAction::Stat => self.stat(node, device).await,
        }
    }

    fn allows_holding(&self) -> bool {
        self.id.is_multiple_of(2)
    }

    fn limit_holding<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if !self.allows_holding() {
            request.metadata_mut().insert(HOLD_MS_HEADER, 0.into());
        }
        request
    }

    /// The primary device of a user of this round.
    fn device(&self, user: usize) -> DeviceRef {
        let user = format!("user-{}-{user}", self.round.number).into();
        DeviceRef { user, device: DEVICE }
    }

    async fn enqueue(&self, node: usize, to: DeviceRef, message: u64) -> AttemptResult {
        let id = u128::from(self.round.number) << 64 | u128::from(message);
        let item = v1::enqueue_request::Item {
            to: Some(to),
            message_id: id.to_be_bytes().to_vec().into(),
            from: Some(DeviceRef { user: format!("sender-{}", self.id).into(), device: DEVICE }),
            body: vec![b'x'; 200].into(),
            ..Default::default()
        };
        let request = v1::EnqueueRequest { items: vec![item] };
        let mut mailboxes = self.nodes[node].mailboxes.clone();
        let answer = await_response(mailboxes.enqueue(self.limit_holding(request))).await;
        item_result(
            answer,
            |response| response.results,
            |result| {
                let stored = result.stored.first().copied().unwrap_or_default();
                let outcome = match result.status() {
                    ItemStatus::Duplicate => ClientOutcome::Duplicate,
                    _ => ClientOutcome::Enqueued {
                        seq: stored.seq,
                        prev_seq: stored.prev_seq,
                        session: first_session(&result.sessions),
                    },
                };
                (result.status(), outcome)
            },
        )
    }

    async fn claim(&self, node: usize, device: DeviceRef, connection_id: u64) -> AttemptResult {
        let item =
            v1::claim_request::Item { device: Some(device), connection_id, ..Default::default() };
        let ClaimingGateway { id: gateway_id, incarnation } = self.round.gateway;
        let request = v1::ClaimRequest { items: vec![item], gateway_id, incarnation };
        let mut sessions = self.nodes[node].sessions.clone();
        let answer = await_response(sessions.claim(self.limit_holding(request))).await;
        item_result(
            answer,
            |response| response.results,
            |result| {
                let v1::claim_response::Result { epoch, backlog, tail, .. } = *result;
                (result.status(), ClientOutcome::Claimed { epoch, backlog, tail })
            },
        )
    }

    async fn release(&self, node: usize, device: DeviceRef, epoch: u64) -> AttemptResult {
        let item = v1::release_request::Item { device: Some(device), epoch };
        let request = v1::ReleaseRequest { items: vec![item], ..Default::default() };
        let mut sessions = self.nodes[node].sessions.clone();
        let answer = await_response(sessions.release(self.limit_holding(request))).await;
        item_result(
            answer,
            |response| response.results,
            |result| {
                let fenced = result.status() == ItemStatus::Fenced;
                (result.status(), ClientOutcome::Released { fenced })
            },
        )
    }

    async fn ack(
        &self,
        node: usize,
        device: DeviceRef,
        epoch: u64,
        up_to_seq: u64,
    ) -> AttemptResult {
        let item =
            v1::ack_request::Item { device: Some(device), epoch, up_to_seq, seqs: Vec::new() };
        let request = v1::AckRequest { items: vec![item], ..Default::default() };
        let mut mailboxes = self.nodes[node].mailboxes.clone();
        let answer = await_response(mailboxes.ack(self.limit_holding(request))).await;
        item_result(
            answer,
            |response| response.results,
            |result| match result.status() {
                ItemStatus::Fenced => (ItemStatus::Fenced, ClientOutcome::AckFenced),
                status => (status, ClientOutcome::Acked { removed: None }),
            },
        )
    }

    async fn fetch(&self, node: usize, device: DeviceRef) -> AttemptResult {
        let request = v1::FetchRequest {
            device: Some(device),
            messages_max: 1_024,
            bytes_max: 4 << 20,
            ..Default::default()
        };
        let mut mailboxes = self.nodes[node].mailboxes.clone();
        match await_response(mailboxes.fetch(request)).await {
            // The page is incomplete, and a second page would show a later state. The fetch is
            // repeated.
            Ok(page) if page.more => AttemptResult::NoEffect,
            Ok(page) => {
                let messages = page.messages.iter().map(|m| (m.seq, message_number(&m.message_id)));
                AttemptResult::Done(ClientOutcome::Fetched { messages: messages.collect() })
            }
            Err(_) => AttemptResult::NoEffect,
        }
    }

    async fn locate(&mut self, node: usize, device: DeviceRef) -> AttemptResult {
        let read = match self.round.reads {
            ReadMode::Local => Read::Local,
            ReadMode::Linearizable if self.random.random_bool(0.5) => Read::Lease,
            ReadMode::Linearizable => Read::Linearizable,
        };
        let request =
            v1::LocateRequest { users: vec![device.user], read: read.into(), packed: false };
        let mut sessions = self.nodes[node].sessions.clone();
        let answer = await_response(sessions.locate(request)).await;
        read_result(item_result(
            answer,
            |response| response.results,
            |result| {
                (
                    result.status(),
                    ClientOutcome::Located { session: first_session(&result.sessions) },
                )
            },
        ))
    }

    async fn stat(&self, node: usize, device: DeviceRef) -> AttemptResult {
        let item = v1::stat_request::Item { device: Some(device), with_push_token: false };
        let request = v1::StatRequest { items: vec![item], ..Default::default() };
        let mut mailboxes = self.nodes[node].mailboxes.clone();
        let answer = await_response(mailboxes.stat(request)).await;
        read_result(item_result(
            answer,
            |response| response.results,
            |result| {
                let v1::stat_response::Result { messages, tail, .. } = *result;
                (result.status(), ClientOutcome::Stat { messages, tail })
            },
        ))
    }
}

/// Keeps of an answer what is also true if it is that of a repeat.
fn allow_for_repeat(outcome: ClientOutcome) -> ClientOutcome {
    match outcome {
        ClientOutcome::Claimed { epoch, .. } => ClientOutcome::ClaimedWhileHeld { epoch },
        ClientOutcome::Released { fenced: true } | ClientOutcome::AckFenced => {
            ClientOutcome::FencedWhileHeld
        }
        other => other,
    }
}

pub(crate) fn connect_lazily(address: &str) -> Channel {
    let endpoint =
        Endpoint::from_shared(format!("http://{address}")).expect("the address is valid");
    endpoint.connect_timeout(ATTEMPT_TIMEOUT).tcp_nodelay(true).connect_lazy()
}

/// Waits for an answer until the timeout.
async fn await_response<R>(
    call: impl Future<Output = Result<tonic::Response<R>, Status>>,
) -> Result<R, AttemptResult> {
    match tokio::time::timeout(ATTEMPT_TIMEOUT, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        // A node that asks for a retry has not processed the request.
        Ok(Err(status)) if status.get_details_retry_info().is_some() => {
            Err(AttemptResult::NoEffect)
        }
        Ok(Err(_)) | Err(_) => Err(AttemptResult::Unknown),
    }
}

/// The result of a request with one item.
fn item_result<A, R>(
    answer: Result<A, AttemptResult>,
    results: impl FnOnce(A) -> Vec<R>,
    outcome: impl FnOnce(&R) -> (ItemStatus, ClientOutcome),
) -> AttemptResult {
    let results = match answer {
        Ok(answer) => results(answer),
        Err(result) => return result,
    };
    let Some(result) = results.first() else { return AttemptResult::Unknown };
    match outcome(result) {
        (ItemStatus::Ok | ItemStatus::Duplicate | ItemStatus::Fenced, outcome) => {
            AttemptResult::Done(outcome)
        }
        (ItemStatus::Overloaded | ItemStatus::UnknownGateway, _) => AttemptResult::NoEffect,
        (ItemStatus::Unavailable, _) => AttemptResult::Unknown,
        (status, _) => panic!("unexpected status {status:?}"),
    }
}

/// Treats a read with an unknown outcome as `NoEffect`, because reads change nothing.
fn read_result(result: AttemptResult) -> AttemptResult {
    if let AttemptResult::Unknown = result { AttemptResult::NoEffect } else { result }
}

/// The epoch and the connection of the first session.
fn first_session(sessions: &[SessionInfo]) -> Option<(u64, u64)> {
    sessions.first().map(|session| (session.epoch, session.connection_id))
}

/// The number of a message, which is the second half of its id.
fn message_number(message_id: &[u8]) -> u64 {
    message_id.last_chunk().map_or(0, |last| u64::from_be_bytes(*last))
}
