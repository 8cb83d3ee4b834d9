//! The kinds of problems, and the one verdict on each. The exit code of `cluster status`, the console
//! and the alert for refused clients all follow from a problem's [`Impact`].

use serde::Serialize;
use switchboard_api::alarm::{self, AlarmEffect};

use super::alarms::AlarmView;

/// The most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Users are not served.
    Critical,
    /// Users are served, but the next fault may end that.
    Warning,
    /// A procedure has a next step.
    Notice,
}

/// What a problem does to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impact {
    /// Clients are refused.
    Refusal,
    /// The asked node serves no cluster. The cluster that it waits for may be healthy.
    NotMember,
    /// A node is lost, or a replica is wrong.
    Failure,
    Warning,
    Notice,
}

impl Impact {
    #[must_use]
    pub fn of_alarm(raised: &AlarmView) -> Self {
        if raised.refuses_clients {
            Self::Refusal
        } else if alarm::effect_of(&raised.name) == AlarmEffect::Failure {
            Self::Failure
        } else {
            Self::Warning
        }
    }

    #[must_use]
    pub fn severity(self) -> Severity {
        match self {
            Self::Refusal | Self::NotMember => Severity::Critical,
            Self::Failure | Self::Warning => Severity::Warning,
            Self::Notice => Severity::Notice,
        }
    }

    /// True if `cluster status` exits with 1.
    #[must_use]
    pub fn is_failure(self) -> bool {
        match self {
            Self::Refusal | Self::NotMember | Self::Failure => true,
            Self::Warning | Self::Notice => false,
        }
    }
}

/// A problem that shows in the view of the cluster, and is no alarm of a process.
#[derive(Clone, Copy, Debug)]
pub struct ProblemKind {
    pub meaning: &'static str,
    pub impact: Impact,
    /// The rule in `packaging/monitoring/alerts.yml` for this problem alone, if there is one.
    pub alert: Option<&'static str>,
}

/// Declares a constant for each kind of problem, and lists all of them.
macro_rules! problem_kinds {
    ($($(#[doc = $line:literal])+ $constant:ident: $impact:ident, $alert:expr;)+) => {
        $(
            $(#[doc = $line])+
            pub(super) const $constant: ProblemKind =
                ProblemKind { meaning: concat!($($line),+), impact: Impact::$impact, alert: $alert };
        )+

        /// `docs/reference/alarms.md` is generated from this list.
        pub const PROBLEM_KINDS: &[ProblemKind] = &[$($constant),+];
    };
}

problem_kinds! {
    /// A shard has no majority.
    SHARD_WITHOUT_MAJORITY: Refusal, Some("SwitchboardShardWithoutLeader");
    /// A shard has a majority, but no leader.
    SHARD_WITHOUT_LEADER: Refusal, Some("SwitchboardShardWithoutLeader");
    /// The meta group has no majority.
    META_WITHOUT_MAJORITY: Refusal, None;
    /// The disk of a node is almost full.
    DISK_FULL: Refusal, Some("SwitchboardDiskReserveReached");
    /// A gateway is registered but no chat process, or the other way round. Gateways inside an
    /// application need no chat process.
    HALF_OF_MESSENGER: Refusal, None;
    /// The asked node does not belong to a cluster yet.
    NO_CLUSTER: NotMember, Some("SwitchboardNotReady");
    /// The asked node was removed from its cluster.
    REMOVED_NODE: NotMember, Some("SwitchboardNotReady");
    /// A node does not answer.
    SILENT_NODE: Failure, Some("SwitchboardNodeDown");
    /// The meta group has a majority, but no leader.
    META_WITHOUT_LEADER: Warning, None;
    /// A node has lost its disk, and is getting its replicas back.
    RETURNING_NODE: Warning, Some("SwitchboardNotReady");
    /// A replica is far behind its leader.
    LAGGING_NODE: Warning, Some("SwitchboardReplicaLags");
    /// A move has stalled.
    STALLED_MOVE: Warning, Some("SwitchboardMoveStalled");
    /// A split has stalled.
    STALLED_SPLIT: Warning, None;
    /// The loss of one zone would stop a shard.
    ZONE_MAJORITY: Warning, None;
    /// The cluster has had gateways or messages, but neither a gateway nor a chat process is
    /// registered. The store cannot tell whether clients still need them.
    NO_MESSENGER: Warning, Some("SwitchboardProcessDown");
    /// An address in `--store` leads to another cluster, or to a removed node.
    WRONG_ADDRESS: Warning, None;
    /// A node is drained, and can be removed.
    DRAINED_NODE: Notice, None;
    /// A node has no replicas.
    EMPTY_NODE: Notice, None;
    /// Shards are being split.
    ACTIVE_SPLIT: Notice, None;
    /// All nodes can read a newer storage format.
    OLD_FORMAT: Notice, None;
}
