//! The operations of clients with their outcomes, in the order in which they began.

use std::collections::BTreeMap;

/// What a client does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientAction {
    /// Store a message. Retries with the same id belong to the same operation.
    Enqueue {
        /// A message id, unique in the history.
        message: u64,
    },
    /// Claim the session of the user.
    Claim {
        /// A connection id, unique in the history.
        connection: u64,
    },
    /// End the session, if it has this epoch.
    Release {
        /// The epoch.
        epoch: u64,
    },
    /// Remove messages.
    Ack {
        /// The epoch that the session must have; 0 accepts any session.
        epoch: u64,
        /// The last seq to remove.
        up_to_seq: u64,
    },
    /// Read the whole mailbox. The result must be current.
    Fetch,
    /// Read the session. The result must be current.
    Locate,
    /// Read the totals of the mailbox. The result may show any earlier state.
    Stat,
}

/// The result of an operation, as the client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientOutcome {
    /// The message was stored.
    Enqueued {
        /// Seq of the message.
        seq: u64,
        /// Seq of the previous message; 0 if the mailbox was empty.
        prev_seq: u64,
        /// Epoch and connection id of the session at that moment.
        session: Option<(u64, u64)>,
    },
    /// An earlier attempt had stored the message.
    Duplicate,
    /// The claim succeeded.
    Claimed {
        /// Epoch of the session.
        epoch: u64,
        /// Number of messages in the mailbox.
        backlog: u64,
        /// The highest seq in the mailbox; 0 if it is empty.
        tail: u64,
    },
    /// The claim succeeded. The node may have repeated it, so the totals can be those of a later moment.
    ClaimedWhileHeld {
        /// Epoch of the session.
        epoch: u64,
    },
    /// The session of a release or an ack has ended. The node may have repeated the call, so an earlier
    /// attempt can have taken effect.
    FencedWhileHeld,
    /// The release was processed.
    Released {
        /// True if the session had another epoch or did not exist.
        fenced: bool,
    },
    /// The messages were removed.
    Acked {
        /// Number of messages removed; `None` if the reply does not contain it.
        removed: Option<u64>,
    },
    /// The ack was refused, because the session has another epoch.
    AckFenced,
    /// The content of the mailbox.
    Fetched {
        /// Seq and message id of each message, in order.
        messages: Vec<(u64, u64)>,
    },
    /// The session.
    Located {
        /// Epoch and connection id of the session.
        session: Option<(u64, u64)>,
    },
    /// The totals of the mailbox.
    Stat {
        /// Number of messages.
        messages: u64,
        /// The highest seq in the mailbox; 0 if it is empty.
        tail: u64,
    },
    /// There was no conclusive reply. The operation may have taken effect, may do so later, or may
    /// never do so.
    Unknown,
    /// The operation has had no effect and never will.
    NoEffect,
}

/// One operation of a client on a user.
#[derive(Clone, Debug)]
pub struct Operation {
    /// Index of the user.
    pub user: usize,
    /// What the client does.
    pub action: ClientAction,
    /// When the operation began. Times are event numbers, so that no two are equal.
    pub invoked: u64,
    /// When the operation returned; `None` if it has not returned, or if its outcome is unknown.
    pub returned: Option<u64>,
    /// The result, as the client sees it; `None` while the operation is in progress.
    pub outcome: Option<ClientOutcome>,
}

/// Operations in the order in which they began.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// All operations.
    pub operations: Vec<Operation>,
    events: u64,
}

impl History {
    /// Records the beginning of an operation and returns its index.
    pub fn invoke(&mut self, user: usize, action: ClientAction) -> usize {
        self.events += 1;
        let invoked = self.events;
        self.operations.push(Operation { user, action, invoked, returned: None, outcome: None });
        self.operations.len() - 1
    }

    /// Records the end of an operation.
    pub fn finish(&mut self, operation: usize, outcome: ClientOutcome) {
        self.events += 1;
        let operation = &mut self.operations[operation];
        // An operation with an unknown outcome has no end: it may take effect at any later time.
        operation.returned = (outcome != ClientOutcome::Unknown).then_some(self.events);
        operation.outcome = Some(outcome);
    }

    /// The operations on one user.
    pub fn operations_of(&self, user: usize) -> impl Iterator<Item = &Operation> {
        self.operations.iter().filter(move |operation| operation.user == user)
    }

    /// Number of operations with an unknown outcome.
    #[must_use]
    pub fn count_unknown_outcomes(&self) -> usize {
        let is_unknown = |operation: &&Operation| operation.outcome == Some(ClientOutcome::Unknown);
        self.operations.iter().filter(is_unknown).count()
    }

    /// The seqs of a user's messages, by message id. A message is missing if no outcome contains
    /// its seq.
    #[must_use]
    pub fn seqs_by_message(&self, user: usize) -> BTreeMap<u64, u64> {
        let mut seqs = BTreeMap::new();
        for operation in self.operations_of(user) {
            match (&operation.action, &operation.outcome) {
                (ClientAction::Enqueue { message }, Some(ClientOutcome::Enqueued { seq, .. })) => {
                    seqs.insert(*message, *seq);
                }
                (_, Some(ClientOutcome::Fetched { messages })) => {
                    seqs.extend(messages.iter().map(|(seq, message)| (*message, *seq)));
                }
                _ => {}
            }
        }
        seqs
    }

    /// The epochs of a user's sessions, by connection id. A session is missing if no outcome
    /// contains its epoch.
    #[must_use]
    pub fn epochs_by_connection(&self, user: usize) -> BTreeMap<u64, u64> {
        let mut epochs = BTreeMap::new();
        for operation in self.operations_of(user) {
            match (&operation.action, &operation.outcome) {
                (
                    ClientAction::Claim { connection },
                    Some(
                        ClientOutcome::Claimed { epoch, .. }
                        | ClientOutcome::ClaimedWhileHeld { epoch },
                    ),
                ) => {
                    epochs.insert(*connection, *epoch);
                }
                (
                    _,
                    Some(
                        ClientOutcome::Located { session: Some((epoch, connection)) }
                        | ClientOutcome::Enqueued { session: Some((epoch, connection)), .. },
                    ),
                ) => {
                    epochs.insert(*connection, *epoch);
                }
                _ => {}
            }
        }
        epochs
    }
}
