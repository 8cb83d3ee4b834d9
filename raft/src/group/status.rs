//! The status of a replica, as reported to operators.

use openraft::{RaftMetrics, ServerState};
use switchboard_engine::{GroupId, LogId};

use crate::NodeId;
use crate::openraft::convert::to_engine;
use crate::openraft::types::TypeConfig;
use crate::propose::proposer::ProposerStats;

/// The role of a replica in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaRole {
    /// Receives entries and does not vote.
    Learner,
    /// Follows a leader.
    Follower,
    /// Asks for votes.
    Candidate,
    /// Leads.
    Leader,
    /// Stopped, by a shutdown or permanently by a storage error.
    Stopped,
}

/// The state of a replica at one moment.
#[derive(Clone, Debug)]
pub struct GroupStatus {
    /// The group.
    pub group: GroupId,
    /// The replica's role.
    pub role: ReplicaRole,
    /// The current term.
    pub term: u64,
    /// The leader, as far as the replica knows.
    pub leader: Option<NodeId>,
    /// The nodes that vote.
    pub voters: Vec<NodeId>,
    /// The nodes that receive entries and do not vote.
    pub learners: Vec<NodeId>,
    /// Index of the last entry in the log.
    pub last_index: Option<u64>,
    /// The last entry known to be committed.
    pub committed: Option<LogId>,
    /// The last applied entry.
    pub applied: Option<LogId>,
    /// The last entry that the checkpoint contains.
    pub checkpoint: Option<LogId>,
    /// The last entry purged from the log.
    pub purged: Option<LogId>,
    /// Bytes of log that the group keeps.
    pub log_bytes: u64,
    /// Log time: the highest timestamp of an applied entry, in milliseconds.
    pub log_time_ms: u64,
    /// Number of clock alarms since startup. An alarm is raised when the median of the nodes'
    /// clocks leaves the group's date, or when this node's clock deviates from the median.
    pub clock_alarms: u64,
    /// Whether a clock alarm is currently active; see `clock_alarms`.
    pub clock_leaping: bool,
    /// Counters of the proposer.
    pub proposer: ProposerStats,
    /// On the leader: the last entry that each replica is known to hold.
    pub replication: Vec<(NodeId, Option<LogId>)>,
}

impl GroupStatus {
    /// Builds a status from openraft's metrics. The caller fills in the fields that the metrics
    /// lack.
    pub(super) fn from_metrics(group: GroupId, metrics: &RaftMetrics<TypeConfig>) -> Self {
        let role = match (&metrics.running_state, metrics.state) {
            (Err(_), _) | (_, ServerState::Shutdown) => ReplicaRole::Stopped,
            (_, ServerState::Learner) => ReplicaRole::Learner,
            (_, ServerState::Follower) => ReplicaRole::Follower,
            (_, ServerState::Candidate) => ReplicaRole::Candidate,
            (_, ServerState::Leader) => ReplicaRole::Leader,
        };
        let membership = metrics.membership_config.membership();
        let replication = metrics.replication.iter().flatten();
        Self {
            group,
            role,
            term: metrics.current_term,
            leader: metrics.current_leader,
            voters: membership.voter_ids().collect(),
            learners: membership.non_write_voter_ids().collect(),
            last_index: metrics.last_log_index,
            committed: metrics.local_committed.as_ref().map(to_engine),
            applied: metrics.last_applied.as_ref().map(to_engine),
            checkpoint: metrics.snapshot.as_ref().map(to_engine),
            purged: metrics.purged.as_ref().map(to_engine),
            log_bytes: 0,
            log_time_ms: 0,
            clock_alarms: 0,
            clock_leaping: false,
            proposer: ProposerStats::default(),
            replication: replication
                .map(|(node, matched)| (*node, matched.as_ref().map(to_engine)))
                .collect(),
        }
    }
}
