//! Old names of [`crate::simulation`].

pub use crate::simulation::{SimRuntime as Runtime, SimulationGuard as Entered};
pub use crate::{RaftVote as Vote, vote_parts};

/// Former form of [`crate::operator`].
pub mod hands {
    pub use crate::operator::{
        GroupMembers as Members, add_learner, change_voters, checkpoint_and_purge,
        finish_voter_change as end_change, initialize_group as form, open_group,
        recreate_replica as renew, remove_member as remove, settled_members,
        stop_reason as stopped_by, transfer_leader,
    };

    /// Makes the replica stand for election. Returns whether it could.
    #[deprecated(note = "use `operator::transfer_leader`")]
    pub async fn stand(group: &crate::Group) -> bool {
        group.raft().start_election().await.is_ok()
    }
}
