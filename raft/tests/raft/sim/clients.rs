//! Simulated clients. Each client makes one operation at a time, for one of a few users. It sends
//! the operation to the node that it believes to lead the user's group.
//!
//! If a node reports that nothing was done, the client retries with another node. If there is no
//! response, the outcome is unknown. In this case, only an enqueue is retried. Like a device, the
//! client uses the same message id again.

use switchboard_engine::GroupId;
use switchboard_engine::internal::fs::sim::Random;
use switchboard_histories::{ClientAction, ClientOutcome, History};
use switchboard_raft::NodeId;

use crate::sim::network::{SimMessage, SimNetwork};
use crate::sim::service::{device, first_group_of};

pub const USERS: usize = 3;
/// How long a client waits for a response.
const REQUEST_TIMEOUT_MS: u64 = 400;
/// How long a client retries an operation.
const OPERATION_TIMEOUT_MS: u64 = 3_000;

/// A client's request to a node.
#[derive(Clone, Debug)]
pub struct ClientRequest {
    pub client: u64,
    /// The client's sequence number for this request.
    pub number: u64,
    pub user: usize,
    pub action: ClientAction,
}

/// A node's response to a [`ClientRequest`].
#[derive(Clone, Debug)]
pub struct ClientResponse {
    pub client: u64,
    pub number: u64,
    pub result: RequestResult,
}

#[derive(Clone, Debug)]
pub enum RequestResult {
    Done(ClientOutcome),
    /// Nothing was done. Contains the leader if it is known.
    NotLeader(Option<NodeId>),
    Unknown,
}

/// The group of a user. Two users share a group, and all groups share the log of their node.
pub fn group_of(user: usize) -> GroupId {
    first_group_of(&device(user).user)
}

pub struct SimClient {
    pub id: u64,
    random: Random,
    state: ClientState,
    last_action_number: u64,
    last_request_number: u64,
    /// The node that the client believes to lead each user's group.
    believed_leaders: [NodeId; USERS],
    /// The last epoch that the client claimed for each user.
    epochs: [u64; USERS],
    /// The last seq that the client fetched for each user.
    fetched_seqs: [u64; USERS],
}

enum ClientState {
    Idle {
        until_ms: u64,
    },
    /// A request is in flight.
    Waiting {
        operation: OperationProgress,
        sent_ms: u64,
    },
    /// The client pauses before it retries.
    BackingOff {
        operation: OperationProgress,
        until_ms: u64,
    },
}

#[derive(Clone, Copy)]
struct OperationProgress {
    /// The index of the operation in the history.
    index: usize,
    started_ms: u64,
    /// Whether an earlier request of this operation may have been applied.
    may_be_applied: bool,
}

impl SimClient {
    pub fn new(id: u64, seed: u64) -> Self {
        Self {
            id,
            random: Random::new(seed),
            state: ClientState::Idle { until_ms: 0 },
            last_action_number: 0,
            last_request_number: 0,
            believed_leaders: [1; USERS],
            epochs: [0; USERS],
            fetched_seqs: [0; USERS],
        }
    }

    pub fn is_idle(&self) -> bool {
        matches!(self.state, ClientState::Idle { .. })
    }

    /// Starts, retries or gives up an operation when this is due. New operations start only if
    /// `may_start` is set.
    pub fn step(
        &mut self,
        now_ms: u64,
        history: &mut History,
        network: &SimNetwork,
        nodes: u64,
        may_start: bool,
    ) {
        match self.state {
            ClientState::Idle { until_ms } if may_start && now_ms >= until_ms => {
                let user = self.random.below(USERS as u64) as usize;
                let action = self.choose_action(user);
                let index = history.invoke(user, action);
                let operation =
                    OperationProgress { index, started_ms: now_ms, may_be_applied: false };
                self.send_request(operation, now_ms, history, network);
            }
            ClientState::Waiting { operation, sent_ms }
                if now_ms >= sent_ms + REQUEST_TIMEOUT_MS =>
            {
                let user = history.operations[operation.index].user;
                self.believed_leaders[user] = 1 + self.random.below(nodes);
                self.handle_unknown_outcome(operation, now_ms, history);
            }
            ClientState::BackingOff { operation, until_ms } if now_ms >= until_ms => {
                if now_ms >= operation.started_ms + OPERATION_TIMEOUT_MS {
                    let outcome = if operation.may_be_applied {
                        ClientOutcome::Unknown
                    } else {
                        ClientOutcome::NoEffect
                    };
                    self.finish(operation, outcome, now_ms, history);
                } else {
                    self.send_request(operation, now_ms, history, network);
                }
            }
            _ => {}
        }
    }

