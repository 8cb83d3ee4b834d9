//! The invariants of a simulation, and what their checks share.

use std::fmt;

use switchboard_engine::{GroupId, LogId, internal::EntryPayload};
use switchboard_histories::{History, Linearizability};
use switchboard_raft::{GroupStatus, Node, NodeId, ReplicaRole};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::sim::clients::USERS;

mod history;
pub mod replicas;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub invariant: &'static str,
    pub details: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.details)
    }
}

pub type CheckResult = Result<(), Violation>;

pub fn violation(invariant: &'static str, details: impl Into<String>) -> CheckResult {
    Err(Violation { invariant, details: details.into() })
}

/// One replica at the moment of a check.
pub struct ReplicaView<'a> {
    pub node: &'a Node,
    pub node_id: NodeId,
    pub group: GroupId,
    /// How many times the node's process was started.
    pub process_start: u64,
    pub status: GroupStatus,
    /// Entries that are new or changed since the last check, with a fingerprint of their content.
    pub new_entries: Vec<(LogId, u64)>,
    /// The last applied entry.
    pub applied: Option<LogId>,
}

impl ReplicaView<'_> {
    pub fn is_leader(&self) -> bool {
        self.status.role == ReplicaRole::Leader
    }

    /// The log id at an index, unless the log does not have it or has purged it.
    pub fn log_id_at(&self, index: u64) -> Option<LogId> {
        self.node.log().log_id_at(self.group, index)
    }
}

/// A hash of an entry's content.
pub fn entry_fingerprint(payload: &EntryPayload) -> u64 {
    match payload {
        EntryPayload::Blank => xxh3_64_with_seed(&[], 0),
        EntryPayload::Commands(bytes) => xxh3_64_with_seed(bytes, 1),
        EntryPayload::Membership(bytes) => xxh3_64_with_seed(bytes, 2),
    }
}

/// The invariants of replicas.
#[derive(Default)]
pub struct Invariants {
    pub election_safety: replicas::ElectionSafety,
    pub vote_durability: replicas::VoteDurability,
    log_matching: replicas::LogMatching,
    state_machine_safety: replicas::StateMachineSafety,
    leader_completeness: replicas::LeaderCompleteness,
    replicas_agree: replicas::ReplicasAgree,
}

impl Invariants {
    pub fn check(&mut self, replica: &ReplicaView<'_>) -> CheckResult {
        self.election_safety.check(replica)?;
        self.vote_durability.check(replica)?;
        self.log_matching.check(replica)?;
        self.state_machine_safety.check(replica)?;
        self.leader_completeness.check(replica, &self.state_machine_safety)
    }

    /// Checks the replica's whole state, which is slow.
    pub fn check_state(&mut self, replica: &ReplicaView<'_>) -> CheckResult {
        self.replicas_agree.check(replica)
    }
}

/// Checks the history of all clients, which ends with a fetch for each user. Returns the number of
/// users whose history was too complex to check for linearizability.
pub fn check_history(history: &History) -> Result<u64, Violation> {
    history::check_positions(history)?;
    history::check_no_lost_message(history)?;
    history::check_mailbox_order(history)?;
    history::check_no_missed_message(history)?;
    let mut undecided = 0;
    for user in 0..USERS {
        match switchboard_histories::check_linearizability(history, user) {
            Linearizability::Linearizable => {}
            Linearizability::Undecided => undecided += 1,
            Linearizability::Violated(details) => {
                return violation("linearizability", format!("user {user} {details}")).map(|()| 0);
            }
        }
    }
    check_enough_are_decided(undecided).map(|()| undecided)
}

/// Sums over the runs of the calling test, which has its own thread.
fn check_enough_are_decided(undecided_in_run: u64) -> CheckResult {
    /// Beyond the first, one in this many histories may be too complex.
    const UNDECIDED_ONE_IN: u64 = 100;
    thread_local!(static TOTALS: std::cell::Cell<(u64, u64)> = const { std::cell::Cell::new((0, 0)) });
    TOTALS.set((TOTALS.get().0 + undecided_in_run, TOTALS.get().1 + USERS as u64));
    match TOTALS.get() {
        (undecided, all) if undecided > 1 + all / UNDECIDED_ONE_IN => {
            violation("decided history", format!("{undecided} of {all} so far were too complex"))
        }
        _ => Ok(()),
    }
}
