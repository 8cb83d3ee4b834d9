//! Old names of renamed public items. Each is re-exported at its old path.
//!
//! Old names of the crate's root are directly in this file or in `bootstrap`. Old names of a public
//! module are in a module of the same name.

#![allow(deprecated)]

use crate::{Group, MembershipError, Node, NodeFailure, NodeId, PeerRequest, ReplicationProgress};

mod bootstrap;
pub mod planted;
#[cfg(feature = "simulation")]
pub(crate) mod simulation;

pub use bootstrap::{FoundError, InitializeError};

// Unlike a type alias, a re-export also serves `use Role::*`.
pub use crate::ReplicaRole as Role;

/// Former name of [`crate::AppliedEntry`].
#[deprecated(note = "renamed to `AppliedEntry`")]
pub type Applied = crate::AppliedEntry;
/// Former name of [`ReplicationProgress`].
#[deprecated(note = "renamed to `ReplicationProgress`")]
pub type CatchUp = ReplicationProgress;
/// Former name of `switchboard_engine::NodeInfo`.
#[deprecated(note = "renamed to `NodeInfo`")]
pub type Member = switchboard_engine::NodeInfo;
/// Former name of [`crate::PendingReplies`].
#[deprecated(note = "renamed to `PendingReplies`")]
pub type Proposed = crate::PendingReplies;
/// Former name of [`crate::RestoredCluster`].
#[deprecated(note = "renamed to `RestoredCluster`")]
pub type Restored = crate::RestoredCluster;
/// Former name of [`crate::VerifiedGroup`].
#[deprecated(note = "renamed to `VerifiedGroup`")]
pub type Verified = crate::VerifiedGroup;
/// Former name of [`crate::RaftCodecError`].
#[deprecated(note = "renamed to `RaftCodecError`")]
pub type WireError = crate::RaftCodecError;

impl Node {
    /// Former name of [`Self::wait_for_failure`].
    #[deprecated(note = "renamed to `wait_for_failure`")]
    pub async fn failed(&self) -> NodeFailure {
        self.wait_for_failure().await
    }

    /// Former name of [`Self::known_nodes`].
    #[deprecated(note = "renamed to `known_nodes`")]
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.known_nodes()
    }
}

impl Group {
    /// Former name of [`Self::replication_progress`].
    #[deprecated(note = "renamed to `replication_progress`")]
    #[must_use]
    pub fn catch_up(&self, node: NodeId) -> Option<ReplicationProgress> {
        self.replication_progress(node)
    }

    /// Former name of [`Self::finish_voter_change`].
    #[deprecated(note = "renamed to `finish_voter_change`")]
    pub async fn end_change(&self) -> Result<(), MembershipError> {
        self.finish_voter_change().await
    }

    /// Former name of [`Self::is_changing_voters`].
    #[deprecated(note = "renamed to `is_changing_voters`")]
    pub async fn is_changing_members(&self) -> bool {
        self.is_changing_voters().await
    }

    /// Former name of [`Self::voters_without_latest_membership`].
    #[deprecated(note = "renamed to `voters_without_latest_membership`")]
    #[must_use]
    pub fn voters_unaware(&self) -> Vec<NodeId> {
        self.voters_without_latest_membership()
    }
}

impl PeerRequest {
    /// Former name of [`Self::may_overtake`].
    #[deprecated(note = "use `may_overtake`")]
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        self.may_overtake()
    }
}

/// Declares constants under their old names.
macro_rules! renamed_constants {
    ($($old:ident: $type:ty = $module:ident::$new:ident;)*) => {$(
        #[doc = concat!("Former name of `", stringify!($new), "`.")]
        #[deprecated]
        pub const $old: $type = $module::$new;
    )*};
}

pub(crate) mod limits {
    use std::time::Duration;

    use crate::limits;

    renamed_constants! {
        CHANGE_RETRY_PAUSE: Duration = limits::MEMBERSHIP_RETRY_PAUSE;
        CHECKPOINT_LOOK_INTERVAL: Duration = limits::CHECKPOINT_INTERVAL;
        COMMIT_NEWS_WAIT: Duration = limits::COMMIT_NOTICE_WAIT;
        DISK_LOOK_INTERVAL: Duration = limits::DISK_SPACE_INTERVAL;
        FAILURE_LOOK_INTERVAL: Duration = limits::FAILURE_CHECK_INTERVAL;
        FOUND_WAIT_MAX: Duration = limits::BOOTSTRAP_WAIT_MAX;
        IS_NEW_WAIT_MAX: Duration = limits::NEW_REPLICA_WAIT_MAX;
        MAY_FORGET_WAIT_MAX: Duration = limits::DROP_REPLICA_WAIT_MAX;
        PACE_HEARD_MIN_MS: u64 = limits::STAMP_PACE_MIN_MS;
        PLACEMENT_LOOK_INTERVAL: Duration = limits::PLACEMENT_RETRY_INTERVAL;
        READMIT_LOOK_INTERVAL: Duration = limits::DISK_REPLACEMENT_INTERVAL;
        SOLE_LEADER_WAIT_MAX: Duration = limits::ONLY_VOTER_WAIT_MAX;
        STANDSTILL_PAUSE: Duration = limits::FAIL_QUEUED_INTERVAL;
        TRANSFER_LOOK_INTERVAL: Duration = limits::TRANSFER_POLL_INTERVAL;
    }
}

/// The timings of Raft. They are no longer public under their present names.
pub mod settings {
    use std::time::Duration;

    use crate::openraft::config;

    renamed_constants! {
        ELECTION_MAX: Duration = config::ELECTION_TIMEOUT_MAX;
        ELECTION_MIN: Duration = config::ELECTION_TIMEOUT_MIN;
        HEARTBEAT: Duration = config::HEARTBEAT_INTERVAL;
        INSTALL_SNAPSHOT_TIMEOUT: Duration = config::INSTALL_SNAPSHOT_TIMEOUT;
        QUORUM_LOSS_PROBE: Duration = config::QUORUM_LOSS_PAUSE;
        VOTE_SILENCE_AFTER_START: Duration = config::VOTE_PAUSE_AFTER_RESTART;
    }
}