    /// Handles a response, which may belong to an earlier request.
    pub fn receive(
        &mut self,
        response: ClientResponse,
        now_ms: u64,
        history: &mut History,
        nodes: u64,
    ) {
        let ClientState::Waiting { operation, .. } = self.state else { return };
        if response.number != self.last_request_number {
            return;
        }
        let user = history.operations[operation.index].user;
        match response.result {
            RequestResult::Done(outcome) => {
                match &outcome {
                    ClientOutcome::Claimed { epoch, .. } => self.epochs[user] = *epoch,
                    ClientOutcome::Fetched { messages } => {
                        self.fetched_seqs[user] = messages.last().map_or(0, |(seq, _)| *seq);
                    }
                    _ => {}
                }
                self.finish(operation, outcome, now_ms, history);
            }
            RequestResult::NotLeader(leader) => {
                self.believed_leaders[user] =
                    leader.unwrap_or_else(|| 1 + self.random.below(nodes));
                let until_ms = now_ms + 10 + self.random.below(40);
                self.state = ClientState::BackingOff { operation, until_ms };
            }
            RequestResult::Unknown => self.handle_unknown_outcome(operation, now_ms, history),
        }
    }

    fn choose_action(&mut self, user: usize) -> ClientAction {
        self.last_action_number += 1;
        let number = self.id << 32 | self.last_action_number;
        match self.random.below(20) {
            0..=7 => ClientAction::Enqueue { message: number },
            8..=10 => ClientAction::Claim { connection: number },
            11 if self.epochs[user] > 0 => ClientAction::Release { epoch: self.epochs[user] },
            12..=14 if self.fetched_seqs[user] > 0 => {
                ClientAction::Ack { epoch: 0, up_to_seq: self.fetched_seqs[user] }
            }
            15..=16 => ClientAction::Locate,
            _ => ClientAction::Fetch,
        }
    }

    fn send_request(
        &mut self,
        operation: OperationProgress,
        now_ms: u64,
        history: &History,
        network: &SimNetwork,
    ) {
        self.last_request_number += 1;
        let invoked = &history.operations[operation.index];
        let user = invoked.user;
        let request = ClientRequest {
            client: self.id,
            number: self.last_request_number,
            user,
            action: invoked.action.clone(),
        };
        network.send(SimMessage::ClientRequest { to: self.believed_leaders[user], request });
        self.state = ClientState::Waiting { operation, sent_ms: now_ms };
    }

    fn handle_unknown_outcome(
        &mut self,
        mut operation: OperationProgress,
        now_ms: u64,
        history: &mut History,
    ) {
        match history.operations[operation.index].action {
            ClientAction::Enqueue { .. } => {
                let until_ms = now_ms + 20 + self.random.below(100);
                operation.may_be_applied = true;
                self.state = ClientState::BackingOff { operation, until_ms };
            }
            // Other actions have no id, so a retry would not be recognised. A second claim, for
            // example, would start another session.
            _ => self.finish(operation, ClientOutcome::Unknown, now_ms, history),
        }
    }

    fn finish(
        &mut self,
        operation: OperationProgress,
        outcome: ClientOutcome,
        now_ms: u64,
        history: &mut History,
    ) {
        history.finish(operation.index, outcome);
        self.state = ClientState::Idle { until_ms: now_ms + 1 + self.random.below(120) };
    }
}
